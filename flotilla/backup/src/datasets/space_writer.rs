//! Applies the changes of one space in fenced transactions, so that a superseded run writes nothing.
//!
//! Clients go on meanwhile. Their plain writes may be overwritten, but a lock that one has taken since the comparison must stay. So
//! each attempt looks at its keys again, and writes them only if they have not changed since.

use crate::kinds::new_restore_plans;
use client::{Client, Transaction, Value, WritePrecondition};
use futures_util::future::try_join_all;
use futures_util::{StreamExt, TryStreamExt, stream};
use operations::KeyLifetime;
use proto::{Code, Error, IntoError};
use service_host::RestorePlan;
use service_host::dataset::{
    DataStream, DatasetRestore, DatasetWriter, Expiry, ItemChange, ItemClass, PlainSpace, ViewRecord,
};
use std::time::Duration;

/// The limits of one transaction, which one key may exceed. A key takes two of its 1,024 conditions and actions.
const BATCH_KEYS_MAX: usize = 500;
const BATCH_BYTES_MAX: usize = 512 << 10;

/// They share the lock on the fence, and have no key in common.
const CONCURRENT_BATCHES_MAX: usize = 8;

/// How often a single key is tried while clients change it. A larger batch is halved instead.
const CONFLICTS_MAX: u32 = 20;

/// A key that has changed this often, and had no lease each time, is overwritten. Otherwise a busy counter could never be restored.
const HOT_KEY_CONFLICTS: u32 = 5;

/// See the module.
pub(super) struct SpaceWriter<'a> {
    restore: &'a DatasetRestore<'a>,
    writer: &'a dyn DatasetWriter,
    keys: Client,
    plain: Option<PlainSpace>,
    plans: Vec<Box<dyn RestorePlan>>,
    numbered_prefix: Option<&'static str>,
}

struct PendingKeyWrite {
    change: ItemChange,
    /// `None` deletes the key.
    record: Option<ViewRecord>,
}

impl PendingKeyWrite {
    fn transaction_bytes(&self) -> usize {
        2 * self.change.name.len() + self.record.as_ref().map_or(0, |record| record.value.len())
    }
}

impl<'a> SpaceWriter<'a> {
    pub(super) fn new(
        restore: &'a DatasetRestore<'a>,
        writer: &'a dyn DatasetWriter,
        plain: Option<PlainSpace>,
    ) -> Self {
        let space = restore.destination.dataset.as_str();
        let service = service_catalog::all_services().into_iter().find(|service| service.name() == space);
        Self {
            restore,
            writer,
            keys: writer.target().client.space(space),
            plain,
            plans: new_restore_plans().into_iter().filter(|plan| plan.covers(space)).collect(),
            numbered_prefix: service.and_then(|service| service.version_numbered_prefix()),
        }
    }

    pub(super) async fn apply_changes(&self) -> Result<(), Error> {
        // Batches that all write the same markers would conflict.
        let has_markers = self.plain.is_some_and(|plain| !plain.change_markers.is_empty());
        let concurrency = if has_markers { 1 } else { CONCURRENT_BATCHES_MAX };
        let start = (self.restore.changes.read_changes().fuse().boxed_local(), None);
        let batches = stream::try_unfold(start, |(mut changes, mut overflow)| async move {
            let batch = self.read_batch(&mut changes, &mut overflow).await?;
            Ok::<_, Error>((!batch.is_empty()).then_some((batch, (changes, overflow))))
        });
        batches.try_for_each_concurrent(concurrency, |batch| self.write_batch(batch)).await?;
        self.raise_versions().await
    }

    /// Empty at the end. `overflow` carries the write that did not fit to the next batch.
    async fn read_batch(
        &self,
        changes: &mut DataStream<'_, ItemChange>,
        overflow: &mut Option<PendingKeyWrite>,
    ) -> Result<Vec<PendingKeyWrite>, Error> {
        // Half of the cluster's limit is left for the markers and the encoding.
        let bytes_max = BATCH_BYTES_MAX.min(self.keys.cached_cluster().limits.batch_bytes_max / 2);
        let mut batch = Vec::from_iter(overflow.take());
        let mut bytes = batch.first().map_or(0, PendingKeyWrite::transaction_bytes);
        while let Some(change) = changes.try_next().await? {
            if change.wanted.iter().chain(&change.current).any(|item| item.class == ItemClass::Metadata) {
                self.writer.count_applied(&change);
                continue;
            }
            let write = PendingKeyWrite { record: self.read_wanted(&change).await?, change };
            bytes += write.transaction_bytes();
            if batch.len() == BATCH_KEYS_MAX || (bytes > bytes_max && !batch.is_empty()) {
                *overflow = Some(write);
                break;
            }
            batch.push(write);
        }
        Ok(batch)
    }

    async fn read_wanted(&self, change: &ItemChange) -> Result<Option<ViewRecord>, Error> {
        let Some(item) = &change.wanted else { return Ok(None) };
        let (space, key) = (&self.restore.destination.dataset, item.name.escape_ascii());
        let found = self.restore.backup.get(&self.restore.source.dataset, &item.name).await?;
        let mut record = found.ok_or_else(|| {
            Error::new(Code::Internal, format!("the backup lists a key that it lacks: {key}"))
        })?;
        for plan in &self.plans {
            let mut value = record.value.to_vec();
            match plan.shift_times(space, &change.name, &mut value, &self.writer.target().gap) {
                Ok(()) => record.value = value.into(),
                Err(error) => self.writer.warn(&format!(
                    "an unreadable key is restored as it is space={space:?} key={key} error={error}"
                )),
            }
        }
        Ok(Some(record))
    }

    async fn write_batch(&self, batch: Vec<PendingKeyWrite>) -> Result<(), Error> {
        let mut pending = vec![(&batch[..], 0)];
        while let Some((writes, conflicts)) = pending.pop() {
            if self.try_write(writes, conflicts).await? {
                continue;
            }
            match writes {
                [write] if conflicts == CONFLICTS_MAX => return Err(contention_error(write)),
                [_] => pending.push((writes, conflicts + 1)),
                _ => pending.extend(writes.rchunks(writes.len().div_ceil(2)).map(|half| (half, 0))),
            }
        }
        batch.iter().for_each(|write| self.writer.count_applied(&write.change));
        Ok(())
    }

    /// Returns false if a client has changed one of the keys meanwhile.
    async fn try_write(&self, writes: &[PendingKeyWrite], conflicts: u32) -> Result<bool, Error> {
        let conditions = try_join_all(writes.iter().map(|write| self.read_condition(write, conflicts))).await;
        let markers = self.plain.iter().flat_map(|plain| plain.change_markers);
        let mut transaction = markers.fold(self.keys.transaction(), |all, marker| all.put(marker, ""));
        for (write, condition) in writes.iter().zip(conditions.map_err(IntoError::into_error)?) {
            transaction = match condition {
                None => transaction,
                Some(WritePrecondition::Any) => self.add_write(transaction, write),
                Some(condition) => self.add_write(transaction.when(&write.change.name, condition), write),
            };
        }
        self.commit(transaction).await
    }

    /// The condition for writing the key; `None` if it is left to its holder.
    async fn read_condition(
        &self,
        write: &PendingKeyWrite,
        conflicts: u32,
    ) -> Result<Option<WritePrecondition>, client::Error> {
        let key = &write.change.name;
        let had_holder =
            write.record.as_ref().is_some_and(|record| matches!(record.expiry, Expiry::Lease(_)));
        let is_held = self.plain.and_then(|plain| plain.is_held);
        // The revision is read first, so that a lease which the second read misses fails the condition.
        let unchanged = match self.keys.get(key).await? {
            None => return Ok(write.record.is_some().then_some(WritePrecondition::Absent)),
            Some(found) if had_holder || is_held.is_some_and(|is_held| is_held(key, &found.bytes)) => {
                return Ok(None);
            }
            Some(found) => Value::unchanged(Some(&found)),
        };
        Ok(match self.keys.key_lifetime(key).await? {
            Some(KeyLifetime::Leased) => None,
            Some(_) if is_held.is_none() && conflicts >= HOT_KEY_CONFLICTS => Some(WritePrecondition::Any),
            _ => Some(unchanged),
        })
    }

    fn add_write(&self, transaction: Transaction, write: &PendingKeyWrite) -> Transaction {
        let key = &write.change.name;
        let Some(ViewRecord { value, expiry, .. }) = &write.record else { return transaction.delete(key) };
        let ttl_ms = match *expiry {
            Expiry::Never => return transaction.put(key, value),
            Expiry::At(at_ms) => at_ms.saturating_sub(self.restore.backup.time().unix_ms),
            Expiry::Lease(ttl_ms) => ttl_ms,
        };
        transaction.put_for(key, value, Duration::from_millis(ttl_ms))
    }

    /// Writes keys again until they have at least the versions that their service showed. A comparison does not see versions, so this
    /// covers unchanged keys too.
    async fn raise_versions(&self) -> Result<(), Error> {
        let DatasetRestore { backup, source, destination, .. } = self.restore;
        let Some(prefix) = self.numbered_prefix.filter(|_| source == destination) else { return Ok(()) };
        let mut records = backup.scan(&source.dataset, prefix.as_bytes());
        while let Some(ViewRecord { key, version, .. }) = records.try_next().await? {
            while source.items.includes(&key)
                && let Some(found) = self.keys.get(&key).await.map_err(IntoError::into_error)?
                && found.version.0 < version
            {
                let unchanged = self.keys.transaction().when(&key, Value::unchanged(Some(&found)));
                self.commit(unchanged.put(&key, &found.bytes)).await?;
            }
        }
        Ok(())
    }

    /// Whether the transaction is known to have held. Fails if this run has lost the restore.
    async fn commit(&self, transaction: Transaction) -> Result<bool, Error> {
        let target = self.writer.target();
        match target.fenced(transaction).commit().await {
            Ok(result) if result.held => return Ok(true),
            // A node may have died. Writing the same again does no harm.
            Ok(_) | Err(client::Error::Indeterminate { .. }) => {}
            Err(error) => return Err(error.into_error()),
        }
        match target.fenced(self.keys.transaction()).commit().await.map_err(IntoError::into_error)?.held {
            true => Ok(false),
            false => Err(Error::new(Code::Unavailable, "another command has taken over the restore")),
        }
    }
}

fn contention_error(write: &PendingKeyWrite) -> Error {
    Error::new(
        Code::Unavailable,
        format!("clients keep changing the key {}", write.change.name.escape_ascii()),
    )
}

#[cfg(test)]
mod tests {
    use super::*;
    use dataset_testing::{MemoryChanges, MemoryView, RecordingWriter};
    use embedded_node::{EmbeddedNode, EmbeddedNodeOptions};
    use service_host::RestoreGap;
    use service_host::dataset::{ItemFilter, Selection};

    /// A key that gains a lease between the read and the commit stays with its holder.
    #[tokio::test(flavor = "multi_thread")]
    async fn a_new_lease_fails_the_condition() {
        let service = service_catalog::all_services().into_iter().find(|it| it.name() == "etcd").unwrap();
        let node = EmbeddedNode::start(service, EmbeddedNodeOptions::default()).await;
        let (client, view, changes) =
            (node.client.space("default"), MemoryView::default(), MemoryChanges::default());
        let all = Selection { dataset: "default".to_owned(), items: ItemFilter::All };
        let restore = DatasetRestore {
            backup: &view,
            cluster: &view,
            client: &client,
            level: proto::FormatLevel::KEY_LIFETIMES,
            source: &all,
            destination: &all,
            replaces: true,
            changes: &changes,
        };
        let target = RecordingWriter::new(&client, RestoreGap::default());
        let writer = SpaceWriter::new(&restore, &target, None);
        let change = ItemChange { name: b"k".to_vec(), wanted: None, current: None };
        let write = PendingKeyWrite { change, record: None };
        client.put("k", "plain").await.unwrap();
        let condition = writer.read_condition(&write, 0).await.unwrap().unwrap();
        assert_eq!(
            writer.read_condition(&write, HOT_KEY_CONFLICTS).await.unwrap(),
            Some(WritePrecondition::Any)
        );

        let lease = client.lease_near("k", Duration::from_secs(60)).await.unwrap();
        client.transaction().put_leased("k", "held", lease.id()).commit().await.unwrap();
        assert!(!client.transaction().when("k", condition).delete("k").commit().await.unwrap().held);
        assert_eq!(writer.read_condition(&write, HOT_KEY_CONFLICTS).await.unwrap(), None);
    }
}
