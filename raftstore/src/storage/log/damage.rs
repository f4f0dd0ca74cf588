//! Damage that a verification has found in the log of a running node, whose machines still have all the data.
//!
//! A start reads every segment, so the damaged one must go, and with it the older ones. The writer begins another segment, and each
//! group's compactor makes a snapshot and purges its entries in those. The writer then removes them like any empty segment.

use crate::error::StorageError;
use crate::locks::lock_mutex;
use std::sync::Mutex;

/// The last segment that must go, and why. No other lock is taken under this one.
#[derive(Debug, Default)]
pub(crate) struct DamagedSegments(Mutex<Option<(u64, StorageError)>>);

impl DamagedSegments {
    /// Records damage in `segment` or an earlier one.
    pub(super) fn report(&self, segment: u64, damage: StorageError) {
        let mut known = lock_mutex(&self.0);
        if known.as_ref().is_none_or(|(last, _)| *last < segment) {
            tracing::error!(%damage, "snapshots replace a damaged part of the log; keep the node running, and check this disk");
            *known = Some((segment, damage));
        }
    }

    pub(super) fn last(&self) -> Option<u64> {
        lock_mutex(&self.0).as_ref().map(|(last, _)| *last)
    }

    pub(super) fn contains(&self, segment: u64) -> bool {
        self.last().is_some_and(|last| segment <= last)
    }

    pub(crate) fn cause(&self) -> Option<StorageError> {
        lock_mutex(&self.0).as_ref().map(|(_, damage)| damage.clone())
    }

    /// Segments are removed oldest first.
    pub(super) fn record_removal(&self, segment: u64) {
        lock_mutex(&self.0).take_if(|(last, _)| *last <= segment);
    }
}
