//! Lets a service inside a node count the pages that a request reads, however deep in a library the scans are.

use crate::Error;
use std::pin::Pin;
use std::sync::Arc;

/// A page waits for its memory if it exceeds twice what was counted by no more than this.
const UNCOUNTED_BYTES_MAX: usize = 16 << 10;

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

    /// Counts more bytes if that takes no wait. Otherwise a page that is far larger than expected is dropped, and read again after
    /// [`resize`](Self::resize).
    fn grow_if_free(&self, _bytes: usize) -> bool {
        false
    }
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
pub(crate) async fn metered<P, F: Future<Output = Result<P, Error>>>(
    bytes_max: u32,
    kept_bytes: impl Fn(&P) -> usize,
    read: impl Fn() -> F,
) -> Result<P, Error> {
    let Ok(meter) = METER.try_with(Arc::clone) else { return read().await };
    let mut counted = bytes_max as usize;
    meter.resize(0, counted).await?;
    loop {
        let page = read().await;
        let bytes = page.as_ref().map_or(0, &kept_bytes);
        if bytes <= 2 * counted + UNCOUNTED_BYTES_MAX {
            meter.resize(counted, bytes).await?;
            return page;
        }
        if meter.grow_if_free(bytes - counted) {
            return page;
        }
        // Otherwise a crowd that reads one large value would wait with a copy each.
        drop(page);
        meter.resize(counted, bytes).await?;
        counted = bytes;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Has no room at once, and checks that the value is not held during a wait.
    struct BusyMeter(Arc<()>);

    impl ScanMeter for BusyMeter {
        fn resize(
            &self,
            from: usize,
            to: usize,
        ) -> Pin<Box<dyn Future<Output = Result<(), Error>> + Send + Sync + '_>> {
            assert!(to <= from || Arc::strong_count(&self.0) == 1);
            Box::pin(async { Ok(()) })
        }
    }

    /// A value of unexpected size is dropped while its reader waits for memory, and read again.
    #[tokio::test]
    async fn a_read_waits_without_its_value() {
        let meter = Arc::new(BusyMeter(Arc::default()));
        let reading = metered(0, |_| 1 << 20, || std::future::ready(Ok(meter.0.clone())));
        assert!(with_scan_meter(meter.clone(), reading).await.is_ok());
    }
}
