//! Keeps the calls of a group that stalls away from those of other groups.
//!
//! A node answers a batch as a whole, so a batch takes as long as its slowest group. Groups therefore share batches only while
//! they answer promptly. Those of a batch that has no reply after [`STALL_TIME`] are **isolated**: each gets its own batches at
//! every node, and a fixed share of the calls in flight. The client cannot tell which of them is at fault, so it isolates all;
//! the healthy ones return after [`RECOVERY_TIME`].

use crate::Config;
use crate::sync::lock_ignoring_poison;
use proto::GroupId;
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::sync::{Semaphore, SemaphorePermit};
use tokio::time::Instant;

/// How long one group may delay the others of its batch.
pub(crate) const STALL_TIME: Duration = Duration::from_millis(500);

/// How long a group must answer promptly before it shares batches again. Splitting a batch sends it twice, so this bounds the
/// extra load on a cluster that is merely slow.
const RECOVERY_TIME: Duration = Duration::from_secs(10);

/// The groups that an operation needs.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum OperationScope {
    Group(GroupId),
    /// A scan over several shards.
    AllGroups,
}

/// Limits the attempts in flight, by number and by bytes.
#[derive(Debug)]
pub(crate) struct InflightLimit {
    calls: Semaphore,
    bytes: Semaphore,
    bytes_max: usize,
}

/// The scopes that one client has isolated.
#[derive(Debug, Default)]
pub(crate) struct IsolatedScopes(Mutex<BTreeMap<OperationScope, IsolatedScope>>);

#[derive(Debug)]
struct IsolatedScope {
    /// When an attempt last stalled or failed.
    stalled_at: Instant,
    /// Created by the first call that needs it.
    share: Option<Arc<InflightLimit>>,
}

impl InflightLimit {
    /// One of `shares` equal parts of the configured limits.
    pub(crate) fn new(config: &Config, shares: usize) -> Self {
        let [calls_max, bytes_max] =
            [config.in_flight_max, config.in_flight_bytes_max].map(|max| (max / shares).max(1));
        Self { calls: Semaphore::new(calls_max), bytes: Semaphore::new(bytes_max), bytes_max }
    }

    /// Waits for room for one attempt of this size. A larger one than the limit goes alone.
    pub(crate) async fn acquire(&self, bytes: usize) -> [SemaphorePermit<'_>; 2] {
        let weight = u32::try_from(bytes.min(self.bytes_max)).unwrap_or(u32::MAX);
        let permits = [self.calls.acquire().await, self.bytes.acquire_many(weight).await];
        permits.map(|permit| permit.expect("the semaphores are never closed"))
    }
}

impl IsolatedScopes {
    pub(crate) fn isolate(&self, scope: OperationScope) {
        let (mut scopes, stalled_at) = (lock_ignoring_poison(&self.0), Instant::now());
        scopes.entry(scope).or_insert(IsolatedScope { stalled_at, share: None }).stalled_at = stalled_at;
    }

    pub(crate) fn contains(&self, scope: OperationScope) -> bool {
        lock_ignoring_poison(&self.0).contains_key(&scope)
    }

    /// The share of an isolated scope, in a cluster of this many groups. Room is left even if all other scopes stall.
    pub(crate) fn share_of(
        &self,
        scope: OperationScope,
        config: &Config,
        groups: usize,
    ) -> Option<Arc<InflightLimit>> {
        let mut scopes = lock_ignoring_poison(&self.0);
        let share = &mut scopes.get_mut(&scope)?.share;
        Some(share.get_or_insert_with(|| Arc::new(InflightLimit::new(config, groups + 1))).clone())
    }

    /// Records how an attempt of an isolated scope has ended. Only a reply ends the isolation, never time alone: a group that is
    /// rarely called would otherwise stall a shared batch each time.
    pub(crate) fn record_attempt(&self, scope: OperationScope, is_answered: bool, took: Duration) {
        let mut scopes = lock_ignoring_poison(&self.0);
        let Some(isolated) = scopes.get_mut(&scope) else { return };
        if !is_answered || took >= STALL_TIME {
            isolated.stalled_at = Instant::now();
        } else if isolated.stalled_at.elapsed() >= RECOVERY_TIME {
            scopes.remove(&scope);
        }
    }
}
