//! Writers of one sequence: numbers come in the order of the writes, and at the end none is missing.

use crate::ground::{Ground, Promise, hear, lock, rest};
use client::{Client, FailureOutcome, Range};
use rand::rngs::StdRng;
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

const PREFIX: &str = "numbers/";

/// A sequence, and what was written to it.
pub struct Numbers {
    ground: Arc<dyn Ground>,
    written: Mutex<Written>,
}

#[derive(Default)]
struct Written {
    /// The value written under each acknowledged number.
    told: BTreeMap<u64, String>,
    /// Writes that may have taken effect.
    unknown: u64,
}

impl Numbers {
    /// Nothing is written yet.
    pub fn new(ground: Arc<dyn Ground>) -> Self {
        Self { ground, written: Mutex::default() }
    }

    /// Writes until stopped.
    pub async fn work(self: Arc<Self>, who: u64, client: Client, mut rng: StdRng, pause_max: Duration) {
        for count in 0_u64.. {
            if self.ground.has_ended() {
                break;
            }
            let value = format!("{who}.{count}");
            let last = lock(&self.written).told.last_key_value().map_or(0, |(number, _)| *number);
            match client.put_next(PREFIX, &value).await {
                Ok(numbered) => self.hear(last, numbered.number, value),
                Err(error) => {
                    hear(&self.ground, format_args!("writer {who}"), &error);
                    lock(&self.written).unknown += u64::from(error.outcome() == FailureOutcome::Unknown);
                }
            }
            rest(&mut rng, pause_max).await;
        }
    }

    /// Records a number whose write began after `last` was acknowledged.
    fn hear(&self, last: u64, number: u64, value: String) {
        if number <= last {
            let what = format!("{number} is given to {value} after {last} was given");
            self.ground.object(Promise::Sequences, what);
        }
        if let Some(other) = lock(&self.written).told.insert(number, value.clone()) {
            let what = format!("{number} is given to {value} and to {other}");
            self.ground.object(Promise::Sequences, what);
        }
    }

    /// Reads all of them once everything is mended.
    pub async fn judge(&self, client: &Client) {
        let records = match client.scan(Range::prefix(PREFIX)).collect(usize::MAX).await {
            Ok(records) => records,
            Err(error) => {
                let why = format!("a sequence cannot be read though everything is mended: {error}");
                return self.ground.object(Promise::Rest, why);
            }
        };
        let written = lock(&self.written);
        let object = |what: String| self.ground.object(Promise::Sequences, what);
        for (record, number) in records.iter().zip(1_u64..) {
            if record.key != format!("{PREFIX}{number:010}").as_bytes() {
                return object(format!("{number} is missing, there is {:?}", record.key));
            }
            let acked = written.told.get(&number);
            if acked.is_some_and(|acked| record.value != acked.as_bytes()) {
                object(format!("{number} is {:?}, its writer was told of {acked:?}", record.value));
            }
        }
        let (there, acked) = (records.len() as u64, written.told.len() as u64);
        if !(acked..=acked + written.unknown).contains(&there) {
            object(format!("{there} numbers are there, {acked} were given, {} perhaps", written.unknown));
        }
    }

    /// How many numbers were given.
    pub fn count(&self) -> usize {
        lock(&self.written).told.len()
    }
}
