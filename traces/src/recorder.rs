//! From spans that end to whoever takes them away: a queue that never makes anybody wait, and what became of them all.

use crate::record::Record;
use proto::trace::{SpanId, TraceId};
use std::num::{NonZeroU64, NonZeroU128};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use tokio::sync::mpsc;

/// So many spans wait to be taken away; what ends beyond that is lost. About 1 MiB.
const QUEUE_MAX: usize = 4_096;

/// Gives numbers: the time of day, or chance.
pub(crate) type Source = Box<dyn Fn() -> u64 + Send + Sync>;

/// What became of the spans that have ended.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Counts {
    /// A collector has taken them.
    pub sent: u64,
    /// Too many waited.
    pub dropped: u64,
    /// A collector refused them, or was not reached for too long.
    pub failed: u64,
}

/// What both ends have in common.
pub(crate) struct Shared {
    clock: Source,
    random: Source,
    sent: AtomicU64,
    dropped: AtomicU64,
    failed: AtomicU64,
}

/// The end where spans come from.
pub(crate) struct Recorder {
    queue: mpsc::Sender<Record>,
    shared: Arc<Shared>,
}

/// The other end of a [`Tracer`](crate::Tracer): spans that have ended, in that order.
pub struct Ended {
    queue: mpsc::Receiver<Record>,
    shared: Arc<Shared>,
}

impl Recorder {
    pub(crate) fn new(clock: Source, random: Source) -> (Self, Ended) {
        let (sender, queue) = mpsc::channel(QUEUE_MAX);
        let (sent, dropped, failed) = (AtomicU64::new(0), AtomicU64::new(0), AtomicU64::new(0));
        let shared = Arc::new(Shared { clock, random, sent, dropped, failed });
        (Self { queue: sender, shared: shared.clone() }, Ended { queue, shared })
    }

    /// Takes a span in that has ended, or counts it as lost.
    pub(crate) fn take(&self, record: Record) {
        if self.queue.try_send(record).is_err() {
            self.shared.dropped.fetch_add(1, Ordering::Relaxed);
        }
    }

    /// Nanoseconds since 1970.
    pub(crate) fn now_ns(&self) -> u64 {
        (self.shared.clock)()
    }

    pub(crate) fn draw(&self) -> u64 {
        (self.shared.random)()
    }

    /// A new trace. Nobody sees the difference where chance gave 0.
    pub(crate) fn trace(&self) -> TraceId {
        let drawn = u128::from(self.draw()) << 64 | u128::from(self.draw());
        TraceId(NonZeroU128::new(drawn).unwrap_or(NonZeroU128::MIN))
    }

    /// A new span.
    pub(crate) fn span(&self) -> SpanId {
        SpanId(NonZeroU64::new(self.draw()).unwrap_or(NonZeroU64::MIN))
    }

    pub(crate) fn counts(&self) -> Counts {
        let read = |count: &AtomicU64| count.load(Ordering::Relaxed);
        let Shared { sent, dropped, failed, .. } = &*self.shared;
        Counts { sent: read(sent), dropped: read(dropped), failed: read(failed) }
    }
}

impl Ended {
    /// Waits for spans and puts up to `max` of them behind those in `into`; how many, which is none once there is no tracer
    /// any more. Dropping the future loses nothing.
    pub async fn take(&mut self, into: &mut Vec<Record>, max: usize) -> usize {
        self.queue.recv_many(into, max).await
    }

    /// Up to `max` spans that are there already.
    pub fn ready(&mut self, max: usize) -> Vec<Record> {
        std::iter::from_fn(|| self.queue.try_recv().ok()).take(max).collect()
    }

    /// Counts spans that a collector has taken.
    pub fn sent(&self, spans: u64) {
        self.shared.sent.fetch_add(spans, Ordering::Relaxed);
    }

    /// Counts spans that no collector has taken.
    pub fn failed(&self, spans: u64) {
        self.shared.failed.fetch_add(spans, Ordering::Relaxed);
    }

    /// The time of day, in nanoseconds since 1970.
    pub fn now_ns(&self) -> u64 {
        (self.shared.clock)()
    }

    /// A random number.
    pub fn draw(&self) -> u64 {
        (self.shared.random)()
    }
}
