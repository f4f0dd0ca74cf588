//! Sends the bytes of a file within the node's memory budget. A failure ends the connection short of `Content-Length`.

use crate::blobs::{CHUNK_BYTES, CachedBlobReader};
use crate::response::ResponseBodyRange;
use crate::site::{ClusterFile, ContentLocation, UNSENT_BYTES_MAX};
use bytes::{Buf, Bytes};
use futures_util::{FutureExt, TryStreamExt};
use service_host::{BudgetHolder, MemoryAccount, MemoryClass, RequestMemory, Reservation};
use service_objects::{ByteStream, Error};
use std::io::{self, SeekFrom};
use std::ops::Range;
use std::path::{Path, PathBuf};
use tokio::io::{AsyncReadExt, AsyncSeekExt, AsyncWrite, AsyncWriteExt};

/// A body up to this length is copied after its head, which is cheaper than a vectored write. It needs no reservation.
const COPIED_MAX: usize = 16 << 10;

/// One connection's access to the memory budget.
pub(crate) struct ConnectionMemory {
    pub(crate) holder: BudgetHolder,
    pub(crate) responses: MemoryAccount,
}

/// A body that has the memory that it needs to finish.
pub(crate) struct AdmittedBody {
    source: BodySource,
    _memory: Option<Reservation>,
}

enum BodySource {
    Memory(Bytes),
    Download(ByteStream),
    Stored(String, Range<u64>),
    Disk(PathBuf, Range<u64>),
}

/// Writes a body, preceded by what is left in `head`.
pub(crate) struct BodyWriter<'a, W> {
    pub(crate) writer: &'a mut W,
    pub(crate) head: &'a mut Vec<u8>,
}

impl ConnectionMemory {
    pub(crate) fn new(memory: &RequestMemory, holder: BudgetHolder) -> Self {
        Self { responses: memory.account("web responses", MemoryClass::Read).with_holder(&holder), holder }
    }

    pub(crate) async fn admit(
        &self,
        ResponseBodyRange { content, from, bytes }: ResponseBodyRange,
    ) -> Result<AdmittedBody, Error> {
        let range = from..from + bytes;
        let source = match content {
            ContentLocation::Memory(all) => BodySource::Memory(all.slice(from as usize..range.end as usize)),
            ContentLocation::Stored(hash) => BodySource::Stored(hash, range),
            ContentLocation::Disk(path) => BodySource::Disk(path, range),
            ContentLocation::Cluster(file) => {
                let ClusterFile { objects, object } = *file;
                let pieces = objects.with_holder(Some(&self.holder)).download(&object, range).await?;
                return Ok(AdmittedBody { source: BodySource::Download(pieces), _memory: None });
            }
        };
        let _memory = if bytes > COPIED_MAX as u64 {
            Some(self.responses.reserve(UNSENT_BYTES_MAX).await?)
        } else {
            None
        };
        Ok(AdmittedBody { source, _memory })
    }
}

/// For a server outside of a node.
impl Default for ConnectionMemory {
    fn default() -> Self {
        Self::new(&RequestMemory::default(), BudgetHolder::default())
    }
}

impl<W: AsyncWrite + Unpin> BodyWriter<'_, W> {
    /// `blobs` is `None` for a local folder.
    pub(crate) async fn send(
        mut self,
        body: AdmittedBody,
        blobs: Option<&CachedBlobReader>,
    ) -> io::Result<()> {
        match body.source {
            BodySource::Memory(bytes) => self.write(bytes).await,
            BodySource::Download(mut pieces) => {
                while let Some(piece) = pieces.try_next().await.map_err(io::Error::other)? {
                    self.write(piece).await?;
                }
                Ok(())
            }
            BodySource::Stored(hash, range) => {
                self.send_stored(blobs.expect("a folder's files are on a disk"), &hash, range).await
            }
            BodySource::Disk(path, range) => self.send_from_disk(&path, range).await,
        }
    }

    async fn send_stored(
        &mut self,
        blobs: &CachedBlobReader,
        hash: &str,
        mut range: Range<u64>,
    ) -> io::Result<()> {
        while !range.is_empty() {
            let chunk =
                blobs.read_chunk(hash, range.start / CHUNK_BYTES as u64).await.map_err(io::Error::other)?;
            let mut chunk = chunk.ok_or_else(|| io::Error::other("a part of a published file is missing"))?;
            chunk.advance(((range.start % CHUNK_BYTES as u64) as usize).min(chunk.len()));
            chunk.truncate(usize::try_from(range.end - range.start).unwrap_or(usize::MAX));
            if chunk.is_empty() {
                return Err(io::Error::other("a published file is shorter than it was"));
            }
            range.start += self.write_start_of(chunk).await? as u64;
        }
        Ok(())
    }

    async fn send_from_disk(&mut self, path: &Path, range: Range<u64>) -> io::Result<()> {
        let mut file = tokio::fs::File::open(path).await?;
        file.seek(SeekFrom::Start(range.start)).await?;
        let mut file = file.take(range.end - range.start);
        while file.limit() > 0 {
            let mut piece = Vec::with_capacity(UNSENT_BYTES_MAX);
            if file.read_buf(&mut piece).await? == 0 {
                // The file shrank.
                return Err(io::ErrorKind::UnexpectedEof.into());
            }
            self.write(piece.into()).await?;
        }
        Ok(())
    }

    /// Writes some of `chunk`, and returns how much. It waits for the client only with a copy of a small part, so that slow clients
    /// keep no chunk alive that the cache has dropped.
    async fn write_start_of(&mut self, chunk: Bytes) -> io::Result<usize> {
        let length = chunk.len();
        if length <= COPIED_MAX {
            return self.write(chunk).await.map(|()| length);
        }
        let mut unsent = Buf::chain(self.head.as_slice(), chunk);
        while self.writer.write_buf(&mut unsent).now_or_never().transpose()?.is_some_and(|bytes| bytes > 0) {}
        let (head, rest) = unsent.into_inner();
        let (kept, left) = rest.split_at(rest.len().min(UNSENT_BYTES_MAX));
        let (copy, written) = ([head, kept].concat(), length - left.len());
        drop(rest);
        self.head.clear();
        self.writer.write_all(&copy).await.map(|()| written)
    }

    async fn write(&mut self, piece: Bytes) -> io::Result<()> {
        if piece.len() <= COPIED_MAX {
            self.head.extend_from_slice(&piece);
            drop(piece);
            self.writer.write_all(self.head).await?;
        } else {
            self.writer.write_all_buf(&mut Buf::chain(self.head.as_slice(), piece)).await?;
        }
        self.head.clear();
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::pin::pin;

    /// A client that does not read keeps no cached chunk alive, and gets the right bytes when it goes on.
    #[tokio::test]
    async fn a_slow_client_keeps_no_chunk() {
        let chunk = Bytes::from(b"0123456".repeat(50_000));
        for accepted in [2, 1_000] {
            let ((mut writer, mut client), mut head) = (tokio::io::duplex(accepted), b"head".to_vec());
            let mut body = BodyWriter { writer: &mut writer, head: &mut head };
            let mut writing = pin!(body.write_start_of(chunk.clone()));
            assert!(writing.as_mut().now_or_never().is_none() && chunk.is_unique());
            let mut received = vec![0; accepted.max(4) + UNSENT_BYTES_MAX];
            let (written, _) = tokio::try_join!(writing, client.read_exact(&mut received)).unwrap();
            assert!(received == [b"head", &chunk[..written]].concat());
        }
    }

    /// Without memory a large body is refused before its head is sent, and a small one still passes.
    #[tokio::test(start_paused = true)]
    async fn only_large_bodies_need_memory() {
        let budget = RequestMemory::with_capacity(1 << 20);
        let others = budget.account("others", MemoryClass::Read);
        let _all = others.try_reserve(others.bytes_max()).unwrap();
        let memory = ConnectionMemory::new(&budget, BudgetHolder::default());
        let part =
            |bytes| ResponseBodyRange { content: ContentLocation::Stored(String::new()), from: 0, bytes };
        assert!(memory.admit(part(1_000)).await.is_ok() && memory.admit(part(1 << 20)).await.is_err());
    }
}
