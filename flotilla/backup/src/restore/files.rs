//! Restores blobs: first their records, because the nodes delete a chunk that has none, and then their chunks. Their owners come
//! later, so that a file appears only once it can be read. The cluster releases no ownerless blob while the restore's space exists.
//!
//! A blob that the cluster knows is never adopted: it has another owner, or its release may be under way.

use super::checkpoint::{self, CountedWriter, FencedPut, RestoreCounter, RestoreOwnershipClaim};
use super::puts::CHECKPOINT_INTERVAL;
use crate::cluster::chunk_client::ChunkClient;
use crate::cluster::connector::Context;
use crate::error::{Error, Result};
use crate::format::manifest::StoredBackup;
use crate::format::stored_files::StoredFiles;
use crate::observer::{Observer, Stage};
use client::{Client, Consistency, Range, Record};
use futures_util::future::try_join_all;
use service_host::chunks;
use service_recipes::missing_space_as_empty;
use sha2::{Digest, Sha256};
use std::time::Duration;
use tokio::task::coop::consume_budget;
use tokio::time::{Instant, sleep};

const ADVICE: &str = "--without-files restores everything else";

/// How long a restore waits for the cluster to forget the backup's blobs, and how often it looks.
const REMAINS_TIMEOUT: Duration = Duration::from_secs(60);
const REMAINS_POLL_INTERVAL: Duration = Duration::from_secs(1);

/// The count of chunks once all are restored. A later run may omit blobs that have found their owners, and would count fewer.
const ALL_CHUNKS: u64 = u64::MAX;

/// Fails unless the cluster has none of the backup's blobs, or soon forgets them.
pub(super) async fn wait_for_remains(
    client: &Client,
    files: &StoredFiles,
    observer: &dyn Observer,
) -> Result<()> {
    const REMAINS: &str = "the cluster still has blobs of this backup: the remains of an abandoned restore go within seconds, \
                           and those of deleted data after chunks.grace_ms";
    if !has_record_of_any(client, files).await? {
        return Ok(());
    }
    observer.warn(&format!("{REMAINS}; waiting"));
    let until = Instant::now() + REMAINS_TIMEOUT;
    while Instant::now() < until {
        sleep(REMAINS_POLL_INTERVAL).await;
        if !has_record_of_any(client, files).await? {
            return Ok(());
        }
    }
    Err(Error::Failed(format!("{REMAINS}: try again later; {ADVICE}")))
}

/// Whether the cluster knows one of the blobs, as committed or as released.
async fn has_record_of_any(client: &Client, files: &StoredFiles) -> Result<bool> {
    let mut scan =
        client.space(chunks::SPACE).with_consistency(Consistency::Linearizable).scan(Range::default());
    let unknown = |error| Error::Failed(format!("it is not known which chunks the cluster has: {error}"));
    while let Some(page) = missing_space_as_empty(scan.next_page().await).map_err(unknown)? {
        let mut blobs = page.records.iter().flat_map(|Record { key, value, .. }| {
            let released = chunks::parse_garbage_record(key, value).into_iter().flatten();
            released.chain(chunks::parse_blob_record(key, value))
        });
        if blobs.any(|blob| files.contains(blob)) {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Compaction gives a point another chain, whose chunks have another order. The count of those written then starts again.
pub(super) async fn pin_chunk_order(chain: &[StoredBackup], run: &RestoreOwnershipClaim) -> Result<()> {
    let folders = chain.iter().flat_map(|backup| [backup.manifest.id.clone(), backup.folder.file_name()]);
    let digest = Sha256::digest(String::from_iter(folders));
    let order = digest.iter().fold(0, |number: u64, byte| (number << 8) | u64::from(*byte));
    if run.read_count(RestoreCounter::ChunkOrder).await?.is_some_and(|earlier| earlier != order)
        && run.read_count(RestoreCounter::Chunks).await? != Some(ALL_CHUNKS)
    {
        run.save_count(RestoreCounter::Chunks, 0).await?;
    }
    run.save_count(RestoreCounter::ChunkOrder, order).await
}

/// Restores the records and chunks of `files`, from the checkpoint on.
pub(super) async fn restore_blobs(
    files: &StoredFiles,
    (client, context): (&Client, &Context),
    run: &RestoreOwnershipClaim,
) -> Result<()> {
    let restored = run.read_count(RestoreCounter::Chunks).await?;
    if restored == Some(ALL_CHUNKS) {
        return Ok(());
    }
    // Another restore may have begun and been abandoned since the first check. From here on, nobody else writes these records.
    if run.read_count(RestoreCounter::BlobRecords).await?.is_none()
        && has_record_of_any(client, files).await?
    {
        return Err(Error::Failed(format!(
            "the cluster has blobs of this backup that this restore has not written: abandon it with `flotilla space delete \
             {}`, and start it again",
            checkpoint::SPACE
        )));
    }
    let mut writer = CountedWriter::resume(run, RestoreCounter::BlobRecords).await?;
    for (key, value) in files.blobs().map(chunks::encode_blob_record) {
        let key = key.into_bytes();
        writer
            .put(FencedPut {
                space: chunks::SPACE,
                key,
                value,
                ttl: None,
                keeps_existing: false,
                guard: None,
            })
            .await?;
    }
    writer.flush().await?;
    put_chunks(
        files,
        &ChunkClient::new(client, context).await?,
        restored.unwrap_or(0),
        run,
        &*context.observer,
    )
    .await
}

/// Writes all chunks but the first `restored`, which an earlier run has written.
async fn put_chunks(
    files: &StoredFiles,
    client: &ChunkClient,
    restored: u64,
    run: &RestoreOwnershipClaim,
    observer: &dyn Observer,
) -> Result<()> {
    let (progress, mut stored) = (observer.begin_stage(Stage::RestoreChunks(files.bytes())), files.chunks());
    for _ in 0..restored {
        consume_budget().await;
        progress.advance(stored.next_header()?.map_or(0, |header| header.length.into()));
    }
    let mut count = restored;
    let mut saved = Instant::now();
    while let batch @ [_, ..] = &stored.next_batch()?[..] {
        try_join_all(batch.iter().map(|(it, data)| client.restore_chunk(it.blob, it.number, data.clone())))
            .await?;
        progress.advance(batch.iter().map(|(it, _)| u64::from(it.length)).sum());
        count += batch.len() as u64;
        if saved.elapsed() >= CHECKPOINT_INTERVAL {
            run.save_count(RestoreCounter::Chunks, count).await?;
            saved = Instant::now();
        }
    }
    drop(progress);
    run.save_count(RestoreCounter::Chunks, ALL_CHUNKS).await
}
