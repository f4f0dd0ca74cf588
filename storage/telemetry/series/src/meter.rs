//! Counts the memory of work whose size shows only while it runs, such as a query, against the node's budget.
//!
//! The work never waits while it holds memory, because several such holders would wait for each other. If its reservation cannot
//! grow at once, it fails, frees everything, waits in the queue for a larger one, and starts again.

use parking_lot::Mutex;
use proto::{Code, Error};
use service_host::{MemoryAccount, Meter, MeterCharge, Reservation};
use std::sync::Arc;

/// The first reservation, and the least by which it grows.
const STEP_BYTES: usize = 256 << 10;

/// Spares small work several restarts.
const RETRY_HEADROOM_BYTES: usize = 2 << 20;

/// The most that one piece of work gets, however large the node is.
const BYTES_MAX: usize = 1 << 30;

/// A reservation that covers the peak of its [charges](MemoryCharge), until they and all clones are dropped.
#[derive(Clone, Debug)]
pub struct MemoryMeter(Arc<Mutex<MeterState>>);

/// Bytes of a [`MemoryMeter`] that are in use until it is dropped.
pub type MemoryCharge = MeterCharge<MemoryMeter>;

#[derive(Debug)]
struct MeterState {
    reservation: Reservation,
    /// At most the reservation's.
    used_bytes: usize,
    bytes_max: usize,
    /// What the work needed when the node had no more.
    refused_bytes: Option<usize>,
}

impl MemoryMeter {
    /// A meter that has reserved nothing yet.
    pub fn new(account: &MemoryAccount) -> Self {
        Self::with_reservation(account, account.empty())
    }

    fn with_reservation(account: &MemoryAccount, reservation: Reservation) -> Self {
        let bytes_max = account.bytes_max().min(BYTES_MAX);
        Self(Arc::new(Mutex::new(MeterState { reservation, used_bytes: 0, bytes_max, refused_bytes: None })))
    }

    /// Runs `work`, and repeats it with more memory whenever it fails after finding none. A failure must have no effect.
    ///
    /// # Errors
    /// Those of `work`, and [`Code::Overloaded`] if the memory does not become free in time.
    pub async fn run<T, E: From<Error>, F: Future<Output = Result<T, E>>>(
        account: &MemoryAccount,
        work: impl Fn(Self) -> F,
    ) -> Result<T, E> {
        let mut reserved = account.reserve(STEP_BYTES.min(account.bytes_max())).await;
        let mut is_last = false;
        loop {
            let meter = Self::with_reservation(account, reserved.map_err(Error::from)?);
            let result = work(meter.clone()).await;
            let refused_bytes = meter.0.lock().refused_bytes;
            let Some(bytes) = refused_bytes.filter(|_| result.is_err() && !is_last) else { return result };
            drop((meter, result));
            let least = (bytes + bytes / 2 + RETRY_HEADROOM_BYTES).min(account.bytes_max());
            reserved = account.reserve_range(least..=4 * bytes + RETRY_HEADROOM_BYTES).await;
            is_last = reserved.is_err();
            if is_last {
                // The headroom may exceed a shrunk budget, or the share that other classes leave, although the work fits.
                reserved = account.reserve(bytes).await;
            }
        }
    }

    /// The most that can be charged at once.
    pub fn bytes_max(&self) -> usize {
        self.0.lock().bytes_max
    }

    /// A charge of no bytes.
    pub fn empty(&self) -> MemoryCharge {
        MemoryCharge::new(self.clone())
    }

    /// Accounts for `bytes` that are about to be allocated.
    ///
    /// # Errors
    /// [`Code::BatchTooLarge`] if the node never gives that much to one request, and [`Code::Overloaded`] if it cannot now.
    pub fn charge(&self, bytes: usize) -> Result<MemoryCharge, Error> {
        let charge = self.empty();
        charge.add(bytes).map(|()| charge)
    }

    /// Takes `charge` out of its meter, for a result that outlives the work.
    pub fn detach(charge: MemoryCharge) -> Reservation {
        let meter = charge.meter().clone();
        let (bytes, mut state) = (charge.into_bytes(), meter.0.lock());
        state.used_bytes -= bytes;
        state.reservation.split(bytes)
    }
}

impl Meter for MemoryMeter {
    type Error = Error;

    fn add_used(&self, bytes: usize) -> Result<(), Error> {
        let mut state = self.0.lock();
        let total = state.used_bytes.saturating_add(bytes);
        if total > state.bytes_max {
            let why = format!(
                "the request needs more than the {} MiB of memory that this node gives to one: use fewer series or samples",
                state.bytes_max >> 20
            );
            return Err(Error::new(Code::BatchTooLarge, why));
        }
        state.reservation.try_cover(total, STEP_BYTES).inspect_err(|error| {
            state.refused_bytes = state.refused_bytes.max(error.is_retryable().then_some(total));
        })?;
        state.used_bytes = total;
        Ok(())
    }

    fn subtract_used(&self, bytes: usize) {
        self.0.lock().used_bytes -= bytes;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures_util::future::try_join_all;
    use service_host::{MemoryClass, RequestMemory};

    /// Requests that together outgrow the budget all finish, and one that can never fit is refused for good.
    #[tokio::test(start_paused = true)]
    async fn growing_requests_do_not_block_each_other() {
        let memory = RequestMemory::with_capacity(64 << 20);
        let grow_to = async |mebibytes: usize| {
            let work = |meter: MemoryMeter| async move {
                let charge = meter.empty();
                for _ in 0..mebibytes {
                    charge.add(1 << 20)?;
                    tokio::task::yield_now().await;
                }
                Ok::<_, Error>(())
            };
            MemoryMeter::run(&memory.account("test", MemoryClass::Read), work).await
        };
        try_join_all((0..8).map(|_| grow_to(30))).await.unwrap();
        assert_eq!(grow_to(65).await.unwrap_err().code, Code::BatchTooLarge);
    }

    /// Alerts that each fit into the writers' share all finish while readers hold the rest, also if they collide.
    #[tokio::test(start_paused = true)]
    async fn work_that_fits_needs_no_headroom() {
        let memory = RequestMemory::with_capacity(32 << 20);
        let _readers = memory.account("panels", MemoryClass::Read).try_reserve(24 << 20).unwrap();
        let account = memory.account("alerts", MemoryClass::Write);
        let work = |meter: MemoryMeter| async move {
            let _charge = meter.charge(3 << 20)?;
            tokio::task::yield_now().await;
            Ok::<_, Error>(())
        };
        try_join_all((0..4).map(|_| MemoryMeter::run(&account, work))).await.unwrap();
    }
}
