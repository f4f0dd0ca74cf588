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

/// A connection waits for the rest of a burst for this fraction of a commit's time, and no longer than the maximum.
const COMMIT_TO_LINGER: u32 = 8;
const LINGER_MAX: Duration = Duration::from_millis(5);

/// A request's place among the writes of a command that has run.
pub(super) struct PinnedReply {
    pub(super) revision: u64,
    /// A write's, until it is sent.
    pub(super) result: Option<Result<Response, ErrorCode>>,
}

/// Whether a batch with writes goes on through `request`.
pub(super) fn is_batchable(request: &Request) -> bool {
    is_write(request) || joins_batch(request)
}

/// How long the next batch waits for more requests. Most clients send a pipeline one request at a time, and if the first went alone,
/// the others would wait for its commit. That is worth a timer only for a client that pipelines, and where commits are slow.
pub(super) fn linger_after(writes: usize, commit_time: Duration) -> Duration {
    let linger = LINGER_MAX.min(commit_time / COMMIT_TO_LINGER);
    if writes > 1 && linger >= 2 * BURST_GAP { linger } else { Duration::ZERO }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// No timer delays single writes, or a pipeline whose commits are fast.
    #[test]
    fn only_a_slow_pipeline_lingers() {
        for (writes, commit_ms, linger_ms) in [(1, 40, 0), (9, 15, 0), (9, 24, 3), (9, 9_000, 5)] {
            assert_eq!(
                linger_after(writes, Duration::from_millis(commit_ms)),
                Duration::from_millis(linger_ms)
            );
        }
    }
}
