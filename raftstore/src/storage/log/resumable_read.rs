//! Keeps a hanging disk read for one follower from blocking its leader.
//!
//! openraft holds a purge, and all commands behind it, until the reads of its closed replication streams have returned. It does not
//! tell a reader that its stream has closed. So a slow read returns no entries: a closed stream then ends, and an open one sends an
//! empty append and asks again. A stream serves one term of a leader, whose entries do not change, so the read can go on meanwhile.

use crate::error::StorageError;
use crate::locks::lock_mutex;
use crate::types::Entry;
use futures_util::future::BoxFuture;
use std::fmt;
use std::ops::Range;
use std::sync::Mutex;
use std::time::Duration;

/// How long one call waits for the disk.
const READ_WAIT_MAX: Duration = Duration::from_millis(200);

type LogRead = BoxFuture<'static, Result<Vec<Entry>, StorageError>>;

/// A stream's unfinished read and its indexes. The mutex only makes it `Sync`.
#[derive(Default)]
pub(super) struct ResumableRead(Mutex<Option<(Range<u64>, LogRead)>>);

impl ResumableRead {
    /// Continues the unfinished read if that yields a prefix of `range`, and otherwise starts `read`.
    pub(super) async fn resume_or_start(
        &self,
        range: Range<u64>,
        read: LogRead,
    ) -> Result<Vec<Entry>, StorageError> {
        let unfinished = lock_mutex(&self.0).take();
        let unfinished = unfinished.filter(|(known, _)| known.start == range.start && known.end <= range.end);
        let (range, mut read) = unfinished.unwrap_or((range, read));
        if let Ok(entries) = tokio::time::timeout(READ_WAIT_MAX, &mut read).await {
            return entries;
        }
        *lock_mutex(&self.0) = Some((range, read));
        Ok(Vec::new())
    }
}

/// A clone belongs to another stream.
impl Clone for ResumableRead {
    fn clone(&self) -> Self {
        Self::default()
    }
}

impl fmt::Debug for ResumableRead {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ResumableRead").finish_non_exhaustive()
    }
}
