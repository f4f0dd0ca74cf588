//! One value file with its write buffer, and the directory of all a node's value files.

use super::location::{ValueFileId, parse_value_file_name, value_file_name};
use crate::disk::{Disk, DiskError, DiskReadPool, ValueFolder, run_blocking_io};
use crate::error::StorageError;
use crate::locks::lock_mutex;
use crate::runtime::random;
use bytes::Bytes;
use proto::{FormatLevel, GroupId};
use raftstore_machine::{MISSING_FILE, ValueAddress, ValueLocation};
use rand::RngExt;
use std::collections::BTreeMap;
use std::fmt;
use std::ops::Range;
use std::sync::atomic::{AtomicBool, AtomicU32, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use tokio::sync::watch;

/// Level 4 has no place for a file's id, but its checksums cover the file's number. So a node's numbers start at a random one of these.
const RANDOM_FIRST_NUMBERS: Range<u32> = (1 << 28)..(1 << 29);

/// Why a value in [`MISSING_FILE`] cannot be read.
pub(super) const MISSING_VALUE: &str = "a shard move or a snapshot brought it without its bytes";

/// Value files by their number.
pub(crate) type ValueFiles = BTreeMap<u32, Arc<ValueFile>>;

/// Fails unless the disk has room for so many bytes. May block.
pub(crate) type SpaceCheck = Arc<dyn Fn(u64) -> Result<(), StorageError> + Send + Sync>;

/// What a node's value files share.
pub(crate) struct SharedValueFileState {
    pub(super) disk: Arc<dyn Disk>,
    /// `None` if the disk has none, and then no file is ever made.
    folder: Option<Arc<dyn ValueFolder>>,
    /// Schedules the removal of a file that has lost its last owner.
    remove: Box<dyn Fn(String) + Send + Sync>,
    /// Above every number in use.
    next_number: AtomicU32,
    /// The size of all files that have an owner.
    pub(super) bytes: AtomicU64,
    /// Shared with the log and the snapshots.
    pub(crate) reads: Arc<DiskReadPool>,
    /// How many files were found damaged since the start.
    pub(super) damage: watch::Sender<u64>,
    /// The cluster's level is at least this.
    pub(super) level: watch::Sender<FormatLevel>,
}

/// A file that is removed when this is dropped, unless the storage has closed. Its current snapshot outlives the storage.
pub(crate) struct ValueFile {
    pub(super) directory: Arc<SharedValueFileState>,
    pub(super) name: String,
    pub(super) number: u32,
    pub(crate) id: ValueFileId,
    tail: Mutex<FileTail>,
    /// Held during a flush.
    flushing: tokio::sync::Mutex<()>,
    is_damaged: AtomicBool,
    /// Whether, in the last repair, every member has confirmed the loss of all values that keys still have in it.
    has_only_lost_values: AtomicBool,
}

/// The end of a file. No record spans two of its parts.
#[derive(Default)]
struct FileTail {
    durable_bytes: u64,
    /// What follows them and is being written. It stays after a failure: writing it again makes a second sync mean something.
    writing: Bytes,
    /// What follows that.
    buffered: Vec<u8>,
}

impl SharedValueFileState {
    pub(crate) fn new(disk: Arc<dyn Disk>, remove: impl Fn(String) + Send + Sync + 'static) -> Arc<Self> {
        Arc::new(Self {
            folder: disk.value_folder(),
            reads: DiskReadPool::new(disk.clone()),
            disk,
            remove: Box::new(remove),
            next_number: AtomicU32::new(1),
            bytes: AtomicU64::new(0),
            damage: watch::Sender::new(0),
            level: watch::Sender::new(FormatLevel::FIRST),
        })
    }

    pub(crate) fn raise_format_level(&self, level: FormatLevel) {
        self.level.send_modify(|known| *known = level.max(*known));
    }

    pub(crate) fn format_level(&self) -> FormatLevel {
        *self.level.borrow()
    }

    /// Whether a value that every replica has lost may travel as a marker.
    pub(crate) fn allows_loss_markers(&self) -> bool {
        self.format_level() >= FormatLevel::LOST_VALUE_MARKERS
    }

    pub(super) fn is_supported(&self) -> bool {
        self.folder.is_some()
    }

    pub(crate) fn folder(&self) -> Result<&dyn ValueFolder, DiskError> {
        self.folder.as_deref().ok_or(DiskError::Gone("it has no folder for value files"))
    }

    /// The sizes of the files that a start finds, by name. Blocks.
    pub(crate) fn list(&self) -> Result<BTreeMap<String, u64>, DiskError> {
        let Some(folder) = &self.folder else { return Ok(BTreeMap::new()) };
        let mut files = BTreeMap::new();
        for (name, bytes) in folder.list()? {
            if let Some(number) = parse_value_file_name(&name) {
                self.next_number.fetch_max(number.saturating_add(1), Ordering::Relaxed);
                files.insert(name, bytes);
            }
        }
        Ok(files)
    }

    /// Takes a snapshot's files out of those that were [listed](Self::list). One that is missing counts as empty.
    pub(crate) fn adopt(
        self: &Arc<Self>,
        group: GroupId,
        files: &[(u32, ValueFileId)],
        listed: &mut BTreeMap<String, u64>,
    ) -> ValueFiles {
        let adopt = |&(number, id): &(u32, ValueFileId)| {
            self.next_number.fetch_max(number.saturating_add(1), Ordering::Relaxed);
            let bytes = listed.remove(&value_file_name(group, number));
            if id != ValueFileId::NONE {
                self.raise_format_level(FormatLevel::FILE_IDS);
            }
            (number, self.file(group, number, id, bytes.unwrap_or(0)))
        };
        files.iter().map(adopt).collect()
    }

    /// The lowest number that a new file can have.
    pub(super) fn next_number(&self) -> u32 {
        self.next_number.load(Ordering::Relaxed)
    }

    /// A new file, which reaches the disk with its first flush.
    pub(super) fn create(self: &Arc<Self>, group: GroupId) -> Arc<ValueFile> {
        let create = |id| self.file(group, self.next_number.fetch_add(1, Ordering::Relaxed), id, 0);
        if self.format_level() < FormatLevel::FILE_IDS {
            if self.next_number() < RANDOM_FIRST_NUMBERS.start {
                self.next_number.fetch_max(random().random_range(RANDOM_FIRST_NUMBERS), Ordering::Relaxed);
            }
            return create(ValueFileId::NONE);
        }
        let file = create(ValueFileId(random().random_range(1..=u32::MAX)));
        let first = file.append(&[], u64::MAX);
        assert_eq!(first, file.id_record(), "a new file is empty");
        file
    }

    /// What stands for the values that have arrived without their bytes. It never reaches the disk.
    pub(super) fn missing_file(self: &Arc<Self>, group: GroupId) -> Arc<ValueFile> {
        let file = self.file(group, MISSING_FILE, ValueFileId::NONE, 0);
        file.report_damage(&MISSING_VALUE);
        file
    }

    fn file(
        self: &Arc<Self>,
        group: GroupId,
        number: u32,
        id: ValueFileId,
        durable_bytes: u64,
    ) -> Arc<ValueFile> {
        self.bytes.fetch_add(durable_bytes, Ordering::Relaxed);
        Arc::new(ValueFile {
            directory: self.clone(),
            name: value_file_name(group, number),
            number,
            id,
            tail: Mutex::new(FileTail { durable_bytes, ..FileTail::default() }),
            flushing: tokio::sync::Mutex::default(),
            is_damaged: AtomicBool::new(false),
            has_only_lost_values: AtomicBool::new(false),
        })
    }
}

impl ValueFile {
    /// The empty record whose checksum shows that the file has its id; `None` in a file of level 4.
    pub(super) fn id_record(&self) -> Option<ValueLocation> {
        (self.id != ValueFileId::NONE)
            .then(|| ValueLocation { address: ValueAddress::new(self.number, 0), length: 0 })
    }

    /// Its size, with what is not written yet.
    pub(super) fn bytes(&self) -> u64 {
        lock_mutex(&self.tail).end()
    }

    pub(super) fn unflushed_bytes(&self) -> u64 {
        let tail = lock_mutex(&self.tail);
        tail.end() - tail.durable_bytes
    }

    /// Appends a record, unless the file has reached `bytes_max`.
    pub(super) fn append(&self, value: &[u8], bytes_max: u64) -> Option<ValueLocation> {
        let mut tail = lock_mutex(&self.tail);
        let address = ValueAddress::new(self.number, Some(tail.end()).filter(|end| *end < bytes_max)?);
        self.id.encode_record(address, value, &mut tail.buffered);
        Some(ValueLocation {
            address,
            length: u32::try_from(value.len()).expect("a value fits into a chunk"),
        })
    }

    /// The record at `location`, if it is still in the buffer.
    pub(super) fn buffered_record(&self, location: ValueLocation) -> Option<Bytes> {
        let tail = lock_mutex(&self.tail);
        let at = usize::try_from(location.offset().checked_sub(tail.durable_bytes)?).ok()?;
        let rest = match at.checked_sub(tail.writing.len()) {
            None => &tail.writing[at..],
            Some(at) => tail.buffered.get(at..)?,
        };
        rest.get(..location.record_bytes()).map(Bytes::copy_from_slice)
    }

    /// Makes everything durable that was appended before this call. May be cancelled, and repeated after an error.
    pub(super) async fn flush(self: &Arc<Self>, check_space: &SpaceCheck) -> Result<(), StorageError> {
        let end = self.bytes();
        let _alone = self.flushing.lock().await;
        while let Some((offset, block)) = self.next_block_before(end) {
            // The work owns the file, which must not be removed before it is written.
            let (file, check_space) = (self.clone(), check_space.clone());
            let work = async move {
                check_space(block.len() as u64)?;
                Ok::<_, StorageError>(file.directory.folder()?.write(&file.name, offset, &block).await?)
            };
            run_blocking_io(&self.directory.disk, work).await??;
            let mut tail = lock_mutex(&self.tail);
            let written = std::mem::take(&mut tail.writing).len() as u64;
            tail.durable_bytes += written;
            self.directory.bytes.fetch_add(written, Ordering::Relaxed);
        }
        Ok(())
    }

    fn next_block_before(&self, end: u64) -> Option<(u64, Bytes)> {
        let mut tail = Some(lock_mutex(&self.tail)).filter(|tail| tail.durable_bytes < end)?;
        if tail.writing.is_empty() {
            tail.writing = std::mem::take(&mut tail.buffered).into();
        }
        Some((tail.durable_bytes, tail.writing.clone()))
    }

    pub(super) fn is_damaged(&self) -> bool {
        self.is_damaged.load(Ordering::Relaxed)
    }

    pub(super) fn has_only_lost_values(&self) -> bool {
        self.has_only_lost_values.load(Ordering::Relaxed)
    }

    /// Returns the former verdict.
    pub(super) fn record_only_lost_values(&self, verdict: bool) -> bool {
        self.has_only_lost_values.swap(verdict, Ordering::Relaxed)
    }

    /// Has the file replaced.
    pub(super) fn report_damage(&self, why: &dyn fmt::Display) {
        if !self.is_damaged.swap(true, Ordering::Relaxed) {
            tracing::warn!(file = self.name, %why, "value file is damaged; the node fetches what it lost from other replicas");
            self.directory.damage.send_modify(|files| *files += 1);
        }
    }
}

impl FileTail {
    fn end(&self) -> u64 {
        self.durable_bytes + (self.writing.len() + self.buffered.len()) as u64
    }
}

impl Drop for ValueFile {
    fn drop(&mut self) {
        self.directory.bytes.fetch_sub(lock_mutex(&self.tail).durable_bytes, Ordering::Relaxed);
        (self.directory.remove)(std::mem::take(&mut self.name));
    }
}

impl fmt::Debug for SharedValueFileState {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("SharedValueFileState").field(&self.bytes).finish()
    }
}

impl fmt::Debug for ValueFile {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.name)
    }
}
