//! Writes records ahead of a commit that is too large for them: new collections, and the parts of new values.
//!
//! Nothing refers to them until the commit. Each prefix first gets a [marker](crate::gc_marker), by which the sweep removes its records
//! if the node dies. The sweep claims a marker before it removes anything, and the commit is conditional on unclaimed markers.

use crate::gc_marker::{UNCLAIMED, encode_prefix_marker, marked_value};
use crate::key_layout::split_item_key;
use crate::read_cache::StoreKey;
use crate::size::{CHUNK_CHANGES_MAX, TAG_BYTES_MAX, change_size, is_in_collections};
use crate::store::RedisStore;
use crate::sweep::remove_items;
use crate::view::PendingWrite;
use client::{ClusterTime, Code, Error, Transaction};
use common::btree::CollectBTree;
use std::collections::{BTreeMap, BTreeSet};

/// How long the sweep leaves the records to their commit, in ms. It must exceed the time that a staged value lasts.
const COMMIT_TIME_MS_MAX: u64 = 3_600_000;

/// What one attempt writes ahead.
pub(crate) struct Prewrite<'a> {
    pub(crate) store: &'a RedisStore,
    pub(crate) prefixes: &'a BTreeSet<StoreKey>,
    pub(crate) time: ClusterTime,
}

impl Prewrite<'_> {
    /// Writes the markers, and then those of `changes` that have one of the prefixes.
    pub(crate) async fn write_records(
        &self,
        changes: &BTreeMap<StoreKey, PendingWrite>,
    ) -> Result<(), Error> {
        self.write_markers().await?;
        self.write_chunks(changes, TAG_BYTES_MAX).await
    }

    /// Call it once: a marker that is written again counts as claimed.
    pub(crate) async fn write_markers(&self) -> Result<(), Error> {
        self.put_markers(self.new_transaction(), &mut 0, self.due_ms()).commit().await.map(drop)
    }

    /// Writes records whose markers exist. Only a transaction of one record exceeds `bytes_max`.
    pub(crate) async fn write_chunks(
        &self,
        changes: &BTreeMap<StoreKey, PendingWrite>,
        bytes_max: usize,
    ) -> Result<(), Error> {
        let (mut writing, mut db, mut count, mut bytes) = (self.new_transaction(), 0, 0, 0);
        for change in changes {
            if !is_in_collections(self.prefixes, change.0) {
                continue;
            }
            if count == CHUNK_CHANGES_MAX || (count > 0 && bytes + change_size(change) > bytes_max) {
                writing.commit().await?;
                (writing, db, count, bytes) = (self.new_transaction(), 0, 0, 0);
            }
            writing = self.store.add_change(writing, &mut db, change, self.time);
            (count, bytes) = (count + 1, bytes + change_size(change));
        }
        writing.commit().await.map(drop)
    }

    /// Makes the commit depend on the first marker of each database, since the sweep claims markers in the order of their keys. The
    /// commit deletes those of values: the sweep cannot tell from a head whether their parts are in use.
    pub(crate) fn add_to_commit(&self, mut transaction: Transaction, db: &mut u16) -> Transaction {
        let mut last_db = None;
        for (of, marker) in self.marker_keys() {
            transaction = self.store.switch_database(transaction, db, of);
            if last_db.replace(of) != Some(of) {
                transaction = transaction.when(&marker, UNCLAIMED);
            }
            if marked_value(&marker).is_some() {
                transaction = transaction.delete(&marker);
            }
        }
        transaction
    }

    /// Has the sweep remove the records at once, so that repeated attempts do not fill the cluster. The commit must have failed for
    /// certain.
    pub(crate) async fn abandon(&self) {
        let (mut transaction, mut db) = (self.new_transaction(), 0);
        for (of, marker) in self.marker_keys() {
            transaction = self.store.switch_database(transaction, &mut db, of).delete(&marker);
        }
        let transaction = self.put_markers(transaction, &mut db, self.time.earliest_ms());
        let abandoned = match self.store.within_read_timeout(transaction.commit()).await {
            // A space at its quota takes no marker, and these records may be what fills it.
            Err(Error::Rejected { code: Code::InsufficientStorage, .. }) => self.remove_records().await,
            scheduled => scheduled.map(drop),
        };
        if let Err(error) = abandoned {
            tracing::debug!(%error, "the records of a failed commit stay until their markers are due");
        }
    }

    async fn remove_records(&self) -> Result<(), Error> {
        for (db, prefix) in self.prefixes {
            let (place, id, parts) = split_item_key(prefix).expect("a prefix begins with its collection's");
            remove_items(self.store.database_client(*db), place, id, parts).await?;
        }
        Ok(())
    }

    fn put_markers(&self, transaction: Transaction, db: &mut u16, due_ms: u64) -> Transaction {
        self.prefixes.iter().fold(transaction, |transaction, (of, prefix)| {
            let (key, value) = encode_prefix_marker(prefix, due_ms);
            self.store.switch_database(transaction, db, *of).put(key, value)
        })
    }

    fn marker_keys(&self) -> BTreeSet<StoreKey> {
        self.prefixes
            .iter()
            .map(|(db, prefix)| (*db, encode_prefix_marker(prefix, self.due_ms()).0))
            .collect_set()
    }

    fn due_ms(&self) -> u64 {
        self.time.latest_ms() + COMMIT_TIME_MS_MAX
    }

    fn new_transaction(&self) -> Transaction {
        self.store.database_client(0).transaction()
    }
}
