//! Collects datagrams into batches, and stores those that arrived while the previous ones were being stored.
//!
//! UDP cannot slow a sender down, so whatever exceeds a limit is dropped and counted.

use crate::framing::{is_encoded, trim_terminator};
use crate::header::split_priority;
use crate::message::MessageParser;
use crate::sink::LineSink;
use futures_util::future::join_all;
use parking_lot::Mutex;
use proto::FailureOutcome;
use service_host::{RequestMemory, sleep_aligned};
use service_lines::{LineBatch, OverflowLane};
use service_segments::{kernel_udp_drops, run_blocking};
use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use tokio::sync::Notify;

/// The most memory of waiting lines on a large node, and the fraction of it that one sender may take.
const QUEUE_BYTES_MAX: usize = 32 << 20;
const SENDER_DIVISOR: usize = 4;

/// Roughly what a line and a batch cost beyond their text.
const LINE_OVERHEAD_BYTES: usize = 32;
const BATCH_OVERHEAD_BYTES: usize = 1 << 10;

const KERNEL_POLL_INTERVAL: Duration = Duration::from_secs(1);

/// The kernel does not say whose datagrams it dropped.
const UNKNOWN_SENDER: &str = "(unknown)";

pub(crate) struct DatagramQueue {
    bytes_max: usize,
    waiting: Mutex<WaitingBatches>,
    arrived: Notify,
    /// Whether a datagram has arrived since the kernel's drops were last read.
    has_received: AtomicBool,
}

#[derive(Default)]
struct WaitingBatches {
    /// With their senders, in the order of their first lines.
    batches: Vec<(Arc<str>, LineBatch)>,
    senders: BTreeMap<IpAddr, SenderBacklog>,
    bytes: usize,
    parser: MessageParser,
}

struct SenderBacklog {
    name: Arc<str>,
    /// The index of its last batch.
    batch: usize,
    bytes: usize,
}

impl DatagramQueue {
    pub(crate) fn new(memory: &RequestMemory) -> Self {
        Self {
            bytes_max: memory.cache_bytes(QUEUE_BYTES_MAX),
            waiting: Mutex::default(),
            arrived: Notify::new(),
            has_received: AtomicBool::new(false),
        }
    }

    /// Queues a datagram: one syslog message, which may hold LF, or else lines of text or JSON.
    pub(crate) fn push(&self, sink: &impl LineSink, peer: IpAddr, datagram: &[u8]) {
        self.has_received.store(true, Ordering::Relaxed);
        let is_syslog = split_priority(datagram).is_some();
        if !is_syslog && is_encoded(trim_terminator(datagram)) {
            return sink.count_dropped(&peer.to_string(), "wrong_protocol", 1);
        }
        let messages = datagram.split_inclusive(|byte| !is_syslog && *byte == b'\n').map(trim_terminator);
        for message in messages.filter(|message| !message.is_empty()) {
            let pushed = self.waiting.lock().push(peer, message, self.bytes_max);
            if let Err(reason) = pushed {
                sink.count_dropped(&peer.to_string(), reason, 1);
            }
        }
        self.arrived.notify_one();
    }

    /// Stores what arrives, until `stopping` completes.
    pub(crate) async fn store_until(&self, sink: &impl LineSink, stopping: impl Future<Output = ()>) {
        let mut stopping = std::pin::pin!(stopping);
        loop {
            tokio::select! {
                biased;
                () = &mut stopping => return self.store_waiting(sink).await,
                () = self.arrived.notified() => self.store_waiting(sink).await,
            }
        }
    }

    async fn store_waiting(&self, sink: &impl LineSink) {
        let batches = std::mem::take(&mut *self.waiting.lock()).batches;
        let mut appends = Vec::new();
        for (sender, batch) in batches {
            let lines = batch.len() as u64;
            if sink.admit(&sender, &batch).is_err() {
                sink.count_dropped(&sender, "rate_limit", lines);
                continue;
            }
            // The store has retried for seconds when an append fails, and newer lines need the room.
            let append = sink.append(&sender, batch.with_overflow(OverflowLane::Collected));
            appends.push(async move {
                if let Err(error) = append.await {
                    let reason =
                        if error.outcome == FailureOutcome::None { "unavailable" } else { "unconfirmed" };
                    sink.count_dropped(&sender, reason, lines);
                }
            });
        }
        join_all(appends).await;
    }
}

impl WaitingBatches {
    /// Fails with the reason for dropping the message.
    fn push(&mut self, peer: IpAddr, message: &[u8], bytes_max: usize) -> Result<(), &'static str> {
        if self.bytes >= bytes_max {
            return Err("queue_full");
        }
        let new_backlog = || SenderBacklog { name: peer.to_string().into(), batch: usize::MAX, bytes: 0 };
        let sender = self.senders.entry(peer).or_insert_with(new_backlog);
        if sender.bytes >= bytes_max / SENDER_DIVISOR {
            return Err("queue_full");
        }
        let line = self.parser.parse(message, &sender.name);
        let mut bytes = line.raw.len() + line.labels.len() + LINE_OVERHEAD_BYTES;
        if self.batches.get(sender.batch).is_none_or(|(_, batch)| batch.is_full()) {
            sender.batch = self.batches.len();
            self.batches.push((sender.name.clone(), LineBatch::new()));
            bytes += BATCH_OVERHEAD_BYTES;
        }
        sender.bytes += bytes;
        self.bytes += bytes;
        self.batches[sender.batch].1.push(&line).map_err(|_| "too_long")
    }
}

/// Counts the datagrams that the kernel drops at `port`, for ever.
pub(crate) async fn count_kernel_drops(queue: &DatagramQueue, sink: &impl LineSink, port: u16) {
    let mut counted = 0;
    loop {
        sleep_aligned(KERNEL_POLL_INTERVAL).await;
        if queue.has_received.swap(false, Ordering::Relaxed)
            && let Ok(Some(drops)) = run_blocking(move || kernel_udp_drops(port)).await
        {
            // A socket that was opened again counts from zero.
            sink.count_dropped(UNKNOWN_SENDER, "kernel_buffer", drops.checked_sub(counted).unwrap_or(drops));
            counted = drops;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::test_sink::TestSink;

    fn peer(number: u8) -> IpAddr {
        [127, 0, 0, number].into()
    }

    /// A syslog datagram is one line, other text is split, and shutdown stores what waits.
    #[tokio::test]
    async fn datagrams_are_batched_by_sender() {
        let (queue, sink) = (DatagramQueue::new(&RequestMemory::default()), TestSink::default());
        queue.push(&sink, peer(1), b"<12>two\nlines\0");
        queue.push(&sink, peer(2), b"a\r\n\nb\nc");
        queue.push(&sink, peer(1), b"<12>more");
        queue.store_until(&sink, async {}).await;
        assert_eq!(sink.batch_lengths(), [2, 3]);
    }

    /// A flood fills only its sender's part of the queue, and every line is stored or counted.
    #[tokio::test]
    async fn a_flood_leaves_room_for_others() {
        let (queue, sink) = (DatagramQueue::new(&RequestMemory::default()), TestSink::default());
        (0..1_000).for_each(|_| queue.push(&sink, peer(1), &[b'x'; 60_000]));
        queue.push(&sink, peer(2), b"quiet");
        queue.store_waiting(&sink).await;
        let stored = sink.batch_lengths().iter().sum::<usize>() as u64;
        assert!(stored < 150);
        assert_eq!(sink.drops(), [("127.0.0.1 queue_full".to_owned(), 1_001 - stored)]);
    }

    /// Lines that the rate limit or the store refuses are counted.
    #[tokio::test]
    async fn refusals_are_counted() {
        let (queue, sink) = (DatagramQueue::new(&RequestMemory::default()), TestSink::default());
        sink.script(|script| (script.rate_refusals, script.failures) = (1, 1));
        (1..=3).for_each(|number| queue.push(&sink, peer(number), b"a\nb"));
        queue.store_waiting(&sink).await;
        assert_eq!(
            sink.drops(),
            [("127.0.0.1 rate_limit".to_owned(), 2), ("127.0.0.2 unavailable".to_owned(), 2)]
        );
        assert_eq!(sink.batch_lengths(), [2]);
    }
}
