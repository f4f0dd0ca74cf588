//! What a port counts and remembers for its metrics and probes.

use crate::status::{GrpcCode, Status};
use parking_lot::Mutex;
use proto::GroupId;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;
use tokio::time::Instant;

/// The names of gRPC's codes, by number.
pub(crate) const CODE_NAMES: [&str; 17] = [
    "OK",
    "Canceled",
    "Unknown",
    "InvalidArgument",
    "DeadlineExceeded",
    "NotFound",
    "AlreadyExists",
    "PermissionDenied",
    "ResourceExhausted",
    "FailedPrecondition",
    "Aborted",
    "OutOfRange",
    "Unimplemented",
    "Internal",
    "Unavailable",
    "DataLoss",
    "Unauthenticated",
];

/// The upper bounds of the latency buckets, as in etcd.
pub(crate) const LATENCY_BOUNDS_MS: [u32; 11] = [5, 10, 25, 50, 100, 250, 500, 1_000, 2_500, 5_000, 10_000];

/// When a check has ended, and whether it has passed. The lock is held while the next one runs.
pub(crate) type SharedHealthResult = tokio::sync::Mutex<Option<(Instant, bool)>>;

#[derive(Default)]
pub(crate) struct EtcdMonitoringState {
    /// For each of the API's methods.
    pub(crate) calls: OnceLock<Vec<MethodCallCounters>>,
    pub(crate) readiness: SharedHealthResult,
    pub(crate) health: SharedHealthResult,
    pub(crate) leader_changes: Mutex<LeaderChangeCounter>,
}

#[derive(Default)]
pub(crate) struct MethodCallCounters {
    pub(crate) started: AtomicU64,
    pub(crate) by_code: [AtomicU64; CODE_NAMES.len()],
    /// The last bucket has no bound.
    pub(crate) by_latency: [AtomicU64; LATENCY_BOUNDS_MS.len() + 1],
    pub(crate) total_us: AtomicU64,
}

/// Counts the end of a call. One that is dropped with its connection counts as cancelled.
pub(crate) struct CallCountGuard<'a> {
    counters: &'a MethodCallCounters,
    code: usize,
}

#[derive(Default)]
pub(crate) struct LeaderChangeCounter {
    /// The group, the term and the leader.
    last: Option<(GroupId, u64, u64)>,
    changes: u64,
}

impl MethodCallCounters {
    pub(crate) fn start_call(&self) -> CallCountGuard<'_> {
        self.started.fetch_add(1, Ordering::Relaxed);
        CallCountGuard { counters: self, code: GrpcCode::Cancelled as usize }
    }
}

impl CallCountGuard<'_> {
    pub(crate) fn record(&mut self, result: &Result<(), Status>, latency: Option<Duration>) {
        self.code = result.as_ref().map_or_else(|status| status.code as usize, |()| 0);
        if let Some(us) = latency.map(|latency| latency.as_micros() as u64) {
            let bucket = LATENCY_BOUNDS_MS.iter().take_while(|ms| u64::from(**ms) * 1_000 < us).count();
            self.counters.by_latency[bucket].fetch_add(1, Ordering::Relaxed);
            self.counters.total_us.fetch_add(us, Ordering::Relaxed);
        }
    }
}

impl Drop for CallCountGuard<'_> {
    fn drop(&mut self) {
        self.counters.by_code[self.code].fetch_add(1, Ordering::Relaxed);
    }
}

impl LeaderChangeCounter {
    /// Returns the changes so far. The first leader counts, as in etcd.
    pub(crate) fn observe(&mut self, group: GroupId, term: u64, leader: Option<u64>) -> u64 {
        if let Some(current) = leader.map(|leader| (group, term, leader)) {
            self.changes += u64::from(self.last.replace(current) != Some(current));
        }
        self.changes
    }
}
