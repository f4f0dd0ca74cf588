//! The value files that a machine or an incoming snapshot owns, of which one takes new values.

use super::file::{SharedValueFileState, ValueFile, ValueFiles};
use super::read::PinnedValue;
use proto::GroupId;
use raftstore_machine::{ColdValue, MISSING_FILE, TieredMachine, VALUE_HEADER_BYTES, ValueLocation};
use std::collections::BTreeMap;
use std::sync::Arc;

/// A new file grows to this fraction of the others, up to this size: on a full disk, what lives in it must fit into half the reserve.
const FILE_SHARE: u64 = 64;
const FILE_BYTES_MAX: u64 = 16 << 20;

/// Writers flush at this size: a sync of the log never waits for more.
pub(crate) const FLUSH_BYTES: u64 = 1 << 20;

/// See the [module](self).
#[derive(Debug)]
pub(crate) struct ValueFileSet {
    directory: Arc<SharedValueFileState>,
    group: GroupId,
    file_bytes_min: u64,
    files: ValueFiles,
    /// The file that takes new values, and its size limit. It has the highest number that was created here.
    active: Option<(Arc<ValueFile>, u64)>,
    /// Includes the active file, and every other that has unflushed bytes.
    written: Vec<Arc<ValueFile>>,
    /// How many snapshots of the owner have begun.
    snapshots_begun: u64,
    /// The files that values have moved out of since the current snapshot began, with that count at the last move.
    moved_from: BTreeMap<u32, u64>,
}

/// The files that a snapshot refers to.
#[derive(Debug, Default)]
pub(crate) struct ValueReferences {
    pub(crate) files: ValueFiles,
    /// The sum of the values' lengths.
    pub(crate) bytes: u64,
}

impl ValueFileSet {
    pub(crate) fn new(directory: Arc<SharedValueFileState>, group: GroupId, file_bytes_min: u64) -> Self {
        Self {
            directory,
            group,
            file_bytes_min,
            files: ValueFiles::new(),
            active: None,
            written: Vec::new(),
            snapshots_begun: 0,
            moved_from: BTreeMap::new(),
        }
    }

    /// A set of the same replica with other files.
    pub(crate) fn with_files(&self, files: ValueFiles) -> Self {
        let written = files.values().filter(|file| file.unflushed_bytes() > 0).cloned().collect();
        Self { files, written, ..Self::new(self.directory.clone(), self.group, self.file_bytes_min) }
    }

    pub(crate) fn files(&self) -> &ValueFiles {
        &self.files
    }

    /// The numbers of the files that must be replaced.
    pub(crate) fn damaged_files(&self) -> impl Iterator<Item = u32> {
        self.files.values().filter(|file| file.is_damaged()).map(|file| file.number)
    }

    /// The file of a location that the owner has.
    pub(crate) fn file_of(&mut self, location: ValueLocation) -> &Arc<ValueFile> {
        self.add_file_if_marker(location);
        self.files.get(&location.file()).expect("a value file is kept as long as a key refers to it")
    }

    /// A command may have brought a location in [`MISSING_FILE`], which the set lacks until then.
    fn add_file_if_marker(&mut self, location: ValueLocation) {
        if location.file() == MISSING_FILE {
            self.files.entry(MISSING_FILE).or_insert_with(|| self.directory.missing_file(self.group));
        }
    }

    pub(super) fn pin(&mut self, value: ColdValue) -> PinnedValue {
        // Only a value's first extent can be missing.
        self.add_file_if_marker(value.location);
        PinnedValue::new(value, &self.files).expect("a value file is kept as long as a key refers to it")
    }

    pub(crate) fn bytes(&self) -> u64 {
        self.files.values().map(|file| file.bytes()).sum()
    }

    pub(crate) fn append(&mut self, value: &[u8]) -> ValueLocation {
        loop {
            if let Some(location) = self.active.as_ref().and_then(|(file, max)| file.append(value, *max)) {
                return location;
            }
            let bytes_max = (self.bytes() / FILE_SHARE)
                .max(self.file_bytes_min)
                .clamp(VALUE_HEADER_BYTES as u64 + 1, FILE_BYTES_MAX);
            let file = self.directory.create(self.group);
            self.files.insert(file.number, file.clone());
            self.written.push(file.clone());
            self.active = Some((file, bytes_max));
        }
    }

    /// Moves `value`, which has these `bytes`, to the active file.
    pub(super) fn rewrite(&mut self, machine: &mut dyn TieredMachine, value: &ColdValue, bytes: &[u8]) {
        machine.rewrite_value(value, bytes, &mut |record| {
            for extent in value.extents() {
                self.moved_from.insert(extent.file(), self.snapshots_begun);
            }
            self.append(record)
        });
    }

    /// Whether the current snapshot may have a value in file `number` that the machine has in another.
    pub(super) fn has_moved_values(&self, number: u32) -> bool {
        self.moved_from.contains_key(&number)
    }

    /// Makes sure that file `number` takes no further values.
    pub(crate) fn seal(&mut self, number: u32) {
        self.active.take_if(|(file, _)| file.number == number);
    }

    /// Records that a snapshot begins. Values that are appended from now on go to files with at least the returned number.
    pub(crate) fn begin_snapshot(&mut self) -> u32 {
        self.snapshots_begun += 1;
        self.active.as_ref().map_or_else(|| self.directory.next_number(), |(file, _)| file.number)
    }

    /// Gives up the files below `kept_from` that the last snapshot, which is current by now, does not refer to.
    pub(crate) fn release_unreferenced(&mut self, referenced: &ValueFiles, kept_from: u32) {
        self.files.retain(|number, _| *number >= kept_from || referenced.contains_key(number));
        self.moved_from.retain(|_, snapshots_begun| *snapshots_begun == self.snapshots_begun);
        self.forget_released();
    }

    /// Gives up files that no key refers to.
    pub(super) fn release(&mut self, numbers: &[u32]) {
        for number in numbers {
            self.files.remove(number);
        }
        self.forget_released();
    }

    fn forget_released(&mut self) {
        self.moved_from.retain(|number, _| self.files.contains_key(number));
        self.written.retain(|file| self.files.contains_key(&file.number));
        self.active.take_if(|(file, _)| !self.files.contains_key(&file.number));
    }

    pub(crate) fn unflushed_bytes(&self) -> u64 {
        self.written.iter().map(|file| file.unflushed_bytes()).sum()
    }

    /// The files that may need a flush.
    pub(crate) fn unflushed_files(&mut self) -> Vec<Arc<ValueFile>> {
        let active = self.active.as_ref().map(|(file, _)| file.number);
        self.written.retain(|file| Some(file.number) == active || file.unflushed_bytes() > 0);
        self.written.clone()
    }
}

impl ValueReferences {
    /// Records a location in one of the files of `owner`, and returns it.
    pub(crate) fn add(&mut self, location: ValueLocation, owner: &mut ValueFileSet) -> ValueLocation {
        self.files.entry(location.file()).or_insert_with(|| owner.file_of(location).clone());
        self.bytes += u64::from(location.length);
        location
    }
}
