//! Copies the chunks of files and topics into a backup. Both are called files here, since a blob does not say who names it.
//!
//! Of the chunk space, a backup keeps only the records of blobs that files name. Placement, holds and unfinished writes mean
//! nothing in another cluster, and a released blob may have lost its chunks already. Every record in a backup's parts has its
//! chunks in the same folder. Blobs are immutable, so an incremental backup copies only new ones.

use super::chunk_client::{BATCH_BYTES_MAX, BATCH_CHUNKS_MAX, ChunkClient};
use super::cluster_copy::BackupClusterMetadata;
use super::entry::{BackupEntryOrTombstone, EntrySortKey, KeyOrSequenceValue};
use super::merge::SortedEntrySource;
use super::packs::PackWriter;
use super::parts::{BackupPartReader, PartChecksum};
use super::throttle::ByteThrottle;
use crate::kv::progress::progress_bar;
use futures_util::future::try_join_all;
use kvserver::service::SpaceJson;
use proto::SpaceId;
use service_cli::Failure;
use service_host::chunks::{self, Blob, BlobId};
use std::collections::BTreeSet;
use std::path::Path;
use tokio::task::coop::consume_budget;

/// The spaces of the keys that name blobs: those of files, and of the partitioned log.
pub(crate) const FILES_SPACE: &str = "flotilla-files";
pub(crate) const LOG_SPACE: &str = "flotilla-log";

/// The space of Kafka's groups and transactions.
pub(crate) const KAFKA_SPACE: &str = "flotilla-kafka";

/// Whether a space names blobs or holds their records.
pub(crate) fn names_or_holds_blobs(name: &str) -> bool {
    name == chunks::SPACE || access::SPACES_NAMING_CHUNKS.contains(&name)
}

/// Whether `name` is one of the spaces that make up files and topics, and that are useless without each other. If `all`
/// spaces include no log, those of its consumers refer to nothing and are ordinary spaces.
pub(crate) fn is_file_or_topic_space(all: &[SpaceJson], name: &str) -> bool {
    let refers_to_log = [KAFKA_SPACE, client::log::SPACE].contains(&name);
    names_or_holds_blobs(name) || (refers_to_log && find_space_id(all, LOG_SPACE).is_some())
}

/// The id of the space called `name`.
pub(crate) fn find_space_id(spaces: &[SpaceJson], name: &str) -> Option<u32> {
    spaces.iter().find(|space| space.name == name).map(|space| space.id)
}

/// Makes the snapshot treat the spaces of files and topics as removed.
pub(super) fn omit_files(moment: &mut BackupClusterMetadata) {
    let all = moment.listed.clone();
    for space in moment.listed.extract_if(.., |space| is_file_or_topic_space(&all, &space.name)) {
        moment.spaces.live.remove(&SpaceId(space.id));
    }
}

/// Decides which keys of the chunk space a backup keeps. The default is for a cluster without that space.
#[derive(Default)]
pub(super) struct BlobRecordFilter {
    space: Option<u32>,
    released: BTreeSet<BlobId>,
}

impl BlobRecordFilter {
    /// Finds the released blobs among all `entries` of a snapshot whose chunk space has the id `space`.
    pub(super) async fn from_snapshot(
        space: u32,
        mut entries: impl SortedEntrySource<Held = KeyOrSequenceValue>,
    ) -> Result<Self, Failure> {
        let mut released = BTreeSet::new();
        while let Some(BackupEntryOrTombstone { place, held }) = entries.next()? {
            consume_budget().await;
            if let (true, Some(KeyOrSequenceValue::Key { value, .. })) = (place.space == space, held) {
                let blobs = chunks::parse_garbage_record(&place.key, &value).unwrap_or_default();
                released.extend(blobs.iter().map(|blob| blob.id));
            }
        }
        Ok(Self { space: Some(space), released })
    }

    pub(super) fn is_in_chunk_space(&self, place: &EntrySortKey) -> bool {
        self.space == Some(place.space)
    }

    /// The blob that a key of the chunk space records, if a file names it.
    pub(super) fn live_blob(&self, key: &[u8], value: &[u8]) -> Option<Blob> {
        chunks::parse_blob_record(key, value).filter(|blob| !self.released.contains(&blob.id))
    }
}

/// The blob that `entry` records, if it is a blob's record in the chunk space `space`.
pub(super) fn recorded_blob(entry: &BackupEntryOrTombstone<KeyOrSequenceValue>, space: u32) -> Option<Blob> {
    match &entry.held {
        Some(KeyOrSequenceValue::Key { value, .. }) if entry.place.space == space => {
            chunks::parse_blob_record(&entry.place.key, value)
        }
        _ => None,
    }
}

/// Copies to `folder` the chunks of the blobs that its `parts` record. `pace` limits the rate.
///
/// # Errors
/// If any chunk cannot be read or written.
pub(super) async fn copy_chunks(
    client: &ChunkClient,
    (folder, parts): (&Path, &[PartChecksum]),
    space: u32,
    mut pace: ByteThrottle,
) -> Result<Vec<PartChecksum>, Failure> {
    let mut entries = BackupPartReader::new(parts.iter().map(|part| folder.join(&part.name)).collect());
    let (mut packs, mut batch, mut bytes) = (PackWriter::new(folder), Vec::new(), 0);
    let progress = progress_bar(None, "bytes").with_message("of files");
    while let Some(entry) = entries.next()? {
        consume_budget().await;
        let Some(blob) = recorded_blob(&entry, space) else { continue };
        for number in 0..blob.chunk_count() {
            let range = blob.chunk_range(number);
            batch.push((blob, number));
            bytes += range.end - range.start;
            if batch.len() >= BATCH_CHUNKS_MAX || bytes >= BATCH_BYTES_MAX as u64 {
                copy_batch(client, &std::mem::take(&mut batch), &mut packs).await?;
                progress.inc(bytes);
                pace.charge_and_wait(std::mem::take(&mut bytes)).await;
            }
        }
    }
    copy_batch(client, &batch, &mut packs).await?;
    progress.finish_and_clear();
    packs.finish_packs()
}

async fn copy_batch(
    client: &ChunkClient,
    batch: &[(Blob, u32)],
    packs: &mut PackWriter,
) -> Result<(), Failure> {
    let reads = batch.iter().map(|&(blob, number)| async move {
        client.read_chunk(blob, number).await.map_err(|why| {
            Failure::Failed(format!(
                "cannot read chunk {number} of blob {} ({} bytes), so no backup was made: {why}. Start the nodes that are \
                 down and try again; --without-files backs up everything but files and topics",
                blob.id, blob.length
            ))
        })
    });
    for (&(blob, number), data) in batch.iter().zip(try_join_all(reads).await?) {
        packs.append_chunk(blob.id, number, &data)?;
    }
    Ok(())
}
