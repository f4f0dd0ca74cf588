//! A non-blocking queue of finished spans, with counters of their outcomes.

use crate::record::SpanRecord;
use proto::trace::{SpanId, TraceId};
use std::num::{NonZeroU64, NonZeroU128};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use tokio::sync::mpsc;

/// The queue's capacity, about 1 MiB. Further spans are dropped.
const QUEUE_MAX: usize = 4_096;

/// A clock or a random number generator.
pub(crate) type NumberSource = Box<dyn Fn() -> u64 + Send + Sync>;

/// Counts of finished spans by export outcome.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct SpanExportCounts {
    /// Accepted by a collector.
    pub sent: u64,
    /// Dropped because the queue was full.
    pub dropped: u64,
    /// A collector refused them, or was not reached for too long.
    pub failed: u64,
}

/// The state that both ends of the queue share.
pub(crate) struct RecorderSharedState {
    clock: NumberSource,
    random: NumberSource,
    sent: AtomicU64,
    dropped: AtomicU64,
    failed: AtomicU64,
}

/// The sending end of the queue.
pub(crate) struct SpanQueueSender {
    queue: mpsc::Sender<SpanRecord>,
    shared: Arc<RecorderSharedState>,
}

/// The other end of a [`Tracer`](crate::Tracer): spans that have ended, in that order.
pub struct FinishedSpanReceiver {
    queue: mpsc::Receiver<SpanRecord>,
    shared: Arc<RecorderSharedState>,
}

impl SpanQueueSender {
    pub(crate) fn new(clock: NumberSource, random: NumberSource) -> (Self, FinishedSpanReceiver) {
        let (sender, queue) = mpsc::channel(QUEUE_MAX);
        let (sent, dropped, failed) = (AtomicU64::new(0), AtomicU64::new(0), AtomicU64::new(0));
        let shared = Arc::new(RecorderSharedState { clock, random, sent, dropped, failed });
        (Self { queue: sender, shared: shared.clone() }, FinishedSpanReceiver { queue, shared })
    }

    /// Enqueues a finished span, or counts it as dropped.
    pub(crate) fn enqueue_span(&self, record: SpanRecord) {
        if self.queue.try_send(record).is_err() {
            self.shared.dropped.fetch_add(1, Ordering::Relaxed);
        }
    }

    /// Nanoseconds since 1970.
    pub(crate) fn now_ns(&self) -> u64 {
        (self.shared.clock)()
    }

    pub(crate) fn random_u64(&self) -> u64 {
        (self.shared.random)()
    }

    /// A random trace id; zero is mapped to 1.
    pub(crate) fn new_trace_id(&self) -> TraceId {
        let drawn = u128::from(self.random_u64()) << 64 | u128::from(self.random_u64());
        TraceId(NonZeroU128::new(drawn).unwrap_or(NonZeroU128::MIN))
    }

    /// A random span id.
    pub(crate) fn new_span_id(&self) -> SpanId {
        SpanId(NonZeroU64::new(self.random_u64()).unwrap_or(NonZeroU64::MIN))
    }

    pub(crate) fn export_counts(&self) -> SpanExportCounts {
        let read = |count: &AtomicU64| count.load(Ordering::Relaxed);
        let RecorderSharedState { sent, dropped, failed, .. } = &*self.shared;
        SpanExportCounts { sent: read(sent), dropped: read(dropped), failed: read(failed) }
    }
}

impl FinishedSpanReceiver {
    /// Waits for spans and appends up to `max` to `into`. Returns their number, which is 0 once all tracers are dropped.
    /// Cancel safe.
    pub async fn take(&mut self, into: &mut Vec<SpanRecord>, max: usize) -> usize {
        self.queue.recv_many(into, max).await
    }

    /// Up to `max` spans that are already queued.
    pub fn ready(&mut self, max: usize) -> Vec<SpanRecord> {
        std::iter::from_fn(|| self.queue.try_recv().ok()).take(max).collect()
    }

    /// Counts spans that a collector has accepted.
    pub fn sent(&self, spans: u64) {
        self.shared.sent.fetch_add(spans, Ordering::Relaxed);
    }

    /// Counts spans that no collector has accepted.
    pub fn failed(&self, spans: u64) {
        self.shared.failed.fetch_add(spans, Ordering::Relaxed);
    }

    /// The wall time, in nanoseconds since 1970.
    pub fn now_ns(&self) -> u64 {
        (self.shared.clock)()
    }

    /// A random number.
    pub fn draw(&self) -> u64 {
        (self.shared.random)()
    }
}
