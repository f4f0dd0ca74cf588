//! Caches the last number of each sequence that this node writes to; its lock serializes the writers.

use super::writes::SpaceKey;
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError};

/// The most cached sequences.
const CACHED_MAX: usize = 1 << 12;

/// A sequence's last known number; locked by the write that takes the next.
pub(super) type LastSequenceNumber = Arc<tokio::sync::Mutex<u64>>;

/// The sequences that this node writes to.
#[derive(Default)]
pub(super) struct LastSequenceNumberCache(Mutex<BTreeMap<SpaceKey, LastSequenceNumber>>);

impl LastSequenceNumberCache {
    pub(super) fn get_or_insert_entry(&self, sequence: &SpaceKey) -> LastSequenceNumber {
        let mut known = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if known.len() >= CACHED_MAX {
            known.retain(|_, last| Arc::strong_count(last) > 1);
        }
        known.entry(sequence.clone()).or_default().clone()
    }
}
