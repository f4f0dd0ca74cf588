//! Counts the keys that a request lists in the node's budget, for handlers that keep what they scan.

use crate::client_rejection;
use access::{MemoryAccount, RequestMemory, Reservation};
use client::{Error, ScanMeter, with_scan_meter};
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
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
    /// The most that it reserves.
    bytes_max: usize,
    /// What it would reserve without that cap. It changes only while `reserved` is locked.
    needed_bytes: AtomicUsize,
    /// Whether an enclosing scan holds memory.
    is_nested: bool,
}

/// What happens to scans that need more than the budget gives to one request.
#[derive(Clone, Copy, Debug)]
pub(crate) enum OversizedScans {
    Refuse,
    /// They reserve so much that their account admits no other large scan, and the rest is not counted.
    RunAlone,
}

impl OversizedScans {
    /// As [`count_scans`], for an `account` of `memory`.
    pub(crate) fn count<F: Future>(
        self,
        memory: &RequestMemory,
        account: &MemoryAccount,
        work: F,
    ) -> impl Future<Output = (F::Output, Reservation)> {
        let bytes_max = match self {
            Self::Refuse => usize::MAX,
            // Half of the readers' part: more than the third that stops other scans, and less than they leave.
            Self::RunAlone => memory.capacity() / 8 * 3,
        };
        count_up_to(COPIES, bytes_max, account, work)
    }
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
pub fn count_scans_times<F: Future>(
    copies: usize,
    account: &MemoryAccount,
    work: F,
) -> impl Future<Output = (F::Output, Reservation)> {
    count_up_to(copies, usize::MAX, account, work)
}

async fn count_up_to<F: Future>(
    copies: usize,
    bytes_max: usize,
    account: &MemoryAccount,
    work: F,
) -> (F::Output, Reservation) {
    // A scan must not wait for the end of the one that encloses it, which has been admitted for both.
    let is_nested = ENCLOSING.try_with(|enclosing| enclosing.is_admitted()).unwrap_or(false);
    let reserved = Mutex::new(if is_nested { account.empty() } else { account.empty_scan() });
    let memory =
        Arc::new(ScanMemory { reserved, copies, bytes_max, needed_bytes: AtomicUsize::new(0), is_nested });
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
        let Ok(mut memory) = self.reserved.try_lock() else { return false };
        let needed = self.needed_bytes.load(Relaxed) + self.copies * bytes;
        let more = needed.min(self.bytes_max) - memory.units();
        let has_grown = memory.grow_if_free(more);
        if has_grown {
            self.needed_bytes.store(needed, Relaxed);
        }
        has_grown
    }

    fn resize(
        &self,
        from: usize,
        to: usize,
    ) -> Pin<Box<dyn Future<Output = Result<(), Error>> + Send + Sync + '_>> {
        Box::pin(async move {
            let mut memory = self.reserved.lock().await;
            let needed =
                (self.needed_bytes.load(Relaxed) + self.copies * to).saturating_sub(self.copies * from);
            memory.shrink_to(needed);
            let more = needed.min(self.bytes_max) - memory.units();
            memory.grow(more).await.map_err(client_rejection)?;
            self.needed_bytes.store(needed, Relaxed);
            Ok(())
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use access::MemoryClass;

    /// Lists that each exceed the whole budget are served, one at a time.
    #[tokio::test(start_paused = true)]
    async fn oversized_scans_run_alone() {
        let (memory, oversized) = (RequestMemory::with_capacity(32 << 20), AtomicUsize::new(0));
        let account = memory.account("test", MemoryClass::Read);
        let list = async || {
            for page in 0..20 {
                client::meter_kept_bytes(1 << 20).await.unwrap();
                if page == 3 {
                    assert_eq!(oversized.fetch_add(1, Relaxed), 0);
                }
                tokio::task::yield_now().await;
            }
            oversized.store(0, Relaxed);
        };
        let lists =
            (0..10).map(|_| async { drop(OversizedScans::RunAlone.count(&memory, &account, list()).await) });
        futures_util::future::join_all(lists).await;
        assert_eq!(memory.held_bytes(), 0);
    }
}
