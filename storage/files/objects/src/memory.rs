//! The accounts of files in the node's memory budget. All interfaces share them.

use crate::{Error, Objects};
use service_host::{BudgetHolder, MemoryAccount, MemoryClass, Reservation};

/// What memory is reserved for.
#[derive(Clone, Copy)]
pub(crate) enum MemoryUse {
    Download,
    Upload,
    /// Reads that the node consumes itself, to copy, verify or cache a file.
    InternalRead,
    Listing,
    Completion,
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

    pub(crate) fn account_for(&self, purpose: MemoryUse) -> MemoryAccount {
        // A request may have several reservations that never wait for its client. With its holder, they would wait for each other.
        let budget = self.chunks.memory();
        match purpose {
            MemoryUse::Download => self.memory_account("files downloads", MemoryClass::Read),
            MemoryUse::Upload => self.memory_account("files uploads", MemoryClass::Write),
            MemoryUse::InternalRead => budget.account("files reads", MemoryClass::Read),
            MemoryUse::Listing => budget.account("files listings", MemoryClass::Read),
            MemoryUse::Completion => budget.account("files completions", MemoryClass::Write),
        }
    }

    pub(crate) async fn reserve(&self, purpose: MemoryUse, bytes: usize) -> Result<Reservation, Error> {
        Ok(self.account_for(purpose).reserve(bytes).await?)
    }
}
