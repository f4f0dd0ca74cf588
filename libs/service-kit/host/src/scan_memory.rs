//! Counts the keys that a request lists in the node's budget, for handlers that keep what they scan.

use crate::client_rejection;
use access::{MemoryAccount, Reservation};
use client::{Error, ScanMeter, with_scan_meter};
use std::pin::Pin;
use std::sync::Arc;
use tokio::sync::Mutex;

/// A record exists as stored, as decoded, and in a response that escapes it.
const COPIES: usize = 4;

struct ScanMemory {
    reserved: Mutex<Reservation>,
    copies: usize,
}

/// Runs `work`, whose scans reserve from `account` before each page, and fail if there is no room. Returns that memory, for as
/// long as the result lives. `work` must not wait for an event.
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
    let memory = Arc::new(ScanMemory { reserved: Mutex::new(account.empty()), copies });
    let output = with_scan_meter(memory.clone(), work).await;
    (output, memory.reserved.lock().await.split(usize::MAX))
}

impl ScanMeter for ScanMemory {
    fn resize(
        &self,
        from: usize,
        to: usize,
    ) -> Pin<Box<dyn Future<Output = Result<(), Error>> + Send + Sync + '_>> {
        Box::pin(async move {
            let mut memory = self.reserved.lock().await;
            drop(memory.split(self.copies * from.saturating_sub(to)));
            memory.grow(self.copies * to.saturating_sub(from)).await.map_err(client_rejection)
        })
    }
}
