//! Frees forwarded requests that wait at a node which answers pings, so that no connection times out:
//!
//! - The node may have been **replaced** as leader. A local replica would know; without one, the other voters are asked.
//! - Its link may be **congested** by large requests or replies. It cannot notice that, because its entries still flow. So this
//!   node tells it, after measuring that another voter is much faster to reach.

use super::message::{LEADERSHIP_SERVICE, Request};
use super::transfer::LeaderTransferHandler;
use crate::routing::router::GroupRequestRouter;
use crate::routing::routes::RoutingTable;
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
        if let Some(successor) = self.find_other_voter(group, former, leads).await {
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
        if let Err(error) =
            host.call_on_heartbeat_lane(leader, LEADERSHIP_SERVICE, report, HAND_OVER_TIMEOUT).await
        {
            tracing::debug!(%leader, %error, "a congested leader has not taken the report");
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
        self.find_other_voter(group, leader, is_wide).await.is_some()
            && !host.has_spare_bandwidth(leader, 2 * began.elapsed() + BANDWIDTH_PROBE_MARGIN).await
    }

    /// The first voter of `group` to pass `test`, apart from this node and `stalled`.
    async fn find_other_voter<F: Future<Output = bool>>(
        &self,
        group: GroupId,
        stalled: NodeId,
        test: impl Fn(NodeId) -> F,
    ) -> Option<NodeId> {
        let mut voters = self.router.routes.voters_of(group);
        voters.retain(|voter| ![stalled, self.router.host.node()].contains(voter));
        let tests = FuturesUnordered::from_iter(voters.into_iter().map(|voter| {
            let passes = test(voter);
            async move { passes.await.then_some(voter) }
        }));
        tests.filter_map(ready).next().await
    }
}
