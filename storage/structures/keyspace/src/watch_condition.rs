//! The conditions under which a unit executes.

use crate::read_cache::StoreKey;
use client::WritePrecondition;

/// Keys with their conditions.
pub type WatchConditions = Vec<(StoreKey, WatchCondition)>;

/// What must hold for a key of the store.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WatchCondition {
    /// The stored key, which need not be a head, is in this state.
    Stored(WritePrecondition),
    /// The head is in this state, and has not expired.
    Live(WritePrecondition),
    /// The placeholder with this id is still there.
    Untouched(u64),
}
