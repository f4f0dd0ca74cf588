//! Reads single chunks from the packs of a chain.
//!
//! Packs have no index, but a backup writes its chunks in order. A binary search over the packs' first headers therefore leads to one
//! pack in each backup, whose headers are then read once. The format does not promise that order, so a miss searches the other packs.
//! Memory grows by some 70 bytes for each chunk of a searched pack.

use crate::error::{Error, Result};
use crate::format::manifest::StoredBackup;
use crate::format::packs::PackReader;
use crate::format::parts::corruption_error;
use crate::store::path::BackupPath;
use bytes::Bytes;
use service_host::chunks::{Blob, BlobId};
use std::cell::{OnceCell, RefCell};
use std::collections::BTreeMap;
use std::ops::Range;
use tokio::task::coop::consume_budget;

/// A blob, and the number of one of its chunks.
type ChunkKey = (BlobId, u32);

/// See the module.
#[derive(Default)]
pub(super) struct ChunkIndex {
    packs: Vec<IndexedPack>,
    /// The packs of each backup that has any.
    backups: Vec<Range<usize>>,
    /// The pack and the offset of each chunk that was seen.
    locations: RefCell<BTreeMap<ChunkKey, (usize, u64)>>,
}

struct IndexedPack {
    path: BackupPath,
    first_chunk: OnceCell<Option<ChunkKey>>,
    /// A pack's damage matters only to the chunks that are found nowhere.
    search: OnceCell<Result<()>>,
}

impl ChunkIndex {
    pub(super) fn new(chain: &[StoredBackup]) -> Self {
        let mut index = Self::default();
        for backup in chain {
            let start = index.packs.len();
            index.packs.extend(backup.manifest.pack_names().map(|name| IndexedPack {
                path: backup.folder.join(name),
                first_chunk: OnceCell::new(),
                search: OnceCell::new(),
            }));
            index.backups.push(start..index.packs.len());
        }
        index.backups.retain(|packs| !packs.is_empty());
        index
    }

    /// Verifies the chunk's checksum and length.
    pub(super) async fn read_chunk(&self, blob: Blob, number: u32) -> Result<Bytes> {
        let (pack, offset) = self.locate_chunk((blob.id, number)).await?;
        let (path, range) = (&self.packs[pack].path, blob.chunk_range(number));
        let mut reader = PackReader::open_at(path.clone(), offset)?;
        let expected = (blob.id, number, range.end - range.start);
        match reader.next_header()?.filter(|it| (it.blob, it.number, u64::from(it.length)) == expected) {
            Some(header) => reader.read_data(&header),
            None => {
                Err(corruption_error(path, format!("chunk {number} of blob {} has a wrong header", blob.id)))
            }
        }
    }

    #[cfg(test)]
    pub(super) fn searched_packs(&self) -> usize {
        self.packs.iter().filter(|pack| pack.search.get().is_some()).count()
    }

    async fn locate_chunk(&self, chunk: ChunkKey) -> Result<(usize, u64)> {
        let likely = self.backups.iter().map(|packs| {
            let later = &self.packs[packs.start + 1..packs.end];
            packs.start + later.partition_point(|pack| pack.first_chunk().is_some_and(|first| first <= chunk))
        });
        let (mut candidates, mut damage) = (likely.chain(0..self.packs.len()), None);
        loop {
            consume_budget().await;
            if let Some(location) = self.locations.borrow().get(&chunk) {
                return Ok(*location);
            }
            let Some(pack) = candidates.next() else { break };
            damage = damage.or(self.packs[pack].search.get_or_init(|| self.search_pack(pack)).as_ref().err());
        }
        let ((blob, number), cause) = (chunk, damage.map(|error| format!(": {error}")).unwrap_or_default());
        Err(Error::Failed(format!("the backup lacks chunk {number} of blob {blob}{cause}")))
    }

    fn search_pack(&self, pack: usize) -> Result<()> {
        let (mut reader, mut offset) = (PackReader::open(self.packs[pack].path.clone())?, 0);
        while let Some(header) = reader.next_header()? {
            self.locations.borrow_mut().entry((header.blob, header.number)).or_insert((pack, offset));
            offset += header.entry_bytes();
        }
        Ok(())
    }
}

impl IndexedPack {
    /// `None` if it is unreadable, which a search of the pack reports.
    fn first_chunk(&self) -> Option<ChunkKey> {
        *self.first_chunk.get_or_init(|| {
            let header = PackReader::open(self.path.clone()).ok()?.next_header().ok()??;
            Some((header.blob, header.number))
        })
    }
}
