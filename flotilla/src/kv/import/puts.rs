//! Keeps an import's puts in flight and tracks its progress.

use super::fault::Fault;
use super::outcome::{End, Outcome};
use super::records::Record;
use super::table::Pair;
use client::{Client, Error, Written};
use futures_util::future::BoxFuture;
use futures_util::stream::{FuturesUnordered, StreamExt};
use service_cli::signals::Signals;
use std::collections::{HashMap, VecDeque};
use std::time::Duration;
use tokio::sync::mpsc;

/// Maximum key and value bytes in flight; a single put may exceed it.
const ON_THE_WAY_BYTES_MAX: usize = 64 << 20;

/// How long to wait for in-flight puts after a signal.
const LAST_ANSWERS: Duration = Duration::from_secs(2);

/// A completed put.
struct Ended {
    key: Vec<u8>,
    /// The size of the key and value.
    bytes: usize,
    result: Result<Written, Error>,
}

/// Limits the puts in flight.
struct Window {
    /// Maximum puts in flight.
    concurrency: usize,
    /// The keys in flight, each at most once, with their lines.
    keys: HashMap<Vec<u8>, u64>,
    /// The size of the keys and values in flight.
    bytes: usize,
}

impl Window {
    /// Whether a put may start now; always true if none is in flight.
    fn has_room(&self, (key, value): &Pair) -> bool {
        self.keys.is_empty()
            || (!self.keys.contains_key(key)
                && self.keys.len() < self.concurrency
                && self.bytes + key.len() + value.len() <= ON_THE_WAY_BYTES_MAX)
    }
}

pub(super) struct Puts<'c> {
    client: &'c Client,
    on_the_way: FuturesUnordered<BoxFuture<'c, Ended>>,
    /// Tracks `on_the_way`.
    window: Window,
    /// Records received and not yet put.
    waiting: VecDeque<Record>,
    outcome: Outcome,
}

impl<'c> Puts<'c> {
    pub(super) fn new(client: &'c Client, concurrency: usize, first_line: u64) -> Self {
        Self {
            client,
            on_the_way: FuturesUnordered::new(),
            window: Window { concurrency, keys: HashMap::new(), bytes: 0 },
            waiting: VecDeque::new(),
            outcome: Outcome::new(first_line),
        }
    }

    /// Puts records until the end, too many failures or a signal. Then waits for in-flight puts, only briefly after a
    /// signal.
    pub(super) async fn put_all(&mut self, records: mpsc::Receiver<Vec<Record>>, signals: &mut Signals) {
        self.outcome.end = self.put_until_end(records, signals).await;
        if !matches!(self.outcome.end, End::Interrupted(_)) {
            tokio::select! {
                () = self.settle_all() => return,
                signal = signals.recv() => self.outcome.end = End::Interrupted(signal),
            }
        }
        tokio::select! {
            () = self.settle_all() => {}
            _ = signals.recv_order() => {}
            () = tokio::time::sleep(LAST_ANSWERS) => {}
        }
    }

    async fn put_until_end(
        &mut self,
        mut records: mpsc::Receiver<Vec<Record>>,
        signals: &mut Signals,
    ) -> End {
        loop {
            if let Some(end) = self.put_waiting() {
                return end;
            }
            tokio::select! {
                signal = signals.recv() => return End::Interrupted(signal),
                Some(ended) = self.on_the_way.next() => self.settle(ended),
                chunk = records.recv(), if self.waiting.is_empty() => match chunk {
                    Some(chunk) => self.waiting = chunk.into(),
                    None => return End::Read,
                },
            }
        }
    }

    /// Starts the puts that fit the window; returns a reason if the import must stop.
    fn put_waiting(&mut self) -> Option<End> {
        while let Some(record) = self.waiting.pop_front() {
            if self.outcome.is_hopeless() {
                return Some(End::GaveUp);
            }
            match record.pair {
                Ok(Some(pair)) if !self.window.has_room(&pair) => {
                    self.waiting.push_front(Record { pair: Ok(Some(pair)), ..record });
                    return None;
                }
                Ok(Some(pair)) => self.put(record.line, pair),
                Ok(None) => self.outcome.skipped += 1,
                Err(Fault::Line(why)) => self.outcome.fail(record.line, why),
                Err(Fault::File(why)) => return Some(End::Refused(record.line, why)),
            }
            self.outcome.next_line = record.next_line;
        }
        self.outcome.is_hopeless().then_some(End::GaveUp)
    }

    fn put(&mut self, line: u64, (key, value): Pair) {
        let bytes = key.len() + value.len();
        self.window.keys.insert(key.clone(), line);
        self.window.bytes += bytes;
        let client = self.client;
        self.on_the_way.push(Box::pin(async move {
            let result = client.put(&key, value).await;
            Ended { key, bytes, result }
        }));
    }

    fn settle(&mut self, ended: Ended) {
        let line = self.window.keys.remove(&ended.key).expect("what is on its way is in the window");
        self.window.bytes -= ended.bytes;
        self.outcome.settle(line, ended.result);
    }

    async fn settle_all(&mut self) {
        while let Some(ended) = self.on_the_way.next().await {
            self.settle(ended);
        }
    }

    /// The outcome; puts still in flight count as unconfirmed.
    pub(super) fn into_outcome(mut self) -> Outcome {
        if let Some(first) = self.window.keys.values().min() {
            self.outcome.leave_open(*first);
        }
        self.outcome
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// In-flight puts are bounded by count and bytes, a key is never in flight twice, and one put is always allowed.
    #[test]
    fn what_is_on_its_way_is_bounded() {
        let pair = |key: &[u8], bytes| (key.to_vec(), vec![0; bytes - key.len()]);
        let mut window = Window { concurrency: 2, keys: HashMap::new(), bytes: 0 };
        assert!(window.has_room(&pair(b"a", ON_THE_WAY_BYTES_MAX + 1)));
        window.keys.insert(b"a".to_vec(), 1);
        window.bytes = ON_THE_WAY_BYTES_MAX - 5;
        assert!(window.has_room(&pair(b"b", 5)));
        assert!(!window.has_room(&pair(b"b", 6)));
        assert!(!window.has_room(&pair(b"a", 1)));
        window.keys.insert(b"b".to_vec(), 2);
        assert!(!window.has_room(&pair(b"c", 1)));
    }
}
