//! Transactions that read a few lists and add to some of them, all of which are held against each other at the end.

use crate::ground::{Ground, Promise, hear, lock, rest};
use checker::lists::{End, Transaction, check};
use client::{Client, Draft, Error, FailureOutcome};
use common::sort::SortIndirect;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use rand::{Rng, RngExt};
use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

/// How many lists there are at a time.
const LISTS: u64 = 4;

/// After so many values others take their place, lest they grow too long.
const VALUES_MAX: u64 = 100;

/// How often a list is read at the end.
const READS_MAX: usize = 20;

/// Lists that transactions read and add to, and the history of these.
pub struct Lists {
    ground: Arc<dyn Ground>,
    /// Counts beginnings, ends and values.
    moments: AtomicU64,
    values: AtomicU64,
    history: Mutex<Vec<Transaction>>,
}

fn list(generation: u64, number: u64) -> String {
    format!("list {generation}.{number}")
}

/// A list is the text of its values.
fn values(text: Option<&[u8]>) -> Vec<u64> {
    let text = String::from_utf8_lossy(text.unwrap_or_default());
    text.split_whitespace().map(|value| value.parse().unwrap_or(u64::MAX)).collect()
}

fn text(values: &[u64]) -> String {
    values.iter().map(u64::to_string).collect::<Vec<_>>().join(" ")
}

impl Lists {
    /// No list has a value yet.
    pub fn new(ground: Arc<dyn Ground>) -> Self {
        Self { ground, moments: AtomicU64::new(1), values: AtomicU64::new(1), history: Mutex::default() }
    }

    fn moment(&self) -> u64 {
        self.moments.fetch_add(1, Ordering::SeqCst)
    }

    /// Reads and appends until stopped.
    pub async fn work(self: Arc<Self>, client: Client, mut rng: StdRng, pause_max: Duration) {
        while !self.ground.has_ended() {
            let value = self.values.fetch_add(1, Ordering::SeqCst);
            let all: Vec<String> = (0..LISTS).map(|number| list(value / VALUES_MAX, number)).collect();
            let count = rng.random_range(1..=3);
            let mut reads: Vec<String> = all.sample(&mut rng, count).cloned().collect();
            reads.sort_indirect_by_key(|_| rng.next_u32());
            let adds = if rng.random_bool(0.7) { rng.random_range(1..=reads.len()) } else { 0 };
            let began = self.moment();
            let seen = carry_out(&client, &reads, adds, value).await;
            let (end, seen) = match seen {
                Ok(seen) => (End::Committed(self.moment()), seen),
                Err(error) => {
                    hear(&self.ground, format_args!("who adds {value}"), &error);
                    let is_unknown = error.outcome() == FailureOutcome::Unknown;
                    (if is_unknown { End::Unknown } else { End::Failed }, BTreeMap::new())
                }
            };
            let adds = reads.into_iter().take(adds).map(|list| (list, value)).collect();
            lock(&self.history).push(Transaction { began, end, reads: seen, adds });
            rest(&mut rng, pause_max).await;
        }
    }

    /// Reads every list once more, and judges.
    pub async fn judge(&self, client: &Client) {
        for generation in 0..=self.values.load(Ordering::SeqCst) / VALUES_MAX {
            let all: Vec<String> = (0..LISTS).map(|number| list(generation, number)).collect();
            let began = self.moment();
            let mut read = Err(Error::NotFound);
            for _ in 0..READS_MAX {
                read = carry_out(client, &all, 0, 0).await;
                if read.is_ok() {
                    break;
                }
            }
            match read {
                Ok(reads) => {
                    let end = End::Committed(self.moment());
                    lock(&self.history).push(Transaction { began, end, reads, adds: BTreeMap::new() });
                }
                Err(error) => {
                    let why = format!("lists cannot be read though everything is mended: {error}");
                    return self.ground.object(Promise::Rest, why);
                }
            }
        }
        let history = lock(&self.history);
        self.ground.note(format_args!("{} transactions on lists are judged", history.len()));
        if let Err(anomaly) = check(&history) {
            self.ground.object(Promise::Transactions, anomaly.to_string());
        }
    }

    /// How many transactions there were.
    pub fn count(&self) -> usize {
        lock(&self.history).len()
    }
}

/// Reads some lists, and adds a value to the first of them.
async fn carry_out(
    client: &Client,
    lists: &[String],
    adds: usize,
    value: u64,
) -> Result<BTreeMap<String, Vec<u64>>, Error> {
    if adds == 0 {
        let all = lists.iter().fold(client.transaction(), |all, list| all.get(list));
        let read = all.commit().await?.results;
        let read = read.iter().map(|found| values(found.as_ref().map(|found| &*found.bytes)));
        return Ok(lists.iter().cloned().zip(read).collect());
    }
    let work = |draft: Draft| {
        let lists = lists.to_vec();
        async move {
            let mut seen = BTreeMap::new();
            for (number, list) in lists.into_iter().enumerate() {
                let mut values = values(draft.get(&list).await?.as_deref());
                seen.insert(list.clone(), values.clone());
                if number < adds {
                    values.push(value);
                    draft.put(&list, text(&values));
                }
            }
            Ok(seen)
        }
    };
    client.transact(work).await
}
