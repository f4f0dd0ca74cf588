//! Changes a store's segments and seals entries, in one conditional transaction.

use crate::access::StoreContext;
use crate::keys::SPACE;
use crate::segment::{Segment, StagedSegment};
use crate::snapshot::Snapshot;
use client::{Transaction, WritePrecondition};
use proto::{Error, IntoError};
use std::sync::Arc;
use std::time::Duration;

/// How long a removed segment stays readable for queries that have begun.
const SEGMENT_GRACE: Duration = Duration::from_secs(60);

/// A writer without unsealed entries is forgotten after this time. It retries an entry only for seconds.
const WRITER_IDLE_MS_MAX: u64 = 3_600_000;

/// The most writers that one commit forgets.
const FORGOTTEN_WRITERS_MAX: usize = 16;

/// What a commit does. It may add 20 segments, and remove and seal 900 segments and entries together.
#[derive(Debug, Default)]
pub struct SegmentChange {
    /// New segments.
    pub added: Vec<StagedSegment>,
    /// Segments to delete. The commit fails unless all still exist.
    pub removed: Vec<Arc<Segment>>,
    /// How many of the snapshot's entries to delete. The commit fails if another has sealed any since.
    pub sealed_entries: usize,
}

/// Commits `change` together with the conditions of `transaction`.
pub(crate) async fn commit(
    access: &StoreContext,
    snapshot: &Snapshot,
    change: SegmentChange,
    transaction: Transaction,
) -> Result<bool, Error> {
    let (keys, now_ms) = (&access.keys, access.now_ms().await?);
    let mut transaction = transaction.put(keys.generation(), proto::encode(&access.random()));
    if change.sealed_entries > 0 {
        transaction = seal_entries(access, transaction, snapshot, change.sealed_entries, now_ms);
    }
    for key in change.removed.iter().map(|segment| keys.segment(segment.blob.id)) {
        transaction = transaction.when(&key, WritePrecondition::Present).delete(&key);
    }
    for segment in &change.added {
        transaction = transaction.put(keys.segment(segment.blob.blob().id), segment.encode_manifest(now_ms));
        transaction = segment.blob.commit_in(transaction).space(SPACE);
    }
    if !change.removed.is_empty() {
        let blobs: Vec<_> = change.removed.iter().map(|segment| segment.blob).collect();
        transaction =
            access.chunks()?.release_within(transaction, keys.root.as_bytes(), &blobs, SEGMENT_GRACE).await?;
    }
    let held = transaction.commit().await.map_err(IntoError::into_error)?.held;
    if held {
        change.added.into_iter().for_each(|segment| segment.blob.committed());
    }
    Ok(held)
}

fn seal_entries(
    access: &StoreContext,
    mut transaction: Transaction,
    snapshot: &Snapshot,
    count: usize,
    now_ms: u64,
) -> Transaction {
    let (keys, state, last) = (&access.keys, &snapshot.state, &snapshot.entries[count - 1]);
    let mut sealed = state.sealed.clone();
    (sealed.next_sequence, sealed.last_time_ms) = (last.sequence + 1, last.time_ms);
    let idle_writers = state.heads.iter().filter(|(writer, (head, _))| {
        head.number == state.sealed.number_of(**writer)
            && now_ms.saturating_sub(head.time_ms) > WRITER_IDLE_MS_MAX
    });
    for (writer, (_, unchanged)) in idle_writers.take(FORGOTTEN_WRITERS_MAX) {
        transaction = transaction.when(keys.head(*writer), *unchanged).delete(keys.head(*writer));
        sealed.numbers.remove(writer);
    }
    for &(writer, number) in &snapshot.entry_keys[..count] {
        transaction = transaction.delete(keys.entry(writer, number));
        sealed.numbers.insert(writer, number);
    }
    transaction.when(keys.sealed(), state.sealed_unchanged).put(keys.sealed(), proto::encode(&sealed))
}
