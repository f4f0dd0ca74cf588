//! Notices that a leader's clients wait, has its voters probed, and hands over where the [rule](super::rule) says so.
//!
//! Requests are not timed. Instead it samples the places where a fault holds them up: the disk, the log and the way from the other
//! voters. That costs a request nothing, and one that waits for a lock, an event or memory is in none of them.

use super::latency::{Bottleneck, to_micros};
use super::message::LinkProbeKind;
use super::policy::LatentFault;
use super::rule::{ClientWait, LeaderEvidence, Successor, VoterEvidence, WAIT_MAX, quorum_time, successors};
use super::transfer::{LeaderTransferHandler, PROBE_INTERVAL, eligible_node};
use common::btree::CollectBTree;
use common::sort::SortIndirect;
use common::task::join_all;
use futures_util::future::{join, join3};
use proto::{GroupId, NodeId};
use raftstore::{GroupStatus, RaftRole, sleep_aligned};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, sleep};

/// Runs until it is dropped.
pub(crate) async fn run(leadership: Arc<LeaderTransferHandler>) {
    join(watch_requests(&leadership), watch_medians(&leadership)).await;
}

async fn watch_requests(leadership: &LeaderTransferHandler) {
    let mut waits = RequestWaits::default();
    loop {
        sleep_aligned(WAIT_MAX).await;
        if waits.sample_longest(leadership) < WAIT_MAX {
            continue;
        }
        let (groups, timeout) = (leadership.movable_groups(), leadership.probe_timeout());
        if groups.is_empty() {
            continue;
        }
        let probes = leadership.probe_voters(groups, ClientWait::Stalled, &[]);
        let (probes, (), ()) = join3(probes, leadership.host.probe_disk(timeout), sleep(timeout)).await;
        if waits.sample_longest(leadership) >= timeout {
            leadership.apply_rule(&probes).await;
        }
    }
}

async fn watch_medians(leadership: &LeaderTransferHandler) {
    loop {
        sleep_aligned(PROBE_INTERVAL).await;
        let faster = leadership.lock_policy().take_faster_peers(Instant::now());
        if !faster.is_empty() {
            let mut groups = leadership.movable_groups();
            groups.retain(|status| !leadership.lock_policy().tolerates_slowness(status.group, status.term));
            let probes = leadership.probe_voters(groups, ClientWait::Lasting, &faster).await;
            leadership.apply_rule(&probes).await;
        }
        let now = Instant::now();
        let fault = leadership.lock_policy().begin_recovery_probe(now);
        if let Some(fault) = fault
            && !leadership.has_fault(fault).await
        {
            leadership.lock_policy().record_recovery(now);
        }
    }
}

/// An entry that was not committed when it was last sampled.
struct PendingEntry {
    term: u64,
    index: Option<u64>,
    since: Instant,
}

/// At most one entry of each group that this node leads.
#[derive(Default)]
struct RequestWaits(BTreeMap<GroupId, PendingEntry>);

impl RequestWaits {
    fn sample_longest(&mut self, leadership: &LeaderTransferHandler) -> Duration {
        let (now, mut previous) = (Instant::now(), std::mem::take(&mut self.0));
        let mut longest = leadership.host.disk_wait().max(leadership.inbound_wait(now));
        for (status, is_blocked) in leadership.led_groups(true) {
            let GroupStatus { group, term, committed_index, .. } = status;
            // The entry that flow control holds back waits too.
            let index = status.last_index.map(|last| last + u64::from(is_blocked));
            if committed_index < index {
                let known = previous
                    .remove(&group)
                    .filter(|entry| entry.term == term && committed_index < entry.index);
                let entry = known.unwrap_or(PendingEntry { term, index, since: now });
                // It arrived between two samples.
                longest = longest.max(now - entry.since + WAIT_MAX / 2);
                self.0.insert(group, entry);
            }
        }
        longest
    }
}

/// The answers of the voters of some groups.
struct ProbeRound {
    /// As they were before the probes.
    groups: Vec<GroupStatus>,
    wait: ClientWait,
    kind: LinkProbeKind,
    answers: Vec<VoterEvidence>,
}

impl LeaderTransferHandler {
    /// Applies the rule for requests that wait at `reporter`. Whether any group has moved.
    pub(super) async fn handle_congestion_report(&self, reporter: NodeId) -> bool {
        let probes = self.probe_voters(self.movable_groups(), ClientWait::Forwarded(reporter), &[]).await;
        self.apply_rule(&probes).await
    }

    /// For how long the regular calls of a quorum are overdue. They take the same way as forwarded requests.
    fn inbound_wait(&self, now: Instant) -> Duration {
        let interval = self.probe_timeout();
        if !self.lock_links().has_one_way_peer(now, interval + WAIT_MAX) {
            return Duration::ZERO;
        }
        let (groups, links) = (self.movable_groups(), self.lock_links());
        let silences = groups.iter().filter_map(|status| {
            let others = status.voters.iter().filter(|voter| **voter != status.node);
            quorum_time(&status.voters, others.map(|voter| links.silence_of(*voter, now)).collect())
        });
        silences.max().unwrap_or_default().saturating_sub(interval)
    }

    /// The groups that this node leads, if `only_busy` without those that sleep, and whether flow control blocks their logs.
    fn led_groups(&self, only_busy: bool) -> Vec<(GroupStatus, bool)> {
        let counts = |sleeps: bool, is_blocked: bool| !only_busy || !sleeps || is_blocked;
        let controller =
            self.controller.group().filter(|it| it.leads() && counts(it.is_quiescent(), it.is_log_blocked()));
        let data = self
            .replicas
            .leading_replicas()
            .filter(|it| counts(it.group.is_quiescent(), it.group.is_log_blocked()));
        let mut groups = Vec::from_iter(data.map(|it| (it.group.status(), it.group.is_log_blocked())));
        groups.extend(controller.map(|it| (it.status(), it.is_log_blocked())));
        groups.retain(|(status, _)| status.role == RaftRole::Leader);
        groups
    }

    /// They share this node's disk and links, so one group's wait counts for all.
    fn movable_groups(&self) -> Vec<GroupStatus> {
        let groups = self.led_groups(false).into_iter().map(|(status, _)| status);
        groups.filter(|status| !responsive_voters(std::slice::from_ref(status)).is_empty()).collect()
    }

    /// `faster` are the peers whose medians have long been much faster.
    async fn probe_voters(
        &self,
        groups: Vec<GroupStatus>,
        wait: ClientWait,
        faster: &[NodeId],
    ) -> ProbeRound {
        let is_congested = wait == ClientWait::Stalled && self.are_entries_queued(&groups).await;
        let kind = if is_congested { LinkProbeKind::Bandwidth } else { LinkProbeKind::RoundTrip };
        let answers = join_all(responsive_voters(&groups).into_iter().map(|node| {
            let shared = groups.iter().filter(|status| status.voters.contains(&node));
            let mut peers = shared.flat_map(|status| status.voters.iter().copied()).collect_set();
            peers.remove(&node);
            async move {
                let probe = self.request_probe(node, Vec::from_iter(peers), kind, wait).await?;
                let lasting = self.lock_policy().last_report(node).filter(|_| faster.contains(&node));
                Some(VoterEvidence { node, probe, lasting })
            }
        }));
        let answers = answers.await.into_iter().flatten().collect();
        ProbeRound { groups, wait, kind, answers }
    }

    /// Whether a group's entries wait on the links to its quorum. Only then is a probe of bandwidth worth its bytes.
    async fn are_entries_queued(&self, groups: &[GroupStatus]) -> bool {
        let timeout = WAIT_MAX / 2 + self.usual_round_trip() * 2;
        let mut waiting = groups.to_vec();
        waiting.retain(|status| status.committed_index < status.last_index);
        let echoes = join_all(responsive_voters(&waiting).into_iter().map(|voter| async move {
            self.host.is_replication_congested(voter, timeout).await.then_some(voter)
        }));
        let congested = echoes.await;
        waiting.iter().any(|status| {
            2 * status.voters.iter().filter(|voter| congested.contains(&Some(**voter))).count()
                > status.voters.len()
        })
    }

    /// Whether any group has moved.
    async fn apply_rule(&self, round: &ProbeRound) -> bool {
        let is_saturated = self.lock_policy().is_saturated;
        let leader = LeaderEvidence {
            node: self.host.node(),
            wait: round.wait,
            median: self.median_latency(),
            disk_us: to_micros(self.host.disk_latency()),
            has_room: self.has_room(),
            is_saturated,
        };
        let moves =
            join_all(round.groups.iter().map(|status| {
                self.give_way(round, status, successors(&leader, &status.voters, &round.answers))
            }));
        moves.await.iter().any(Option::is_some)
    }

    /// Hands a group to the best of `successors`, and returns that. `before` is its status before the probes.
    async fn give_way(
        &self,
        round: &ProbeRound,
        before: &GroupStatus,
        mut successors: Vec<Successor>,
    ) -> Option<NodeId> {
        let (group, term, wait, map) = (before.group, before.term, round.wait, self.cluster_map()?);
        // This spreads one node's groups over its peers.
        let first = group.0.checked_rem(successors.len() as u64)?;
        successors.rotate_left(first as usize);
        let status = self
            .local_replica_status(group)
            .filter(|now| now.role == RaftRole::Leader && now.term == term)?;
        let matched = |node: NodeId| status.matched.get(&node).copied().flatten();
        let is_up = |node: NodeId| eligible_node(&map, group, node).is_ok();
        // One that waits for a snapshot would have to begin again.
        successors.retain(|it| {
            matched(it.node) >= status.purged_index && (is_up(it.node) || wait != ClientWait::Lasting)
        });
        let preferred = map.groups.iter().find(|view| view.group == group).and_then(|view| view.preferred);
        let zone = self.preferred_zone_nodes(&map);
        successors.sort_indirect_by_key(|&Successor { node, .. }| {
            let lag = before.last_index.unwrap_or(0).saturating_sub(matched(node).unwrap_or(0));
            // If only the link to a forwarding node is narrow, a third node serves both of its ends.
            (
                lag,
                !is_up(node),
                wait == ClientWait::Forwarded(node),
                Some(node) != preferred,
                !zone.contains(&node),
            )
        });
        let Successor { node: to, latency, leader_latency, bottleneck } = *successors.first()?;
        if wait == ClientWait::Lasting {
            self.await_caught_up_voter(group, term, to).await.ok()?;
        }
        let is_narrow = round.kind == LinkProbeKind::Bandwidth || matches!(wait, ClientWait::Forwarded(_));
        let fault = (is_narrow || bottleneck == Bottleneck::Disk)
            .then_some(LatentFault { bottleneck, reference: latency });
        self.lock_policy().record_step_down(Instant::now(), fault);
        tracing::warn!(%group, term, %to, "this leader steps down: {bottleneck} ({leader_latency}; on {to}: {latency})");
        if wait != ClientWait::Lasting {
            self.force_transfer(group, term, to, matched(to) >= before.last_index).await;
        } else if let Err(error) = self.transfer_leadership_to(group, to).await {
            tracing::warn!(%group, %to, %error, "this leader cannot keep up and failed to step down");
            return None;
        }
        Some(to)
    }
}

/// The other voters of `groups` that answer heartbeats.
fn responsive_voters(groups: &[GroupStatus]) -> Vec<NodeId> {
    let voters =
        groups.iter().flat_map(|status| status.voters.iter().filter(|voter| status.heard.contains(voter)));
    Vec::from_iter(voters.copied().collect_set())
}
