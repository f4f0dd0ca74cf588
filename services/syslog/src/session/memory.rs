//! The memory of one connection. A quiet one needs so little that it reserves nothing, so short lines flow however busy the node is.
//!
//! Beyond that, it reserves all that it can need at once. Connections that grew step by step could each hold half a message, and
//! wait for each other for ever.

use service_host::{BudgetHolder, MemoryAccount, MemoryClass, RequestMemory, Reservation};
use std::time::Duration;
use tokio::time::Instant;

/// A connection that buffers more needs a reservation to read on.
const QUIET_BYTES_MAX: usize = 16 << 10;

/// One message and one read, two batches, and the copy of one in the store's queue.
const BUSY_BYTES: usize = 2 << 20;

/// After this long, a busy connection empties its buffers and queues again, so that others get their turn.
const TURN: Duration = Duration::from_secs(1);

pub(crate) struct SessionMemory {
    pub(super) holder: BudgetHolder,
    account: MemoryAccount,
    /// With the end of its turn.
    reservation: Option<(Reservation, Instant)>,
}

impl SessionMemory {
    pub(crate) fn new(memory: &RequestMemory, holder: &BudgetHolder) -> Self {
        let account = memory.account("syslog connections", MemoryClass::Write).with_holder(holder);
        Self { holder: holder.clone(), account, reservation: None }
    }

    /// Waits until a connection with `buffered_bytes` may read, and returns whether it is busy. Cancel-safe.
    pub(super) async fn cover(&mut self, buffered_bytes: usize) -> bool {
        if buffered_bytes <= QUIET_BYTES_MAX {
            self.reservation = None;
        } else if self.reservation.is_none() {
            let reservation = self.account.reserve_without_deadline(BUSY_BYTES..=BUSY_BYTES).await;
            self.reservation = Some((reservation, Instant::now() + TURN));
        }
        self.reservation.is_some()
    }

    pub(super) fn is_turn_over(&self) -> bool {
        self.reservation.as_ref().is_some_and(|(_, end)| *end <= Instant::now())
    }
}
