//! Only the holder of a lock increments a counter: it reads the count and writes the next number, conditional only on its lease.
//! A holder sometimes sleeps in between, often for longer than its lease's TTL.

use crate::ground::{Ground, Promise, hear, lock, number, rest};
use client::{Client, Code, Error, Lease, WritePrecondition};
use rand::RngExt;
use rand::rngs::StdRng;
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::time::sleep;

const LOCK: &str = "the lock";
/// In another shard than the lock.
const COUNT: &str = "the count";

/// How likely a holder falls asleep before it writes, and for how long at most, in lives of its lease.
const SLEEP_PROBABILITY: f64 = 0.15;
const SLEEP_MAX: f64 = 2.0;

/// Those who count by turns, each while it holds a lock.
pub struct Holders {
    ground: Arc<dyn Ground>,
    ttl: Duration,
    /// Who has counted to each number.
    counted: Mutex<BTreeMap<u64, u64>>,
}

impl Holders {
    /// Starts with a free lock and no increments. Leases last for `ttl`.
    pub fn new(ground: Arc<dyn Ground>, ttl: Duration) -> Self {
        Self { ground, ttl, counted: Mutex::default() }
    }

    /// Competes for the lock until stopped.
    pub async fn work(self: Arc<Self>, who: u64, client: Client, mut rng: StdRng, pause_max: Duration) {
        while !self.ground.has_ended() {
            if let Err(error) = self.take_turn(who, &client, &mut rng).await {
                hear(&self.ground, format_args!("holder {who}"), &error);
            }
            rest(&mut rng, pause_max).await;
        }
    }

    async fn take_turn(&self, who: u64, client: &Client, rng: &mut StdRng) -> Result<(), Error> {
        let mut lease = client.lease_near(LOCK, self.ttl).await?;
        let free = client.transaction().when(LOCK, WritePrecondition::Absent);
        let taken = free.put_leased(LOCK, who.to_string(), lease.id()).commit().await;
        let counted = match taken {
            Ok(taken) if taken.held => self.count(who, client, &mut lease, rng).await,
            Ok(_) => Ok(()),
            Err(error) => Err(error),
        };
        // What is still on its way does not take effect after this.
        lease.revoke().await?;
        counted
    }

    async fn count(
        &self,
        who: u64,
        client: &Client,
        lease: &mut Lease,
        rng: &mut StdRng,
    ) -> Result<(), Error> {
        for _ in 0..rng.random_range(1..=6) {
            let next = client.get(COUNT).await?.map_or(Some(0), |found| number::<u64>(Some(&found.bytes)));
            let Some(next) = next.map(|last| last + 1) else {
                self.ground.object(Promise::Leases, "the count is no number".into());
                return Ok(());
            };
            if rng.random_bool(SLEEP_PROBABILITY) {
                sleep(self.ttl.mul_f64(rng.random_range(0.0..SLEEP_MAX))).await;
            }
            match client.transaction().while_alive(lease.id()).put(COUNT, next.to_string()).commit().await {
                Ok(_) => {}
                Err(Error::Rejected { code: Code::LeaseEnded, .. }) => {
                    self.ground.note(format_args!("holder {who} was asleep for too long to count to {next}"));
                    return Ok(());
                }
                Err(error) => return Err(error),
            }
            if let Some(other) = lock(&self.counted).insert(next, who) {
                let what = format!("{who} and {other} have both counted to {next}");
                self.ground.object(Promise::Leases, what);
            }
            match lease.keep_alive().await {
                Ok(()) => {}
                Err(Error::NotFound) => return Ok(()),
                Err(error) => return Err(error),
            }
        }
        Ok(())
    }

    /// Checks, after all faults have healed, that no increment was lost.
    pub async fn judge(&self, client: &Client) {
        let last = lock(&self.counted).last_key_value().map_or(0, |(number, _)| *number);
        match client.get(COUNT).await {
            Ok(found) => {
                let count = found.and_then(|found| number::<u64>(Some(&found.bytes))).unwrap_or(0);
                if count < last {
                    let what = format!("the count is {count}, and somebody has counted to {last}");
                    self.ground.object(Promise::Leases, what);
                }
            }
            Err(error) => {
                let why = format!("the count cannot be read though everything is mended: {error}");
                self.ground.object(Promise::Rest, why);
            }
        }
    }

    /// How far they have counted.
    pub fn reached(&self) -> u64 {
        lock(&self.counted).last_key_value().map_or(0, |(number, _)| *number)
    }
}
