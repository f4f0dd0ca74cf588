//! An open collection, and the store keys of its items.

use crate::head::CollectionMeta;
use crate::key_layout::{decode_head_key, key_in_head};
use crate::read_cache::StoreKey;
use bytes::Bytes;

/// From this many items on, a commit leaves their removal to the [sweep](crate::run_sweep) if it can.
pub(crate) const SWEPT_ITEMS_MIN: usize = 512;

/// The memory that a command takes for each item that it handles, beside the name.
pub(crate) const ITEM_OVERHEAD_BYTES: usize = 128;

/// Items with their names.
pub(crate) type NamedItems = Vec<(Vec<u8>, Bytes)>;

/// A collection that a command has opened. Changes to its metadata take effect once it is [saved](super::TxnView::save_head).
#[derive(Clone, Debug)]
pub(crate) struct CollectionHandle {
    pub(super) head_key: StoreKey,
    /// The key, if the head must hold it.
    pub(super) long_key: Option<Bytes>,
    /// The key prefix of its items.
    pub(super) base: Vec<u8>,
    pub(crate) expires_at_ms: u64,
    pub(crate) meta: CollectionMeta,
}

impl CollectionHandle {
    pub(super) fn new(key: &[u8], at: StoreKey, until: u64, many: CollectionMeta) -> Self {
        Self {
            base: item_key_prefix(&at.1, many.id),
            long_key: key_in_head(key, &at.1).map(Bytes::copy_from_slice),
            head_key: at,
            expires_at_ms: until,
            meta: many,
        }
    }

    pub(crate) fn item_count(&self) -> usize {
        usize::try_from(self.meta.count).unwrap_or(usize::MAX)
    }

    pub(super) fn item_key(&self, section: u8, name: &[u8]) -> StoreKey {
        let mut key = Vec::with_capacity(self.base.len() + 1 + name.len());
        key.extend_from_slice(&self.base);
        key.push(section);
        key.extend_from_slice(name);
        (self.head_key.0, key)
    }

    /// Its Redis key.
    pub(super) fn key(&self) -> Bytes {
        self.long_key.clone().unwrap_or_else(|| decode_head_key(&self.head_key.1).unwrap_or_default().into())
    }
}

pub(crate) fn item_key_prefix(place: &[u8], id: u64) -> Vec<u8> {
    [place, &[0], &id.to_be_bytes()].concat()
}
