//! The state of this node's link to each voter of its groups, in both directions, as their probes show it. Pure: time is an
//! argument.

use proto::NodeId;
use std::collections::BTreeMap;
use std::time::Duration;
use tokio::time::Instant;

/// A link counts as broken after so many failed probes in a row; one can be lost in a pause of either node.
const FAILURES_MIN: u32 = 2;

/// The upper bounds by which [`LinkProbeCounts`] sorts round trips, in seconds.
pub(super) const ROUND_TRIP_BOUNDS_S: [f64; 8] = [0.001, 0.005, 0.025, 0.05, 0.1, 0.15, 0.25, 1.0];

/// All probes of one peer.
#[derive(Clone, Copy, Default)]
pub(super) struct LinkProbeCounts {
    /// Those without a direct answer.
    pub(super) failed: u64,
    pub(super) answered: u64,
    pub(super) answered_within: [u64; ROUND_TRIP_BOUNDS_S.len()],
    pub(super) total_time: Duration,
}

/// How one probe of a peer has ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum LinkProbeResult {
    /// The peer answered after this round trip.
    Direct(Duration),
    /// No connection could be made, but a third node passed the probe on.
    Relayed,
    Failed,
}

struct PeerLink {
    /// Of the latest probe that was answered directly.
    round_trip: Option<Duration>,
    /// The probes in a row that were not answered directly, and those that were not answered at all.
    direct_failures: u32,
    failures: u32,
    /// When the peer's latest probe arrived; at first, when this node began to probe it.
    probed_at: Instant,
    counts: LinkProbeCounts,
}

impl LinkProbeCounts {
    fn record(&mut self, result: LinkProbeResult) {
        let LinkProbeResult::Direct(time) = result else {
            self.failed += 1;
            return;
        };
        self.answered += 1;
        self.total_time += time;
        for (count, bound) in self.answered_within.iter_mut().zip(ROUND_TRIP_BOUNDS_S) {
            *count += u64::from(time.as_secs_f64() <= bound);
        }
    }
}

/// See the [module](self).
#[derive(Default)]
pub(super) struct PeerLinks(BTreeMap<NodeId, PeerLink>);

impl PeerLinks {
    /// Takes in a result for each peer, and forgets all others.
    pub(super) fn record_round(
        &mut self,
        now: Instant,
        probes: impl IntoIterator<Item = (NodeId, LinkProbeResult)>,
    ) {
        let mut previous = std::mem::take(&mut self.0);
        for (peer, result) in probes {
            let new = PeerLink {
                round_trip: None,
                direct_failures: 0,
                failures: 0,
                probed_at: now,
                counts: LinkProbeCounts::default(),
            };
            let mut link = previous.remove(&peer).unwrap_or(new);
            link.counts.record(result);
            let direct_failures = link.direct_failures.saturating_add(1);
            let link = match result {
                LinkProbeResult::Direct(time) => {
                    PeerLink { round_trip: Some(time), direct_failures: 0, failures: 0, ..link }
                }
                LinkProbeResult::Relayed => PeerLink { direct_failures, failures: 0, ..link },
                LinkProbeResult::Failed => {
                    PeerLink { direct_failures, failures: link.failures.saturating_add(1), ..link }
                }
            };
            self.0.insert(peer, link);
        }
    }

    pub(super) fn record_probe_from(&mut self, peer: NodeId, now: Instant) {
        self.0.entry(peer).and_modify(|link| link.probed_at = now);
    }

    /// For how long no probe of `peer` has arrived; zero if none is expected.
    pub(super) fn silence_of(&self, peer: NodeId, now: Instant) -> Duration {
        self.0.get(&peer).map_or(Duration::ZERO, |link| now - link.probed_at)
    }

    /// Whether a peer answers this node, although none of its own probes has arrived for `silence`.
    pub(super) fn has_one_way_peer(&self, now: Instant, silence: Duration) -> bool {
        self.0.values().any(|link| link.direct_failures == 0 && now - link.probed_at >= silence)
    }

    /// Whether `peer` answers neither directly nor through another node.
    pub(super) fn is_cut_off_from(&self, peer: NodeId) -> bool {
        self.0.get(&peer).is_some_and(|link| link.failures >= FAILURES_MIN)
    }

    pub(super) fn probe_counts(&self) -> Vec<(NodeId, LinkProbeCounts)> {
        self.0.iter().map(|(peer, link)| (*peer, link.counts)).collect()
    }

    /// Each peer's round trip; `None` if the direct link is broken.
    pub(super) fn round_trips(&self) -> impl Iterator<Item = (NodeId, Option<Duration>)> {
        self.0.iter().filter_map(|(peer, link)| match link.direct_failures {
            FAILURES_MIN.. => Some((*peer, None)),
            _ => Some((*peer, Some(link.round_trip?))),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// One lost probe breaks no link, and a relay keeps a peer reachable although its link is broken.
    #[test]
    fn links_break_after_two_probes() {
        let (mut links, peer, time) = (PeerLinks::default(), NodeId(2), Duration::from_millis(3));
        let mut after = |result| {
            links.record_round(Instant::now(), [(peer, result)]);
            (links.round_trips().next().and_then(|(_, time)| time), links.is_cut_off_from(peer))
        };
        assert_eq!(after(LinkProbeResult::Direct(time)), (Some(time), false));
        assert_eq!(after(LinkProbeResult::Failed), (Some(time), false));
        assert_eq!(after(LinkProbeResult::Failed), (None, true));
        assert_eq!(after(LinkProbeResult::Relayed), (None, false));
        let (_, counts) = links.probe_counts()[0];
        assert_eq!((counts.failed, counts.answered_within), (3, [0, 1, 1, 1, 1, 1, 1, 1]));
    }
}
