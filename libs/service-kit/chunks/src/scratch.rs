//! Temporary files on this node's disk, for a request whose data does not fit into memory.
//!
//! They have no name, so the operating system frees them when they are dropped or the process dies. They are not chunks: they
//! write no key, reach no other node, and leave idle chunk storage idle.

use crate::blob::CHUNK_BYTES;
use common::task::spawn_blocking;
use std::collections::VecDeque;
use std::fs::File;
use std::io::{self, ErrorKind, Write};
use std::os::unix::fs::FileExt;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::SeqCst};
use std::time::Duration;
use tokio::runtime::Handle;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::timeout;

/// Also bounds the threads that a hanging disk can block.
const FILES_MAX: usize = 8;

const BLOCK_BYTES_MAX: usize = 1 << 20;

/// Other requests may wait for a writer, so it gives up on a disk that hangs.
const WRITE_TIMEOUT: Duration = Duration::from_secs(4);

/// A node's scratch files. Together they take at most half of the disk's room above the reserve.
#[derive(Debug)]
pub struct ScratchSpace {
    root: PathBuf,
    reserve_bytes: u64,
    used_bytes: AtomicU64,
    permits: Arc<Semaphore>,
}

/// A queue of checksummed blocks on disk.
#[derive(Debug)]
pub struct ScratchFile {
    /// `None` after a failure, and while a thread works on it.
    open: Option<Box<OpenScratchFile>>,
}

#[derive(Debug)]
struct OpenScratchFile {
    file: File,
    space: Arc<ScratchSpace>,
    /// The length and the checksum of each.
    unread_blocks: VecDeque<(usize, u32)>,
    length: u64,
    read_position: u64,
    unsynced_bytes: usize,
    _permit: OwnedSemaphorePermit,
}

impl ScratchSpace {
    pub(crate) fn new(root: PathBuf, reserve_bytes: u64) -> Arc<Self> {
        let permits = Arc::new(Semaphore::new(FILES_MAX));
        Arc::new(Self { root, reserve_bytes, used_bytes: AtomicU64::new(0), permits })
    }

    /// An empty file.
    ///
    /// # Errors
    /// If the disk is full, fails or hangs, or if too many files are open and the caller does not wait.
    pub async fn create(self: Arc<Self>, waits: bool) -> io::Result<ScratchFile> {
        let permit = match waits {
            true => self.permits.clone().acquire_owned().await.map_err(io::Error::other)?,
            false => self.permits.clone().try_acquire_owned().map_err(io::Error::other)?,
        };
        let open =
            timeout(WRITE_TIMEOUT, spawn_blocking(move || OpenScratchFile::create(self, permit))).await???;
        Ok(ScratchFile { open: Some(open) })
    }
}

impl ScratchFile {
    /// Adds `data` at the end.
    ///
    /// # Errors
    /// If the disk is full, fails or hangs. The file is gone then.
    pub async fn append(&mut self, data: Vec<u8>) -> io::Result<()> {
        let mut open = self.open.take().ok_or(ErrorKind::NotFound)?;
        let limit = WRITE_TIMEOUT * (1 + data.len() / CHUNK_BYTES) as u32;
        let write =
            move || data.chunks(BLOCK_BYTES_MAX).try_for_each(|block| open.write_block(block)).map(|()| open);
        self.open = Some(timeout(limit, spawn_blocking(write)).await???);
        Ok(())
    }

    /// The length of the first unread block; `None` at the end.
    pub fn next_block_bytes(&self) -> Option<usize> {
        self.open.as_ref()?.unread_blocks.front().map(|block| block.0)
    }

    /// Reads that block.
    ///
    /// # Errors
    /// If the disk fails, or has changed the block. The file is gone then.
    pub async fn read_block(&mut self) -> io::Result<Vec<u8>> {
        let mut open = self.open.take().ok_or(ErrorKind::NotFound)?;
        let (open, block) = spawn_blocking(move || open.read_block().map(|block| (open, block))).await??;
        self.open = Some(open);
        Ok(block)
    }
}

/// Freeing a large file waits for the disk.
impl Drop for ScratchFile {
    fn drop(&mut self) {
        if let Some(open) = self.open.take().filter(|_| Handle::try_current().is_ok()) {
            spawn_blocking(move || drop(open));
        }
    }
}

impl OpenScratchFile {
    fn create(space: Arc<ScratchSpace>, permit: OwnedSemaphorePermit) -> io::Result<Box<Self>> {
        // Idle chunk storage has no directory.
        let directory =
            space.root.ancestors().take(2).find(|path| path.is_dir()).ok_or(ErrorKind::NotFound)?;
        let open = Box::new(Self {
            file: tempfile::tempfile_in(directory)?,
            space,
            unread_blocks: VecDeque::new(),
            length: 0,
            read_position: 0,
            unsynced_bytes: 0,
            _permit: permit,
        });
        open.check_room().map(|()| open)
    }

    fn check_room(&self) -> io::Result<()> {
        let stats = rustix::fs::fstatvfs(&self.file)?;
        let room = stats.f_bavail.saturating_mul(stats.f_frsize).saturating_sub(self.space.reserve_bytes);
        if self.space.used_bytes.load(SeqCst) < room { Ok(()) } else { Err(ErrorKind::StorageFull.into()) }
    }

    fn write_block(&mut self, block: &[u8]) -> io::Result<()> {
        self.length += block.len() as u64;
        self.space.used_bytes.fetch_add(block.len() as u64, SeqCst);
        self.check_room()?;
        self.file.write_all(block)?;
        self.unread_blocks.push_back((block.len(), crc32fast::hash(block)));
        self.unsynced_bytes += block.len();
        // Dirty pages count as the node's memory, and a sync of the Raft log may wait for them.
        if self.unsynced_bytes >= CHUNK_BYTES {
            self.unsynced_bytes = 0;
            self.file.sync_data()?;
        }
        Ok(())
    }

    fn read_block(&mut self) -> io::Result<Vec<u8>> {
        let (length, checksum) = self.unread_blocks.pop_front().ok_or(ErrorKind::UnexpectedEof)?;
        let mut block = vec![0; length];
        self.file.read_exact_at(&mut block, self.read_position)?;
        self.read_position += length as u64;
        if crc32fast::hash(&block) == checksum { Ok(block) } else { Err(ErrorKind::InvalidData.into()) }
    }
}

impl Drop for OpenScratchFile {
    fn drop(&mut self) {
        self.space.used_bytes.fetch_sub(self.length, SeqCst);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A file returns only what was written, has no name, and gives its room back.
    #[tokio::test]
    async fn a_file_leaves_nothing_behind() {
        let folder = tempfile::tempdir().unwrap();
        let space = ScratchSpace::new(folder.path().join("chunks"), 0);
        let mut file = space.clone().create(false).await.unwrap();
        file.append(vec![7; BLOCK_BYTES_MAX + 1]).await.unwrap();
        assert_eq!(std::fs::read_dir(folder.path()).unwrap().count(), 0);
        assert!(file.read_block().await.unwrap() == vec![7; BLOCK_BYTES_MAX]);
        assert_eq!(file.next_block_bytes(), Some(1));
        file.open.as_ref().unwrap().file.write_all_at(&[8], BLOCK_BYTES_MAX as u64).unwrap();
        assert_eq!(file.read_block().await.unwrap_err().kind(), ErrorKind::InvalidData);
        assert_eq!((space.used_bytes.load(SeqCst), space.permits.available_permits()), (0, FILES_MAX));
    }

    /// Files leave the reserve free, and share the room above it.
    #[tokio::test]
    async fn files_leave_room_for_data() {
        let folder = tempfile::tempdir().unwrap();
        let [full, space] = [u64::MAX, 0].map(|reserve| ScratchSpace::new(folder.path().into(), reserve));
        assert_eq!(full.create(true).await.unwrap_err().kind(), ErrorKind::StorageFull);
        let mut file = space.clone().create(true).await.unwrap();
        space.used_bytes.store(u64::MAX / 2, SeqCst);
        assert_eq!(file.append(vec![7]).await.unwrap_err().kind(), ErrorKind::StorageFull);
    }
}
