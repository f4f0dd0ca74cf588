//! Decides when a slow leader steps down, and when balancing may move a leader.
//!
//! A pure state machine: the monitor feeds it measurements, and time is an argument. Three rules prevent flapping: a
//! node must be slow for [`SLOW_TIME_MIN`]; it takes no leadership for a cooldown after it stepped down; and slowness
//! that follows leadership to the successor counts as overload, which no transfer cures.

use super::latency::{Bottleneck, NodeWriteLatency};
use super::message::LeaderFitnessReport;
use proto::{GroupId, NodeId};
use std::collections::BTreeMap;
use std::time::Duration;
use tokio::time::Instant;

/// How long a node must be much slower than a voter, without interruption, before it steps down for that voter.
const SLOW_TIME_MIN: Duration = Duration::from_secs(10);

/// The cooldown after a step-down. It doubles with each further one, unless that comes [`COOLDOWN_MAX`] after its end.
const COOLDOWN_MIN: Duration = Duration::from_secs(60);
const COOLDOWN_MAX: Duration = Duration::from_secs(3_600);

/// If a node recovers within this time after it stepped down while another becomes slow, the load is the cause.
const OVERLOAD_DETECTION_TIME: Duration = Duration::from_secs(15);

/// How long leaders then stay in place, unless a disk is slow: all replicas write the same.
const OVERLOAD_HOLD_TIME: Duration = Duration::from_secs(900);

/// How long a congested leader passes over a voter that failed to take a group.
const FAILED_SUCCESSOR_BACKOFF: Duration = Duration::from_secs(60);

/// The result of probing one peer.
#[derive(Clone, Copy, Debug)]
pub(super) enum LeaderFitnessProbeResult {
    Report(LeaderFitnessReport),
    /// The peer runs a build without the service.
    Unsupported,
    Failed,
}

/// A voter that this node may step down for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct SuccessorCandidate {
    pub(super) node: NodeId,
    pub(super) latency: NodeWriteLatency,
    /// What makes this node slower than the successor.
    pub(super) bottleneck: Bottleneck,
}

struct PeerLatencyState {
    /// The latest report; it outlasts failed probes.
    report: LeaderFitnessReport,
    /// Since when every round found this node much slower than the peer.
    faster_since: Option<Instant>,
    transfer_failed_at: Option<Instant>,
}

/// An operator's choice of this node as a group's leader. It ends with the term.
struct LeaderPin {
    term: u64,
    blocks_rebalance: bool,
    /// The operator chose this node although it was slow, so it does not step down.
    tolerates_slowness: bool,
}

#[derive(Clone, Copy)]
struct StepDownCooldown {
    at: Instant,
    cooldown: Duration,
}

/// See the [module](self).
#[derive(Default)]
pub(super) struct StepDownPolicy {
    latency: Option<NodeWriteLatency>,
    /// At most the voters of this node's groups.
    peers: BTreeMap<NodeId, PeerLatencyState>,
    /// At most one for each group on the map.
    pins: BTreeMap<GroupId, LeaderPin>,
    last_step_down: Option<StepDownCooldown>,
    overloaded_until: Option<Instant>,
}

impl StepDownPolicy {
    pub(super) fn latency(&self) -> Option<NodeWriteLatency> {
        self.latency
    }

    /// Whether the last round found this node much slower than one of its peers.
    pub(super) fn has_faster_peer(&self) -> bool {
        self.peers.values().any(|peer| peer.faster_since.is_some())
    }

    /// Whether `peer` has last reported that it would lead.
    pub(super) fn accepts_leadership(&self, peer: NodeId) -> bool {
        self.peers.get(&peer).is_some_and(|peer| peer.report.accepts_leadership)
    }

    /// Whether `peer` would lead, and has not failed to do so lately.
    pub(super) fn is_fit_successor(&self, now: Instant, peer: NodeId) -> bool {
        let failed_at = self.peers.get(&peer).and_then(|peer| peer.transfer_failed_at);
        self.accepts_leadership(peer) && failed_at.is_none_or(|at| now >= at + FAILED_SUCCESSOR_BACKOFF)
    }

    /// This node's report, as far as latency decides it.
    pub(super) fn latency_fitness_report(&self, now: Instant) -> LeaderFitnessReport {
        let last = self.last_step_down;
        LeaderFitnessReport {
            latency: self.latency,
            accepts_leadership: last.is_none_or(|last| now >= last.at + last.cooldown),
            just_stepped_down: last.is_some_and(|last| now < last.at + OVERLOAD_DETECTION_TIME),
        }
    }

    /// Takes in one round: this node's latency, and a result for each of its peers.
    pub(super) fn record_round(
        &mut self,
        now: Instant,
        latency: Option<NodeWriteLatency>,
        probes: impl IntoIterator<Item = (NodeId, LeaderFitnessProbeResult)>,
    ) {
        self.latency = latency;
        let mut previous = std::mem::take(&mut self.peers);
        for (node, result) in probes {
            let peer = match (result, previous.remove(&node)) {
                (LeaderFitnessProbeResult::Report(report), known) => {
                    let since = known.as_ref().and_then(|known| known.faster_since).unwrap_or(now);
                    PeerLatencyState {
                        report,
                        faster_since: bottleneck_between_nodes(latency, report.latency).map(|_| since),
                        transfer_failed_at: known.and_then(|known| known.transfer_failed_at),
                    }
                }
                (LeaderFitnessProbeResult::Failed, Some(known)) => {
                    PeerLatencyState { faster_since: None, ..known }
                }
                (LeaderFitnessProbeResult::Failed, None) | (LeaderFitnessProbeResult::Unsupported, _) => {
                    continue;
                }
            };
            self.peers.insert(node, peer);
        }
        if self.slowness_followed_leadership(now) {
            self.overloaded_until = Some(now + OVERLOAD_HOLD_TIME);
        }
    }

    fn slowness_followed_leadership(&self, now: Instant) -> bool {
        let reports =
            || self.peers.values().map(|peer| peer.report).chain([self.latency_fitness_report(now)]);
        reports().filter(|former| former.just_stepped_down).any(|former| {
            let mut causes =
                reports().filter_map(|other| bottleneck_between_nodes(other.latency, former.latency));
            causes.any(|cause| cause != Bottleneck::Disk)
        })
    }

    /// The peers that this node, which leads `group` in `term`, should step down for; empty if it should stay.
    pub(super) fn step_down_candidates(
        &self,
        now: Instant,
        group: GroupId,
        term: u64,
    ) -> Vec<SuccessorCandidate> {
        if self.pin_of(group, term).is_some_and(|pin| pin.tolerates_slowness) {
            return Vec::new();
        }
        let is_overloaded = self.overloaded_until.is_some_and(|until| now < until);
        let successor = |(node, peer): (&NodeId, &PeerLatencyState)| {
            let (since, latency) = (peer.faster_since?, peer.report.latency?);
            let bottleneck = self.latency?.why_slower_than(latency)?;
            let helps = !is_overloaded || bottleneck == Bottleneck::Disk;
            let is_due = helps && peer.report.accepts_leadership && now - since >= SLOW_TIME_MIN;
            is_due.then_some(SuccessorCandidate { node: *node, latency, bottleneck })
        };
        self.peers.iter().filter_map(successor).collect()
    }

    /// Starts the cooldown, or renews it if it still runs.
    pub(super) fn record_step_down(&mut self, now: Instant) {
        let cooldown = match self.last_step_down {
            Some(last) if now < last.at + last.cooldown => last.cooldown,
            Some(last) if now < last.at + last.cooldown + COOLDOWN_MAX => COOLDOWN_MAX.min(2 * last.cooldown),
            _ => COOLDOWN_MIN,
        };
        self.last_step_down = Some(StepDownCooldown { at: now, cooldown });
    }

    /// A failed transfer pauses writes, so `node` must prove faster for the full time again before the next attempt.
    pub(super) fn record_failed_transfer(&mut self, now: Instant, node: NodeId) {
        if let Some(peer) = self.peers.get_mut(&node) {
            (peer.faster_since, peer.transfer_failed_at) = (None, Some(now));
        }
    }

    /// Whether this node, which leads `group` in `term`, may hand it to the node that the map prefers.
    pub(super) fn allows_rebalance(&self, group: GroupId, term: u64, preferred: NodeId) -> bool {
        let is_fit = |peer: &PeerLatencyState| {
            peer.report.accepts_leadership
                && bottleneck_between_nodes(peer.report.latency, self.latency).is_none()
        };
        let is_pinned = self.pin_of(group, term).is_some_and(|pin| pin.blocks_rebalance);
        !is_pinned && self.peers.get(&preferred).is_none_or(is_fit)
    }

    /// Records that an operator chose this node to lead `group` in `term`.
    pub(super) fn pin_leader(&mut self, group: GroupId, term: u64, blocks_rebalance: bool) {
        let tolerates_slowness = self.has_faster_peer();
        self.pins.insert(group, LeaderPin { term, blocks_rebalance, tolerates_slowness });
    }

    /// Drops the pins of the groups that `keep` rejects.
    pub(super) fn retain_pins(&mut self, keep: impl Fn(GroupId) -> bool) {
        self.pins.retain(|group, _| keep(*group));
    }

    fn pin_of(&self, group: GroupId, term: u64) -> Option<&LeaderPin> {
        self.pins.get(&group).filter(|pin| pin.term == term)
    }
}

fn bottleneck_between_nodes(
    slower: Option<NodeWriteLatency>,
    faster: Option<NodeWriteLatency>,
) -> Option<Bottleneck> {
    slower?.why_slower_than(faster?)
}

#[cfg(test)]
mod tests {
    use super::*;

    const GROUP: GroupId = GroupId(1);
    const FAST: NodeWriteLatency =
        NodeWriteLatency { disk_us: Some(1_000), cpu_us: 1_000, network_us: 1_000 };
    const STARVED: NodeWriteLatency = NodeWriteLatency { cpu_us: 200_000, ..FAST };

    /// Three policies that probe each other once a second, and the node that leads. The map prefers node 0.
    struct Model {
        policies: [StepDownPolicy; 3],
        leader: usize,
        now: Instant,
    }

    impl Model {
        fn new() -> Self {
            Self { policies: Default::default(), leader: 0, now: Instant::now() }
        }

        /// Runs with the latencies that `latency(node, leads)` gives; the seconds at which a leader stepped down.
        fn run(&mut self, seconds: u64, latency: impl Fn(usize, bool) -> NodeWriteLatency) -> Vec<u64> {
            (0..seconds).filter(|_| self.step(&latency)).collect()
        }

        fn step(&mut self, latency: impl Fn(usize, bool) -> NodeWriteLatency) -> bool {
            self.now += Duration::from_secs(1);
            let reports = self
                .policies
                .each_ref()
                .map(|policy| LeaderFitnessProbeResult::Report(policy.latency_fitness_report(self.now)));
            for (node, policy) in self.policies.iter_mut().enumerate() {
                let peers = (0..3).filter(|peer| *peer != node);
                let probes = peers.map(|peer| (NodeId(peer as u64), reports[peer]));
                policy.record_round(self.now, Some(latency(node, node == self.leader)), probes);
            }
            let policy = &mut self.policies[self.leader];
            let successor = policy.step_down_candidates(self.now, GROUP, 1).first().copied();
            if let Some(successor) = successor {
                policy.record_step_down(self.now);
                self.leader = successor.node.0 as usize;
            } else if policy.allows_rebalance(GROUP, 1, NodeId(0)) {
                self.leader = 0;
            }
            successor.is_some()
        }
    }

    fn first_is_starved(node: usize, _leads: bool) -> NodeWriteLatency {
        if node == 0 { STARVED } else { FAST }
    }

    /// A starved leader steps down once, and leads again only after it has recovered.
    #[test]
    fn a_starved_leader_steps_down_once() {
        let mut model = Model::new();
        assert_eq!(model.run(3_600, first_is_starved), [11]);
        assert_eq!(model.leader, 1);
        model.run(2, |_, _| FAST);
        assert_eq!(model.leader, 0);
    }

    /// No leader steps down if all nodes are slow, or if it is slow only for seconds at a time.
    #[test]
    fn shared_or_brief_slowness_moves_no_leader() {
        let mut model = Model::new();
        assert!(model.run(600, |_, _| STARVED).is_empty());
        for _ in 0..60 {
            assert!(model.run(1, |_, _| FAST).is_empty() && model.run(9, first_is_starved).is_empty());
        }
    }

    /// If load makes every leader slow, leadership does not travel from node to node.
    #[test]
    fn overload_does_not_rotate_leaders() {
        assert_eq!(Model::new().run(900, |_, leads| if leads { STARVED } else { FAST }), [11]);
    }

    /// A node that is slow only while it leads gets its group back at doubling intervals.
    #[test]
    fn the_cooldown_doubles() {
        let steps = Model::new().run(600, |node, leads| if node == 0 && leads { STARVED } else { FAST });
        assert_eq!(steps, [11, 82, 213, 464]);
    }

    /// A voter that failed to take a group is passed over for a minute, whatever it reports meanwhile.
    #[test]
    fn a_failed_successor_is_passed_over() {
        let mut model = Model::new();
        let fit =
            |model: &Model| [1, 2].map(|peer| model.policies[0].is_fit_successor(model.now, NodeId(peer)));
        model.run(1, |_, _| FAST);
        model.policies[0].record_failed_transfer(model.now, NodeId(1));
        model.run(59, |_, _| FAST);
        assert_eq!(fit(&model), [false, true]);
        model.run(1, |_, _| FAST);
        assert_eq!(fit(&model), [true, true]);
    }

    /// A pin lasts for its term, and keeps a slow leader only if that was slow when the operator chose it.
    #[test]
    fn pins_end_with_the_term() {
        let mut model = Model::new();
        model.policies[0].pin_leader(GROUP, 1, true);
        assert!(!model.policies[0].allows_rebalance(GROUP, 1, NodeId(1)));
        assert!(model.policies[0].allows_rebalance(GROUP, 2, NodeId(1)));
        assert_eq!(model.run(20, first_is_starved), [11]);
        model.policies[0].pin_leader(GROUP, 1, true);
        model.leader = 0;
        assert!(model.run(600, first_is_starved).is_empty());
    }
}
