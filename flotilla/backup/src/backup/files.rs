//! Copies chunks into a backup. Blobs are immutable, so an incremental backup copies only the chunks that its base lacks.

use super::pacing::BackupPacer;
use crate::cluster::chunk_client::{BATCH_BYTES_MAX, BATCH_CHUNKS_MAX, ChunkClient};
use crate::error::{Error, Result};
use crate::format::damage::ChunkSet;
use crate::format::packs::PackWriter;
use crate::format::parts::FileChecksum;
use crate::format::stored_files::StoredFiles;
use crate::observer::{Observer, Stage};
use crate::store::path::BackupPath;
use bytes::Bytes;
use futures_util::future::try_join_all;
use service_host::chunks::{Blob, read_chunk_offline};
use std::path::PathBuf;

/// Where a backup reads chunks.
#[derive(Clone, Copy)]
pub(crate) enum ChunkSource<'a> {
    Cluster(&'a ChunkClient),
    /// The chunk folders of stopped nodes.
    Folders(&'a [PathBuf]),
}

impl ChunkSource<'_> {
    /// `None` if the chunk is lost.
    pub(crate) async fn read_chunk(self, blob: Blob, number: u32) -> Result<Option<Bytes>> {
        match self {
            Self::Cluster(client) => client.read_chunk(blob, number).await.map_err(|why| {
                Error::Failed(format!(
                    "cannot read chunk {number} of blob {} ({} bytes), so no backup was made: {why}. Start the nodes that are \
                     down and try again; --without-files backs up everything but files and topics",
                    blob.id, blob.length
                ))
            }),
            Self::Folders(folders) => {
                // Lets the command notice a signal.
                tokio::task::yield_now().await;
                read_chunk_offline(folders, blob, number).map_err(|error| Error::Failed(format!("cannot read {error}")))
            }
        }
    }
}

/// Copies to `folder` the `missing` chunks of `files`. Returns the packs, and the chunks that the cluster has lost. `pace` limits
/// the rate.
///
/// # Errors
/// If a chunk that may still exist cannot be read, or a write fails.
pub(crate) async fn copy_chunks(
    source: ChunkSource<'_>,
    folder: &BackupPath,
    (files, missing): (&StoredFiles, ChunkSet),
    mut pace: BackupPacer,
    observer: &dyn Observer,
) -> Result<(Vec<FileChecksum>, ChunkSet)> {
    let (mut packs, mut lost, mut batch, mut bytes) =
        (PackWriter::new(folder), ChunkSet::new(), Vec::new(), 0);
    let progress = observer.begin_stage(Stage::CopyChunks);
    for (id, number) in missing {
        let blob = files.blob(id);
        let range = blob.chunk_range(number);
        batch.push((blob, number));
        bytes += range.end - range.start;
        if batch.len() >= BATCH_CHUNKS_MAX || bytes >= BATCH_BYTES_MAX as u64 {
            copy_batch(source, &std::mem::take(&mut batch), &mut packs, &mut lost).await?;
            progress.advance(bytes);
            pace.charge_and_wait(std::mem::take(&mut bytes)).await;
        }
    }
    copy_batch(source, &batch, &mut packs, &mut lost).await?;
    drop(progress);
    Ok((packs.finish_files()?, lost))
}

async fn copy_batch(
    source: ChunkSource<'_>,
    batch: &[(Blob, u32)],
    packs: &mut PackWriter,
    lost: &mut ChunkSet,
) -> Result<()> {
    let reads = batch.iter().map(|&(blob, number)| source.read_chunk(blob, number));
    for (&(blob, number), data) in batch.iter().zip(try_join_all(reads).await?) {
        match data {
            Some(data) => packs.append_chunk(blob.id, number, &data)?,
            None => drop(lost.insert((blob.id, number))),
        }
    }
    Ok(())
}
