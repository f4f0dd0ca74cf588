//! Background tasks, which run on every node or on one node at a time.

use crate::automation::Automation;
use crate::error::Failure;
use crate::host::Host;
use crate::status::{PartState, PartStatusTracker};
use crate::supervisor::catch_panic;
use futures_util::future::BoxFuture;
use service_recipes::SingletonTask;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::sleep;

/// The shortest grace period at shutdown. A task also outlives its service's connections, whose requests may need it.
const STOP_TIME: Duration = Duration::from_millis(200);

type Run = dyn Fn(Host) -> BoxFuture<'static, Result<(), Failure>> + Send + Sync;

/// A background task. It runs until shutdown, and restarts with backoff after a failure or panic. After it succeeds, it does
/// not run on this node until the node restarts, nor on another node while this one holds its claim.
///
/// When the process was paused for more than a second, the task is dropped before it runs again, and starts anew: it must not
/// act on what it read, measured or queued before. The task itself must discard state outside of its future.
#[derive(Clone)]
pub struct Task {
    pub(crate) name: &'static str,
    run: Arc<Run>,
    is_singleton: bool,
    survives_pauses: bool,
    /// Whether its state is `waiting` while the node is cut off.
    shows_cut_off: bool,
    automation: Option<Automation>,
}

/// Adapts `run` for a [`Task`] that shares `state` with other parts of its service: each start gets a clone.
pub fn with_state<S: Clone, R, F: Fn(S, Host) -> R>(state: &S, run: F) -> impl Fn(Host) -> R + use<S, R, F> {
    let state = state.clone();
    move |host| run(state.clone(), host)
}

impl Task {
    /// A task that runs on every node.
    pub fn on_every_node<F, R>(name: &'static str, run: F) -> Self
    where
        F: Fn(Host) -> R + Send + Sync + 'static,
        R: Future<Output = Result<(), Failure>> + Send + 'static,
    {
        Self {
            name,
            run: Arc::new(move |host| Box::pin(run(host))),
            is_singleton: false,
            survives_pauses: false,
            shows_cut_off: false,
            automation: None,
        }
    }

    /// A task that runs on one node at a time. When that node dies, or is cut off from the cluster, the task stops there,
    /// and some seconds later another node begins it. A write that it sent before may still take effect: where that
    /// matters, write with a condition.
    pub fn on_one_node<F, R>(name: &'static str, run: F) -> Self
    where
        F: Fn(Host) -> R + Send + Sync + 'static,
        R: Future<Output = Result<(), Failure>> + Send + 'static,
    {
        Self { is_singleton: true, ..Self::on_every_node(name, run) }
    }

    /// Keeps the task running after a process pause. For tasks that serve local clients or own child processes, and decide
    /// nothing from earlier reads.
    #[must_use]
    pub fn survive_pauses(self) -> Self {
        Self { survives_pauses: true, ..self }
    }

    /// The task executes the rules of `automation`. It is dropped when that is paused, and starts anew when it is resumed.
    #[must_use]
    pub fn for_automation(self, automation: Automation) -> Self {
        Self { automation: Some(automation), ..self }
    }

    /// For a task on every node, whose peers judge by its state whether it can do its work.
    pub(crate) fn show_cut_off(self) -> Self {
        Self { shows_cut_off: true, ..self }
    }

    /// Runs until the service stops, or until it is done or fails.
    pub(crate) async fn run(&self, host: &Host, part: &PartStatusTracker) -> Result<(), Failure> {
        let mut is_done = false;
        if self.survives_pauses {
            return self.run_when_elected(host, part, &mut is_done).await;
        }
        loop {
            match host.run_unless_paused(self.run_when_elected(host, part, &mut is_done)).await {
                Ok(ended) => return ended,
                Err(_) if host.is_stopping() => return Ok(()),
                Err(_) => {}
            }
        }
    }

    /// Runs the task here, or competes with other nodes for its claim. After a pause the cluster confirms the claim again.
    async fn run_when_elected(
        &self,
        host: &Host,
        part: &PartStatusTracker,
        is_done: &mut bool,
    ) -> Result<(), Failure> {
        if !self.is_singleton {
            part.set_state(PartState::Running);
            return self.run_locally(host, part).await;
        }
        let (node, service) = (host.node(), host.name());
        let (key, owner) = access::task_claim(self.name, node);
        let duty = SingletonTask::new(&host.space(), key, owner);
        loop {
            part.set_state(if *is_done { PartState::Done } else { PartState::Waiting });
            let mut turn = tokio::select! {
                biased;
                () = host.stopping() => return Ok(()),
                turn = duty.begin() => turn,
            };
            let work = async {
                if !*is_done {
                    part.set_state(PartState::Running);
                    tracing::info!(%node, service, task = self.name, "task runs on this node");
                    self.run_locally(host, part).await?;
                    *is_done = true;
                }
                // Keep the claim, so that no other node starts the finished task.
                part.set_state(PartState::Done);
                host.stopping().await;
                Ok(())
            };
            match duty.run(&mut turn, work).await {
                Some(ended) => {
                    duty.end(turn).await;
                    return ended;
                }
                // Another node may restart the task; this one does not.
                None if *is_done => return Ok(()),
                None => tracing::warn!(
                    %node,
                    service,
                    task = self.name,
                    "task stopped here: the cluster was out of reach, or another node took it"
                ),
            }
        }
    }

    /// Runs the task on this node; shutdown counts as success.
    async fn run_locally(&self, host: &Host, part: &PartStatusTracker) -> Result<(), Failure> {
        let over = async {
            host.stopping().await;
            sleep(STOP_TIME).await;
            host.running_listeners().closed().await;
        };
        tokio::select! {
            biased;
            ended = catch_panic(self.run_while_allowed(host, part)) => ended?,
            () = over => Ok(()),
            never = host.cut_off_signal().mirror_into(part), if self.shows_cut_off => match never {},
        }
    }

    async fn run_while_allowed(&self, host: &Host, part: &PartStatusTracker) -> Result<(), Failure> {
        let Some(automation) = &self.automation else { return (self.run)(host.clone()).await };
        let pauses = host.automation_pauses();
        loop {
            if pauses.begin_check(automation).may_act().await {
                tokio::select! {
                    biased;
                    () = pauses.wait_until(automation.name, true) => {}
                    ended = (self.run)(host.clone()) => return ended,
                }
            }
            part.set_state(PartState::Paused);
            pauses.wait_until(automation.name, false).await;
            part.set_state(PartState::Running);
        }
    }
}
