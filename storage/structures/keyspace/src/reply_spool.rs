//! Keeps a reply on the nodes' disks while its client takes it, so that its keys may change meanwhile.
//!
//! A spool is a blob that is never committed: it goes when it is dropped, or when its node has died.

use crate::budget::MemoryMeter;
use client::Error;
use futures_util::TryStreamExt;
use service_host::chunks::{BlobWriter, CHUNK_BYTES, Chunks, StagedBlob};
use service_host::{Host, client_rejection};
use tokio::sync::{Semaphore, SemaphorePermit};

/// The spools of a large node. Each has a buffer of one chunk, outside the memory for requests.
const SPOOLS_MAX: usize = 8;

const PAGE_BYTES: u64 = 1 << 20;

/// Opens a node's spools, and bounds their number.
#[derive(Debug)]
pub(crate) struct ReplySpools {
    chunks: Option<Chunks>,
    permits: Semaphore,
}

/// A spool that is being filled. Its methods return `None` if the disks do not take it.
#[derive(Debug)]
pub(crate) struct SpoolWriter<'a> {
    chunks: &'a Chunks,
    blob: BlobWriter,
    permit: SemaphorePermit<'a>,
}

/// A complete spool.
#[derive(Debug)]
pub(crate) struct SpoolReader<'a> {
    chunks: &'a Chunks,
    staged: StagedBlob,
    position: u64,
    _permit: SemaphorePermit<'a>,
}

impl ReplySpools {
    pub(crate) fn new(host: &Host) -> Self {
        let count = host.memory().cache_bytes(SPOOLS_MAX * CHUNK_BYTES) / CHUNK_BYTES;
        Self { chunks: host.chunks().ok().cloned(), permits: Semaphore::new(count.max(1)) }
    }

    /// `None` if the disks take no spool, or if none is free and the caller does not wait. The blob's record goes to the shard of
    /// `key`.
    pub(crate) async fn open(&self, key: &[u8], waits: bool) -> Option<SpoolWriter<'_>> {
        let chunks = self.chunks.as_ref()?;
        let permit =
            if waits { self.permits.acquire().await.ok()? } else { self.permits.try_acquire().ok()? };
        let blob = chunks.create_for_rewrite(key, None).await.inspect_err(log_failure).ok()?;
        Some(SpoolWriter { chunks, blob, permit })
    }
}

impl<'a> SpoolWriter<'a> {
    pub(crate) async fn append(mut self, page: Vec<u8>) -> Option<Self> {
        self.blob.write(page.into()).await.inspect_err(log_failure).ok()?;
        Some(self)
    }

    pub(crate) async fn finish(self) -> Option<SpoolReader<'a>> {
        let staged = self.blob.finish().await.inspect_err(log_failure).ok()?;
        Some(SpoolReader { chunks: self.chunks, staged, position: 0, _permit: self.permit })
    }
}

impl SpoolReader<'_> {
    /// The next bytes, which stay reserved as the connection's replies.
    pub(crate) async fn next_page(&mut self) -> Result<Option<Vec<u8>>, Error> {
        let blob = self.staged.blob();
        let end = blob.length.min(self.position + PAGE_BYTES);
        let (bytes, meter) = ((end - self.position) as usize, MemoryMeter::for_read());
        if bytes == 0 {
            return Ok(None);
        }
        while meter.reserve_replies(bytes).is_err() {
            meter.wait_for_memory().await?;
        }
        let (mut pieces, mut page) = (self.chunks.read(blob, self.position..end), Vec::with_capacity(bytes));
        while let Some(piece) = pieces.try_next().await.map_err(client_rejection)? {
            page.extend_from_slice(&piece);
        }
        meter.hand_over(|| bytes);
        self.position = end;
        Ok(Some(page))
    }
}

fn log_failure(error: &proto::Error) {
    tracing::debug!(%error, "cannot keep a large reply on disk, so it is sent only if its data does not change");
}
