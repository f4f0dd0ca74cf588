//! Decides when this node tells the controller its round trips, by which the controller keeps leaders near their quorum. Pure.
//!
//! A distance is the shortest round trip of a window, which neither load nor a pause raises. Each report is a new epoch of the map,
//! so a cluster without distant nodes makes none, and a known distance changes only if two windows in a row contradict it.

use proto::NodeId;
use shardctrler::LeaderPreferences;
use shardctrler::bounds::ROUND_TRIPS_PER_NODE_MAX;
use std::collections::BTreeMap;
use std::time::Duration;

/// The rounds of probes in one window. A peer must answer half of them.
pub(super) const WINDOW_ROUNDS: u32 = 20;

/// Nodes start to report once one of them has a peer this far away.
const DISTANT_MS: u16 = 10;

type Distances = BTreeMap<NodeId, u16>;

/// See the [module](self).
#[derive(Default)]
pub(super) struct DistanceWindow {
    rounds: u32,
    /// Each peer's shortest round trip in this window, and its number of answers.
    shortest: BTreeMap<NodeId, (Duration, u32)>,
    previous: Distances,
}

impl DistanceWindow {
    /// Adds a round of probes by `node`. Returns its distances in ms if they should replace those that are `stored`.
    pub(super) fn record_round(
        &mut self,
        node: NodeId,
        round_trips: impl IntoIterator<Item = (NodeId, Duration)>,
        stored: &LeaderPreferences,
    ) -> Option<Distances> {
        for (peer, time) in round_trips {
            let (shortest, answers) = self.shortest.entry(peer).or_insert((time, 0));
            (*shortest, *answers) = (time.min(*shortest), *answers + 1);
        }
        self.rounds = (self.rounds + 1) % WINDOW_ROUNDS;
        if self.rounds > 0 {
            return None;
        }
        let latest = self.take_distances();
        let previous = std::mem::replace(&mut self.previous, latest.clone());
        if stored.round_trips_ms.is_empty() && latest.values().all(|time| *time < DISTANT_MS) {
            return None;
        }
        let known = stored.round_trips_ms.get(&node).cloned().unwrap_or_default();
        let mut report = known.clone();
        for (&peer, &time) in &latest {
            let kept = report.entry(peer).or_insert(time);
            if differs(*kept, time)
                && previous
                    .get(&peer)
                    .is_some_and(|before| differs(*kept, *before) && !differs(*before, time))
            {
                *kept = time;
            }
        }
        if report.len() > ROUND_TRIPS_PER_NODE_MAX {
            report.retain(|peer, _| latest.contains_key(peer));
        }
        (report != known).then_some(report)
    }

    fn take_distances(&mut self) -> Distances {
        let answering = std::mem::take(&mut self.shortest)
            .into_iter()
            .filter(|(_, (_, answers))| 2 * answers >= WINDOW_ROUNDS);
        let in_ms =
            answering.map(|(peer, (time, _))| (peer, u16::try_from(time.as_millis()).unwrap_or(u16::MAX)));
        in_ms.take(ROUND_TRIPS_PER_NODE_MAX).collect()
    }
}

/// By more than a fifth. The offset keeps the jitter of a local network from counting.
fn differs(known_ms: u16, measured_ms: u16) -> bool {
    known_ms.abs_diff(measured_ms) > known_ms.saturating_add(DISTANT_MS) / 5
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The distances that are reported over windows with these shortest round trips. Every other probe is far slower.
    fn reports(windows: &[u64]) -> Vec<u16> {
        let (mut window, mut stored, mut reports) =
            (DistanceWindow::default(), LeaderPreferences::default(), Vec::new());
        for ms in windows.iter().flat_map(|ms| [*ms, 900].repeat(WINDOW_ROUNDS as usize / 2)) {
            if let Some(report) =
                window.record_round(NodeId(1), [(NodeId(2), Duration::from_millis(ms))], &stored)
            {
                reports.push(report[&NodeId(2)]);
                stored.round_trips_ms.insert(NodeId(1), report);
            }
        }
        reports
    }

    /// A local network, jitter and a flapping link cause no report; a lasting change does.
    #[test]
    fn only_lasting_distances_are_reported() {
        assert!(reports(&[1, 9, 0]).is_empty());
        assert_eq!(reports(&[80, 70, 95, 95, 20, 80, 20, 200, 80]), [80]);
        assert_eq!(reports(&[80, 1, 1, 1]), [80, 1]);
    }
}
