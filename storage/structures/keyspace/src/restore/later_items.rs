//! Removes the items that a collection has gained since the backup.
//!
//! A restore into the original cluster finds a collection under the id that it has in the backup, and overwrites its records one by one.
//! The items that were added since would stay beneath a head that does not count them. Only those go, so a resumed restore can
//! repeat this.

use crate::head::KeyHeadRecord;
use crate::key_layout::{is_redis_head, split_item_key};
use bytes::Bytes;
use client::{Code, Error, Range};
use service_host::RestoreTarget;
use sha2::{Digest, Sha256};
use std::collections::{BTreeMap, HashSet};

/// The most keys deleted in one transaction.
const DELETE_BATCH_KEYS: usize = 500;

/// The digests of a backup's items and of their collections' prefixes, by space.
#[derive(Default)]
pub(super) struct RestoredItems(BTreeMap<String, HashSet<[u8; 16]>>);

impl RestoredItems {
    /// Takes any record of a database.
    pub(super) fn add(&mut self, space: &str, key: &[u8], value: &[u8]) {
        let digest = match split_item_key(key) {
            Some((place, ..)) if is_redis_head(place) => digest(key),
            None if is_redis_head(key) => {
                let head = KeyHeadRecord::decode(&Bytes::copy_from_slice(value));
                let Some(id) = head.and_then(|head| head.collection_id()) else { return };
                collection_digest(key, id)
            }
            _ => return,
        };
        self.0.entry(space.to_owned()).or_default().insert(digest);
    }

    /// Scans the cluster's databases, and deletes from the restored collections what the backup lacks.
    pub(super) async fn remove_others(&self, target: &RestoreTarget) -> Result<(), Error> {
        for (space, restored) in &self.0 {
            let is_later = |key: &&Bytes| {
                split_item_key(key).is_some_and(|(place, id, _)| {
                    restored.contains(&collection_digest(place, id)) && !restored.contains(&digest(key))
                })
            };
            let keys = target.client.space(space);
            let mut pages = keys.scan(Range::default());
            while let Some(page) = pages.next_page().await? {
                let later = Vec::from_iter(page.records.iter().map(|record| &record.key).filter(is_later));
                for batch in later.chunks(DELETE_BATCH_KEYS) {
                    let removal = batch.iter().fold(keys.transaction(), |removal, key| removal.delete(key));
                    if !target.fenced(removal).commit().await?.held {
                        let message = "another command has taken over the restore".to_owned();
                        return Err(Error::Rejected { code: Code::Unavailable, message });
                    }
                }
            }
        }
        Ok(())
    }
}

/// No item has this key, because each has a section after it.
fn collection_digest(place: &[u8], id: u64) -> [u8; 16] {
    digest(&[place, &[0], &id.to_be_bytes()].concat())
}

fn digest(key: &[u8]) -> [u8; 16] {
    let full = Sha256::digest(key);
    std::array::from_fn(|index| full[index])
}
