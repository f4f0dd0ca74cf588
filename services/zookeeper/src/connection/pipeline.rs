//! Decides which requests of a pipeline share a command.
//!
//! A command's writes take consecutive revisions. So a read between two of them needs no place in the command: it is *pinned* to the
//! revision between theirs, and read from the history afterwards. The command also confirms the leader for each `sync` in its batch.

use super::read_kinds::joins_batch;
use crate::operations::is_write;
use std::time::Duration;
use zookeeper_wire::{ErrorCode, Request, Response};

/// A burst has ended when nothing has arrived for so long.
pub(super) const BURST_GAP: Duration = Duration::from_millis(1);

/// A faster commit costs little more than the timer that could save it.
const SLOW_COMMIT: Duration = Duration::from_millis(16);

/// The longest wait for the rest of a burst, and how many times shorter that of a stream is.
const LINGER_MAX: Duration = Duration::from_millis(50);
const BURST_TO_STREAM_LINGER: u32 = 8;

/// A connection's last command, which predicts the next.
#[derive(Default)]
pub(super) struct PreviousWriteBatch {
    pub(super) writes: usize,
    pub(super) commit_time: Duration,
}

/// A request's place among the writes of a command that has run.
pub(super) struct RevisionPinnedReply {
    pub(super) revision: u64,
    /// A write's, until it is sent.
    pub(super) result: Option<Result<Response, ErrorCode>>,
}

/// Whether a batch with writes goes on through `request`.
pub(super) fn is_batchable(request: &Request) -> bool {
    is_write(request) || joins_batch(request)
}

impl PreviousWriteBatch {
    /// How long the next batch waits while requests keep arriving, if `queued` are there. Most clients send a pipeline one request at
    /// a time, and what misses the batch waits for two commits. That is worth a timer only for a client that pipelines.
    ///
    /// A burst that follows a `pause` gets a commit's time: to a longer one, the second commit adds less than half. Without a pause
    /// the requests may be a stream that never ends.
    pub(super) fn linger(&self, queued: usize, pause: Duration) -> Duration {
        if self.commit_time < SLOW_COMMIT || self.writes.max(queued) <= 1 {
            return Duration::ZERO;
        }
        self.commit_time.min(LINGER_MAX) / if pause < BURST_GAP { BURST_TO_STREAM_LINGER } else { 1 }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// No timer delays single writes, or a pipeline whose commits are fast. A stream waits far less than a burst.
    #[test]
    fn only_a_slow_pipeline_lingers() {
        let ms = Duration::from_millis;
        for (writes, commit_ms, queued, pause_ms, linger_ms) in
            [(1, 40, 1, 9, 0), (9, 15, 9, 9, 0), (9, 24, 1, 0, 3), (1, 24, 2, 9, 24), (9, 9_000, 1, 9, 50)]
        {
            let previous = PreviousWriteBatch { writes, commit_time: ms(commit_ms) };
            assert_eq!(previous.linger(queued, ms(pause_ms)), ms(linger_ms));
        }
    }
}
