//! The verdict, as a pure state machine.
//!
//! Its clock counts only the time in which the process ran, so that a starved or paused node does not blame the network for
//! answers that it had no chance to read.

use proto::{GroupId, NodeId};
use raftstore::RaftConfig;
use std::collections::BTreeMap;
use std::time::Duration;

/// How often the driver calls [`CutOffDetector::tick`].
pub(super) const TICK_INTERVAL: Duration = Duration::from_millis(200);

/// The most that one late tick advances the clock.
const TICK_CREDIT_MAX: Duration = Duration::from_millis(300);

/// A longer gap between ticks is a pause: connections may have timed out, so the wait for evidence starts again.
const TICK_GAP_MAX: Duration = Duration::from_secs(1);

/// The timeout, unless the election timeouts were raised. With a tick and a message's delay, it stays below 3 s.
const TIMEOUT_MIN: Duration = Duration::from_millis(2_500);

/// For how many timeouts an election may postpone the verdict.
const ELECTION_TIMEOUTS_MAX: u32 = 4;

/// See the module. All times are readings of `now`.
#[derive(Debug)]
pub(super) struct CutOffDetector {
    /// The node is cut off after this long without evidence.
    timeout: Duration,
    now: Duration,
    /// The latest evidence. `None` until the first: a node that has never reached the cluster has no clients to send away.
    contact_at: Option<Duration>,
    /// The latest pause or sign of an election.
    postponed_at: Option<Duration>,
    /// When each node last reported a group as leaderless; cleared by new evidence.
    leaderless: BTreeMap<GroupId, BTreeMap<NodeId, Duration>>,
    /// How long the latest evidence took to fetch.
    probe_time: Duration,
    /// Only evidence ends this.
    is_cut_off: bool,
}

impl CutOffDetector {
    pub(super) fn new(raft: &RaftConfig) -> Self {
        let timeout = TIMEOUT_MIN.max(Duration::from_millis(raft.election_timeout_ms_max).saturating_mul(3));
        Self {
            timeout,
            // Leaves room for evidence from before the start.
            now: timeout,
            contact_at: None,
            postponed_at: None,
            leaderless: BTreeMap::new(),
            probe_time: Duration::ZERO,
            is_cut_off: false,
        }
    }

    /// Advances the clock; `elapsed` is the real time since the last tick.
    pub(super) fn tick(&mut self, elapsed: Duration) {
        self.now += elapsed.min(TICK_CREDIT_MAX);
        if elapsed > TICK_GAP_MAX {
            self.postponed_at = Some(self.now);
        }
    }

    /// Whether the driver should look for evidence. It then has about two thirds of the timeout to find some, beyond the time
    /// that a probe takes.
    pub(super) fn needs_evidence(&self) -> bool {
        self.contact_at.is_none_or(|at| {
            self.now - at + self.probe_time >= self.timeout * 7 / 20 || self.postponed_at > Some(at)
        })
    }

    /// Records how long the probe took that brought evidence.
    pub(super) fn record_probe_time(&mut self, probe_time: Duration) {
        self.probe_time = probe_time;
    }

    /// Records that a quorum answered a reachable leader `age` ago. Returns false if that is too old to count: the verdict
    /// would flap.
    pub(super) fn record_contact(&mut self, age: Duration) -> bool {
        let is_recent = age <= self.timeout * 3 / 5;
        if is_recent {
            let at = Some(self.now - age);
            if at > self.contact_at {
                self.contact_at = at;
                self.leaderless.clear();
            }
            self.is_cut_off = false;
        }
        is_recent
    }

    /// Records that `node` hears no leader of `group`, whose voters are `voters`.
    pub(super) fn record_leaderless(&mut self, node: NodeId, group: GroupId, voters: &[NodeId]) {
        let reports = self.leaderless.entry(group).or_default();
        reports.insert(node, self.now);
        let mut times: Vec<Duration> =
            voters.iter().filter_map(|voter| reports.get(voter).copied()).collect();
        times.sort_unstable_by(|one, other| other.cmp(one));
        let quorum_at = times.get(voters.len() / 2).copied();
        if self.contact_at.is_some_and(|at| self.now - at <= self.timeout * ELECTION_TIMEOUTS_MAX) {
            self.postponed_at = self.postponed_at.max(quorum_at);
        }
    }

    /// Whether the node is cut off.
    pub(super) fn decide(&mut self) -> bool {
        let has_timed_out = |at: Duration| self.now - at >= self.timeout;
        self.is_cut_off |=
            self.contact_at.is_some_and(has_timed_out) && self.postponed_at.is_none_or(has_timed_out);
        self.is_cut_off
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const VOTERS: [NodeId; 3] = [NodeId(1), NodeId(2), NodeId(3)];

    /// The first tick after the timeout.
    const VERDICT_TIME: Duration = Duration::from_millis(2_600);

    fn in_contact() -> CutOffDetector {
        let mut detector = CutOffDetector::new(&RaftConfig::default());
        assert!(detector.record_contact(Duration::ZERO));
        detector
    }

    /// The real time until the verdict, with ticks of `interval` at which the nodes `leaderless` report.
    fn time_until_cut_off(
        detector: &mut CutOffDetector,
        interval: Duration,
        leaderless: &[NodeId],
    ) -> Duration {
        let mut waited = Duration::ZERO;
        while !detector.decide() {
            assert!(waited < 100 * TIMEOUT_MIN, "no verdict");
            detector.tick(interval);
            waited += interval;
            leaderless.iter().for_each(|node| detector.record_leaderless(*node, GroupId(1), &VOTERS));
        }
        waited
    }

    /// Silence cuts the node off after the timeout, and only recent evidence ends that.
    #[test]
    fn silence_cuts_off_until_there_is_evidence() {
        let mut detector = in_contact();
        assert!(!detector.needs_evidence());
        assert_eq!(time_until_cut_off(&mut detector, TICK_INTERVAL, &[]), VERDICT_TIME);
        detector.tick(Duration::from_secs(20));
        VOTERS.iter().for_each(|node| detector.record_leaderless(*node, GroupId(1), &VOTERS));
        assert!(!detector.record_contact(TIMEOUT_MIN - TICK_INTERVAL));
        assert!(detector.decide());
        assert!(detector.record_contact(TICK_INTERVAL));
        assert!(!detector.decide());
    }

    /// A node that has never reached the cluster is not cut off.
    #[test]
    fn a_starting_node_is_not_cut_off() {
        let mut detector = CutOffDetector::new(&RaftConfig::default());
        (0..1_000).for_each(|_| detector.tick(TICK_INTERVAL));
        assert!(detector.needs_evidence() && !detector.decide());
    }

    /// A pause restarts the timeout, and late ticks stretch it.
    #[test]
    fn only_running_time_counts() {
        let mut detector = in_contact();
        (0..12).for_each(|_| detector.tick(TICK_INTERVAL));
        detector.tick(Duration::from_secs(20));
        assert!(detector.needs_evidence());
        assert_eq!(time_until_cut_off(&mut detector, TICK_INTERVAL, &[]), VERDICT_TIME);
        assert_eq!(time_until_cut_off(&mut in_contact(), TICK_GAP_MAX, &[]), 9 * TICK_GAP_MAX);
    }

    /// An election postpones the verdict if a quorum of voters takes part, and not for ever.
    #[test]
    fn an_election_postpones_the_verdict() {
        let wait = |leaderless: &[NodeId]| time_until_cut_off(&mut in_contact(), TICK_INTERVAL, leaderless);
        assert_eq!(wait(&[NodeId(1), NodeId(4)]), VERDICT_TIME);
        assert_eq!(wait(&VOTERS[..2]), TIMEOUT_MIN * ELECTION_TIMEOUTS_MAX + VERDICT_TIME);
    }

    /// The timeout grows with the election timeouts.
    #[test]
    fn slow_elections_raise_the_timeout() {
        let mut detector =
            CutOffDetector::new(&RaftConfig { election_timeout_ms_max: 5_000, ..RaftConfig::default() });
        detector.record_contact(Duration::ZERO);
        assert_eq!(time_until_cut_off(&mut detector, TICK_INTERVAL, &[]), Duration::from_secs(15));
    }
}
