//! A node's latency: what its disk, its CPU and its network add to a write.
//!
//! Leaders and followers measure the same three things, so their figures are comparable. Each figure is a median over
//! several rounds, which a single pause does not move.

use bincode::{Decode, Encode};
use common::sort::SortIndirect;
use std::collections::VecDeque;
use std::fmt;
use std::time::Duration;

/// The number of samples behind each median.
const WINDOW_SAMPLES: usize = 5;

/// A node is much slower than another at this multiple of its latency. Disks whose syncs all take 1 to 3 s stay below it.
pub(super) const SLOW_FACTOR: u64 = 4;

/// A smaller difference between two nodes is not worth an election, however long it lasts. So no wait is polled more often.
pub(super) const EXCESS_MIN: Duration = Duration::from_millis(40);

/// See the [module](self). All times are in microseconds.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub(super) struct NodeWriteLatency {
    /// The duration of one log sync; `None` while the node writes too little to measure it.
    pub(super) disk_us: Option<u32>,
    /// How late a timer's task runs.
    pub(super) cpu_us: u32,
    /// The round trip within which half of the node's peers answer.
    pub(super) network_us: u32,
}

/// The resource that makes a node slow.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Bottleneck {
    Disk,
    Cpu,
    Network,
}

impl NodeWriteLatency {
    /// Why this node is much slower than `other`, and by at least `margin`, if it is.
    /// Disks count only if both nodes have measured theirs.
    pub(super) fn why_slower_than(self, other: Self, margin: Duration) -> Option<Bottleneck> {
        let disks = self.disk_us.zip(other.disk_us).unwrap_or_default();
        let parts = [disks, (self.cpu_us, other.cpu_us), (self.network_us, other.network_us)];
        let own: u64 = parts.iter().map(|(own, _)| u64::from(*own)).sum();
        let theirs: u64 = parts.iter().map(|(_, theirs)| u64::from(*theirs)).sum();
        if own < theirs * SLOW_FACTOR || own < theirs + u64::from(to_micros(margin)) {
            return None;
        }
        // A starved CPU also delays the end of syncs and round trips, so those must stand out clearly.
        let [disk, cpu, network] = parts.map(|(own, theirs)| u64::from(own.saturating_sub(theirs)));
        Some(if disk > 3 * cpu && disk >= network {
            Bottleneck::Disk
        } else if network > 3 * cpu {
            Bottleneck::Network
        } else {
            Bottleneck::Cpu
        })
    }
}

impl fmt::Display for NodeWriteLatency {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let time = |us: u32| Duration::from_micros(us.into());
        if let Some(disk_us) = self.disk_us {
            write!(f, "disk {:.1?}, ", time(disk_us))?;
        }
        write!(f, "scheduling delay {:.1?}, network {:.1?}", time(self.cpu_us), time(self.network_us))
    }
}

impl fmt::Display for Bottleneck {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Disk => "its disk is slow",
            Self::Cpu => "it is short of CPU time",
            Self::Network => "its network link is slow, narrow or blocked",
        })
    }
}

/// The measurements of one round of about a second.
pub(super) struct LatencyRoundMeasurements {
    /// The mean of the syncs that ended in the round.
    pub(super) sync: Option<Duration>,
    pub(super) scheduling_delay: Duration,
    /// One for each peer that answered.
    pub(super) round_trips: Vec<Duration>,
}

/// The latest samples, at most [`WINDOW_SAMPLES`] of each kind.
#[derive(Default)]
pub(super) struct LatencyWindow {
    disk: VecDeque<Option<Duration>>,
    cpu: VecDeque<Duration>,
    network: VecDeque<Duration>,
}

impl LatencyWindow {
    /// Adds a round, and returns the latency once the window is full.
    pub(super) fn record_and_measure(
        &mut self,
        sample: LatencyRoundMeasurements,
    ) -> Option<NodeWriteLatency> {
        // A sync that spans several rounds counts for each of them.
        for _ in 0..=sample.sync.unwrap_or_default().as_secs().min(WINDOW_SAMPLES as u64) {
            push_sample(&mut self.disk, sample.sync);
        }
        push_sample(&mut self.cpu, sample.scheduling_delay);
        push_sample(&mut self.network, lower_median(sample.round_trips));
        (self.cpu.len() == WINDOW_SAMPLES).then(|| NodeWriteLatency {
            disk_us: lower_median(self.disk.iter().copied()).map(to_micros),
            cpu_us: to_micros(lower_median(self.cpu.iter().copied())),
            network_us: to_micros(lower_median(self.network.iter().copied())),
        })
    }
}

fn push_sample<T>(window: &mut VecDeque<T>, sample: T) {
    if window.len() == WINDOW_SAMPLES {
        window.pop_front();
    }
    window.push_back(sample);
}

/// The default if there are no times.
fn lower_median<T: Copy + Default + Ord>(times: impl IntoIterator<Item = T>) -> T {
    let mut times = Vec::from_iter(times);
    times.sort_indirect_by(T::cmp);
    times.get(times.len().saturating_sub(1) / 2).copied().unwrap_or_default()
}

pub(super) fn to_micros(time: Duration) -> u32 {
    u32::try_from(time.as_micros()).unwrap_or(u32::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A node is slow only if it is far above another, both as a multiple and in milliseconds.
    #[test]
    fn slowness_is_relative() {
        let ms = |disk: Option<u32>, cpu: u32, network: u32| NodeWriteLatency {
            disk_us: disk.map(|disk| disk * 1_000),
            cpu_us: cpu * 1_000,
            network_us: network * 1_000,
        };
        for (own, other, expected) in [
            (ms(Some(60), 1, 1), ms(Some(2), 1, 1), Some(Bottleneck::Disk)),
            (ms(Some(90), 80, 70), ms(Some(2), 1, 1), Some(Bottleneck::Cpu)),
            (ms(None, 1, 60), ms(None, 1, 1), Some(Bottleneck::Network)),
            (ms(Some(30), 0, 0), ms(Some(1), 0, 0), None),
            (ms(Some(900), 1, 1), ms(Some(300), 1, 1), None),
            (ms(Some(900), 1, 1), ms(None, 1, 1), None),
        ] {
            assert_eq!(own.why_slower_than(other, EXCESS_MIN), expected, "{own} against {other}");
        }
    }

    /// One long pause and one slow peer leave the latency as it is, and the samples of an idle disk expire.
    #[test]
    fn outliers_are_ignored() {
        let (mut window, ms) = (LatencyWindow::default(), Duration::from_millis);
        let mut round = |sync: Option<u64>, delay: u64| {
            let (sync, round_trips) = (sync.map(ms), vec![ms(500), ms(2)]);
            let sample = LatencyRoundMeasurements { sync, scheduling_delay: ms(delay), round_trips };
            window.record_and_measure(sample)
        };
        assert!((0..4).all(|_| round(Some(3), 1).is_none()));
        let usual = NodeWriteLatency { disk_us: Some(3_000), cpu_us: 1_000, network_us: 2_000 };
        assert_eq!(round(Some(900), 20_000), Some(usual));
        assert!((0..2).all(|_| round(None, 1) == Some(usual)));
        assert_eq!(round(None, 1), Some(NodeWriteLatency { disk_us: None, ..usual }));
    }
}
