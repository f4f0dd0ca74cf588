//! The snapshots that followers are receiving or installing. The log after each must stay until its follower has said that it has
//! the snapshot, which is long after the last chunk if that is large.

use crate::locks::lock_mutex;
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::time::Instant;

/// How long a hold outlasts its transfer, until the follower's position shows in openraft's metrics.
const GRACE: Duration = Duration::from_secs(1);

#[derive(Debug)]
struct SnapshotLogHold {
    /// The snapshot's last index.
    index: u64,
    /// `None` during the transfer.
    until: Option<Instant>,
}

/// One group's holds.
#[derive(Clone, Debug, Default)]
pub(crate) struct SnapshotHolds(Arc<Mutex<Vec<SnapshotLogHold>>>);

/// Held during a transfer.
pub(super) struct SnapshotHoldGuard<'a> {
    holds: &'a SnapshotHolds,
    index: u64,
}

impl SnapshotHolds {
    pub(super) fn hold(&self, index: u64) -> SnapshotHoldGuard<'_> {
        lock_mutex(&self.0).push(SnapshotLogHold { index, until: None });
        SnapshotHoldGuard { holds: self, index }
    }

    pub(crate) fn held_indexes(&self) -> Vec<u64> {
        let mut holds = lock_mutex(&self.0);
        holds.retain(|hold| hold.until.is_none_or(|until| Instant::now() < until));
        holds.iter().map(|hold| hold.index).collect()
    }
}

impl Drop for SnapshotHoldGuard<'_> {
    fn drop(&mut self) {
        let mut holds = lock_mutex(&self.holds.0);
        if let Some(hold) = holds.iter_mut().find(|hold| hold.index == self.index && hold.until.is_none()) {
            hold.until = Some(Instant::now() + GRACE);
        }
    }
}
