//! Fetches and decodes the parts of the log, for searches and for maintenance. It owns this node's caches.

use crate::block::LineBlock;
use crate::catalog::{LineSegment, LogView, SegmentCatalog};
use crate::clock::TimeSpans;
use crate::dedup::Deduplicator;
use crate::directory::{BlockIndexEntry, Directory};
use crate::encoding::decompress;
use bytes::Bytes;
use chunks::BlobId;
use futures_util::future::try_join_all;
use parking_lot::Mutex;
use proto::Error;
use service_host::BoundedCache;
use service_segments::{JournalEntry, SegmentStore, Snapshot, run_blocking};
use std::collections::BTreeMap;
use std::sync::Arc;

const DIRECTORY_CACHE_BYTES: usize = 32 << 20;
const STRIPE_CACHE_BYTES: usize = 32 << 20;

/// About this much is decoded in one step on a blocking thread.
pub(crate) const BLOCK_GROUP_BYTES: usize = 2 << 20;

/// Less, because the entries of a group are all in memory at once.
pub(crate) const ENTRY_GROUP_BYTES: usize = 256 << 10;

/// A block as it is stored.
pub(crate) struct CompressedBlock {
    frame: Bytes,
    bytes: u64,
}

impl CompressedBlock {
    pub(crate) fn decode(&self) -> Result<LineBlock, Error> {
        LineBlock::from_sealed(decompress(&self.frame, self.bytes)?.into())
    }
}

pub(crate) struct LogReader {
    pub(crate) segments: SegmentStore,
    catalog: Mutex<Arc<SegmentCatalog>>,
    directories: BoundedCache<BlobId, Directory>,
    stripes: BoundedCache<(BlobId, usize), Vec<u8>>,
    /// The times of unsealed entries, by sequence and arrival: a restore may give a sequence to another entry.
    entry_times: Mutex<BTreeMap<(u64, u64), Arc<TimeSpans>>>,
    deduplicator: Deduplicator,
}

impl LogReader {
    pub(crate) fn new(segments: SegmentStore) -> Self {
        Self {
            catalog: Mutex::default(),
            directories: BoundedCache::new(segments.memory().cache_bytes(DIRECTORY_CACHE_BYTES)),
            stripes: BoundedCache::new(segments.memory().cache_bytes(STRIPE_CACHE_BYTES)),
            segments,
            entry_times: Mutex::default(),
            deduplicator: Deduplicator::default(),
        }
    }

    /// All lines that have been acknowledged.
    pub(crate) async fn view(&self) -> Result<Arc<LogView>, Error> {
        self.view_of(self.segments.snapshot().await?)
    }

    pub(crate) fn view_of(&self, snapshot: Snapshot) -> Result<Arc<LogView>, Error> {
        let mut catalog = self.catalog.lock();
        if !catalog.describes(&snapshot) {
            *catalog = Arc::new(SegmentCatalog::new(&snapshot)?);
        }
        Ok(Arc::new(LogView { snapshot, catalog: catalog.clone() }))
    }

    /// The visible lines of some entries of `view`, which are in order.
    pub(crate) async fn entries(
        &self,
        view: &Arc<LogView>,
        entries: &[JournalEntry],
    ) -> Result<Vec<LineBlock>, Error> {
        let entries = entries.to_vec();
        let decode = move || entries.iter().map(LineBlock::from_entry).collect::<Result<_, _>>();
        self.deduplicator.remove_resends(&self.segments, view, run_blocking(decode).await??).await
    }

    /// The times of each entry of `view`. Only new entries are decoded.
    pub(crate) async fn journal_times(&self, view: &Arc<LogView>) -> Result<Vec<Arc<TimeSpans>>, Error> {
        let keys = || view.snapshot.entries.iter().map(|entry| (entry.sequence, entry.time_ms));
        let known = {
            let cache = self.entry_times.lock();
            Vec::from_iter(keys().map(|key| cache.get(&key).cloned()))
        };
        if known.iter().all(Option::is_some) {
            return Ok(known.into_iter().flatten().collect());
        }
        let shared_view = view.clone();
        let complete = move || {
            let decode = |entry| LineBlock::from_entry(entry).map(|block| Arc::new(block.times()));
            let entries = known.into_iter().zip(shared_view.snapshot.entries.iter());
            entries
                .map(|(known, entry)| known.map_or_else(|| decode(entry), Ok))
                .collect::<Result<Vec<_>, _>>()
        };
        let times = run_blocking(complete).await??;
        *self.entry_times.lock() = keys().zip(times.iter().cloned()).collect();
        Ok(times)
    }

    pub(crate) async fn directory(&self, segment: &LineSegment) -> Result<Arc<Directory>, Error> {
        let (blob, layout) = (segment.stored.blob, segment.layout);
        if let Some(directory) = self.directories.get(&blob.id) {
            return Ok(directory);
        }
        let frame = self.segments.read(&segment.stored, layout.directory_start()..blob.length).await?;
        let directory = Arc::new(run_blocking(move || Directory::from_frame(&frame, layout)).await??);
        self.directories.insert(blob.id, directory.clone(), directory.memory_bytes());
        Ok(directory)
    }

    pub(crate) async fn stripe(&self, segment: &LineSegment, number: usize) -> Result<Arc<Vec<u8>>, Error> {
        let key = (segment.stored.blob.id, number);
        if let Some(stripe) = self.stripes.get(&key) {
            return Ok(stripe);
        }
        // A copy, since the bytes that were read may keep a much larger buffer alive.
        let stripe =
            Arc::new(self.segments.read(&segment.stored, segment.layout.stripe(number)).await?.to_vec());
        self.stripes.insert(key, stripe.clone(), stripe.len());
        Ok(stripe)
    }

    /// Fetches blocks that are in order, and neighbours in one read.
    pub(crate) async fn blocks(
        &self,
        segment: &LineSegment,
        blocks: &[&BlockIndexEntry],
    ) -> Result<Vec<CompressedBlock>, Error> {
        let mut reads = Vec::new();
        for neighbours in blocks.chunk_by(|block, next| block.frame.end == next.frame.start) {
            reads.push(self.neighbours(segment, neighbours));
        }
        Ok(try_join_all(reads).await?.into_iter().flatten().collect())
    }

    async fn neighbours(
        &self,
        segment: &LineSegment,
        blocks: &[&BlockIndexEntry],
    ) -> Result<Vec<CompressedBlock>, Error> {
        let (start, end) = (blocks[0].frame.start, blocks[blocks.len() - 1].frame.end);
        let frames = self.segments.read(&segment.stored, start.into()..end.into()).await?;
        let cut = |block: &&BlockIndexEntry| CompressedBlock {
            frame: frames.slice((block.frame.start - start) as usize..(block.frame.end - start) as usize),
            bytes: block.extent.bytes,
        };
        Ok(blocks.iter().map(cut).collect())
    }
}

pub(crate) fn group_entries(entries: &[JournalEntry]) -> Vec<&[JournalEntry]> {
    split_into_groups(entries, ENTRY_GROUP_BYTES, |entry| entry.payload_bytes)
}

pub(crate) fn group_blocks<'a>(blocks: &'a [&'a BlockIndexEntry]) -> Vec<&'a [&'a BlockIndexEntry]> {
    split_into_groups(blocks, BLOCK_GROUP_BYTES, |block| block.extent.bytes as usize)
}

/// Splits `items` into groups that are decoded together.
fn split_into_groups<T>(items: &[T], group_bytes: usize, bytes_of: impl Fn(&T) -> usize) -> Vec<&[T]> {
    let mut bytes = 0;
    let ends_group = |item: &T| {
        bytes = if bytes >= group_bytes { 0 } else { bytes } + bytes_of(item);
        bytes >= group_bytes
    };
    items.split_inclusive(ends_group).collect()
}
