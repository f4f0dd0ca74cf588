//! Commits the writes of a restore.

use crate::quota::is_quota_refusal;
use client::Transaction;
use proto::{Code, Error, FailureOutcome, IntoError};
use service_host::RestoreTarget;
use std::time::Duration;
use tokio::time::{Instant, sleep};

/// How long a refused write is repeated. A quota counts the items of deleted keys until the sweep has removed them.
const RETRY_TIME: Duration = Duration::from_secs(30);
const RETRY_DELAY: Duration = Duration::from_millis(250);

/// The size of a transaction of several records, which may all be in one shard.
const COMMIT_BYTES_MAX: usize = 1 << 20;

/// That size in this cluster. Half of its limit is left for conditions and the encoding.
pub(super) fn commit_bytes_max(target: &RestoreTarget) -> usize {
    COMMIT_BYTES_MAX.min(target.client.cached_cluster().limits.batch_bytes_max / 2)
}

/// Repeats a write while it is refused for a reason that may pass.
pub(super) async fn retry_write<T, F: Future<Output = Result<T, client::Error>>>(
    write: impl Fn() -> F,
) -> Result<T, Error> {
    let began = Instant::now();
    loop {
        match write().await {
            Err(error)
                if error.outcome() == FailureOutcome::None
                    && (error.retryable() || is_quota_refusal(&error))
                    && began.elapsed() < RETRY_TIME =>
            {
                sleep(RETRY_DELAY).await;
            }
            written => return written.map_err(IntoError::into_error),
        }
    }
}

/// Commits a transaction while this run owns the restore. Returns whether its own conditions held.
pub(super) async fn try_commit_fenced(
    target: &RestoreTarget,
    build: &dyn Fn() -> Transaction,
) -> Result<bool, Error> {
    if retry_write(|| target.fenced(build()).commit()).await?.held {
        return Ok(true);
    }
    commit_fenced(target, &|| target.client.transaction()).await.map(|()| false)
}

/// Commits a transaction while this run owns the restore.
pub(super) async fn commit_fenced(
    target: &RestoreTarget,
    build: &dyn Fn() -> Transaction,
) -> Result<(), Error> {
    if retry_write(|| target.fenced(build()).commit()).await?.held {
        return Ok(());
    }
    let why = "another run has taken over the restore, or a client has flushed or configured the Redis database meanwhile";
    Err(Error::new(Code::Contended, why))
}
