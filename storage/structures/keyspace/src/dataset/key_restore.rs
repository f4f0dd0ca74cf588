//! Applies the changes of keys to a running cluster.
//!
//! Small keys share transactions. A large collection is [written ahead](crate::lane::Prewrite), and appears with its head. Nodes
//! learn of a new head as of any other node's write, which fails a `WATCH` and wakes blocked clients.

use super::announcer::RestoreAnnouncer;
use super::commit::{commit_bytes_max, commit_fenced, retry_write};
use super::database::RedisDatabase;
use super::key_copy::{KeyCopy, refusal};
use super::key_reader::KeyReader;
use super::metadata::read_settings;
use crate::events::EventClass;
use crate::eviction_policy::EvictionPolicy;
use crate::gc_marker::decode_marker_entry;
use crate::lane::Prewrite;
use crate::limits::DATABASES;
use crate::read_cache::{ReadCache, ReadRequest, StoreKey};
use crate::restored_keys::RestoredKey;
use crate::size::{CHUNK_CHANGES_MAX, change_size};
use crate::store::RedisStore;
use crate::sweep::sweep_collections;
use crate::view::{PendingWrite, TxnView};
use client::{ClusterTime, Transaction};
use common::btree::CollectBTree;
use futures_util::stream::{self, StreamExt, TryStreamExt};
use proto::{Code, Error, FailureOutcome, FormatLevel, IntoError};
use service_host::dataset::{DataStream, DatasetRestore, DatasetWriter, ItemChange, ItemClass};
use std::collections::{BTreeMap, BTreeSet};

/// A batch ends at this many keys, or once their old and new values have this size.
const BATCH_KEYS_MAX: usize = 2 * CHUNK_CHANGES_MAX;
const BATCH_BYTES: u64 = 2 << 20;
const CONCURRENT_BATCHES_MAX: usize = 4;

pub(super) async fn restore_keys(
    restore: &DatasetRestore<'_>,
    writer: &dyn DatasetWriter,
    [source, destination]: [&RedisDatabase; 2],
) -> Result<(), Error> {
    if source.has_keys() && restore.backup.space_names().contains(&source.space) {
        writer.ensure_space(&destination.space, &source.space).await?;
    }
    let client = &writer.target().client;
    let (settings, _) = read_settings(client, destination).await?;
    let events = settings.events_in(destination.number());
    let run = KeyRestore {
        writer,
        destination,
        backup: KeyReader::open(restore.backup, source).await?,
        store: RedisStore::for_space(client, &destination.space)
            .with_expiry_grace([events.selects(EventClass::Expired); DATABASES as usize]),
        level: restore.level,
        commit_bytes_max: commit_bytes_max(writer.target()),
        policy: settings.policy(destination.number()),
        announcer: RestoreAnnouncer::new(writer, destination, events),
    };
    // Deletions come first, to make room under a quota.
    for deletes in [true, false] {
        read_batches(restore.changes.read_changes(), deletes)
            .try_for_each_concurrent(CONCURRENT_BATCHES_MAX, |batch| run.restore_batch(batch))
            .await?;
    }
    Ok(())
}

/// The deletions of keys, or their other changes.
fn read_batches(changes: DataStream<'_, ItemChange>, deletes: bool) -> DataStream<'_, Vec<ItemChange>> {
    stream::try_unfold(changes.fuse(), move |mut changes| async move {
        let (mut batch, mut bytes) = (Vec::new(), 0);
        while batch.len() < BATCH_KEYS_MAX
            && bytes < BATCH_BYTES
            && let Some(change) = changes.try_next().await?
        {
            let sides = || change.wanted.iter().chain(&change.current);
            if change.wanted.is_none() == deletes && sides().all(|item| item.class == ItemClass::Contents) {
                bytes += sides().map(|item| item.bytes + item.name.len() as u64).sum::<u64>();
                batch.push(change);
            }
        }
        Ok::<_, Error>((!batch.is_empty()).then_some((batch, changes)))
    })
    .boxed_local()
}

struct KeyRestore<'a> {
    writer: &'a dyn DatasetWriter,
    destination: &'a RedisDatabase,
    backup: KeyReader<'a>,
    /// The destination is its database 0.
    store: RedisStore,
    level: FormatLevel,
    commit_bytes_max: usize,
    policy: EvictionPolicy,
    announcer: RestoreAnnouncer<'a>,
}

/// Whole keys that are committed together.
#[derive(Default)]
struct PendingKeys<'c> {
    changes: Vec<&'c ItemChange>,
    notices: Vec<RestoredKey>,
    writes: BTreeMap<StoreKey, PendingWrite>,
    bytes: usize,
}

impl PendingKeys<'_> {
    /// Only a node's own services may send a transaction of more than 1,024 actions.
    fn has_room_for(&self, key: &Self, bytes_max: usize) -> bool {
        self.bytes + key.bytes <= bytes_max && self.writes.len() + key.writes.len() <= CHUNK_CHANGES_MAX
    }
}

impl KeyRestore<'_> {
    /// A collection's last portion shares its commit with the head and the markers.
    fn portion_bytes(&self) -> usize {
        self.commit_bytes_max / 2
    }

    async fn restore_batch(&self, batch: Vec<ItemChange>) -> Result<(), Error> {
        let places = batch.iter().flat_map(|change| self.destination.head_keys(&change.name));
        let (reads, mut heads) =
            (places.map(|place| ReadRequest::Key((0, place))).collect_set(), ReadCache::default());
        self.store.fill_cache(reads, &mut heads).await.map_err(IntoError::into_error)?;
        let time = self.store.database_client(0).time().await.map_err(IntoError::into_error)?;
        let (mut view, mut pending) = (TxnView::new(&heads, time), PendingKeys::default());
        view.layout = self.destination.layout;
        view.set_format_level(self.level);
        view.settings.policies[0] = self.policy;
        for change in &batch {
            let key = self.prepare_key(&mut view, change).await?;
            if !pending.has_room_for(&key, self.commit_bytes_max) {
                self.commit_keys(std::mem::take(&mut pending), time).await?;
            }
            pending.changes.extend(key.changes);
            pending.notices.extend(key.notices);
            pending.writes.extend(key.writes);
            pending.bytes += key.bytes;
        }
        self.commit_keys(pending, time).await
    }

    /// Returns what is left to commit. A large collection is committed here.
    async fn prepare_key<'c>(
        &self,
        view: &mut TxnView<'_>,
        change: &'c ItemChange,
    ) -> Result<PendingKeys<'c>, Error> {
        let notice = match &change.wanted {
            None => {
                view.discard_key(&change.name).map_err(refusal)?;
                self.announcer.notice(change, None)
            }
            Some(wanted) => {
                let source = self.backup.require_key(&wanted.name).await?;
                let mut copy = KeyCopy::begin(view, &change.name, source, &self.writer.target().gap);
                match copy.copy_portion(view, self.portion_bytes()).await? {
                    true => self.restore_large(view, &mut copy).await?,
                    false => copy.finish(view)?,
                }
                self.announcer.notice(change, Some(&copy.source.head))
            }
        };
        let writes = view.take_changes();
        let bytes = writes.iter().map(change_size).sum();
        Ok(PendingKeys { changes: vec![change], notices: Vec::from_iter(notice), writes, bytes })
    }

    async fn restore_large(&self, view: &mut TxnView<'_>, copy: &mut KeyCopy<'_>) -> Result<(), Error> {
        let prefixes: BTreeSet<_> =
            copy.collection.iter().map(|collection| collection.item_prefix()).collect_set();
        let ahead = Prewrite { store: &self.store, prefixes: &prefixes, time: view.time() };
        let result = self.write_ahead_and_commit(&ahead, view, copy).await;
        if result.as_ref().is_err_and(|error| error.outcome == FailureOutcome::None) {
            ahead.abandon().await;
        }
        result
    }

    async fn write_ahead_and_commit(
        &self,
        ahead: &Prewrite<'_>,
        view: &mut TxnView<'_>,
        copy: &mut KeyCopy<'_>,
    ) -> Result<(), Error> {
        retry_write(|| ahead.write_markers()).await?;
        loop {
            let portion = view.take_changes();
            retry_write(|| ahead.write_chunks(&portion, self.commit_bytes_max)).await?;
            if !copy.copy_portion(view, self.portion_bytes()).await? {
                break;
            }
        }
        copy.finish(view)?;
        let writes = view.take_changes();
        commit_fenced(self.writer.target(), &|| {
            ahead.add_to_commit(self.transaction(&writes, ahead.time), &mut 0)
        })
        .await
    }

    async fn commit_keys(&self, keys: PendingKeys<'_>, time: ClusterTime) -> Result<(), Error> {
        let PendingKeys { changes, notices, writes, .. } = keys;
        if !writes.is_empty() {
            match changes.iter().all(|change| change.wanted.is_none()) {
                true => self.commit_deletions(writes, time).await?,
                false => commit_fenced(self.writer.target(), &|| self.transaction(&writes, time)).await?,
            }
        }
        changes.into_iter().for_each(|change| self.writer.count_applied(change));
        self.announcer.announce(notices).await;
        Ok(())
    }

    /// A full space takes no markers, so there this does the sweep's work itself.
    async fn commit_deletions(
        &self,
        mut writes: BTreeMap<StoreKey, PendingWrite>,
        time: ClusterTime,
    ) -> Result<(), Error> {
        let (target, mut removed) = (self.writer.target(), Vec::new());
        match target.fenced(self.transaction(&writes, time)).commit().await.map_err(IntoError::into_error) {
            Ok(done) if done.held => return Ok(()),
            Err(error) if error.outcome != FailureOutcome::None => return Err(error),
            Err(error) if error.code == Code::InsufficientStorage => writes.retain(|(_, key), write| {
                let marker = write.value.as_ref().and_then(|value| decode_marker_entry(key, value));
                removed.extend(marker.map(|(_, place, id)| (place, id)));
                write.value.is_none()
            }),
            // The next attempt retries or reports it.
            Ok(_) | Err(_) => {}
        }
        commit_fenced(target, &|| self.transaction(&writes, time)).await?;
        sweep_collections(self.store.database_client(0), &removed).await.map_err(IntoError::into_error)
    }

    fn transaction(&self, writes: &BTreeMap<StoreKey, PendingWrite>, time: ClusterTime) -> Transaction {
        let empty = self.store.database_client(0).transaction();
        writes
            .iter()
            .fold(empty, |transaction, write| self.store.add_change(transaction, &mut 0, write, time))
    }
}
