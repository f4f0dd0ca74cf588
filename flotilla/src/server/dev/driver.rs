//! The task that owns one dev node: it runs and restarts the node, and pauses or cuts its network.
//!
//! ```text
//!             Pause ──▶ Paused ── Resume ─┐
//!   Running ──┤                           ├──▶ Running        Stop, from any state ──▶ Stopped ── Start ──▶ Running
//!             CutOff ─▶ CutOff ── Rejoin ─┘
//! ```
//! A paused node receives nothing from peers or clients. A node that is cut off still answers clients, which shows how it
//! behaves in a partition.

use super::control::{DevNodeCommand, NodeDriverChannelEnds};
use super::switch::{FaultInjectingNetwork, LinkState};
use crate::server::node_lifecycle::{self, RunningNode};
use crate::server::services::ServiceStartupContext;
use crate::server::tls_network::TlsNetwork;
use access::Token;
use kvserver::service::FoundingError;
use kvserver::{NodeConfig, NodeDependencies};
use raftstore::{DiskError, SledDisk, TcpNetwork};
use service_cli::Failure;
use service_host::{Action, NodeState};
use std::path::Path;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;
use tls::TlsListenerAudience;
use tokio::sync::{oneshot, watch};
use tokio::time::{sleep, timeout};

/// Advice for a port that is in use.
pub(super) const TAKEN_PORT_ADVICE: &str = "stop what listens there, or choose other ports with --port";

/// How long a node may take to be ready after its first start, once the cluster admits it.
const READY_DEADLINE: Duration = Duration::from_secs(30);

/// How often a node that starts is asked whether the cluster refuses it.
const ADMISSION_POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Shutdown timeout. Short, because when all nodes stop none can take over leadership.
const STOP_DEADLINE: Duration = Duration::from_secs(1);

/// How long a paused node still answers clients, since the pause command may have come through it.
const PAUSE_GRACE: Duration = Duration::from_millis(200);

/// Timeout and poll interval for a late shutdown to release the data directory.
const RELEASE_TIME: Duration = Duration::from_secs(10);
const RELEASE_POLL_INTERVAL: Duration = Duration::from_millis(20);

/// Runs one dev node and executes the commands for it.
pub(super) struct DevNodeDriver {
    config: NodeConfig,
    surroundings: ServiceStartupContext,
    first_token: Option<Token>,
    seat: NodeDriverChannelEnds,
    peers: FaultInjectingNetwork,
    clients: FaultInjectingNetwork,
}

impl DevNodeDriver {
    /// Creates a driver without starting the node.
    pub(super) fn new(
        config: NodeConfig,
        surroundings: ServiceStartupContext,
        first_token: Option<Token>,
        seat: NodeDriverChannelEnds,
    ) -> Self {
        let network = Arc::new(TcpNetwork::default());
        let (peers, clients) =
            (FaultInjectingNetwork::new(network.clone()), FaultInjectingNetwork::new(network));
        Self { config, surroundings, first_token, seat, peers, clients }
    }

    /// Starts the node on its data.
    pub(super) async fn start_node(&self) -> Result<RunningNode, Failure> {
        self.peers.set_link_state(LinkState::Open);
        self.clients.set_link_state(LinkState::Open);
        let tls = &self.surroundings.tls;
        let secured = |switch: &FaultInjectingNetwork, audience| {
            let refusals = Some(tls.refusals().clone());
            Arc::new(TlsNetwork { tcp: Arc::new(switch.clone()), tls: tls.clone(), audience, refusals })
        };
        let parts = NodeDependencies {
            first_token: self.first_token.clone(),
            network: secured(&self.peers, TlsListenerAudience::Nodes),
            clients: secured(&self.clients, TlsListenerAudience::Clients),
            ..NodeDependencies::default()
        };
        node_lifecycle::start_node(self.config.clone(), parts, self.surroundings.clone(), TAKEN_PORT_ADVICE)
            .await
            .map_err(|start| start.failure)
    }

    /// Founds the cluster of `node`, unless it belongs to one.
    pub(super) async fn found_cluster(&self, node: &RunningNode) -> Result<(), Failure> {
        match node.api().found_cluster(true, tokio::time::Instant::now() + READY_DEADLINE).await {
            // It rejoins like any node that has lost its disk.
            Ok(_) | Err(FoundingError::OtherCluster(_)) => Ok(()),
            Err(FoundingError::Pending(why)) => {
                Err(Failure::Failed(format!("{} cannot found the cluster: {why}", self.config.node)))
            }
        }
    }

    /// Waits until `node` serves, unless its data is outdated: then the others serve without it, and [`supervise_node`](Self::supervise_node)
    /// restarts it.
    pub(super) async fn wait_ready(&self, node: &RunningNode) -> Result<(), Failure> {
        let id = self.config.node;
        tokio::select! {
            ready = wait_ready_once_admitted(|| node.wait_ready(READY_DEADLINE), || node.join_refusal()) => ready
                .map_err(|missing| Failure::Failed(format!("{id} is not ready after {READY_DEADLINE:?}: {missing}"))),
            failure = node.failure() => match failure {
                kvserver::NodeStopReason::Outdated(_) => Ok(()),
                kvserver::NodeStopReason::Full(why) | kvserver::NodeStopReason::Other(why) => Err(Failure::Failed(format!("{id} had to stop: {why}"))),
            },
        }
    }

    /// Runs and restarts the node until `ending` is set.
    ///
    /// # Errors
    /// If the node exits unexpectedly or does not shut down cleanly.
    pub(super) async fn supervise_node(
        mut self,
        mut node: RunningNode,
        mut ending: watch::Receiver<bool>,
    ) -> Result<(), Failure> {
        loop {
            let outcome = self.run_until_stopped(node, &mut ending).await;
            let (id, stop_requested) = (self.config.node, self.is_stopped());
            match outcome {
                outcome if *ending.borrow() => return outcome,
                Err(Failure::Outdated(_)) => {
                    tracing::warn!(node = %id, "node starts again, without its old data")
                }
                Err(error) if stop_requested => tracing::warn!(node = %id, %error, "node was stopped"),
                outcome => outcome?,
            }
            node = tokio::select! {
                node = self.restart_when_requested() => node?,
                () = wait_for_shutdown(&mut ending) => return Ok(()),
            };
        }
    }

    /// Runs `node` until a command or `ending` stops it, or it exits.
    async fn run_until_stopped(
        &mut self,
        node: RunningNode,
        ending: &mut watch::Receiver<bool>,
    ) -> Result<(), Failure> {
        let (stop, stopped) = watch::channel(false);
        let mut running = pin!(node_lifecycle::run_until_stopped(node, stopped, STOP_DEADLINE));
        tokio::select! {
            ended = &mut running => return ended,
            () = self.handle_commands() => {}
            () = wait_for_shutdown(ending) => {}
        }
        // A paused network would block a graceful shutdown.
        self.peers.resume_if_held();
        self.clients.resume_if_held();
        stop.send_replace(true);
        running.await
    }

    /// Executes commands for the running node until one stops it.
    async fn handle_commands(&mut self) {
        loop {
            let DevNodeCommand { action, answer } = self.seat.next_command().await;
            let state = match self.state_after_action(action) {
                Ok(state) => state,
                Err(why) => {
                    send_reply(answer, Err(why));
                    continue;
                }
            };
            self.seat.state.send_replace(state);
            let what = match state {
                NodeState::Running => "goes on",
                NodeState::CutOff => "is cut off",
                NodeState::Paused => "is paused",
                NodeState::Stopped => "stops",
            };
            tracing::info!(node = %self.config.node, "node {what} on request");
            let (peers, clients) = match state {
                NodeState::Running => (LinkState::Open, LinkState::Open),
                NodeState::CutOff => (LinkState::Cut, LinkState::Open),
                NodeState::Paused => (LinkState::Held, LinkState::Held),
                // Reply before stopping: the command may have come through this node.
                NodeState::Stopped => return send_reply(answer, Ok(())),
            };
            self.peers.set_link_state(peers);
            send_reply(answer, Ok(()));
            if clients == LinkState::Held {
                sleep(PAUSE_GRACE).await;
            }
            self.clients.set_link_state(clients);
        }
    }

    /// Restarts the node, first waiting for a start command if a command stopped it. If that start fails, the node stays
    /// stopped and the caller gets the error.
    async fn restart_when_requested(&mut self) -> Result<RunningNode, Failure> {
        if !self.is_stopped() {
            return self.restart_node().await;
        }
        loop {
            let DevNodeCommand { action, answer } = self.seat.next_command().await;
            let outcome = match self.state_after_action(action) {
                Ok(NodeState::Running) => match self.restart_node().await {
                    Ok(node) => {
                        send_reply(answer, Ok(()));
                        return Ok(node);
                    }
                    Err(error) => Err(error.to_string()),
                },
                outcome => outcome.map(drop),
            };
            send_reply(answer, outcome);
        }
    }

    async fn restart_node(&self) -> Result<RunningNode, Failure> {
        wait_for_data_release(&self.config.data).await;
        let node = self.start_node().await?;
        self.seat.state.send_replace(NodeState::Running);
        Ok(node)
    }

    fn is_stopped(&self) -> bool {
        *self.seat.state.borrow() == NodeState::Stopped
    }

    /// The node's state after `action`, or why it is not allowed.
    fn state_after_action(&self, action: Action) -> Result<NodeState, String> {
        next_node_state(*self.seat.state.borrow(), action)
            .map_err(|why| format!("{} is {why}", self.config.node))
    }
}

/// Runs `wait_ready`, and starts it anew after a `refusal` has ended. A new disk is refused until the old one counts as dead, which
/// takes longer than [`READY_DEADLINE`].
async fn wait_ready_once_admitted<F: Future>(
    wait_ready: impl Fn() -> F,
    refusal: impl Fn() -> Option<String>,
) -> F::Output {
    let mut first_attempt = Box::pin(wait_ready());
    let why = loop {
        if let Ok(ready) = timeout(ADMISSION_POLL_INTERVAL, &mut first_attempt).await {
            return ready;
        }
        if let Some(why) = refusal() {
            break why;
        }
    };
    drop(first_attempt);
    tracing::info!("waiting for a node to join; `flotilla node dead-after 5s` shortens the wait: {why}");
    while refusal().is_some() {
        sleep(ADMISSION_POLL_INTERVAL).await;
    }
    wait_ready().await
}

/// The state transition for `action`, or why it is not allowed. Actions are idempotent.
fn next_node_state(state: NodeState, action: Action) -> Result<NodeState, &'static str> {
    use NodeState::{CutOff, Paused, Running, Stopped};
    match (action, state) {
        (Action::Stop, _) => Ok(Stopped),
        (Action::Pause, Running | Paused) => Ok(Paused),
        (Action::CutOff, Running | CutOff) => Ok(CutOff),
        (Action::Start, Running | Stopped)
        | (Action::Resume, Running | Paused)
        | (Action::Rejoin, Running | CutOff) => Ok(Running),
        (_, Paused) => Err("paused: it can resume or be stopped"),
        (_, CutOff) => Err("cut off: it can rejoin or be stopped"),
        (_, Stopped) => Err("stopped: it can be started"),
    }
}

fn send_reply(answer: oneshot::Sender<Result<(), String>>, outcome: Result<(), String>) {
    // The caller may have given up.
    drop(answer.send(outcome));
}

/// Waits for the cluster's shutdown.
async fn wait_for_shutdown(ending: &mut watch::Receiver<bool>) {
    // A dropped sender also means shutdown.
    drop(ending.wait_for(|ending| *ending).await);
}

/// Waits until a shutdown that has missed its deadline has released the data directory.
async fn wait_for_data_release(data: &Path) {
    let released = async {
        while matches!(SledDisk::open(data), Err(DiskError::InUse(_))) {
            sleep(RELEASE_POLL_INTERVAL).await;
        }
    };
    if timeout(RELEASE_TIME, released).await.is_err() {
        // The following start reports the error.
        tracing::debug!(data = %data.display(), "data directory is still in use");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The wait for a lost disk to count as dead is not part of the deadline, which holds before and after it.
    #[tokio::test(start_paused = true)]
    async fn the_deadline_starts_at_admission() {
        for (admitted_s, ready_s, is_in_time) in
            [(0, 5, true), (0, 40, false), (60, 85, true), (60, 95, false)]
        {
            let began = tokio::time::Instant::now();
            let ready =
                || timeout(READY_DEADLINE, tokio::time::sleep_until(began + Duration::from_secs(ready_s)));
            let refusal = || (1..admitted_s).contains(&began.elapsed().as_secs()).then(String::new);
            assert_eq!(wait_ready_once_admitted(ready, refusal).await.is_ok(), is_in_time, "{ready_s}");
        }
    }

    /// Stop is always allowed, each other state has its own way back, and actions are idempotent.
    #[test]
    fn states_follow_the_diagram() {
        use Action::{CutOff, Pause, Rejoin, Resume, Start, Stop};
        for (state, ways) in [
            (NodeState::Running, &[Stop, Start, Pause, Resume, CutOff, Rejoin][..]),
            (NodeState::Paused, &[Stop, Pause, Resume]),
            (NodeState::CutOff, &[Stop, CutOff, Rejoin]),
            (NodeState::Stopped, &[Stop, Start]),
        ] {
            for action in [Stop, Start, Pause, Resume, CutOff, Rejoin] {
                let next = next_node_state(state, action);
                assert_eq!(next.is_ok(), ways.contains(&action), "{state:?}, {action:?}: {next:?}");
                let again = next.map(|next| next_node_state(next, action));
                assert_eq!(again.unwrap_or(next), next, "{state:?}, {action:?} twice");
            }
        }
    }
}
