//! What a node counts of its clients, for its metrics and the four-letter words.

use parking_lot::Mutex;
use service_host::{BatchCounts, Host, OperationMetrics};
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, OnceLock};
use std::time::Duration;
use zookeeper_wire::{ErrorCode, Request};

pub(crate) struct NodeStatistics {
    host: Host,
    registry: Mutex<ConnectionRegistry>,
    /// For each of [`Request::NAMES`].
    operations: Vec<OnceLock<OperationMetrics>>,
    latency: Mutex<LatencySummary>,
}

pub(crate) struct ConnectionStatistics {
    pub(crate) peer: SocketAddr,
    received: AtomicU64,
    sent: AtomicU64,
    queued: AtomicU64,
    watched_paths: AtomicU64,
}

/// The figures of one connection at one moment, or the sum of several.
#[derive(Clone, Copy, Default)]
pub(crate) struct TrafficCounts {
    pub(crate) received: u64,
    pub(crate) sent: u64,
    pub(crate) queued: u64,
    pub(crate) watched_paths: u64,
}

/// The latencies of all requests since the node started.
#[derive(Clone, Copy, Default)]
pub(crate) struct LatencySummary {
    pub(crate) min: Option<Duration>,
    pub(crate) max: Duration,
    sum: Duration,
    requests: u64,
}

#[derive(Default)]
struct ConnectionRegistry {
    open: BTreeMap<u64, Arc<ConnectionStatistics>>,
    last_id: u64,
    closed: TrafficCounts,
}

impl NodeStatistics {
    pub(crate) fn new(host: &Host) -> Self {
        Self {
            host: host.clone(),
            registry: Mutex::default(),
            operations: Request::NAMES.iter().map(|_| OnceLock::new()).collect(),
            latency: Mutex::default(),
        }
    }

    /// Returns the id for [`remove_connection`](Self::remove_connection).
    pub(crate) fn add_connection(&self, peer: SocketAddr) -> (u64, Arc<ConnectionStatistics>) {
        let [received, sent, queued, watched_paths] = Default::default();
        let added = Arc::new(ConnectionStatistics { peer, received, sent, queued, watched_paths });
        let registry = &mut *self.registry.lock();
        registry.last_id += 1;
        registry.open.insert(registry.last_id, added.clone());
        (registry.last_id, added)
    }

    pub(crate) fn has_connections(&self) -> bool {
        !self.registry.lock().open.is_empty()
    }

    pub(crate) fn remove_connection(&self, id: u64) {
        let mut registry = self.registry.lock();
        if let Some(TrafficCounts { received, sent, .. }) = registry.open.remove(&id).map(|it| it.counts()) {
            registry.closed.add(TrafficCounts { received, sent, ..TrafficCounts::default() });
        }
    }

    /// The sum of all connections, and each open one.
    pub(crate) fn traffic(&self) -> (TrafficCounts, Vec<(SocketAddr, TrafficCounts)>) {
        let registry = self.registry.lock();
        let (mut total, open) =
            (registry.closed, Vec::from_iter(registry.open.values().map(|it| (it.peer, it.counts()))));
        open.iter().for_each(|(_, counts)| total.add(*counts));
        (total, open)
    }

    pub(crate) fn latency(&self) -> LatencySummary {
        *self.latency.lock()
    }

    /// Counts requests that were answered together, by their opcodes and error codes.
    pub(crate) fn record(&self, answered: &[(i32, Option<ErrorCode>)], latency: Duration) {
        for run in answered.chunk_by(|one, next| one.0 == next.0) {
            let Some(index) = Request::NAMES.iter().position(|(opcode, _)| *opcode == run[0].0) else {
                continue;
            };
            let mut counts = BatchCounts::default();
            run.iter()
                .for_each(|(_, code)| counts.count(&code.filter(|code| is_fault(*code)).map_or(Ok(()), Err)));
            self.operations[index]
                .get_or_init(|| self.host.operation_metrics(Request::NAMES[index].1))
                .record_batch(counts, Some(latency));
        }
        let summary = &mut *self.latency.lock();
        (summary.min, summary.max) =
            (Some(latency.min(summary.min.unwrap_or(latency))), latency.max(summary.max));
        summary.sum += latency * answered.len() as u32;
        summary.requests += answered.len() as u64;
    }
}

impl ConnectionStatistics {
    pub(crate) fn count_received(&self) {
        self.received.fetch_add(1, Relaxed);
    }

    pub(crate) fn count_sent(&self) {
        self.sent.fetch_add(1, Relaxed);
    }

    pub(crate) fn set_levels(&self, queued: usize, watched_paths: usize) {
        self.queued.store(queued as u64, Relaxed);
        self.watched_paths.store(watched_paths as u64, Relaxed);
    }

    fn counts(&self) -> TrafficCounts {
        let [received, sent, queued, watched_paths] =
            [&self.received, &self.sent, &self.queued, &self.watched_paths].map(|count| count.load(Relaxed));
        TrafficCounts { received, sent, queued, watched_paths }
    }
}

impl TrafficCounts {
    fn add(&mut self, other: Self) {
        self.received += other.received;
        self.sent += other.sent;
        self.queued += other.queued;
        self.watched_paths += other.watched_paths;
    }
}

impl LatencySummary {
    pub(crate) fn mean_ms(&self) -> f64 {
        self.sum.as_secs_f64() * 1e3 / self.requests.max(1) as f64
    }
}

/// Recipes expect NoNode, BadVersion, NodeExists, NotEmpty and NoWatcher in their normal course.
fn is_fault(code: ErrorCode) -> bool {
    !matches!(code.0, -101 | -103 | -110 | -111 | -121)
}
