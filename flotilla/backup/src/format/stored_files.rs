//! Finds the chunks of some blobs in the packs of a chain of backups.
//!
//! Earlier backups of a chain also hold the chunks of files that were deleted since; those are skipped. Memory grows by some
//! 40 bytes for each chunk.

use super::damage::{BackupDamage, ChunkSet};
use super::inventory::BackupInventory;
use super::manifest::{StoredBackup, merge_chain};
use super::packs::{PackEntryHeader, PackReader};
use crate::cluster::chunk_client::{BATCH_BYTES_MAX, BATCH_CHUNKS_MAX};
use crate::error::{Error, Result};
use crate::observer::Observer;
use crate::store::path::BackupPath;
use bytes::Bytes;
use service_host::chunks::{Blob, BlobId};
use std::collections::BTreeMap;
use tokio::task::coop::consume_budget;

/// See the module.
pub(crate) struct StoredFiles {
    /// Each blob's length.
    blobs: BTreeMap<BlobId, u64>,
    packs: Vec<BackupPath>,
}

/// That of a `chain` of backups, or of its latest links.
pub(crate) async fn read_inventory(
    chain: &[StoredBackup],
    observer: &dyn Observer,
) -> Result<BackupInventory> {
    BackupInventory::read(&chain[0].manifest.spaces, merge_chain(chain)?, observer, |_, _, _| ()).await
}

impl StoredFiles {
    pub(crate) fn new(blobs: BTreeMap<BlobId, u64>, chain: &[StoredBackup]) -> Self {
        let packs = chain.iter().flat_map(|it| it.manifest.pack_names().map(|name| it.folder.join(name)));
        Self { blobs, packs: packs.collect() }
    }

    /// The files of the latest backup in `chain`, which has this `inventory`, and what is damaged among them.
    ///
    /// # Errors
    /// If the chain is unreadable, or lacks a chunk that its backup should have copied.
    pub(crate) async fn from_chain(
        chain: &[StoredBackup],
        inventory: BackupInventory,
    ) -> Result<(Self, Option<BackupDamage>)> {
        let (files, manifest) = (Self::new(inventory.blobs, chain), &chain[0].manifest);
        let missing = files.missing_chunks().await?;
        let damage = BackupDamage::find(&manifest.spaces, merge_chain(chain)?, &missing).await?;
        // Earlier releases copied only the blobs that had a record.
        let recorded = missing.iter().filter(|(blob, _)| inventory.recorded.contains_key(blob)).count();
        let Some(damage) = damage.as_ref().filter(|_| recorded as u64 > manifest.lost_chunks()) else {
            return Ok((files, damage));
        };
        let why = match manifest.files {
            None => "was taken by a release that does not copy the contents of files",
            Some(_) => "is incomplete",
        };
        let folder = chain[0].folder.display();
        Err(Error::Failed(format!(
            "{folder} {why}; `flotilla restore --without-files` restores the rest\n{damage}"
        )))
    }

    /// Leaves these blobs out.
    pub(crate) fn omit_blobs(&mut self, blobs: &[BlobId]) {
        for blob in blobs {
            self.blobs.remove(blob);
        }
    }

    /// Its blobs, always in the same order.
    pub(crate) fn blobs(&self) -> impl Iterator<Item = Blob> {
        self.blobs.iter().map(|(&id, &length)| Blob { id, length })
    }

    /// The blob `id`, which it must have.
    pub(crate) fn blob(&self, id: BlobId) -> Blob {
        Blob { id, length: self.blobs[&id] }
    }

    /// Whether it has this blob.
    pub(crate) fn contains(&self, blob: Blob) -> bool {
        self.blobs.contains_key(&blob.id)
    }

    /// The size of all blobs.
    pub(crate) fn bytes(&self) -> u64 {
        self.blobs.values().fold(0, |sum, length| sum.saturating_add(*length))
    }

    /// Each chunk that the packs have once, always in the same order.
    pub(crate) fn chunks(&self) -> StoredChunks<'_> {
        let wanted =
            self.blobs().flat_map(|blob| (0..blob.chunk_count()).map(move |number| (blob.id, number)));
        StoredChunks { files: self, wanted: wanted.collect(), packs: self.packs.iter(), open: None }
    }

    /// The chunks that no pack has.
    pub(crate) async fn missing_chunks(&self) -> Result<ChunkSet> {
        let mut chunks = self.chunks();
        while chunks.next_header()?.is_some() {
            consume_budget().await;
        }
        Ok(chunks.wanted)
    }
}

/// A cursor over the chunks of [`StoredFiles`].
pub(crate) struct StoredChunks<'a> {
    files: &'a StoredFiles,
    /// The chunks that it has not found yet.
    wanted: ChunkSet,
    packs: std::slice::Iter<'a, BackupPath>,
    open: Option<PackReader>,
}

impl StoredChunks<'_> {
    /// Advances to the next chunk; `None` at the end.
    pub(crate) fn next_header(&mut self) -> Result<Option<PackEntryHeader>> {
        loop {
            if self.wanted.is_empty() {
                return Ok(None);
            }
            let pack = match &mut self.open {
                Some(pack) => pack,
                None => {
                    let Some(path) = self.packs.next() else { return Ok(None) };
                    self.open.insert(PackReader::open(path.clone())?)
                }
            };
            match pack.next_header()? {
                None => self.open = None,
                Some(header) if self.take_if_wanted(&header) => return Ok(Some(header)),
                Some(_) => {}
            }
        }
    }

    /// The next chunks with their data, as many as a command transfers at once; empty at the end.
    pub(crate) fn next_batch(&mut self) -> Result<Vec<(PackEntryHeader, Bytes)>> {
        let mut batch = Vec::new();
        let mut bytes = 0;
        while batch.len() < BATCH_CHUNKS_MAX
            && bytes < BATCH_BYTES_MAX
            && let Some(header) = self.next_header()?
        {
            bytes += header.length as usize;
            batch.push((
                header,
                self.open.as_mut().expect("the header's pack is still open").read_data(&header)?,
            ));
        }
        Ok(batch)
    }

    fn take_if_wanted(&mut self, header: &PackEntryHeader) -> bool {
        let Some(&length) = self.files.blobs.get(&header.blob) else { return false };
        let range = Blob { id: header.blob, length }.chunk_range(header.number);
        range.end - range.start == u64::from(header.length)
            && self.wanted.remove(&(header.blob, header.number))
    }
}
