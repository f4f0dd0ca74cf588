//! Counts many small allocations against the node's memory for requests, without taking its lock for each.

use parking_lot::Mutex;
use service_host::{MemoryAccount, MemoryClass, RequestMemory, Reservation};
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::sync::{Arc, OnceLock};

/// A pool reserves in steps of this many bytes. The first is free, so that an idle pool holds nothing.
const STEP_BYTES: usize = 256 << 10;

/// A pool takes at most this fraction of what readers may hold, because they cannot take it back.
const SHARE_DIVISOR: usize = 4;

/// A count of bytes in use. It has no limit until it is [attached](Self::attach).
#[derive(Debug, Default)]
pub(crate) struct MemoryPool {
    used: AtomicUsize,
    /// Up to this many bytes are reserved or guaranteed. Changes only under the reservation's lock.
    covered: AtomicUsize,
    share: OnceLock<BudgetShare>,
}

#[derive(Debug)]
struct BudgetShare {
    reservation: Mutex<Reservation>,
    /// Locked by the one caller that waits in its queue for all.
    account: tokio::sync::Mutex<MemoryAccount>,
    guaranteed_bytes: usize,
    bytes_max: usize,
}

/// Bytes of a pool, which return when it is dropped.
#[derive(Debug)]
pub(crate) struct PoolCharge {
    pool: Arc<MemoryPool>,
    bytes: usize,
}

impl MemoryPool {
    /// Reserves from `memory` from now on. The pool may use `guaranteed_bytes` even while others hold all of that.
    pub(crate) fn attach(&self, memory: &RequestMemory, name: &'static str, guaranteed_bytes: usize) {
        self.share.get_or_init(|| {
            let account = memory.account(name, MemoryClass::Read);
            let bytes_max = guaranteed_bytes.max(account.bytes_max() / SHARE_DIVISOR);
            BudgetShare {
                reservation: Mutex::new(account.empty()),
                account: account.into(),
                guaranteed_bytes,
                bytes_max,
            }
        });
    }

    /// Counts `bytes`; [`try_cover`](Self::try_cover) tells whether they fit.
    pub(crate) fn charge(self: &Arc<Self>, bytes: usize) -> PoolCharge {
        self.used.fetch_add(bytes, Relaxed);
        PoolCharge { pool: self.clone(), bytes }
    }

    pub(crate) fn used_bytes(&self) -> usize {
        self.used.load(Relaxed)
    }

    pub(crate) fn bytes_max(&self) -> usize {
        self.share.get().map_or(usize::MAX, |share| share.bytes_max)
    }

    /// Reserves the bytes in use. The error is how many the pool may keep.
    pub(crate) fn try_cover(&self) -> Result<(), usize> {
        let is_short = self.used_bytes() > self.covered.load(Relaxed);
        let Some(share) = self.share.get().filter(|_| is_short) else { return Ok(()) };
        let mut reservation = share.reservation.lock();
        let used = self.used_bytes();
        let wanted = used.next_multiple_of(STEP_BYTES).min(share.bytes_max);
        let missing = wanted.saturating_sub(STEP_BYTES + reservation.units());
        // Within the guarantee nobody is turned away, so a shortage counts as no refusal.
        let is_reserved = match wanted <= share.guaranteed_bytes {
            true => reservation.grow_if_free(missing),
            false => reservation.try_grow(missing).is_ok(),
        };
        let covered = if is_reserved { wanted } else { wanted.min(share.guaranteed_bytes) };
        let covered = self.covered.fetch_max(covered, Relaxed).max(covered);
        if used <= covered { Ok(()) } else { Err(covered) }
    }

    /// Waits until [`try_cover`](Self::try_cover) can succeed, unless the pool is beyond its share or the budget refuses.
    pub(crate) async fn wait_for_cover(&self) {
        let Some(share) = self.share.get().filter(|share| self.missing_bytes(share) > 0) else { return };
        let account = share.account.lock().await;
        while let missing @ 1.. = self.missing_bytes(share) {
            let Ok(granted) = account.reserve(missing).await else { return };
            let mut reservation = share.reservation.lock();
            reservation.merge(granted);
            self.covered.fetch_max(share.bytes_max.min(STEP_BYTES + reservation.units()), Relaxed);
        }
    }

    /// What is worth waiting for.
    fn missing_bytes(&self, share: &BudgetShare) -> usize {
        let used = self.used_bytes();
        if used <= share.guaranteed_bytes || used > share.bytes_max {
            return 0;
        }
        used.next_multiple_of(STEP_BYTES)
            .min(share.bytes_max)
            .saturating_sub(STEP_BYTES + share.reservation.lock().units())
    }

    fn release(&self, bytes: usize) {
        let used = self.used.fetch_sub(bytes, Relaxed) - bytes;
        // The half step keeps a pool that hovers around a step from reserving it again and again.
        let kept = (used + STEP_BYTES / 2).next_multiple_of(STEP_BYTES);
        if kept < self.covered.load(Relaxed)
            && let Some(share) = self.share.get()
        {
            let mut reservation = share.reservation.lock();
            self.covered.fetch_min(kept, Relaxed);
            reservation.shrink_to(kept - STEP_BYTES);
        }
    }
}

impl PoolCharge {
    pub(crate) fn resize(&mut self, bytes: usize) {
        let before = std::mem::replace(&mut self.bytes, bytes);
        if bytes > before {
            self.pool.used.fetch_add(bytes - before, Relaxed);
        } else if bytes < before {
            self.pool.release(before - bytes);
        }
    }
}

impl Drop for PoolCharge {
    fn drop(&mut self) {
        self.resize(0);
    }
}
