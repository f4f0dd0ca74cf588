//! The task that gathers evidence for the [detector](super::detector) and publishes its verdict.

use super::detector::{CutOffDetector, TICK_INTERVAL};
use super::report::{CONTACT_SERVICE, ContactProbe, ContactReport, local_report, serving_groups};
use crate::routing::router::GroupRequestRouter;
use crate::routing::routes::RoutingTable;
use common::btree::CollectBTree;
use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use proto::{ClusterMap, NodeId};
use raftstore::{CallError, CallRejection, RaftConfig, sleep_aligned};
use std::collections::BTreeSet;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::Instant;

/// Probes do not wait for each other, so this also bounds their number: ten for each peer, and more on a slow link.
const PROBE_TIMEOUT: Duration = Duration::from_secs(2);

/// The least time without a leader after which a group counts as electing one, in milliseconds.
const LEADERLESS_MS_MIN: u64 = 500;

/// Keeps `is_cut_off` up to date, until it is dropped.
pub(crate) async fn run_monitor(
    router: Arc<GroupRequestRouter>,
    raft: RaftConfig,
    is_cut_off: watch::Sender<bool>,
) {
    let leaderless_after_ms = LEADERLESS_MS_MIN.max(raft.heartbeat_interval_ms.saturating_mul(5) / 2);
    let probe = ContactProbe { leaderless_after_ms };
    let mut monitor =
        CutOffMonitor { router: &router, probe, detector: CutOffDetector::new(&raft), leader: None };
    let (mut probes, mut timer) = (FuturesUnordered::new(), pin!(sleep_aligned(TICK_INTERVAL)));
    let mut ticked_at = Instant::now();
    loop {
        tokio::select! {
            biased;
            Some((peer, report, probe_time)) = probes.next() => {
                if let Some(report) = report {
                    monitor.record_report(peer, &report, probe_time);
                }
            }
            () = &mut timer => {
                timer.set(sleep_aligned(TICK_INTERVAL));
                monitor.detector.tick(std::mem::replace(&mut ticked_at, Instant::now()).elapsed());
                let peers = monitor.gather_local_evidence().into_iter();
                probes.extend(peers.map(|(peer, address)| send_probe(&router, peer, address, probe)));
            }
        }
        publish(router.host.node(), &is_cut_off, monitor.detector.decide());
    }
}

struct CutOffMonitor<'a> {
    router: &'a GroupRequestRouter,
    probe: ContactProbe,
    detector: CutOffDetector,
    /// The node whose report was the last evidence. It gets the next probe alone.
    leader: Option<NodeId>,
}

impl CutOffMonitor<'_> {
    /// Records what this node knows itself. Returns the peers to probe if that is not enough, each with its address.
    fn gather_local_evidence(&mut self) -> Vec<(NodeId, String)> {
        let (router, node) = (self.router, self.router.host.node());
        if let Some(at) = router.routes.last_confirmed_forward() {
            self.detector.record_contact(at.elapsed());
        }
        let map = router.routes.cluster_map().ok().filter(|_| self.detector.needs_evidence());
        let Some(map) = map else { return Vec::new() };
        if map.nodes.len() == 1 {
            // Its clients have nowhere else to go.
            self.detector.record_contact(Duration::ZERO);
        }
        self.record_report(node, &local_report(router, &map, self.probe), Duration::ZERO);
        if !self.detector.needs_evidence() {
            return Vec::new();
        }
        let leader = self.leader.take().filter(|leader| *leader != node);
        let peers = leader.map_or_else(|| serving_voters(&map), |leader| [leader].collect_set());
        let with_address = |peer| Some((peer, RoutingTable::peer_address(&map, peer)?));
        peers.into_iter().filter(|peer| *peer != node).filter_map(with_address).collect()
    }

    fn record_report(&mut self, node: NodeId, report: &ContactReport, probe_time: Duration) {
        let is_evidence =
            report.quorum_age_ms.is_some_and(|ms| self.detector.record_contact(Duration::from_millis(ms)));
        if is_evidence {
            self.detector.record_probe_time(probe_time);
            if !self.detector.needs_evidence() {
                self.leader = Some(node);
            }
        }
        let Ok(map) = self.router.routes.cluster_map() else { return };
        for view in map.groups.iter().filter(|view| report.leaderless.contains(&view.group)) {
            self.detector.record_leaderless(node, view.group, &Vec::from_iter(view.voters.keys().copied()));
        }
    }
}

/// The nodes that may lead a group that serves shards.
fn serving_voters(map: &ClusterMap) -> BTreeSet<NodeId> {
    let groups = serving_groups(map);
    let views = map.groups.iter().filter(|view| groups.contains(&view.group));
    views.flat_map(|view| view.voters.keys().chain(view.replicas.keys())).copied().collect_set()
}

/// Takes the way of forwarded requests, through a third node if need be, but does not wait behind them.
async fn send_probe(
    router: &GroupRequestRouter,
    peer: NodeId,
    address: String,
    probe: ContactProbe,
) -> (NodeId, Option<ContactReport>, Duration) {
    let sent_at = Instant::now();
    let body = proto::encode(&probe).into();
    let relays =
        || router.routes.cluster_map().map(|map| Vec::from_iter(serving_voters(&map))).unwrap_or_default();
    let timeout = PROBE_TIMEOUT + router.host.link_allowance(Some(peer));
    let report =
        match router.host.call_urgently((peer, &address), relays, CONTACT_SERVICE, body, timeout).await {
            Ok(reply) => proto::decode(&reply).ok(),
            // A busy peer, or one of an earlier release, is reachable and may well lead.
            Err(CallError::Refused(CallRejection::Overloaded(_) | CallRejection::Unsupported(_))) => {
                Some(ContactReport { quorum_age_ms: Some(0), leaderless: Vec::new() })
            }
            Err(error) => {
                tracing::trace!(%peer, %error, "a contact probe failed");
                None
            }
        };
    (peer, report, sent_at.elapsed())
}

fn publish(node: NodeId, signal: &watch::Sender<bool>, is_cut_off: bool) {
    if !signal.send_if_modified(|published| std::mem::replace(published, is_cut_off) != is_cut_off) {
        return;
    }
    if is_cut_off {
        tracing::warn!(
            %node,
            "node is cut off: it reaches no group's leader, and sends its clients to other nodes; run `flotilla doctor`"
        );
    } else {
        tracing::info!(%node, "node reaches the cluster again and accepts clients");
    }
}
