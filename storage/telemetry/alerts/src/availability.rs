//! Tells an outage of the series store from the silence of a sender.

use parking_lot::Mutex;
use service_host::Host;
use service_series::SeriesStore;
use std::convert::Infallible;
use std::time::Duration;
use tokio::time::{Instant, sleep, timeout};

const PROBE_INTERVAL: Duration = Duration::from_secs(2);

/// A series store that does not answer within this time has an outage.
const PROBE_TIMEOUT: Duration = Duration::from_secs(5);

/// Since when the series store has answered this node without a break. Before that, samples may be missing through no fault of
/// their senders.
#[derive(Default)]
pub(crate) struct StoreAvailability(Mutex<Option<Instant>>);

impl StoreAvailability {
    /// Probes the store while `is_needed`.
    pub(crate) async fn probe(&self, host: &Host, is_needed: impl Fn() -> bool) -> Infallible {
        let store = SeriesStore::of(host);
        loop {
            let is_up = is_needed() && matches!(timeout(PROBE_TIMEOUT, store.reader()).await, Ok(Ok(_)));
            let since = *self.0.lock();
            *self.0.lock() = is_up.then(|| since.unwrap_or_else(Instant::now));
            sleep(PROBE_INTERVAL).await;
        }
    }

    pub(crate) fn available_ms(&self) -> u64 {
        self.0.lock().map_or(0, |since| service_cli::arguments::to_millis(since.elapsed()))
    }
}
