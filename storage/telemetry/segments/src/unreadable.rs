//! The segments that this node has lately failed to read. Maintenance works around them, so that one lost chunk stops nothing else.

use chunks::BlobId;
use parking_lot::Mutex;
use proto::Code;
use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;
use tokio::time::Instant;

/// A lost chunk returns only with a disk that an operator puts back.
const LOST_RETRY_DELAY: Duration = Duration::from_secs(3_600);

/// An unreachable chunk returns with its node.
const UNREACHABLE_RETRY_DELAY: Duration = Duration::from_secs(30);

#[derive(Default)]
pub(crate) struct UnreadableSegments {
    /// When to try each again.
    retry_at: Mutex<BTreeMap<BlobId, Instant>>,
    losses: AtomicU64,
}

impl UnreadableSegments {
    /// Notes that a read failed with `code`. Returns whether this is news of a loss.
    pub(crate) fn record(&self, blob: BlobId, code: &Code) -> bool {
        let (mut retry_at, now, is_lost) = (self.retry_at.lock(), Instant::now(), *code == Code::Internal);
        retry_at.retain(|_, at| *at > now);
        if retry_at.contains_key(&blob) {
            return false;
        }
        retry_at.insert(blob, now + if is_lost { LOST_RETRY_DELAY } else { UNREACHABLE_RETRY_DELAY });
        self.losses.fetch_add(is_lost.into(), Ordering::Relaxed);
        is_lost
    }

    pub(crate) fn contains(&self, blob: BlobId) -> bool {
        self.retry_at.lock().get(&blob).is_some_and(|at| *at > Instant::now())
    }

    /// How often [`record`](Self::record) has had news of a loss.
    pub(crate) fn losses(&self) -> u64 {
        self.losses.load(Ordering::Relaxed)
    }
}
