//! The time of day for samples that carry none. Cluster time needs a quorum, but samples matter most during an outage, so this
//! clock then continues from its last reading.

use parking_lot::Mutex;
use proto::{Error, IntoError};
use service_host::Host;
use std::time::Duration;
use tokio::time::{Instant, timeout};

/// How long a new reading may take before the last one is used.
const READ_TIMEOUT: Duration = Duration::from_millis(500);

/// The cluster's time of day, continued by this node while the cluster is unavailable.
#[derive(Debug)]
pub struct SampleClock {
    host: Host,
    last: Mutex<Option<ClockReading>>,
}

#[derive(Clone, Copy, Debug)]
struct ClockReading {
    unix_ms: u64,
    taken_at: Instant,
    /// Whether a later attempt has failed. Callers then stop waiting for the cluster.
    is_overdue: bool,
}

impl SampleClock {
    /// A clock that has not been read yet.
    pub fn new(host: &Host) -> Self {
        Self { host: host.clone(), last: Mutex::default() }
    }

    /// Milliseconds since 1970.
    ///
    /// # Errors
    /// If the cluster is unavailable and this clock has never been read.
    pub async fn now_ms(&self) -> Result<u64, Error> {
        let last = *self.last.lock();
        let time = match last {
            None => self.host.cluster_time().await.map_err(IntoError::into_error)?,
            Some(last) => {
                // Even without waiting, the attempt starts a refresh that a later call benefits from.
                let wait = if last.is_overdue { Duration::ZERO } else { READ_TIMEOUT };
                let Ok(Ok(time)) = timeout(wait, self.host.cluster_time()).await else {
                    *self.last.lock() = Some(ClockReading { is_overdue: true, ..last });
                    return Ok(last.unix_ms + last.taken_at.elapsed().as_millis() as u64);
                };
                time
            }
        };
        let unix_ms = time.agreed_unix_ms();
        *self.last.lock() = Some(ClockReading { unix_ms, taken_at: Instant::now(), is_overdue: false });
        Ok(unix_ms)
    }
}
