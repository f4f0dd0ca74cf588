//! The nodes, their health, and the choice of one for each connection.
//!
//! Silence is measured in *rounds in which another node answered*, not in time. So a paused relay, a machine on which
//! everything is slow and an outage of the whole network close no connection. A node that answers but is not ready keeps its
//! connections: it may be copying data for hours, and if it is cut off it closes them itself.

use crate::dialer::NodeDialer;
use applications::{EndpointKind, ServiceAddress};
use parking_lot::Mutex;
use std::future::pending;
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::time::Duration;
use tokio::io::AsyncWriteExt;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout};
use upstream::{EjectionState, ProxiedStream, splice};

const PROBE_INTERVAL: Duration = Duration::from_millis(250);
const PROBE_TIMEOUT: Duration = Duration::from_secs(2);

/// A node is silent after this many rounds. That leaves 3 s of the promised 5 s for a client's own backoff.
const MISSED_ROUNDS_MAX: u32 = 8;

/// It includes the TLS handshake.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);

/// How long a new connection waits while no node accepts it.
const ACCEPT_TIMEOUT: Duration = Duration::from_secs(5);

/// How long a program may keep sending after its node has closed the connection.
const LINGER_TIME: Duration = Duration::from_secs(1);

/// Where a loopback port leads.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct RelayTarget {
    pub(crate) kind: EndpointKind,
    /// The node that the client means, if any. Another stands in while that one is down.
    pub(crate) node: Option<u64>,
}

pub(crate) struct RelayNodePool {
    pub(crate) dialer: Mutex<Arc<dyn NodeDialer>>,
    endpoints: Mutex<Vec<Arc<RelayNodeEndpoint>>>,
    /// Rotates connections among equally good nodes.
    turn: AtomicUsize,
}

/// One service of one node.
struct RelayNodeEndpoint {
    address: ServiceAddress,
    ejection: EjectionState,
    /// Shared by the node's endpoints.
    health: Arc<RelayNodeHealth>,
}

#[derive(Default)]
struct RelayNodeHealth {
    probes: Mutex<NodeProbeState>,
    is_silent: watch::Sender<bool>,
}

#[derive(Default)]
struct NodeProbeState {
    is_in_flight: bool,
    has_answered_this_round: bool,
    is_ready: bool,
    missed_rounds: u32,
}

impl RelayNodePool {
    pub(crate) fn new(dialer: Arc<dyn NodeDialer>, first_turn: usize) -> Self {
        Self { dialer: Mutex::new(dialer), endpoints: Mutex::default(), turn: first_turn.into() }
    }

    /// Follows a new list of the nodes' addresses, which may lack those of the `unanswering` nodes.
    pub(crate) fn update(&self, addresses: &[ServiceAddress], unanswering: &[u64]) {
        let mut endpoints = self.endpoints.lock();
        let before = std::mem::take(&mut *endpoints);
        for address in addresses {
            let mut of_node =
                before.iter().chain(endpoints.iter()).filter(|known| known.address.node == address.node);
            let health = of_node.clone().next().map(|known| known.health.clone()).unwrap_or_default();
            let same = of_node.find(|known| known.address == *address).cloned();
            endpoints.push(same.unwrap_or_else(|| {
                Arc::new(RelayNodeEndpoint {
                    address: address.clone(),
                    ejection: EjectionState::default(),
                    health,
                })
            }));
        }
        for old in before {
            let mut listed = addresses.iter().filter(|new| new.node == old.address.node);
            if unanswering.contains(&old.address.node) {
                if listed.all(|new| new.kind != old.address.kind) {
                    endpoints.push(old);
                }
            } else if listed.next().is_none() {
                // It has left the cluster, and no probe would notice its end.
                old.health.is_silent.send_replace(true);
            }
        }
    }

    /// Probes the nodes for ever.
    pub(crate) async fn monitor(self: Arc<Self>) {
        loop {
            let nodes = self.endpoints_of(EndpointKind::Http);
            for node in &nodes {
                if !std::mem::replace(&mut node.health.probes.lock().is_in_flight, true) {
                    common::task::spawn(node.clone().probe(self.current_dialer()));
                }
            }
            sleep(PROBE_INTERVAL).await;
            if nodes.iter().any(|node| node.health.probes.lock().has_answered_this_round) {
                self.endpoints_of(EndpointKind::Http).iter().for_each(|node| node.end_round());
            }
        }
    }

    /// Sends `preface` to a node, and forwards the client's connection until it ends or must move.
    pub(crate) async fn relay(
        &self,
        target: RelayTarget,
        preface: &[u8],
        client: &mut dyn ProxiedStream,
    ) -> io::Result<()> {
        let (endpoint, mut server) = self.connect(target).await?;
        let forward = async {
            server.write_all(preface).await?;
            splice(client, &mut *server, LINGER_TIME).await
        };
        tokio::select! {
            ended = forward => ended,
            error = endpoint.wait_for_silence() => Err(error),
            () = self.wait_for_meant_node(target, endpoint.address.node) => Ok(()),
        }
    }

    async fn connect(
        &self,
        target: RelayTarget,
    ) -> io::Result<(Arc<RelayNodeEndpoint>, Box<dyn ProxiedStream>)> {
        let (deadline, turn) = (Instant::now() + ACCEPT_TIMEOUT, self.turn.fetch_add(1, Relaxed));
        while Instant::now() < deadline {
            let mut candidates = self.endpoints_of(target.kind);
            let first = turn % candidates.len().max(1);
            candidates.rotate_left(first);
            while let Some(best) = (0..candidates.len()).min_by_key(|index| candidates[*index].rank(target)) {
                let endpoint = candidates.remove(best);
                if let Some(stream) = endpoint.connect(self.current_dialer()).await {
                    return Ok((endpoint, stream));
                }
            }
            sleep(PROBE_INTERVAL).await;
        }
        Err(io::Error::other("no node accepts the connection"))
    }

    /// Completes once a connection to the stand-in `current` could go to the node that its client means. Any broker serves any
    /// partition, but a consumer that stayed would never reach its group's coordinator.
    async fn wait_for_meant_node(&self, target: RelayTarget, current: u64) {
        let Some(meant) = target.node.filter(|node| *node != current) else { return pending().await };
        loop {
            sleep(PROBE_INTERVAL).await;
            for endpoint in self.endpoints_of(target.kind) {
                if endpoint.address.node == meant && endpoint.connect(self.current_dialer()).await.is_some() {
                    return;
                }
            }
        }
    }

    fn endpoints_of(&self, kind: EndpointKind) -> Vec<Arc<RelayNodeEndpoint>> {
        self.endpoints.lock().iter().filter(|endpoint| endpoint.address.kind == kind).cloned().collect()
    }

    fn current_dialer(&self) -> Arc<dyn NodeDialer> {
        self.dialer.lock().clone()
    }
}

impl RelayNodeEndpoint {
    /// The lowest is tried first.
    fn rank(&self, target: RelayTarget) -> [bool; 4] {
        let probes = self.health.probes.lock();
        [
            target.node != Some(self.address.node),
            !probes.is_ready,
            probes.missed_rounds > 0,
            self.ejection.is_ejected(),
        ]
    }

    async fn connect(&self, dialer: Arc<dyn NodeDialer>) -> Option<Box<dyn ProxiedStream>> {
        let connected = tokio::select! {
            biased;
            _ = self.wait_for_silence() => return None,
            connected = timeout(CONNECT_TIMEOUT, dialer.connect(&self.address)) => connected,
        };
        match connected.unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into())) {
            Ok(stream) => {
                self.ejection.record_success();
                Some(stream)
            }
            Err(error) => {
                if self.ejection.record_failure(|| true).is_some() {
                    tracing::warn!(address = self.address.address, %error, "cannot connect to a node");
                }
                None
            }
        }
    }

    async fn wait_for_silence(&self) -> io::Error {
        drop(self.health.is_silent.subscribe().wait_for(|is_silent| *is_silent).await);
        io::Error::other("the node does not answer")
    }

    async fn probe(self: Arc<Self>, dialer: Arc<dyn NodeDialer>) {
        let answer = timeout(PROBE_TIMEOUT, dialer.probe(&self.address)).await.ok().flatten();
        let mut probes = self.health.probes.lock();
        probes.is_in_flight = false;
        probes.is_ready = answer == Some(true);
        probes.has_answered_this_round |= answer.is_some();
    }

    /// Ends a round in which some node has answered.
    fn end_round(&self) {
        let mut probes = self.health.probes.lock();
        let has_answered = std::mem::take(&mut probes.has_answered_this_round);
        probes.missed_rounds = if has_answered { 0 } else { probes.missed_rounds.saturating_add(1) };
        let is_silent = probes.missed_rounds >= MISSED_ROUNDS_MAX;
        if self.health.is_silent.send_if_modified(|was| std::mem::replace(was, is_silent) != is_silent) {
            let address = &self.address.address;
            match is_silent {
                true => {
                    tracing::warn!(address, "a node does not answer: closing the program's connections to it")
                }
                false => tracing::info!(address, "a node answers again"),
            }
        }
    }
}

#[cfg(test)]
mod tests;
