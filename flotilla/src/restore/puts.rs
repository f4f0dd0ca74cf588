//! Writes keys of a backup to a cluster, many at the same time.

use crate::backup::{Place, Stay};
use client::{Client, Error, Expect};
use futures_util::StreamExt;
use futures_util::future::BoxFuture;
use futures_util::stream::FuturesUnordered;
use service_cli::Failure;
use std::time::Duration;
use tokio::time::Instant;

/// How many keys are on their way at once, and about how many bytes.
const KEYS_MAX: usize = 1_000;
const BYTES_MAX: usize = 16 << 20;

/// How often it is noted how far all writes have come.
const NOTE_PACE: Duration = Duration::from_secs(5);

/// See the [module](self).
pub(super) struct Puts {
    /// The moment that the backup shows.
    taken_ms: u64,
    /// Each gives back its bytes.
    on_the_way: FuturesUnordered<BoxFuture<'static, Result<usize, Error>>>,
    bytes: usize,
    last: Option<Place>,
    noted: Instant,
}

/// A value, and until when its key stays.
pub(super) type Held = (Vec<u8>, Stay);

impl Puts {
    pub(super) fn new(taken_ms: u64) -> Self {
        let (on_the_way, noted) = (FuturesUnordered::new(), Instant::now());
        Self { taken_ms, on_the_way, bytes: 0, last: None, noted }
    }

    /// Begins to write a key to the space of `client`, where `expect` holds of it.
    ///
    /// # Errors
    /// Where one before it was not written.
    pub(super) async fn put(
        &mut self,
        client: &Client,
        place: Place,
        held: Held,
        expect: Expect,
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

    /// Waits for all that is on its way, and says up to which place everything is written.
    ///
    /// # Errors
    /// Where it was not written.
    pub(super) async fn settle(&mut self) -> Result<Option<Place>, Failure> {
        while !self.on_the_way.is_empty() {
            self.settle_one().await?;
        }
        Ok(self.last.clone())
    }

    /// Every few seconds, the place up to which everything is written.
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
    expect: Expect,
    taken_ms: u64,
) -> Result<(), Error> {
    let for_ms = |ms| client.transaction().put_for(key, &value, Duration::from_millis(ms));
    match stay {
        Stay::Forever => match client.put_if(key, &value, expect).await {
            // Where it is to be absent, what is there stays.
            Ok(_) | Err(Error::VersionMismatch { .. }) => Ok(()),
            Err(error) => Err(error),
        },
        Stay::Until(until_ms) => match until_ms.saturating_sub(taken_ms) {
            0 => Ok(()),
            left_ms => for_ms(left_ms).when(key, expect).commit().await.map(drop),
        },
        // Whoever holds it here by now holds it.
        Stay::Lease(ttl_ms) => for_ms(ttl_ms).when(key, Expect::Absent).commit().await.map(drop),
    }
}
