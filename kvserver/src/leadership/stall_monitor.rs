//! Frees forwarded requests that wait at a node which answers pings, so that no connection times out:
//!
//! - The node may have been **replaced** as leader. A local replica would know; without one, the other voters are asked.
//! - Its link may be **congested** by large requests or replies. It cannot notice that, because its entries still flow. So this
//!   node tells it, after measuring that another voter is much faster to reach.

use super::latency::{NodeWriteLatency, to_micros};
use super::message::{LEADERSHIP_SERVICE, Request};
use super::rule::WAIT_MAX;
use super::transfer::{LeaderTransferHandler, TRANSFER_TIMEOUT, voters_sharing_any_group};
use crate::routing::router::GroupRequestRouter;
use crate::routing::routes::RoutingTable;
use common::sort::SortIndirect;
use common::task::join_all;
use futures_util::future::join;
use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt, StreamExt};
use proto::{GroupId, NodeId};
use std::collections::BTreeSet;
use std::future::ready;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;

/// Each runs at most once at a time.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum StallCheck {
    Successor(GroupId),
    Congestion(NodeId),
}

/// Runs until it is dropped.
pub(crate) async fn run(router: Arc<GroupRequestRouter>, leadership: Arc<LeaderTransferHandler>) {
    let monitor = StallMonitor { router, probe_timeout: leadership.probe_timeout(), leadership };
    let (mut running, mut checks) = (BTreeSet::new(), FuturesUnordered::new());
    loop {
        tokio::select! {
            biased;
            Some(check) = checks.next() => {
                running.remove(&check);
            }
            stalls = monitor.router.routes.stalls.take() => for (group, node) in stalls {
                let due = [StallCheck::Successor(group), StallCheck::Congestion(node)].into_iter();
                let due = due.filter(|check| running.insert(*check));
                checks.extend(due.map(|check| monitor.run_check(check, group, node)));
            },
        }
    }
}

struct StallMonitor {
    router: Arc<GroupRequestRouter>,
    leadership: Arc<LeaderTransferHandler>,
    probe_timeout: Duration,
}

impl StallMonitor {
    async fn run_check(&self, check: StallCheck, group: GroupId, node: NodeId) -> StallCheck {
        match check {
            StallCheck::Successor(_) => self.search_successor(group, node).await,
            StallCheck::Congestion(_) => self.report_if_congested(group, node).await,
        }
        check
    }

    async fn search_successor(&self, group: GroupId, former: NodeId) {
        let GroupRequestRouter { host, routes, .. } = &*self.router;
        let (None, Ok(map)) = (self.router.locally_known_leader(group), routes.cluster_map()) else { return };
        let (map, searched_at) = (&*map, Instant::now());
        let leads = |voter| async move {
            let address = RoutingTable::peer_address(map, voter).unwrap_or_default();
            host.is_confirmed_leader((voter, &address), group, self.probe_timeout).await
        };
        if let Some(successor) = find_first(self.other_voters(group, former), leads).await {
            routes.record_successor(group, former, successor, searched_at);
        }
    }

    async fn report_if_congested(&self, group: GroupId, leader: NodeId) {
        let host = &self.router.host;
        // As at a leader, the probe runs while the wait may still end by itself.
        let is_stalled = host.are_calls_congested(leader, self.probe_timeout).boxed().shared();
        let is_narrow = async {
            (host.are_calls_congested(leader, WAIT_MAX).await || is_stalled.clone().await)
                && self.is_narrower_than_other_voter(group, leader).await
        };
        if join(is_stalled.clone(), is_narrow).await == (true, true) {
            // The leader probes its voters before it hands over.
            let (report, timeout) =
                (proto::encode(&Request::ReportCongestion).into(), self.probe_timeout + TRANSFER_TIMEOUT);
            let reply = host.call_on_heartbeat_lane(leader, LEADERSHIP_SERVICE, report, timeout).await;
            tracing::debug!(%leader, ?reply, "reported that requests wait on a leader's narrow link");
        }
    }

    /// Not if this node's own link is the narrow one, or all links are: another leader would be no better.
    async fn is_narrower_than_other_voter(&self, group: GroupId, leader: NodeId) -> bool {
        let measure = |node: NodeId| async move {
            let network_us = to_micros(self.leadership.measure_transfer_time(node).await);
            NodeWriteLatency { network_us, ..NodeWriteLatency::default() }
        };
        let others = join_all(self.possible_successors(group, leader).into_iter().map(measure));
        let (own, others) = join(measure(leader), others).await;
        others.into_iter().any(|other| own.why_slower_than(other, WAIT_MAX).is_some())
    }

    /// The other voters of `group`, then those of the leader's other groups: their requests wait on the same link, and this
    /// check stands for them too.
    fn possible_successors(&self, group: GroupId, leader: NodeId) -> Vec<NodeId> {
        let Ok(map) = self.router.routes.cluster_map() else { return Vec::new() };
        let (host, nearest) = (&self.router.host, self.other_voters(group, leader));
        let voters = voters_sharing_any_group(&map, leader).into_iter().map(|view| view.node);
        let mut voters = Vec::from_iter(voters.filter(|voter| *voter != host.node()));
        voters.sort_indirect_by_key(|voter| (host.is_unreachable(*voter), !nearest.contains(voter)));
        voters.truncate(self.router.routes.voters_of(group).len());
        voters
    }

    /// The voters of `group`, apart from this node and `stalled`.
    fn other_voters(&self, group: GroupId, stalled: NodeId) -> Vec<NodeId> {
        let mut voters = self.router.routes.voters_of(group);
        voters.retain(|voter| ![stalled, self.router.host.node()].contains(voter));
        voters
    }
}

/// The first of `nodes` to pass `test`, which runs for all at once.
async fn find_first<F: Future<Output = bool>>(
    nodes: Vec<NodeId>,
    test: impl Fn(NodeId) -> F,
) -> Option<NodeId> {
    let tests = FuturesUnordered::from_iter(nodes.into_iter().map(|node| {
        let passes = test(node);
        async move { passes.await.then_some(node) }
    }));
    tests.filter_map(ready).next().await
}
