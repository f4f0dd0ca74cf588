//! Lets a service inside a node count the pages that a request reads, however deep in a library the scans are.

use crate::Error;
use std::pin::Pin;
use std::sync::Arc;

tokio::task_local! {
    static METER: Arc<dyn ScanMeter>;
}

/// Accounts for the memory of scanned pages.
pub trait ScanMeter: Send + Sync {
    /// A page that was counted as `from` bytes takes `to`. The meter may wait, and its error fails the scan.
    fn resize(
        &self,
        from: usize,
        to: usize,
    ) -> Pin<Box<dyn Future<Output = Result<(), Error>> + Send + Sync + '_>>;
}

/// Runs `work`, and reports to `meter` each page that it reads in this task: first the page's limit, then its size if
/// [`Scan::collect`](crate::Scan::collect) keeps it.
pub fn with_scan_meter<F: Future>(meter: Arc<dyn ScanMeter>, work: F) -> impl Future<Output = F::Output> {
    METER.scope(meter, work)
}

/// Reports `bytes` that are kept beside scans to this task's meter, if it has one.
///
/// # Errors
/// The meter's.
pub async fn meter_kept_bytes(bytes: usize) -> Result<(), Error> {
    resize_metered(0, bytes).await
}

/// Counts `to` bytes in place of `from`.
pub(crate) async fn resize_metered(from: usize, to: usize) -> Result<(), Error> {
    let Ok(meter) = METER.try_with(Arc::clone) else { return Ok(()) };
    meter.resize(from, to).await
}

/// Counts `bytes_max` during `read`, and `kept_bytes` of its page afterwards.
pub(crate) async fn metered<P>(
    bytes_max: u32,
    kept_bytes: impl FnOnce(&P) -> usize,
    read: impl Future<Output = Result<P, Error>>,
) -> Result<P, Error> {
    let Ok(meter) = METER.try_with(Arc::clone) else { return read.await };
    meter.resize(0, bytes_max as usize).await?;
    let page = read.await;
    let bytes = page.as_ref().map_or(0, kept_bytes);
    meter.resize(bytes_max as usize, bytes).await?;
    page
}
