//! Clients that read what they have written from whichever replica has it. Each writes keys of its own, alone and by transactions, and
//! so knows what they hold.

use crate::ground::{Ground, Promise, hear, rest};
use client::{Client, Error, FailureOutcome};
use rand::RngExt;
use rand::rngs::StdRng;
use std::sync::Arc;
use std::time::Duration;

/// How many keys each client has, and in how many shards.
const KEYS: usize = 6;
const SHARDS: usize = 2;

/// After so many writes of unknown outcome another key takes a key's place.
const UNKNOWN_MAX: usize = 4;

/// Clients that must see their own writes.
pub struct ReadYourWrites {
    ground: Arc<dyn Ground>,
}

/// A key of one client.
struct WrittenKey {
    name: String,
    /// What was written last for certain.
    last: Option<String>,
    /// What may have been written, or may be yet.
    unknown: Vec<String>,
}

impl WrittenKey {
    fn may_hold(&self, value: Option<&str>) -> bool {
        self.last.as_deref() == value || self.unknown.iter().any(|unknown| Some(&**unknown) == value)
    }
}

/// One client, and what it has written.
struct WritingClient {
    who: u64,
    client: Client,
    keys: Vec<WrittenKey>,
    /// Numbers keys and values.
    next: u64,
}

impl ReadYourWrites {
    /// Nothing is written yet.
    pub fn new(ground: Arc<dyn Ground>) -> Self {
        Self { ground }
    }

    /// Writes and reads until stopped.
    ///
    /// # Panics
    /// If a client cannot follow its own writes from the beginning.
    pub async fn work(self: Arc<Self>, who: u64, client: Client, mut rng: StdRng, pause_max: Duration) {
        let client = client.following("").expect("no token is a list of tokens");
        let mut writer = WritingClient { who, client, keys: Vec::new(), next: 0 };
        writer.keys = (0..KEYS).map(|at| writer.key(at)).collect();
        while !self.ground.has_ended() {
            let at = rng.random_range(0..KEYS);
            let (next, neighbour) = ((at + 1) % KEYS, (at + SHARDS) % KEYS);
            let done = match rng.random_range(0..3) {
                0 => writer.write(&[at]).await,
                1 => self.read(&writer, at).await,
                // The write's reply sets how far replicas must have applied, but reveals nothing about the transaction before it.
                _ => match writer.write(&[at, next]).await {
                    Ok(()) => writer.write(&[neighbour]).await.and(self.read(&writer, at).await),
                    error => error,
                },
            };
            if let Err(error) = done {
                hear(&self.ground, format_args!("client {who}"), &error);
            }
            rest(&mut rng, pause_max).await;
        }
    }

    async fn read(&self, writer: &WritingClient, at: usize) -> Result<(), Error> {
        let key = &writer.keys[at];
        let found = writer.client.get(&key.name).await?;
        let found = found.map(|found| String::from_utf8_lossy(&found.bytes).into_owned());
        if !key.may_hold(found.as_deref()) {
            let (who, WrittenKey { name, last, unknown }) = (writer.who, key);
            let what = format!(
                "client {who} reads {name} as {found:?} and has written {last:?}, perhaps {unknown:?}"
            );
            self.ground.object(Promise::ReadYourWrites, what);
        }
        Ok(())
    }
}

impl WritingClient {
    /// A key that was never written; those whose places are [`SHARDS`] apart are in one shard.
    fn key(&mut self, at: usize) -> WrittenKey {
        self.next += 1;
        let name = format!("{{own {}.{}}}{}", self.who, at % SHARDS, self.next);
        WrittenKey { name, last: None, unknown: Vec::new() }
    }

    /// Writes another value under one key, or under several by a transaction.
    async fn write(&mut self, places: &[usize]) -> Result<(), Error> {
        for &at in places {
            if self.keys[at].unknown.len() >= UNKNOWN_MAX {
                self.keys[at] = self.key(at);
            }
        }
        self.next += 1;
        let value = self.next.to_string();
        let written = match places {
            [at] => self.client.put(&self.keys[*at].name, &value).await.map(drop),
            _ => {
                let names = places.iter().map(|at| &self.keys[*at].name);
                let all = names.fold(self.client.transaction(), |all, name| all.put(name, &value));
                all.commit().await.map(drop)
            }
        };
        for &at in places {
            match written.as_ref().map_err(Error::outcome) {
                Ok(()) => self.keys[at].last = Some(value.clone()),
                Err(FailureOutcome::Unknown) => self.keys[at].unknown.push(value.clone()),
                Err(FailureOutcome::None) => {}
            }
        }
        written
    }
}
