//! What the clients see during one interval of the move benchmark.

use super::shard::{POLL_INTERVAL, REPORT_TIMEOUT, ShardCutover};
use crate::tally::LatencyStats;
use crate::tasks::lock;
use anyhow::{Context, Result};
use std::collections::VecDeque;
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout};

/// How long write times are kept. A move ends long after its cutover, because the destination first verifies the whole shard.
const WRITE_HISTORY: Duration = Duration::from_secs(3_600);

/// A write's time is dropped if those around it are this close, which bounds the history at any rate of writes.
const GAP_RESOLUTION: Duration = Duration::from_millis(1);

/// Statistics of one interval: the baseline, a move, or the time between moves.
pub(super) struct IntervalStats {
    pub(super) writes: LatencyStats,
    pub(super) reads: LatencyStats,
    pub(super) others: LatencyStats,
    /// When writes of the moving shard were acknowledged, the last [`WRITE_HISTORY`] of them and one before.
    written: VecDeque<Instant>,
    /// The longest time in which no write of the moving shard was acknowledged.
    pub(super) longest_gap: Duration,
    /// The longest scheduling delay of a thread that only sleeps, which shows machine-wide stalls.
    pub(super) scheduler_delay: Duration,
}

impl Default for IntervalStats {
    /// An interval that begins now.
    fn default() -> Self {
        Self {
            writes: LatencyStats::default(),
            reads: LatencyStats::default(),
            others: LatencyStats::default(),
            written: VecDeque::from([Instant::now()]),
            longest_gap: Duration::ZERO,
            scheduler_delay: Duration::ZERO,
        }
    }
}

impl IntervalStats {
    /// Records an operation that has just ended.
    pub(super) fn record(&mut self, what: MoveOperationKind, took: Duration) -> Result<()> {
        match what {
            MoveOperationKind::Write => {
                self.record_write_time(Instant::now());
                self.writes.record(took, 0)
            }
            MoveOperationKind::Read => self.reads.record(took, 0),
            MoveOperationKind::Other => self.others.record(took, 0),
        }
    }

    fn record_write_time(&mut self, now: Instant) {
        if let Some(&last) = self.written.back() {
            self.longest_gap = self.longest_gap.max(now - last);
        }
        if self.written.iter().nth_back(1).is_some_and(|earlier| now - *earlier <= GAP_RESOLUTION) {
            self.written.pop_back();
        }
        self.written.push_back(now);
        while self.written.get(1).is_some_and(|second| now - *second > WRITE_HISTORY) {
            self.written.pop_front();
        }
    }

    /// The longest write gap that overlaps a cutover; `None` if the cutover is too old or no write has followed.
    fn gap_at(&self, switch: &ShardCutover) -> Option<Duration> {
        let pairs = self.written.iter().zip(self.written.iter().skip(1));
        let reaches = pairs
            .filter(|(before, after)| **after >= switch.freeze_requested_at && **before <= switch.served_at);
        let is_known =
            self.written.front()? <= &switch.freeze_requested_at && self.written.back()? > &switch.served_at;
        reaches.map(|(before, after)| *after - *before).max().filter(|_| is_known)
    }
}

#[derive(Clone, Copy, Debug)]
pub(super) enum MoveOperationKind {
    Write,
    Read,
    Other,
}

pub(super) type SharedIntervalStats = Arc<Mutex<IntervalStats>>;

/// Samples scheduling delay every millisecond until the benchmark ends.
#[expect(
    clippy::disallowed_methods,
    reason = "what is measured is a thread of its own, not a task among others"
)]
pub(super) fn monitor_scheduler_delay(current: &watch::Receiver<SharedIntervalStats>) {
    const EVERY: Duration = Duration::from_millis(1);
    while current.has_changed().is_ok() {
        let began = Instant::now();
        std::thread::sleep(EVERY);
        let stretch = current.borrow().clone();
        let mut seen = lock(&stretch);
        seen.scheduler_delay = seen.scheduler_delay.max(began.elapsed().saturating_sub(EVERY));
    }
}

/// The longest time without an acknowledged write at a switch, once a write has followed it.
pub(super) async fn wait_for_write_gap(
    stretch: &SharedIntervalStats,
    switch: &ShardCutover,
) -> Result<Duration> {
    let looking = async {
        loop {
            if let Some(gap) = lock(stretch).gap_at(switch) {
                return gap;
            }
            sleep(POLL_INTERVAL).await;
        }
    };
    timeout(REPORT_TIMEOUT, looking).await.context("nothing was written around the switch of a move")
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The gap at a switch is the longest that reaches into it; it is not known before a write has followed.
    #[test]
    fn gaps_at_switches() {
        let began = Instant::now();
        let at = |ms: u64| began + Duration::from_millis(ms);
        let mut seen = IntervalStats { written: VecDeque::from([at(0)]), ..IntervalStats::default() };
        [100, 200, 210, 240].into_iter().for_each(|ms| seen.record_write_time(at(ms)));
        let switch =
            |requested, served| ShardCutover { freeze_requested_at: at(requested), served_at: at(served) };
        assert_eq!(seen.gap_at(&switch(205, 230)), Some(Duration::from_millis(30)));
        assert_eq!(seen.gap_at(&switch(195, 199)), Some(Duration::from_millis(100)));
        assert_eq!(seen.gap_at(&switch(205, 240)), None);
        assert_eq!(seen.longest_gap, Duration::from_millis(100));
        seen.record_write_time(at(240) + WRITE_HISTORY);
        assert_eq!(seen.gap_at(&switch(195, 230)), None, "not remembered any more");
    }

    /// The gap at a switch is still exact after a minute of writes, whose times take little memory.
    #[test]
    fn a_gap_outlasts_the_verification() {
        let began = Instant::now();
        let at = |us: u64| began + Duration::from_micros(us);
        let mut seen = IntervalStats { written: VecDeque::from([at(0)]), ..IntervalStats::default() };
        (1..=53).chain(353..600_000).for_each(|step| seen.record_write_time(at(100 * step)));
        let switch = ShardCutover { freeze_requested_at: at(5_000), served_at: at(30_000) };
        assert_eq!(seen.gap_at(&switch), Some(Duration::from_millis(30)));
        assert!(seen.written.len() <= 120_000, "{} times", seen.written.len());
    }
}
