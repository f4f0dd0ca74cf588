//! Keeps the blobs that any key still owns. The nodes delete a chunk as soon as they can read that its blob has no record, so the
//! records must be in the shards before these serve.

use super::source::{ShardSource, owned_blobs};
use super::upload::ShardUploader;
use crate::cluster::chunk_client::ChunkClient;
use crate::cluster::connector::Context;
use crate::error::{Error, Result};
use crate::format::stored_files::StoredFiles;
use crate::kinds::spaces_naming_blobs;
use client::{Client, Range};
use futures_util::future::try_join_all;
use futures_util::{TryStreamExt, stream};
use kvserver::machine::RecreatedEntry;
use proto::Version;
use service_host::LostShards;
use service_host::chunks::{self, Blob};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// A partial scan waits for the missing shards for part of this time.
const SCAN_TIMEOUT: Duration = Duration::from_secs(10);

const PUTS_IN_FLIGHT_MAX: usize = 256;

/// Writes the records of the blobs that recreated keys have `owned`, and those that other keys need from the recreated shards. A
/// record is in its owner's shard, unless the cluster was once restored with another number of shards.
pub(super) async fn record_blobs(
    client: &Client,
    source: &ShardSource,
    mut owned: BTreeSet<Blob>,
    uploader: &mut ShardUploader,
) -> Result<()> {
    let Some(space) = source.space_id(chunks::SPACE) else { return Ok(()) };
    let (lost, mut elsewhere) = (uploader.waiting().clone(), Vec::new());
    let scans = spaces_naming_blobs().filter(|name| source.space_id(name).is_some());
    owned.extend(try_join_all(scans.map(|name| blobs_without_records(client, name, &lost))).await?.concat());
    for (key, value) in owned.into_iter().map(chunks::encode_blob_record) {
        match lost.contain(&key) {
            true => uploader.add(RecreatedEntry::key(space, key.into(), value, Version(1), None)).await?,
            false => elsewhere.push(Ok((key, value))),
        }
    }
    let records = &client.space(chunks::SPACE);
    let put = |(key, value)| async move { records.put(key, value).await.map(drop) };
    Ok(stream::iter(elsewhere).try_for_each_concurrent(PUTS_IN_FLIGHT_MAX, put).await?)
}

/// The blobs that served keys of `space` own, and whose records were in the `lost` shards.
async fn blobs_without_records(client: &Client, space: &str, lost: &LostShards) -> Result<Vec<Blob>> {
    let mut scan = client.space(space).with_deadline(SCAN_TIMEOUT)?.scan(Range::default()).allow_partial();
    let mut blobs = Vec::new();
    while let Some(page) = scan.next_page().await? {
        for record in page.records {
            let owned = owned_blobs(space, &record.key, &record.value)?;
            blobs.extend(owned.into_iter().filter(|blob| lost.contain(chunks::encode_blob_record(*blob).0)));
        }
    }
    let unread: proto::ShardSet =
        scan.missing_shards().iter().filter(|shard| !lost.shards.contains(*shard)).collect();
    // Without such blobs, the cluster keeps records with their owners, and two lost groups need not wait for each other.
    if !unread.is_empty() && !blobs.is_empty() {
        return Err(Error::Failed(format!(
            "keys of the shards {unread} may need chunks, and no group answers for them"
        )));
    }
    Ok(blobs)
}

/// Writes the backup's chunks of all blobs that the cluster has. The lost nodes may have had the only copies, whichever shard owns
/// them, and a file that comes back may have been deleted.
pub(super) async fn restore_chunks(client: &Client, context: &Context, source: &ShardSource) -> Result<()> {
    if source.backup().is_none_or(|backup| !backup.manifest.needs_packs()) {
        return Ok(());
    }
    let (records, mut recorded) = (client.space(chunks::SPACE), BTreeMap::new());
    let mut scan = records.with_deadline(SCAN_TIMEOUT)?.scan(Range::default()).allow_partial();
    while let Some(page) = scan.next_page().await? {
        let blobs =
            page.records.iter().filter_map(|record| chunks::parse_blob_record(&record.key, &record.value));
        recorded.extend(blobs.map(|blob| (blob.id, blob.length)));
    }
    let (files, target) =
        (StoredFiles::new(recorded, &source.chain), ChunkClient::new(client, context).await?);
    let mut stored = files.chunks();
    while let batch @ [_, ..] = &stored.next_batch()?[..] {
        let puts = batch.iter().map(async |(it, data)| {
            match target.restore_chunk(it.blob, it.number, data.clone()).await {
                // The blob may be deleted at any time.
                Err(why)
                    if records.get(chunks::encode_blob_record(files.blob(it.blob)).0).await?.is_some() =>
                {
                    Err(why)
                }
                _ => Ok(()),
            }
        });
        try_join_all(puts).await?;
    }
    match scan.missing_shards() {
        unread if unread.is_empty() => Ok(()),
        unread => Err(Error::Failed(format!(
            "the chunks of the shards {unread} are not restored, because no group answers for them"
        ))),
    }
}
