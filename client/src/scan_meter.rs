//! Lets a service inside a node count the pages that a request reads, however deep in a library the scans are.

use crate::{Error, Page};
use std::pin::Pin;
use std::sync::Arc;

/// What a record takes beyond its key and value.
const RECORD_OVERHEAD_BYTES: usize = size_of::<crate::Record>();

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
    let Ok(meter) = METER.try_with(Arc::clone) else { return Ok(()) };
    meter.resize(0, bytes).await
}

pub(crate) async fn metered(
    bytes_max: u32,
    is_kept: bool,
    read: impl Future<Output = Result<Page, Error>>,
) -> Result<Page, Error> {
    let Ok(meter) = METER.try_with(Arc::clone) else { return read.await };
    meter.resize(0, bytes_max as usize).await?;
    let page = read.await;
    let records = page.iter().filter(|_| is_kept).flat_map(|page| &page.records);
    let bytes = records.map(|record| record.key.len() + record.value.len() + RECORD_OVERHEAD_BYTES).sum();
    meter.resize(bytes_max as usize, bytes).await?;
    page
}
