//! The stored count of a restore's finished steps.
//!
//! An earlier release counts in the version of another key, which allows only one step per transaction. A restore that it began
//! is continued, and that key is deleted: the earlier release then takes the backup for restored, and repeats no step.

use crate::access::decode;
use crate::keys::StoreKeys;
use crate::writer::after_writes;
use client::{Client, Transaction};
use futures_util::future::try_join;
use proto::{Error, IntoError};
use service_recipes::missing_space_as_empty;

/// The count of one backup, as it was read or last written.
#[derive(Clone)]
pub(super) struct RestoreProgress {
    key: String,
    version: u64,
    legacy_key: String,
    legacy_version: u64,
    steps: u64,
}

impl RestoreProgress {
    pub(super) async fn read(client: &Client, keys: &StoreKeys, backup: u64) -> Result<Self, Error> {
        let (key, legacy_key) = (keys.restore_steps(backup), keys.restored(backup));
        let values = missing_space_as_empty(try_join(client.get(&key), client.get(&legacy_key)).await);
        let (current, legacy) = values.map_err(IntoError::into_error)?;
        let legacy_version = legacy.map_or(0, |legacy| legacy.version.0);
        let (version, steps) = match current {
            Some(current) => (current.version.0, decode(key.as_bytes(), &current.bytes)?),
            None => (0, legacy_version),
        };
        Ok(Self { key, version, legacy_key, legacy_version, steps })
    }

    pub(super) fn finished_steps(&self) -> usize {
        self.steps as usize
    }

    /// Makes `transaction` count `steps` more, and hold only if no other run has counted any. If it fails, this count is void.
    pub(super) fn advance(&mut self, transaction: Transaction, steps: usize) -> Transaction {
        let legacy_version = std::mem::take(&mut self.legacy_version);
        let transaction = transaction
            .when(&self.key, after_writes(self.version))
            .when(&self.legacy_key, after_writes(legacy_version));
        self.version += 1;
        self.steps += steps as u64;
        transaction.put(&self.key, proto::encode(&self.steps)).delete(&self.legacy_key)
    }
}
