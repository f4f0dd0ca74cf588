//! Writes a backup's keys to a cluster concurrently.

use super::shortage::retry_while_full;
use crate::error::Error;
use client::{Client, WritePrecondition};
use futures_util::StreamExt;
use futures_util::future::BoxFuture;
use futures_util::stream::FuturesUnordered;
use key_files::backup_entry::{BackupKeyExpiry, EntrySortKey};
use std::time::Duration;
use tokio::time::Instant;

/// Maximum keys, and approximate bytes, in flight.
const KEYS_MAX: usize = 1_000;
const BYTES_MAX: usize = 16 << 20;

/// The checkpoint interval.
pub(super) const CHECKPOINT_INTERVAL: Duration = Duration::from_secs(5);

/// The restore's puts in flight.
pub(super) struct RestoreWriter {
    /// The time of the backup.
    taken_ms: u64,
    /// How long a put waits for room.
    timeout: Duration,
    /// Each yields its size in bytes.
    in_flight: FuturesUnordered<BoxFuture<'static, Result<usize, Error>>>,
    bytes: usize,
    last: Option<EntrySortKey>,
    noted: Instant,
}

/// A value and its expiry.
pub(super) type ValueWithExpiry = (Vec<u8>, BackupKeyExpiry);

impl RestoreWriter {
    pub(super) fn new(taken_ms: u64, timeout: Duration) -> Self {
        let (on_the_way, noted) = (FuturesUnordered::new(), Instant::now());
        Self { taken_ms, timeout, in_flight: on_the_way, bytes: 0, last: None, noted }
    }

    /// Starts writing a key to `client`'s space, subject to `expect`, and bringing it to at least `version`.
    ///
    /// # Errors
    /// If an earlier write failed.
    pub(super) async fn start_put(
        &mut self,
        client: &Client,
        place: EntrySortKey,
        (held, version): (ValueWithExpiry, u64),
        expect: WritePrecondition,
    ) -> Result<(), Error> {
        let bytes = place.key.len() + held.0.len();
        while self.in_flight.len() >= KEYS_MAX || (self.bytes > 0 && self.bytes + bytes > BYTES_MAX) {
            self.await_one_put().await?;
        }
        self.bytes += bytes;
        let (client, key, taken_ms, timeout) =
            (client.clone(), place.key.clone(), self.taken_ms, self.timeout);
        self.in_flight.push(Box::pin(async move {
            retry_while_full(timeout, || restore_key(&client, &key, &held, expect, taken_ms)).await?;
            retry_while_full(timeout, || raise_version(&client, &key, version)).await.map(|()| bytes)
        }));
        self.last = Some(place);
        Ok(())
    }

    async fn await_one_put(&mut self) -> Result<(), Error> {
        if let Some(written) = self.in_flight.next().await {
            self.bytes -= written?;
        }
        Ok(())
    }

    /// Waits for all puts in flight and returns the last position written.
    ///
    /// # Errors
    /// If a write failed.
    pub(super) async fn flush(&mut self) -> Result<Option<EntrySortKey>, Error> {
        while !self.in_flight.is_empty() {
            self.await_one_put().await?;
        }
        Ok(self.last.clone())
    }

    /// If a checkpoint is due, flushes and returns the last position written.
    ///
    /// # Errors
    /// As [`flush`](Self::flush).
    pub(super) async fn flush_if_due(&mut self) -> Result<Option<EntrySortKey>, Error> {
        if self.noted.elapsed() < CHECKPOINT_INTERVAL {
            return Ok(None);
        }
        let place = self.flush().await?;
        self.noted = Instant::now();
        Ok(place)
    }
}

/// Appends nothing to a key until it has `version`.
async fn raise_version(client: &Client, key: &[u8], version: u64) -> Result<(), Error> {
    if version > 1
        && let Some(found) = client.get(key).await?
    {
        for _ in found.version.0..version {
            client.append_if(key, b"", WritePrecondition::Present).await?;
        }
    }
    Ok(())
}

async fn restore_key(
    client: &Client,
    key: &[u8],
    (value, stay): &ValueWithExpiry,
    expect: WritePrecondition,
    taken_ms: u64,
) -> Result<(), Error> {
    let for_ms = |ms| client.transaction().put_for(key, value, Duration::from_millis(ms));
    let written = match *stay {
        BackupKeyExpiry::Forever => match client.put_if(key, value, expect).await {
            // With `WritePrecondition::Absent`, an existing key stays.
            Ok(_) | Err(client::Error::VersionMismatch { .. }) => Ok(()),
            Err(error) => Err(error),
        },
        BackupKeyExpiry::Until(until_ms) => match until_ms.saturating_sub(taken_ms) {
            0 => Ok(()),
            left_ms => for_ms(left_ms).when(key, expect).commit().await.map(drop),
        },
        // Do not overwrite the key's current holder.
        BackupKeyExpiry::Lease(ttl_ms) => {
            for_ms(ttl_ms).when(key, WritePrecondition::Absent).commit().await.map(drop)
        }
    };
    written.map_err(Error::Client)
}
