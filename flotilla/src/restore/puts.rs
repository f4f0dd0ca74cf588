//! Writes a backup's keys to a cluster concurrently.

use crate::backup::{Place, Stay};
use client::{Client, Error, WritePrecondition};
use futures_util::StreamExt;
use futures_util::future::BoxFuture;
use futures_util::stream::FuturesUnordered;
use service_cli::Failure;
use std::time::Duration;
use tokio::time::Instant;

/// Maximum keys, and approximate bytes, in flight.
const KEYS_MAX: usize = 1_000;
const BYTES_MAX: usize = 16 << 20;

/// The checkpoint interval.
const NOTE_PACE: Duration = Duration::from_secs(5);

/// The restore's puts in flight.
pub(super) struct Puts {
    /// The time of the backup.
    taken_ms: u64,
    /// Each yields its size in bytes.
    on_the_way: FuturesUnordered<BoxFuture<'static, Result<usize, Error>>>,
    bytes: usize,
    last: Option<Place>,
    noted: Instant,
}

/// A value and its expiry.
pub(super) type Held = (Vec<u8>, Stay);

impl Puts {
    pub(super) fn new(taken_ms: u64) -> Self {
        let (on_the_way, noted) = (FuturesUnordered::new(), Instant::now());
        Self { taken_ms, on_the_way, bytes: 0, last: None, noted }
    }

    /// Starts writing a key to `client`'s space, subject to `expect`.
    ///
    /// # Errors
    /// If an earlier write failed.
    pub(super) async fn put(
        &mut self,
        client: &Client,
        place: Place,
        held: Held,
        expect: WritePrecondition,
    ) -> Result<(), Failure> {
        let bytes = place.key.len() + held.0.len();
        while self.on_the_way.len() >= KEYS_MAX || (self.bytes > 0 && self.bytes + bytes > BYTES_MAX) {
            self.settle_one().await?;
        }
        self.bytes += bytes;
        let (client, key, taken_ms) = (client.clone(), place.key.clone(), self.taken_ms);
        self.on_the_way.push(Box::pin(async move {
            write(&client, &key, held, expect, taken_ms).await.map(|()| bytes)
        }));
        self.last = Some(place);
        Ok(())
    }

    async fn settle_one(&mut self) -> Result<(), Failure> {
        if let Some(written) = self.on_the_way.next().await {
            self.bytes -= written?;
        }
        Ok(())
    }

    /// Waits for all puts in flight and returns the last position written.
    ///
    /// # Errors
    /// If a write failed.
    pub(super) async fn settle(&mut self) -> Result<Option<Place>, Failure> {
        while !self.on_the_way.is_empty() {
            self.settle_one().await?;
        }
        Ok(self.last.clone())
    }

    /// If a checkpoint is due, flushes and returns the last position written.
    ///
    /// # Errors
    /// As [`settle`](Self::settle).
    pub(super) async fn settled_now_and_then(&mut self) -> Result<Option<Place>, Failure> {
        if self.noted.elapsed() < NOTE_PACE {
            return Ok(None);
        }
        let place = self.settle().await?;
        self.noted = Instant::now();
        Ok(place)
    }
}

async fn write(
    client: &Client,
    key: &[u8],
    (value, stay): Held,
    expect: WritePrecondition,
    taken_ms: u64,
) -> Result<(), Error> {
    let for_ms = |ms| client.transaction().put_for(key, &value, Duration::from_millis(ms));
    match stay {
        Stay::Forever => match client.put_if(key, &value, expect).await {
            // With `WritePrecondition::Absent`, an existing key stays.
            Ok(_) | Err(Error::VersionMismatch { .. }) => Ok(()),
            Err(error) => Err(error),
        },
        Stay::Until(until_ms) => match until_ms.saturating_sub(taken_ms) {
            0 => Ok(()),
            left_ms => for_ms(left_ms).when(key, expect).commit().await.map(drop),
        },
        // Do not overwrite the key's current holder.
        Stay::Lease(ttl_ms) => for_ms(ttl_ms).when(key, WritePrecondition::Absent).commit().await.map(drop),
    }
}
