//! Frees forwarded requests that wait at a node which answers pings, so that no connection times out:
//!
//! - The node may have been **replaced** as leader. A local replica would know; without one, the other voters are asked.
//! - Its link may be **congested** by large requests or replies. It cannot notice that, because its entries still flow. So this
//!   node tells it, after measuring that another voter is much faster to reach.

use super::message::{LEADERSHIP_SERVICE, Request};
use super::transfer::{LeaderTransferHandler, voters_sharing_any_group};
use crate::routing::router::GroupRequestRouter;
use crate::routing::routes::RoutingTable;
use common::sort::SortIndirect;
use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use proto::{GroupId, NodeId};
use std::collections::BTreeSet;
use std::future::ready;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, sleep};

/// How long a congested leader may take to hand its groups over.
const HAND_OVER_TIMEOUT: Duration = Duration::from_secs(10);

/// The pause after bandwidth probes that led to nothing: each one adds to the congestion.
const PROBE_BACKOFF: Duration = Duration::from_secs(10);

/// On a slow link, a bandwidth probe takes as many round trips as so many calls: to connect, and for TCP's slow start.
const CALLS_PER_BANDWIDTH_PROBE: u32 = 5;

/// A leader's probe must take twice as long as another voter's, and this much more, which covers a retransmission.
const BANDWIDTH_PROBE_MARGIN: Duration = Duration::from_millis(400);

/// How many other voters' links a leader's is compared with.
const BANDWIDTH_PROBES_MAX: usize = 4;

/// Each runs at most once at a time.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum StallCheck {
    Successor(GroupId),
    Congestion(NodeId),
}

/// Runs until it is dropped.
pub(crate) async fn run(router: Arc<GroupRequestRouter>, leadership: Arc<LeaderTransferHandler>) {
    let monitor = StallMonitor { router, probe_timeout: leadership.probe_timeout() };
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
        if !host.are_calls_congested(leader, self.probe_timeout).await {
            return;
        }
        if !self.is_narrower_than_other_voter(group, leader).await {
            return sleep(PROBE_BACKOFF).await;
        }
        let report = proto::encode(&Request::ReportCongestion).into();
        let reply = host.call_on_heartbeat_lane(leader, LEADERSHIP_SERVICE, report, HAND_OVER_TIMEOUT).await;
        if !matches!(reply.as_deref().map(proto::decode), Ok(Ok(true))) {
            tracing::debug!(%leader, ?reply, "a congested leader has handed over no group");
            sleep(PROBE_BACKOFF).await;
        }
    }

    /// Not if this node's own link is the narrow one, or all links are: another leader would be no better.
    async fn is_narrower_than_other_voter(&self, group: GroupId, leader: NodeId) -> bool {
        let (host, began) = (&self.router.host, Instant::now());
        let is_wide = |voter| {
            let allowance = CALLS_PER_BANDWIDTH_PROBE * host.link_allowance(Some(voter));
            host.has_spare_bandwidth(voter, self.probe_timeout + allowance)
        };
        find_first(self.possible_successors(group, leader), is_wide).await.is_some()
            && !host.has_spare_bandwidth(leader, 2 * began.elapsed() + BANDWIDTH_PROBE_MARGIN).await
    }

    /// The other voters of `group`, then those of the leader's other groups: their requests wait on the same link, and this
    /// check stands for them too.
    fn possible_successors(&self, group: GroupId, leader: NodeId) -> Vec<NodeId> {
        let Ok(map) = self.router.routes.cluster_map() else { return Vec::new() };
        let (host, nearest) = (&self.router.host, self.other_voters(group, leader));
        let voters = voters_sharing_any_group(&map, leader).into_iter().map(|view| view.node);
        let mut voters = Vec::from_iter(voters.filter(|voter| *voter != host.node()));
        voters.sort_indirect_by_key(|voter| (host.is_unreachable(*voter), !nearest.contains(voter)));
        voters.truncate(BANDWIDTH_PROBES_MAX);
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
