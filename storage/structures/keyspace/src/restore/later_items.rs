//! Finds the collections that have gained items since the backup.
//!
//! A restore into the original cluster finds a collection under the id that it has in the backup, and overwrites its records one by one.
//! The items that were added since would stay beneath a head that does not count them, so the restore empties such a collection first.
//! One scan finds them all, where a scan for each collection would ask every group each time.

use crate::head::KeyHeadRecord;
use crate::key_layout::{is_redis_head, split_item_key};
use crate::view::item_key_prefix;
use bytes::Bytes;
use client::{Client, Error, Range};
use parking_lot::Mutex;
use sha2::{Digest, Sha256};
use std::collections::{BTreeMap, HashSet};

/// A backup's collections, by space.
#[derive(Default)]
pub(super) struct RestoredItems(BTreeMap<String, DatabaseItems>);

#[derive(Default)]
struct DatabaseItems {
    /// Of the items' keys and of the collections' prefixes. No item's key is a prefix, because it has a section after that.
    digests: HashSet<[u8; 16]>,
    /// The ids of the collections that have other items in the cluster, by their heads' keys.
    grown: Mutex<BTreeMap<Vec<u8>, u64>>,
}

impl RestoredItems {
    /// Takes any record of a database.
    pub(super) fn add(&mut self, space: &str, key: &[u8], value: &[u8]) {
        let digest = match split_item_key(key) {
            Some((place, ..)) if is_redis_head(place) => digest(key),
            None if is_redis_head(key) => {
                let head = KeyHeadRecord::decode(&Bytes::copy_from_slice(value));
                let Some(id) = head.and_then(|head| head.collection_id()) else { return };
                digest(&item_key_prefix(key, id))
            }
            _ => return,
        };
        self.0.entry(space.to_owned()).or_default().digests.insert(digest);
    }

    /// Scans the cluster's databases for items that the backup's collections lack.
    pub(super) async fn find_grown(&self, client: &Client) -> Result<(), Error> {
        for (space, DatabaseItems { digests, grown }) in &self.0 {
            let mut pages = client.space(space).scan(Range::default());
            while let Some(page) = pages.next_page().await? {
                for record in &page.records {
                    if let Some((place, id, _)) = split_item_key(&record.key)
                        && digests.contains(&digest(&item_key_prefix(place, id)))
                        && !digests.contains(&digest(&record.key))
                    {
                        grown.lock().insert(place.to_vec(), id);
                    }
                }
            }
        }
        Ok(())
    }

    /// The prefix of a head's items, if its collection has grown.
    pub(super) fn grown_prefix(&self, space: &str, head: &[u8]) -> Option<Vec<u8>> {
        Some(item_key_prefix(head, *self.0.get(space)?.grown.lock().get(head)?))
    }
}

fn digest(key: &[u8]) -> [u8; 16] {
    let full = Sha256::digest(key);
    std::array::from_fn(|index| full[index])
}
