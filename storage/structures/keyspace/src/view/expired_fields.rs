//! What a view remembers of the expired hash fields that it has met.

use crate::read_cache::StoreKey;
use bytes::Bytes;
use std::collections::{BTreeMap, BTreeSet};

#[derive(Default)]
pub(super) struct FieldExpiryState {
    /// The heads of the hashes in which the current unit has met expired fields.
    pub(super) purged: BTreeSet<StoreKey>,
    /// The database and key of those that have too many.
    pub(super) backlog: BTreeSet<(u16, Bytes)>,
    /// Whether expired fields may remain.
    pub(super) is_partial: bool,
    /// `Some` while the view hides expired keys and fields, and does not remove them.
    pub(super) hidden: Option<HiddenFields>,
}

/// The expired fields that the current unit has met.
#[derive(Default)]
pub(super) struct HiddenFields {
    /// By head.
    pub(super) counts: BTreeMap<StoreKey, u64>,
    /// Their store keys, by database.
    pub(super) items: BTreeMap<u16, BTreeSet<Vec<u8>>>,
}

impl FieldExpiryState {
    pub(super) fn is_hidden(&self, db: u16, key: &[u8]) -> bool {
        self.hidden.as_ref().and_then(|hidden| hidden.items.get(&db)).is_some_and(|items| items.contains(key))
    }
}
