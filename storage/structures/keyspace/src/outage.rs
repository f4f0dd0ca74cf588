//! Keeps units that would wait for a group without a quorum, or for a key that such a group keeps locked, out of the lanes.
//!
//! A lane waits only briefly for the store, and then returns its units to their callers. For some time afterwards, each
//! caller first *probes*: it reads what its unit needs, and so waits alone.

use crate::footprint::Footprint;
use crate::store::{RedisStore, within};
use client::{Error, Range};
use parking_lot::Mutex;
use std::pin::pin;
use std::time::Duration;
use tokio::time::{Instant, timeout};

/// How long a lane waits for a read, unless its units have met a slower cluster.
pub(crate) const STALL_TIME: Duration = Duration::from_secs(1);

/// How long callers probe after a stall; longer than a probe, so that one client's retries stall no lane again.
const SUSPICION_TIME: Duration = Duration::from_secs(15);

/// Whether some part of the cluster has lately failed to answer.
#[derive(Debug, Default)]
pub(crate) struct OutageDetector {
    stalled_at: Mutex<Option<Instant>>,
}

impl OutageDetector {
    pub(crate) fn is_suspected(&self) -> bool {
        self.stalled_at.lock().is_some_and(|at| at.elapsed() < SUSPICION_TIME)
    }

    pub(crate) fn record_stall(&self) {
        *self.stalled_at.lock() = Some(Instant::now());
    }

    /// Waits until everything in `footprint` has answered.
    ///
    /// # Errors
    /// [`Error::Unavailable`] after `limit`, which is at least [`STALL_TIME`], and those of the client.
    pub(crate) async fn probe(
        &self,
        store: &RedisStore,
        footprint: &Footprint,
        limit: Duration,
    ) -> Result<(), Error> {
        let keys = store.database_client(0);
        let mut reads = pin!(async {
            store.probe_heads(&footprint.heads).await?;
            if footprint.uses_clock {
                keys.fetch_uncached_time().await?;
            }
            if footprint.lists_keys {
                keys.scan(Range { page_records: 1, ..Range::default() }).next_page().await?;
            }
            Ok(())
        });
        if let Ok(result) = timeout(STALL_TIME, &mut reads).await {
            return result;
        }
        self.record_stall();
        within(limit.saturating_sub(STALL_TIME), reads).await
    }
}
