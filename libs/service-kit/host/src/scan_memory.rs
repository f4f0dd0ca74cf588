//! Counts the keys that a request lists in the node's budget, for handlers that keep what they scan.

use crate::client_rejection;
use access::{MemoryAccount, Reservation};
use client::{Error, ScanMeter, with_scan_meter};
use std::pin::Pin;
use std::sync::Arc;
use tokio::sync::Mutex;

/// A record exists as stored, as decoded, and in a response that escapes it.
const COPIES: usize = 4;

tokio::task_local! {
    /// The innermost [`count_scans`] of this task.
    static ENCLOSING: Arc<ScanMemory>;
}

struct ScanMemory {
    reserved: Mutex<Reservation>,
    copies: usize,
    /// Whether an enclosing scan holds memory.
    is_nested: bool,
}

/// Runs `work`, whose scans reserve from `account` before each page, and wait if there is no room. Returns that memory, for as
/// long as the result lives. `work` must not wait for an event or for its client.
pub fn count_scans<F: Future>(
    account: &MemoryAccount,
    work: F,
) -> impl Future<Output = (F::Output, Reservation)> {
    count_scans_times(COPIES, account, work)
}

/// The same for work that has this many `copies` of each record.
pub async fn count_scans_times<F: Future>(
    copies: usize,
    account: &MemoryAccount,
    work: F,
) -> (F::Output, Reservation) {
    // A scan must not wait for the end of the one that encloses it, which has been admitted for both.
    let is_nested = ENCLOSING.try_with(|enclosing| enclosing.is_admitted()).unwrap_or(false);
    let reserved = Mutex::new(if is_nested { account.empty() } else { account.empty_scan() });
    let memory = Arc::new(ScanMemory { reserved, copies, is_nested });
    let output = ENCLOSING.scope(memory.clone(), with_scan_meter(memory.clone(), work)).await;
    (output, memory.reserved.lock().await.split(usize::MAX))
}

impl ScanMemory {
    fn is_admitted(&self) -> bool {
        self.is_nested || self.reserved.try_lock().is_ok_and(|memory| memory.units() > 0)
    }
}

impl ScanMeter for ScanMemory {
    fn grow_if_free(&self, bytes: usize) -> bool {
        self.reserved.try_lock().is_ok_and(|mut memory| memory.grow_if_free(self.copies * bytes))
    }

    fn resize(
        &self,
        from: usize,
        to: usize,
    ) -> Pin<Box<dyn Future<Output = Result<(), Error>> + Send + Sync + '_>> {
        Box::pin(async move {
            let mut memory = self.reserved.lock().await;
            let kept = memory.units().saturating_sub(self.copies * from.saturating_sub(to));
            memory.shrink_to(kept);
            memory.grow(self.copies * to.saturating_sub(from)).await.map_err(client_rejection)
        })
    }
}
