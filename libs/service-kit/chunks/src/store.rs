//! This node's chunk files: `<slot>/<blob>.<number>`. A file gets that name only when it is complete and synced, and no byte
//! leaves without its checksum being verified. Nothing here decides what to keep.

use crate::blob::{CHUNK_BYTES, ChunkId, Slot};
use crate::config::Config;
use crate::disk::{Disk, Inodes};
use crate::format::{BLOCK_BYTES, ChunkHeader, HEADER_BYTES};
use crate::message::ChunkError;
use crate::pacing::WritePacer;
use bincode::{Decode, Encode};
use bytes::Bytes;
use parking_lot::Mutex;
use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, ErrorKind};
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::SeqCst};
use tokio::sync::OnceCell;

/// The directory of files that are being written. Opening the store empties it.
const TEMPORARY: &str = "tmp";

/// The directory and the file of the [checkpoint](crate::checkpoint).
const STATE: &str = "state";
const CHECKPOINT: &str = "state/checkpoint";

/// The most corrupt copies that a checkpoint names, and a size that it therefore never reaches.
const CHECKPOINT_CORRUPT_MAX: usize = 10_000;
const CHECKPOINT_BYTES_MAX: u64 = 1 << 20;

/// With less room than this, a node counts as full.
pub(crate) const CHUNK_FILE_BYTES_MAX: u64 = (HEADER_BYTES + CHUNK_BYTES) as u64;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub(crate) struct Usage {
    pub(crate) chunks: u64,
    pub(crate) bytes: u64,
}

pub(crate) struct ChunkStore {
    disk: Arc<dyn Disk>,
    config: Config,
    pacer: WritePacer,
    opened: OnceCell<()>,
    /// A slot's lock is held while its files change or are counted.
    slot_locks: Vec<tokio::sync::Mutex<()>>,
    /// By slot. After a start it is the checkpoint's, or 0, until the slot has been listed.
    usage: Mutex<Vec<Usage>>,
    /// The disk's free bytes when they were last measured.
    disk_free_bytes: AtomicU64,
    /// The inodes that chunks could still take then; `u64::MAX` without a limit.
    spare_inodes: AtomicU64,
    /// Set when the store's directory has vanished under the process.
    was_emptied: AtomicBool,
    /// The bytes that wait for the disk.
    writing_bytes: AtomicU64,
    writing_bytes_max: u64,
    /// The bytes of admitted writes that `usage` does not count yet.
    reserved_bytes: AtomicU64,
    next_temporary: AtomicU64,
    /// The chunks whose copies here are known to be corrupt.
    corrupt: Mutex<BTreeSet<ChunkId>>,
}

impl ChunkStore {
    pub(crate) fn new(
        disk: Arc<dyn Disk>,
        config: Config,
        pacer: WritePacer,
        writing_bytes_max: u64,
    ) -> Self {
        Self {
            disk,
            config,
            pacer,
            opened: OnceCell::new(),
            slot_locks: Slot::all().map(|_| tokio::sync::Mutex::new(())).collect(),
            usage: Mutex::new(Slot::all().map(|_| Usage::default()).collect()),
            disk_free_bytes: AtomicU64::new(0),
            spare_inodes: AtomicU64::new(u64::MAX),
            was_emptied: AtomicBool::new(false),
            writing_bytes: AtomicU64::new(0),
            writing_bytes_max,
            reserved_bytes: AtomicU64::new(0),
            next_temporary: AtomicU64::new(0),
            corrupt: Mutex::default(),
        }
    }

    /// Whether an earlier process has opened the store.
    pub(crate) async fn was_used(&self) -> io::Result<bool> {
        Ok(!self.disk.list("").await?.is_empty())
    }

    /// Whether only a release without checkpoints has opened the store.
    pub(crate) async fn predates_checkpoints(&self) -> io::Result<bool> {
        let names = self.disk.list_names("").await?;
        Ok(names.iter().any(|name| name == TEMPORARY) && names.iter().all(|name| name != STATE))
    }

    /// Creates the directories and removes what a crash left half-written; once per process.
    pub(crate) async fn open(&self) -> io::Result<()> {
        let open = async || {
            for (name, _) in self.disk.list(TEMPORARY).await? {
                self.disk.remove(&format!("{TEMPORARY}/{name}")).await?;
            }
            self.create_directories().await?;
            self.measure_free_bytes().await
        };
        self.opened.get_or_try_init(open).await.copied()
    }

    fn create_directories(&self) -> impl Future<Output = io::Result<()>> + use<> {
        self.disk.create_directories(
            Slot::all().map(|slot| slot.to_string()).chain([STATE.into(), TEMPORARY.into()]).collect(),
        )
    }

    pub(crate) async fn measure_free_bytes(&self) -> io::Result<()> {
        let (free_bytes, inodes) = match self.disk.free_space().await {
            // The whole store was deleted.
            Err(error) if error.kind() == ErrorKind::NotFound => {
                self.was_emptied.store(true, SeqCst);
                self.create_directories().await?;
                self.disk.free_space().await?
            }
            measured => measured?,
        };
        self.disk_free_bytes.store(free_bytes, SeqCst);
        self.spare_inodes.store(inodes.map_or(u64::MAX, Inodes::spare), SeqCst);
        Ok(())
    }

    pub(crate) fn take_was_emptied(&self) -> bool {
        self.was_emptied.swap(false, SeqCst)
    }

    /// The chunks that the file system's inodes still allow; `None` if it has no limit, or was not measured.
    pub(crate) fn spare_inodes(&self) -> Option<u64> {
        Some(self.spare_inodes.load(SeqCst)).filter(|spare| *spare != u64::MAX)
    }

    /// The bytes that the store would still accept, if nothing were being written.
    pub(crate) fn free_bytes(&self) -> u64 {
        self.room_on_disk().min(self.room_below_limit())
    }

    fn room_on_disk(&self) -> u64 {
        let on_disk = self.disk_free_bytes.load(SeqCst).saturating_sub(self.config.reserve_bytes);
        on_disk.min(self.spare_inodes.load(SeqCst).saturating_mul(CHUNK_FILE_BYTES_MAX))
    }

    fn room_below_limit(&self) -> u64 {
        match self.config.bytes_max {
            0 => u64::MAX,
            bytes_max => bytes_max.saturating_sub(self.usage().bytes),
        }
    }

    pub(crate) fn usage(&self) -> Usage {
        let add = |sum: Usage, slot: &Usage| Usage {
            chunks: sum.chunks + slot.chunks,
            bytes: sum.bytes + slot.bytes,
        };
        self.usage.lock().iter().fold(Usage::default(), add)
    }

    /// The mean length of a slot's chunks.
    pub(crate) fn mean_data_bytes(&self, slot: Slot) -> u64 {
        let Usage { chunks, bytes } = self.usage.lock()[slot.index()];
        (bytes / chunks.max(1)).saturating_sub(HEADER_BYTES as u64)
    }

    /// The usage of each slot, and the corrupt copies.
    pub(crate) fn export_state(&self) -> (Vec<Usage>, Vec<ChunkId>) {
        let corrupt = self.corrupt.lock().iter().copied().take(CHECKPOINT_CORRUPT_MAX).collect();
        (self.usage.lock().clone(), corrupt)
    }

    /// Takes over what an earlier process has [exported](Self::export_state).
    pub(crate) fn import_state(&self, usage: Vec<Usage>, corrupt: Vec<ChunkId>) {
        *self.usage.lock() = usage;
        self.corrupt.lock().extend(corrupt);
    }

    pub(crate) async fn read_checkpoint(&self) -> io::Result<Bytes> {
        let [file, _] = self.disk.read(CHECKPOINT, [0..CHECKPOINT_BYTES_MAX, 0..0]).await?;
        Ok(file)
    }

    pub(crate) async fn write_checkpoint(&self, content: Bytes) -> io::Result<()> {
        self.open().await?;
        let temporary = self.temporary_path();
        let writing = async {
            let file = self.disk.create(&temporary).await?;
            file.append(content).await?;
            file.sync().await?;
            self.disk.rename(&temporary, CHECKPOINT).await
        };
        if let Err(error) = writing.await {
            return self.disk.remove(&temporary).await.and(Err(error));
        }
        self.disk.sync_directory(STATE).await
    }

    fn temporary_path(&self) -> String {
        format!("{TEMPORARY}/{}", self.next_temporary.fetch_add(1, SeqCst))
    }

    /// Stores a chunk's file durably, replacing any other copy. The caller must not drop the future.
    pub(crate) async fn write(&self, chunk: ChunkId, file: Bytes) -> Result<(), ChunkError> {
        let size = file.len() as u64;
        let writing = self.writing_bytes.fetch_add(size, SeqCst) + size;
        let written = async {
            if writing > self.writing_bytes_max {
                return Err(ChunkError::Failed("too many chunks wait for its disk".into()));
            }
            self.open().await?;
            self.measure_free_bytes().await?;
            // `writing` includes chunks that `usage` has counted meanwhile, so the limit needs a figure of its own.
            let reserved = self.reserved_bytes.fetch_add(size, SeqCst) + size;
            if writing > self.room_on_disk() || reserved > self.room_below_limit() {
                self.reserved_bytes.fetch_sub(size, SeqCst);
                return Err(ChunkError::Full);
            }
            let temporary = self.temporary_path();
            let mut stored = self.write_and_rename(&temporary, chunk, file).await;
            self.reserved_bytes.fetch_sub(size, SeqCst);
            if stored.is_ok() {
                stored = self.sync_slot(chunk.slot()).await;
            }
            let Err(error) = stored else { return Ok(()) };
            self.disk.remove(&temporary).await?;
            if error.kind() == ErrorKind::NotFound {
                // Somebody has deleted a directory; the next write finds it again.
                self.create_directories().await?;
            }
            Err(error.into())
        };
        let written = written.await;
        self.writing_bytes.fetch_sub(size, SeqCst);
        written
    }

    async fn write_and_rename(&self, temporary: &str, chunk: ChunkId, file: Bytes) -> io::Result<()> {
        let (slot, size) = (chunk.slot(), file.len() as u64);
        self.pacer.write(&*self.disk.create(temporary).await?, file).await?;
        let _slot = self.slot_locks[slot.index()].lock().await;
        let replaced = self.disk.rename(temporary, &path_of(chunk)).await?;
        self.record_change(chunk, replaced, Some(size));
        Ok(())
    }

    /// Makes the names of a slot's files durable.
    pub(crate) async fn sync_slot(&self, slot: Slot) -> io::Result<()> {
        self.disk.sync_directory(&slot.to_string()).await
    }

    /// Returns whether there was a copy. After a crash the file may be back.
    pub(crate) async fn remove(&self, chunk: ChunkId) -> io::Result<bool> {
        let _slot = self.slot_locks[chunk.slot().index()].lock().await;
        let removed = self.disk.remove(&path_of(chunk)).await?;
        self.record_change(chunk, removed, None);
        Ok(removed.is_some())
    }

    fn record_change(&self, chunk: ChunkId, old_size: Option<u64>, new_size: Option<u64>) {
        self.corrupt.lock().remove(&chunk);
        let usage = &mut self.usage.lock()[chunk.slot().index()];
        usage.chunks =
            (usage.chunks + u64::from(new_size.is_some())).saturating_sub(old_size.is_some().into());
        usage.bytes = (usage.bytes + new_size.unwrap_or(0)).saturating_sub(old_size.unwrap_or(0));
    }

    /// A slot's chunks. Other files are ignored. Their sizes are read only if the slot's usage turns out to be wrong.
    pub(crate) async fn list(&self, slot: Slot) -> io::Result<BTreeSet<ChunkId>> {
        {
            let _slot = self.slot_locks[slot.index()].lock().await;
            let names = self.disk.list_names(&slot.to_string()).await?;
            let chunks = BTreeSet::from_iter(names.iter().filter_map(|name| chunk_in(slot, name)));
            if chunks.len() as u64 == self.usage.lock()[slot.index()].chunks {
                return Ok(chunks);
            }
        }
        Ok(self.list_with_sizes(slot).await?.into_keys().collect())
    }

    /// A slot's chunks and the sizes of their files.
    pub(crate) async fn list_with_sizes(&self, slot: Slot) -> io::Result<BTreeMap<ChunkId, u64>> {
        let _slot = self.slot_locks[slot.index()].lock().await;
        let entries = self.disk.list(&slot.to_string()).await?.into_iter();
        let chunks: BTreeMap<_, _> =
            entries.filter_map(|(name, size)| Some((chunk_in(slot, &name)?, size))).collect();
        self.usage.lock()[slot.index()] = Usage { chunks: chunks.len() as u64, bytes: chunks.values().sum() };
        self.corrupt.lock().retain(|chunk| chunk.slot() != slot || chunks.contains_key(chunk));
        Ok(chunks)
    }

    /// Whether there is a file of the chunk, intact or not.
    pub(crate) async fn contains(&self, chunk: ChunkId) -> io::Result<bool> {
        match self.disk.read(&path_of(chunk), [0..0, 0..0]).await {
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(false),
            Err(error) if !is_corruption(&error) => Err(error),
            Ok(_) | Err(_) => Ok(true),
        }
    }

    /// The header and the verified bytes of `range`, cut to the chunk's length. The error of a corrupt copy says what is wrong.
    pub(crate) async fn read(&self, chunk: ChunkId, range: Range<usize>) -> io::Result<(ChunkHeader, Bytes)> {
        let range = range.start.min(range.end).min(CHUNK_BYTES)..range.end.min(CHUNK_BYTES);
        let (start, end) = (range.start / BLOCK_BYTES * BLOCK_BYTES, range.end.next_multiple_of(BLOCK_BYTES));
        let in_file = |offset: usize| (HEADER_BYTES + offset) as u64;
        let [header, data] =
            self.disk.read(&path_of(chunk), [0..in_file(0), in_file(start)..in_file(end)]).await?;
        let corrupt = |why| io::Error::new(ErrorKind::InvalidData, why);
        let header = ChunkHeader::decode(&header).map_err(corrupt)?;
        if header.chunk != chunk {
            return Err(corrupt("it holds another chunk"));
        }
        header.verify(start, end, &data).map_err(corrupt)?;
        let in_data = |offset: usize| (offset - start).min(data.len());
        Ok((header, data.slice(in_data(range.start)..in_data(range.end))))
    }

    /// Returns whether this is news.
    pub(crate) fn mark_corrupt(&self, chunk: ChunkId) -> bool {
        self.corrupt.lock().insert(chunk)
    }

    pub(crate) fn is_corrupt(&self, chunk: ChunkId) -> bool {
        self.corrupt.lock().contains(&chunk)
    }
}

/// Whether a read failed on a checksum or a bad sector, rather than for a passing reason such as a lack of descriptors.
pub(crate) fn is_corruption(error: &io::Error) -> bool {
    error.kind() == ErrorKind::InvalidData
        || rustix::io::Errno::from_io_error(error) == Some(rustix::io::Errno::IO)
}

fn chunk_in(slot: Slot, file_name: &str) -> Option<ChunkId> {
    ChunkId::from_file_name(file_name).filter(|chunk| chunk.slot() == slot)
}

pub(crate) fn path_of(chunk: ChunkId) -> String {
    format!("{}/{chunk}", chunk.slot())
}
