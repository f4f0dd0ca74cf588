//! The write probe of `flotilla dev`: it writes continuously and records when each write is acknowledged, to show how long
//! the cluster was unavailable.
//!
//! All nodes of the process share the probe. One node writes at a time, and another takes over if it is stopped, paused or
//! partitioned, so the gaps measure the cluster's recovery and not the length of a pause.

use client::{Client, Error};
use parking_lot::Mutex;
use proto::Version;
use std::collections::VecDeque;
use std::time::Duration;
use tokio::time::{Instant, sleep};

/// The key that it writes.
pub(crate) const KEY: &str = "writer";

/// The length of the displayed timeline.
pub(crate) const WINDOW_MS: u64 = 60_000;

/// The pause between a reply and the next write.
const REST: Duration = Duration::from_millis(40);

/// Replies further apart than this leave a gap in the timeline. A busy machine delays some replies.
const GAP_MS: u64 = 400;

/// The probe runs for this long after its last read, to bridge page changes and failovers.
const ATTENTION_MS: u64 = 15_000;

/// Writes continuously and records the time of each acknowledgement.
#[derive(Debug)]
pub(crate) struct Line {
    began: Instant,
    marks: Mutex<Marks>,
    /// Held by the node that writes.
    turn: tokio::sync::Mutex<()>,
}

#[derive(Debug, Default)]
struct Marks {
    answered_ms: VecDeque<u64>,
    /// When the timeline was last read.
    looked_ms: Option<u64>,
    /// Writes that did not increase the key's version by exactly one.
    odd: u64,
}

/// The timeline for display. Times count from its left end.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Strokes {
    /// Ascending intervals of successful writes; no write succeeded between them.
    pub(crate) written: Vec<(u64, u64)>,
    pub(crate) writes: usize,
    /// Whether each write was applied exactly once, judging by versions.
    pub(crate) is_exact: bool,
}

impl Default for Line {
    fn default() -> Self {
        Self { began: Instant::now(), marks: Mutex::default(), turn: tokio::sync::Mutex::default() }
    }
}

impl Line {
    /// Writes through `client` while the timeline was read recently, no other node writes and this node is running.
    pub(crate) async fn draw(&self, client: &Client, takes_part: impl Fn() -> bool) {
        loop {
            until(&takes_part).await;
            let _turn = self.turn.lock().await;
            tokio::select! {
                () = self.write_on(client) => {}
                () = until(|| !takes_part()) => {}
            }
        }
    }

    /// Runs until it is dropped, which leaves the last write's outcome unknown.
    async fn write_on(&self, client: &Client) {
        let mut last = None;
        loop {
            if self.marks.lock().rests(self.now_ms()) {
                last = None;
                sleep(REST).await;
                continue;
            }
            match client.put(KEY, self.now_ms().to_string()).await {
                Ok(written) => {
                    self.marks.lock().answered(self.now_ms(), last, written.version);
                    last = Some(written.version);
                }
                // The outcome is unknown, and so is the next version.
                Err(Error::Indeterminate { .. }) => last = None,
                Err(error) => tracing::debug!(%error, "the console's writer could not write"),
            }
            sleep(REST).await;
        }
    }

    /// The last minute's timeline. Reading it keeps the probe running.
    pub(crate) fn look(&self) -> Strokes {
        let now_ms = self.now_ms();
        let mut marks = self.marks.lock();
        marks.looked_ms = Some(now_ms);
        marks.strokes(now_ms)
    }

    fn now_ms(&self) -> u64 {
        u64::try_from(self.began.elapsed().as_millis()).unwrap_or(u64::MAX)
    }
}

async fn until(is_so: impl Fn() -> bool) {
    while !is_so() {
        sleep(REST).await;
    }
}

impl Marks {
    /// Whether the probe is idle for lack of readers. Idle time is not a gap, so the timeline restarts afterwards.
    fn rests(&mut self, now_ms: u64) -> bool {
        let rests = self.looked_ms.is_none_or(|looked_ms| now_ms.saturating_sub(looked_ms) >= ATTENTION_MS);
        if rests {
            self.answered_ms.clear();
        }
        rests
    }

    fn answered(&mut self, now_ms: u64, before: Option<Version>, after: Version) {
        self.answered_ms.push_back(now_ms);
        while self.answered_ms.front().is_some_and(|at_ms| at_ms + WINDOW_MS < now_ms) {
            self.answered_ms.pop_front();
        }
        self.odd += u64::from(before.is_some_and(|before| before.0 + 1 != after.0));
    }

    fn strokes(&self, now_ms: u64) -> Strokes {
        // The right end is now, even before the timeline is full.
        let shown = self.answered_ms.iter().filter_map(|at_ms| (at_ms + WINDOW_MS).checked_sub(now_ms));
        let mut written: Vec<(u64, u64)> = Vec::new();
        for at in shown.clone() {
            match written.last_mut() {
                Some((_, end)) if at - *end <= GAP_MS => *end = at,
                _ => written.push((at, at)),
            }
        }
        // The last reply is always slightly in the past.
        if let Some((_, end)) = written.last_mut().filter(|(_, end)| WINDOW_MS - *end <= GAP_MS) {
            *end = WINDOW_MS;
        }
        Strokes { written, writes: shown.count(), is_exact: self.odd == 0 }
    }
}

impl Strokes {
    /// The start and end of each gap, including one that is still open.
    pub(crate) fn gaps(&self) -> impl Iterator<Item = (u64, u64)> + '_ {
        let next = self.written.iter().skip(1).map(|(from, _)| *from).chain([WINDOW_MS]);
        let between = self.written.iter().map(|(_, to)| *to).zip(next);
        between.filter(|(from, to)| from < to)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Consecutive replies form one interval, and an election leaves a gap of its length.
    #[test]
    fn an_election_leaves_a_gap() {
        let mut marks = Marks::default();
        let times = (0..=10).map(|step| step * 100).chain((0..=10).map(|step| 2_300 + step * 100));
        for (at_ms, version) in times.zip(1..) {
            marks.answered(at_ms, (version > 1).then(|| Version(version - 1)), Version(version));
        }
        let strokes = marks.strokes(3_400);
        let left = WINDOW_MS - 3_400;
        assert_eq!(strokes.written, [(left, left + 1_000), (left + 2_300, WINDOW_MS)]);
        assert_eq!(strokes.gaps().collect::<Vec<_>>(), [(left + 1_000, left + 2_300)]);
        assert_eq!((strokes.writes, strokes.is_exact), (22, true));
        let later = marks.strokes(5_000);
        assert_eq!(later.gaps().last(), Some((WINDOW_MS - 1_700, WINDOW_MS)), "the gap is still open");
        assert_eq!(marks.strokes(2 * WINDOW_MS).written, []);
    }

    /// The probe idles without readers, and idle time leaves no gap.
    #[test]
    fn a_rest_is_no_gap() {
        let mut marks = Marks { looked_ms: Some(1_000), ..Marks::default() };
        marks.answered(1_000, None, Version(1));
        assert!(!marks.rests(ATTENTION_MS));
        assert!(marks.rests(1_000 + ATTENTION_MS) && marks.strokes(1_000 + ATTENTION_MS).written.is_empty());
    }

    /// A write that was applied twice shows in the versions.
    #[test]
    fn a_write_carried_out_twice_shows() {
        let mut marks = Marks::default();
        marks.answered(0, None, Version(5));
        marks.answered(50, Some(Version(5)), Version(7));
        assert!(!marks.strokes(60).is_exact);
    }
}
