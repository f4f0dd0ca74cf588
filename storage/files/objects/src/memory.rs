//! The accounts of files in the node's memory budget. All interfaces share them.

use crate::{Error, Objects};
use service_host::{BudgetHolder, MemoryAccount, MemoryClass, Reservation};
use std::time::Duration;
use tokio::time::timeout;

/// An upload of up to this size does not wait for larger ones to end.
const SMALL_UPLOAD_BYTES_MAX: u64 = 256 << 10;

/// What a client's large upload waits beyond the budget's 3 s. Others hold their memory for as long as their link needs, which
/// can outlast the few quick retries of AWS's clients. Those wait 60 s for a response.
const LARGE_UPLOAD_WAIT: Duration = Duration::from_secs(17);

/// What memory is reserved for.
#[derive(Clone, Copy)]
pub(crate) enum ReservationPurpose {
    Download,
    Upload,
    /// Apart from the large ones, a few of which fill their account for minutes on a slow link.
    SmallUpload,
    /// Reads that the node consumes itself, to copy, verify or cache a file.
    InternalRead,
    Listing,
    Completion,
}

/// The memory of one writer.
pub(crate) struct WriterMemory {
    account: MemoryAccount,
    reservation: Reservation,
    /// The connection of a large upload, until that has its memory.
    waiting_client: Option<BudgetHolder>,
}

impl WriterMemory {
    pub(crate) fn new(objects: &Objects, expected_bytes: Option<u64>) -> Self {
        let (purpose, waiting_client) = match expected_bytes {
            Some(..=SMALL_UPLOAD_BYTES_MAX) => (ReservationPurpose::SmallUpload, None),
            _ => (ReservationPurpose::Upload, objects.holder.clone()),
        };
        let account = objects.account_for(purpose);
        Self { reservation: account.empty(), account, waiting_client }
    }

    pub(crate) fn bytes(&self) -> usize {
        self.reservation.units()
    }

    pub(crate) async fn grow_to(&mut self, bytes: usize) -> Result<(), Error> {
        if self.waiting_client.is_some()
            && let Ok(reservation) =
                timeout(LARGE_UPLOAD_WAIT, self.account.reserve_without_deadline(bytes..=bytes)).await
        {
            self.reservation = reservation;
        }
        self.reservation.grow(bytes - self.bytes()).await?;
        if let Some(client) = self.waiting_client.take() {
            // Otherwise clients that send in bursts evict each other, and none finishes.
            client.upload().allow_pauses();
        }
        Ok(())
    }
}

impl Objects {
    /// This handle for a client's connection, which is closed if it stalls while others need its memory.
    #[must_use]
    pub fn with_holder(self, holder: Option<&BudgetHolder>) -> Self {
        Self { holder: holder.cloned(), ..self }
    }

    /// An account of this handle's connection, for an interface's own buffers.
    pub fn memory_account(&self, name: &'static str, class: MemoryClass) -> MemoryAccount {
        let account = self.chunks.memory().account(name, class);
        self.holder.as_ref().map(|holder| account.with_holder(holder)).unwrap_or(account)
    }

    pub(crate) fn account_for(&self, purpose: ReservationPurpose) -> MemoryAccount {
        // A request may have several reservations that never wait for its client. With its holder, they would wait for each other.
        let budget = self.chunks.memory();
        match purpose {
            ReservationPurpose::Download => self.memory_account("files downloads", MemoryClass::Read),
            ReservationPurpose::Upload => self.memory_account("files uploads", MemoryClass::Write),
            ReservationPurpose::SmallUpload => self.memory_account("files small uploads", MemoryClass::Write),
            ReservationPurpose::InternalRead => budget.account("files reads", MemoryClass::Read),
            ReservationPurpose::Listing => budget.account("files listings", MemoryClass::Read),
            ReservationPurpose::Completion => budget.account("files completions", MemoryClass::Write),
        }
    }

    pub(crate) async fn reserve(
        &self,
        purpose: ReservationPurpose,
        bytes: usize,
    ) -> Result<Reservation, Error> {
        Ok(self.account_for(purpose).reserve(bytes).await?)
    }
}
