//! Keeps a hanging disk read for one follower from blocking its leader.
//!
//! openraft holds a purge, and all commands behind it, until the reads of its closed replication streams have returned. It does not
//! tell a reader that its stream has closed. So a slow read returns no entries: a closed stream then ends, and an open one sends an
//! empty append and asks again. A stream serves one term of a leader, whose entries do not change, so the read can go on meanwhile.

use crate::error::StorageError;
use crate::types::Entry;
use common::task::SpawnBoxed;
use futures_util::future::BoxFuture;
use std::ops::Range;
use std::panic::resume_unwind;
use std::time::Duration;
use tokio::task::JoinSet;

/// How long one call waits for the disk.
const READ_WAIT_MAX: Duration = Duration::from_millis(200);

type ReadResult = Result<Vec<Entry>, StorageError>;

/// A stream's unfinished read and its indexes. The read is a task, so that it returns its thread to the pool even if the follower is
/// gone and no further call comes.
#[derive(Debug, Default)]
pub(super) struct ResumableRead(Option<(Range<u64>, JoinSet<ReadResult>)>);

impl ResumableRead {
    /// Continues the unfinished read if that yields a prefix of `range`, and otherwise starts `read`.
    pub(super) async fn resume_or_start(
        &mut self,
        range: Range<u64>,
        read: BoxFuture<'static, ReadResult>,
    ) -> ReadResult {
        let unfinished = self.0.take();
        let unfinished = unfinished.filter(|(known, _)| known.start == range.start && known.end <= range.end);
        let (range, mut task) = unfinished.unwrap_or_else(|| {
            let mut task = JoinSet::new();
            task.spawn_boxed(read);
            (range, task)
        });
        let Ok(joined) = tokio::time::timeout(READ_WAIT_MAX, task.join_next()).await else {
            self.0 = Some((range, task));
            return Ok(Vec::new());
        };
        match joined {
            Some(Ok(entries)) => entries,
            Some(Err(error)) if error.is_panic() => resume_unwind(error.into_panic()),
            _ => Err(StorageError::Closed),
        }
    }
}

/// A clone belongs to another stream.
impl Clone for ResumableRead {
    fn clone(&self) -> Self {
        Self::default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::sync::Arc;
    use tokio::sync::Semaphore;
    use tokio::time::{sleep, timeout};

    /// A slow read that is never asked for again does not keep its thread from other groups.
    #[tokio::test(start_paused = true)]
    async fn an_abandoned_read_returns_its_thread() {
        let (mut reader, threads) = (ResumableRead::default(), Arc::new(Semaphore::new(1)));
        let thread = threads.clone().try_acquire_owned().unwrap();
        let read = Box::pin(async move {
            sleep(2 * READ_WAIT_MAX).await;
            drop(thread);
            Ok(Vec::new())
        });
        reader.resume_or_start(0..1, read).await.unwrap();
        assert_eq!(threads.available_permits(), 0);
        assert!(timeout(2 * READ_WAIT_MAX, threads.acquire()).await.is_ok());
    }
}
