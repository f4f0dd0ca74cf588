//! What a node counts of its clients, for its metrics and the four-letter words.

use parking_lot::Mutex;
use service_cli::escape::escape_line;
use service_host::{BatchCounts, Caller, Host, OperationMetrics};
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, OnceLock};
use std::time::Duration;
use tokio::time::Instant;
use zookeeper_wire::{ErrorCode, Request};

const CONNECTIONS_PER_PAGE: usize = 64;

/// Clients choose the names of their digests.
const IDENTITY_CHARS_MAX: usize = 200;

pub(crate) struct NodeStatistics {
    host: Host,
    pub(crate) started: Instant,
    pub(crate) connections: Arc<ConnectionRegistry>,
    /// For each of [`Request::NAMES`].
    operations: Vec<OnceLock<OperationMetrics>>,
    latency: Mutex<LatencySummary>,
}

pub(crate) struct ConnectionStatistics {
    pub(crate) peer: SocketAddr,
    pub(crate) established: Instant,
    pub(crate) activity: Mutex<SessionActivity>,
    received: AtomicU64,
    sent: AtomicU64,
    queued: AtomicU64,
    watched_paths: AtomicU64,
}

/// A connection's session, and what it has done last.
#[derive(Default)]
pub(crate) struct SessionActivity {
    /// 0 until the connection holds it.
    pub(crate) session: i64,
    pub(crate) epoch: u64,
    pub(crate) timeout_ms: u32,
    /// One line, without secrets.
    pub(crate) identity: String,
    /// Pings and logins, whose xids are negative, do not count.
    pub(crate) last_xid: i32,
    pub(crate) last_reply: Option<LastSessionReply>,
    pub(crate) latency: LatencySummary,
}

#[derive(Clone, Copy)]
pub(crate) struct LastSessionReply {
    pub(crate) opcode: i32,
    pub(crate) zxid: u64,
    pub(crate) at: Instant,
}

/// The figures of one connection at one moment, or the sum of several.
#[derive(Clone, Copy, Default)]
pub(crate) struct TrafficCounts {
    pub(crate) received: u64,
    pub(crate) sent: u64,
    pub(crate) queued: u64,
    pub(crate) watched_paths: u64,
}

/// The latencies of a node's or a connection's requests, since its start or a reset.
#[derive(Clone, Copy, Default)]
pub(crate) struct LatencySummary {
    pub(crate) min: Option<Duration>,
    pub(crate) max: Duration,
    pub(crate) last: Duration,
    sum: Duration,
    requests: u64,
}

#[derive(Default)]
pub(crate) struct ConnectionRegistry(Mutex<ConnectionTable>);

#[derive(Default)]
struct ConnectionTable {
    open: BTreeMap<u64, Arc<ConnectionStatistics>>,
    last_id: u64,
    /// What no open connection counts any more.
    retired: TrafficCounts,
    /// The sum at the last reset of the node's figures.
    baseline: TrafficCounts,
}

impl NodeStatistics {
    pub(crate) fn new(host: &Host) -> Self {
        Self {
            host: host.clone(),
            started: Instant::now(),
            connections: host.shared(),
            operations: Request::NAMES.iter().map(|_| OnceLock::new()).collect(),
            latency: Mutex::default(),
        }
    }

    /// The figures of each connection and the node's metrics go on.
    pub(crate) fn reset(&self) {
        *self.latency.lock() = LatencySummary::default();
        let mut table = self.connections.0.lock();
        table.baseline = table.sum();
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
        self.latency.lock().record(answered.len(), latency);
    }
}

impl ConnectionRegistry {
    /// Returns the id for [`remove`](Self::remove).
    pub(crate) fn add(&self, peer: SocketAddr) -> (u64, Arc<ConnectionStatistics>) {
        let [received, sent, queued, watched_paths] = Default::default();
        let (established, activity) = (Instant::now(), Mutex::default());
        let added = Arc::new(ConnectionStatistics {
            peer,
            established,
            activity,
            received,
            sent,
            queued,
            watched_paths,
        });
        let table = &mut *self.0.lock();
        table.last_id += 1;
        table.open.insert(table.last_id, added.clone());
        (table.last_id, added)
    }

    pub(crate) fn remove(&self, id: u64) {
        let mut table = self.0.lock();
        if let Some(connection) = table.open.remove(&id) {
            table.retired.add(connection.reset());
        }
    }

    /// The node's sum stays.
    pub(crate) fn reset_each(&self) {
        let table = &mut *self.0.lock();
        table.open.values().for_each(|connection| table.retired.add(connection.reset()));
    }

    /// The sum of all connections, and the number of open ones.
    pub(crate) fn traffic(&self) -> (TrafficCounts, usize) {
        let table = self.0.lock();
        let mut sum = table.sum();
        sum.received -= table.baseline.received;
        sum.sent -= table.baseline.sent;
        (sum, table.open.len())
    }

    /// Visits some connections from the id `first` on, and returns the next id.
    pub(crate) fn visit_page(&self, first: u64, visit: &mut dyn FnMut(&ConnectionStatistics)) -> Option<u64> {
        let table = self.0.lock();
        let mut open = table.open.range(first..);
        open.by_ref().take(CONNECTIONS_PER_PAGE).for_each(|(_, connection)| visit(connection));
        open.next().map(|(id, _)| *id)
    }
}

impl ConnectionTable {
    fn sum(&self) -> TrafficCounts {
        let mut sum = self.retired;
        self.open.values().for_each(|connection| sum.add(connection.counts()));
        sum
    }
}

impl ConnectionStatistics {
    pub(crate) fn set_session(&self, session: i64, epoch: u64, timeout_ms: u32) {
        let activity = &mut *self.activity.lock();
        (activity.session, activity.epoch, activity.timeout_ms) = (session, epoch, timeout_ms);
    }

    /// `logins` are the schemes and users of `whoAmI`. A client may have sent its token as a user by mistake.
    pub(crate) fn set_identity(&self, caller: &Caller, logins: &[(String, String)]) {
        let mut names =
            Vec::from_iter(matches!(caller, Caller::Holder(_)).then(|| format!("token:{}", caller.name())));
        let users = logins.iter().filter(|(scheme, _)| scheme != "ip");
        names.extend(users.map(|(scheme, user)| format!("{scheme}:{}", access::redact_secrets(user))));
        self.activity.lock().identity =
            escape_line(names.join(" ")).chars().take(IDENTITY_CHARS_MAX).collect();
    }

    pub(crate) fn record_step(
        &self,
        last_xid: i32,
        reply: LastSessionReply,
        requests: usize,
        latency: Duration,
    ) {
        let mut activity = self.activity.lock();
        if last_xid >= 0 {
            activity.last_xid = last_xid;
        }
        activity.last_reply = Some(reply);
        activity.latency.record(requests, latency);
    }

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

    /// Returns the packets that it had counted.
    fn reset(&self) -> TrafficCounts {
        self.activity.lock().latency = LatencySummary::default();
        let [received, sent] = [&self.received, &self.sent].map(|count| count.swap(0, Relaxed));
        TrafficCounts { received, sent, ..TrafficCounts::default() }
    }

    pub(crate) fn counts(&self) -> TrafficCounts {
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
    fn record(&mut self, requests: usize, latency: Duration) {
        self.min = Some(latency.min(self.min.unwrap_or(latency)));
        (self.max, self.last) = (latency.max(self.max), latency);
        self.sum += latency * requests as u32;
        self.requests += requests as u64;
    }

    pub(crate) fn mean_ms(&self) -> f64 {
        self.sum.as_secs_f64() * 1e3 / self.requests.max(1) as f64
    }
}

/// Recipes expect NoNode, BadVersion, NodeExists, NotEmpty and NoWatcher in their normal course.
fn is_fault(code: ErrorCode) -> bool {
    !matches!(code.0, -101 | -103 | -110 | -111 | -121)
}
