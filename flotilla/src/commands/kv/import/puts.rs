//! Keeps an import's puts in flight and tracks its progress.

use super::outcome::{ImportOutcome, ImportStopReason};
use client::{Client, Error, Written};
use futures_util::future::BoxFuture;
use futures_util::stream::{FuturesUnordered, StreamExt};
use key_files::{ImportReadError, ImportRecordResult, Pair};
use service_cli::signals::ShutdownSignalReceiver;
use std::collections::{HashMap, VecDeque};
use std::time::Duration;
use tokio::sync::mpsc;

/// Maximum key and value bytes in flight; a single put may exceed it.
const IN_FLIGHT_BYTES_MAX: usize = 64 << 20;

/// How long to wait for in-flight puts after a signal.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(2);

/// A completed put.
struct CompletedPut {
    key: Vec<u8>,
    /// The size of the key and value.
    bytes: usize,
    result: Result<Written, Error>,
}

/// Limits the puts in flight.
struct InflightPutWindow {
    /// Maximum puts in flight.
    concurrency: usize,
    /// The keys in flight, each at most once, with their lines.
    keys: HashMap<Vec<u8>, u64>,
    /// The size of the keys and values in flight.
    bytes: usize,
}

impl InflightPutWindow {
    /// Whether a put may start now; always true if none is in flight.
    fn has_capacity(&self, (key, value): &Pair) -> bool {
        self.keys.is_empty()
            || (!self.keys.contains_key(key)
                && self.keys.len() < self.concurrency
                && self.bytes + key.len() + value.len() <= IN_FLIGHT_BYTES_MAX)
    }
}

pub(super) struct PutPipeline<'c> {
    client: &'c Client,
    in_flight: FuturesUnordered<BoxFuture<'c, CompletedPut>>,
    /// Tracks `in_flight`.
    window: InflightPutWindow,
    /// Records received and not yet put.
    waiting: VecDeque<ImportRecordResult>,
    outcome: ImportOutcome,
}

impl<'c> PutPipeline<'c> {
    pub(super) fn new(client: &'c Client, concurrency: usize, first_line: u64) -> Self {
        Self {
            client,
            in_flight: FuturesUnordered::new(),
            window: InflightPutWindow { concurrency, keys: HashMap::new(), bytes: 0 },
            waiting: VecDeque::new(),
            outcome: ImportOutcome::new(first_line),
        }
    }

    /// Puts records until the end, too many failures or a signal. Then waits for in-flight puts, only briefly after a
    /// signal.
    pub(super) async fn put_all(
        &mut self,
        records: mpsc::Receiver<Vec<ImportRecordResult>>,
        signals: &mut ShutdownSignalReceiver,
    ) {
        self.outcome.end = self.put_until_end(records, signals).await;
        if !matches!(self.outcome.end, ImportStopReason::Interrupted(_)) {
            tokio::select! {
                () = self.drain_in_flight() => return,
                signal = signals.recv() => self.outcome.end = ImportStopReason::Interrupted(signal),
            }
        }
        tokio::select! {
            () = self.drain_in_flight() => {}
            _ = signals.recv_force_quit() => {}
            () = tokio::time::sleep(DRAIN_TIMEOUT) => {}
        }
    }

    async fn put_until_end(
        &mut self,
        mut records: mpsc::Receiver<Vec<ImportRecordResult>>,
        signals: &mut ShutdownSignalReceiver,
    ) -> ImportStopReason {
        loop {
            if let Some(end) = self.start_waiting_puts() {
                return end;
            }
            tokio::select! {
                signal = signals.recv() => return ImportStopReason::Interrupted(signal),
                Some(ended) = self.in_flight.next() => self.record_completion(ended),
                chunk = records.recv(), if self.waiting.is_empty() => match chunk {
                    Some(chunk) => self.waiting = chunk.into(),
                    None => return ImportStopReason::Read,
                },
            }
        }
    }

    /// Starts the puts that fit the window; returns a reason if the import must stop.
    fn start_waiting_puts(&mut self) -> Option<ImportStopReason> {
        while let Some(record) = self.waiting.pop_front() {
            if self.outcome.should_abort() {
                return Some(ImportStopReason::Aborted);
            }
            match record.pair {
                Ok(Some(pair)) if !self.window.has_capacity(&pair) => {
                    self.waiting.push_front(ImportRecordResult { pair: Ok(Some(pair)), ..record });
                    return None;
                }
                Ok(Some(pair)) => self.start_put(record.line, pair),
                Ok(None) => self.outcome.skipped += 1,
                Err(ImportReadError::Line(why)) => self.outcome.record_failure(record.line, why),
                Err(ImportReadError::File(why)) => return Some(ImportStopReason::Refused(record.line, why)),
            }
            self.outcome.next_line = record.next_line;
        }
        self.outcome.should_abort().then_some(ImportStopReason::Aborted)
    }

    fn start_put(&mut self, line: u64, (key, value): Pair) {
        let bytes = key.len() + value.len();
        self.window.keys.insert(key.clone(), line);
        self.window.bytes += bytes;
        let client = self.client;
        self.in_flight.push(Box::pin(async move {
            let result = client.put(&key, value).await;
            CompletedPut { key, bytes, result }
        }));
    }

    fn record_completion(&mut self, ended: CompletedPut) {
        let line = self.window.keys.remove(&ended.key).expect("what is on its way is in the window");
        self.window.bytes -= ended.bytes;
        self.outcome.record_result(line, ended.result);
    }

    async fn drain_in_flight(&mut self) {
        while let Some(ended) = self.in_flight.next().await {
            self.record_completion(ended);
        }
    }

    /// The outcome; puts still in flight count as unconfirmed.
    pub(super) fn into_outcome(mut self) -> ImportOutcome {
        if let Some(first) = self.window.keys.values().min() {
            self.outcome.mark_unconfirmed_from(*first);
        }
        self.outcome
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// In-flight puts are bounded by count and bytes, a key is never in flight twice, and one put is always allowed.
    #[test]
    fn puts_in_flight_are_bounded() {
        let pair = |key: &[u8], bytes| (key.to_vec(), vec![0; bytes - key.len()]);
        let mut window = InflightPutWindow { concurrency: 2, keys: HashMap::new(), bytes: 0 };
        assert!(window.has_capacity(&pair(b"a", IN_FLIGHT_BYTES_MAX + 1)));
        window.keys.insert(b"a".to_vec(), 1);
        window.bytes = IN_FLIGHT_BYTES_MAX - 5;
        assert!(window.has_capacity(&pair(b"b", 5)));
        assert!(!window.has_capacity(&pair(b"b", 6)));
        assert!(!window.has_capacity(&pair(b"a", 1)));
        window.keys.insert(b"b".to_vec(), 2);
        assert!(!window.has_capacity(&pair(b"c", 1)));
    }
}
