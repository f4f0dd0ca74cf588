//! A table of a disk, which maps numbers to bytes.

use super::error::DiskError;
use bytes::Bytes;
use futures_util::future::BoxFuture;
use std::fmt;

/// The most inodes that one table takes.
pub(crate) const TABLE_INODES: u64 = 8;

/// How often a table is expected to be synced.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ExpectedSyncFrequency {
    /// To be synced after every few values, as a log is. No number is put twice.
    Often,
    /// To be synced after many, as a snapshot is.
    Seldom,
}

/// A number → bytes table. Numbers are put in rising order; a number that was put before is replaced.
pub trait NumberKeyedTable: fmt::Debug + Send + Sync + 'static {
    /// Writes a value; visible at once, durable after the next [`sync`](Self::sync).
    ///
    /// # Errors
    /// [`DiskError::TooLarge`] without effect; otherwise the table must not be used further.
    fn put(&self, key: u64, value: &[u8]) -> Result<(), DiskError>;

    /// Returns about `bytes_max` of values in key order, starting at `from` (at least one, if any exists). A short result
    /// does not mean that no more follow.
    ///
    /// # Errors
    /// If the disk fails or finds damage.
    fn scan(&self, from: u64, bytes_max: usize) -> Result<Vec<(u64, Bytes)>, DiskError>;

    /// Makes all values put so far durable. The future may block its thread.
    fn sync(&self) -> BoxFuture<'_, Result<(), DiskError>>;

    /// Whether [`catch_up`](Self::catch_up) has work that a later sync would otherwise wait for.
    fn is_behind(&self) -> bool {
        false
    }

    /// Does that work while other threads put and sync. Blocks.
    ///
    /// # Errors
    /// If the disk fails; the table must not be used further.
    fn catch_up(&self) -> Result<(), DiskError> {
        Ok(())
    }
}

/// The first values, as many as [`NumberKeyedTable::scan`] returns for `bytes_max`.
pub(super) fn take_up_to_bytes<V: AsRef<[u8]>>(
    bytes_max: usize,
    values: impl Iterator<Item = (u64, V)>,
) -> impl Iterator<Item = (u64, V)> {
    let (mut bytes, mut goes_on) = (0, true);
    values.take_while(move |(_, value)| {
        bytes += value.as_ref().len();
        std::mem::replace(&mut goes_on, bytes < bytes_max)
    })
}
