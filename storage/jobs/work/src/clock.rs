//! Cluster time on a worker, for the timestamps of attempts and log lines. A worker never reads its machine's wall clock: it asks the
//! cluster now and then, and advances the answer by its monotonic clock. The result is an estimate, so nothing may expire by it.

use client::{Client, ClusterTime, Error};
use parking_lot::Mutex;
use std::time::Duration;
use tokio::time::Instant;

/// The age at which a reading is replaced. Outside the cluster each reading costs a request.
const READING_AGE_MAX: Duration = Duration::from_secs(5);

/// The last reading of cluster time, and when it arrived.
#[derive(Debug)]
pub(crate) struct ClusterTimeCache(Mutex<(ClusterTime, Instant)>);

impl ClusterTimeCache {
    pub(crate) fn new(time: ClusterTime) -> Self {
        Self(Mutex::new((time, Instant::now())))
    }

    pub(crate) fn now(&self) -> ClusterTime {
        let (time, read_at) = *self.0.lock();
        time.advanced_by(read_at.elapsed())
    }

    /// Asks the cluster unless the last reading is recent.
    pub(crate) async fn refresh_if_stale(&self, client: &Client) -> Result<(), Error> {
        let (_, read_at) = *self.0.lock();
        if read_at.elapsed() >= READING_AGE_MAX {
            let time = client.time().await?;
            *self.0.lock() = (time, Instant::now());
        }
        Ok(())
    }
}
