//! Steps down where a quorum answers this leader's heartbeats, but the other voters still cannot write through it:
//!
//! - they **cannot call** it, although it calls them, so they forward nothing;
//! - its link is **congested**: heartbeats pass, and entries take seconds.
//!
//! Both need evidence that the other voters can serve without this node. Congestion starts the [policy](super::policy)'s
//! cooldown, so the group is not handed back at once, and a fault that all nodes share moves leadership once per cooldown. A node
//! that cannot be called needs none, because a leader must call it to hand a group back.

use super::message::Request;
use super::transfer::LeaderTransferHandler;
use common::btree::CollectBTree;
use common::task::join_all;
use futures_util::future::join;
use proto::{GroupId, NodeId};
use raftstore::{GroupStatus, RaftRole, sleep_aligned};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;

const CHECK_INTERVAL: Duration = Duration::from_millis(500);

/// How much longer than the timeout of a probe the time between two of them may be.
const PROBE_DELAY_MAX: Duration = Duration::from_millis(500);

/// Runs until it is dropped.
pub(crate) async fn run(leadership: Arc<LeaderTransferHandler>) {
    join(watch_inbound_links(&leadership), watch_replication(&leadership)).await;
}

async fn watch_inbound_links(leadership: &LeaderTransferHandler) {
    let node = leadership.host.node();
    loop {
        sleep_aligned(CHECK_INTERVAL).await;
        let timeout = leadership.probe_timeout();
        let Some(since) = Instant::now().checked_sub(timeout + PROBE_DELAY_MAX) else { continue };
        let one_way = leadership.lock_links().one_way_peers(since);
        let is_cut_off = |status: &GroupStatus| {
            let links = leadership.lock_links();
            !is_majority(status, |voter| voter == node || links.was_probed_by(voter, since))
        };
        if one_way.is_empty() || !led_groups(leadership, false).iter().any(is_cut_off) {
            continue;
        }
        let ask = async |peer: NodeId| {
            let reply = leadership.call_peer(peer, "", Request::ListReachable, 2 * timeout).await;
            Some((peer, reply.ok()?))
        };
        let reachable: Vec<(NodeId, Vec<NodeId>)> =
            join_all(one_way.into_iter().map(ask)).await.into_iter().flatten().collect();
        let groups = led_groups(leadership, false);
        let step_downs = groups.iter().filter(|status| is_cut_off(status)).filter_map(|status| {
            let can_lead = |(peer, reached): &&(NodeId, Vec<NodeId>)| {
                status.voters.contains(peer)
                    && !reached.contains(&node)
                    && is_majority(status, |voter| voter == *peer || reached.contains(&voter))
            };
            let (successor, _) =
                reachable.iter().filter(can_lead).max_by_key(|(peer, _)| status.matched.get(peer))?;
            let why = "its followers cannot connect to it; check the firewall before its peer port";
            Some(step_down(leadership, status, Some(*successor), why))
        });
        join_all(step_downs).await;
    }
}

async fn watch_replication(leadership: &LeaderTransferHandler) {
    // Each awake group's term and last index at the previous check.
    let mut appended: BTreeMap<GroupId, (u64, Option<u64>)> = BTreeMap::new();
    loop {
        sleep_aligned(CHECK_INTERVAL).await;
        let is_stalled = |status: &GroupStatus| {
            appended
                .get(&status.group)
                .is_some_and(|(term, index)| *term == status.term && status.committed_index < *index)
        };
        let mut groups = led_groups(leadership, true);
        let peers: BTreeSet<NodeId> = groups
            .iter()
            .filter(|status| is_stalled(status))
            .flat_map(|status| status.heard.clone())
            .collect_set();
        if !peers.is_empty() {
            let timeout = leadership.probe_timeout();
            let probe =
                async |peer| leadership.host.is_replication_congested(peer, timeout).await.then_some(peer);
            let congested: Vec<NodeId> =
                join_all(peers.into_iter().map(probe)).await.into_iter().flatten().collect();
            groups = led_groups(leadership, true);
            let can_serve = |status: &GroupStatus, voter| {
                congested.contains(&voter)
                    && status.heard.contains(&voter)
                    // One that waits for a snapshot would have to begin again.
                    && status.matched.get(&voter).is_some_and(|matched| *matched >= status.purged_index)
                    && leadership.lock_policy().accepts_leadership(voter)
            };
            let stuck = groups
                .iter()
                .filter(|status| is_stalled(status) && is_majority(status, |voter| can_serve(status, voter)));
            let why = "its entries take seconds to reach its followers; check its link's bandwidth";
            let step_downs = stuck.map(|status| {
                leadership.lock_policy().record_step_down(Instant::now());
                step_down(leadership, status, None, why)
            });
            join_all(step_downs).await;
        }
        appended = groups.iter().map(|status| (status.group, (status.term, status.last_index))).collect();
    }
}

/// The groups that this node leads, if `only_awake` without those that sleep.
fn led_groups(leadership: &LeaderTransferHandler, only_awake: bool) -> Vec<GroupStatus> {
    let controller =
        leadership.controller.group().filter(|group| group.leads() && !(only_awake && group.is_quiescent()));
    let data = leadership
        .replicas
        .leading_replicas()
        .filter(|replica| !(only_awake && replica.group.is_quiescent()));
    let statuses =
        controller.map(|group| group.status()).into_iter().chain(data.map(|replica| replica.group.status()));
    statuses.filter(|status| status.role == RaftRole::Leader).collect()
}

fn is_majority(status: &GroupStatus, includes: impl Fn(NodeId) -> bool) -> bool {
    2 * status.voters.iter().filter(|voter| includes(**voter)).count() > status.voters.len()
}

async fn step_down(leadership: &LeaderTransferHandler, status: &GroupStatus, to: Option<NodeId>, why: &str) {
    let GroupStatus { group, term, .. } = *status;
    tracing::warn!(%group, term, "this leader steps down: {why}");
    if group != GroupId::CONTROLLER {
        if let Some(replica) = leadership.replicas.get(group) {
            replica.group.step_down(term, to).await;
        }
    } else if let Some(controller) = leadership.controller.group() {
        controller.step_down(term, to).await;
    }
}
