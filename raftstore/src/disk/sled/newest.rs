//! The newest values of a table that is synced often, on their way to sled: two journals that take turns.
//!
//! One takes what is put. Once it is full the other does, and sled is given what the first holds beside the writing, so
//! that no sync waits for sled's. Where the second is full before that is done, the writer waits for it. Where it has
//! not begun, or what is put between two syncs is more than both hold, sled is given everything at once, and the next
//! sync is sled's.
//!
//! Crash points. A journal takes turns anew once sled has all its values, durably. What was put later is never written
//! before what was put earlier is durable, so that of what was not synced a prefix survives, as for every table.

use super::Root;
use super::journal::Journal;
use crate::disk::{DiskError, up_to};
use bytes::Bytes;
use std::collections::BTreeMap;
use std::fs;
use std::io::ErrorKind;
use std::path::Path;

/// The journals' names in the table's folder.
const NAMES: [&str; 2] = ["journal", "journal.2"];

/// See the [module](self).
#[derive(Debug)]
pub(super) struct Newest {
    /// Takes what is put.
    pub(super) filling: Journal,
    /// Took it before; empty once sled has its values, durably.
    pub(super) filled: Journal,
    /// Whether sled was given all that stands in both since the last sync, and is given all that follows until the next.
    direct: bool,
    /// What failed first: then it is unknown what sled's file holds, and the journals stay.
    failure: Option<DiskError>,
}

impl Newest {
    /// Makes the files, durably but for their names.
    pub(super) fn create(folder: &Path, root: &Root) -> Result<Self, DiskError> {
        let [filling, filled] = NAMES.map(|name| Journal::create(folder.join(name), root));
        Ok(Self { filling: filling?, filled: filled?, direct: false, failure: None })
    }

    /// Whether there was room for a value, which then is as good as put.
    pub(super) fn take(&mut self, key: u64, value: &[u8]) -> bool {
        if self.direct {
            return false;
        }
        if !self.filling.has_room(value) && self.filled.is_empty() {
            std::mem::swap(&mut self.filling, &mut self.filled);
        }
        let has_room = self.filling.has_room(value);
        if has_room {
            self.filling.put(key, value);
        }
        has_room
    }

    /// Whether the next sync is sled's.
    pub(super) fn is_direct(&self) -> bool {
        self.direct
    }

    /// Begins to give sled everything itself: all that stands here, and what follows.
    pub(super) fn go_direct(&mut self) {
        self.direct = true;
    }

    /// Sled has everything, durably.
    pub(super) fn begin_laps(&mut self) {
        self.direct = false;
        self.filling.begin_lap();
        self.filled.begin_lap();
    }

    /// Whether sled may be given the values of the journal that was filled: a sync has begun for them, and returned for
    /// whatever was put before.
    pub(super) fn is_behind(&self) -> bool {
        !self.direct && self.failure.is_none() && !self.filled.is_empty() && self.filled.is_written()
    }

    /// Sled has the values of the journal that was filled, durably.
    pub(super) fn caught_up(&mut self) {
        self.filled.begin_lap();
    }

    pub(super) fn fail(&mut self, error: &DiskError) {
        self.failure.get_or_insert_with(|| error.clone());
    }

    pub(super) fn failure(&self) -> Option<&DiskError> {
        self.failure.as_ref()
    }

    /// Copies of as many of the values that stand here as [`Table::scan`](crate::Table::scan) returns.
    pub(super) fn newest(&self, from: u64, bytes_max: usize) -> Vec<(u64, Bytes)> {
        let values = self.filled.values(from).chain(self.filling.values(from));
        up_to(bytes_max, values).map(|(key, value)| (key, Bytes::copy_from_slice(value))).collect()
    }

    /// What the journals of an earlier process hold, by number, the one with the older values first.
    pub(super) fn read(folder: &Path) -> Result<Vec<BTreeMap<u64, Vec<u8>>>, DiskError> {
        let mut journals = Vec::new();
        for name in NAMES {
            journals.extend(Journal::read(&folder.join(name))?.filter(|values| !values.is_empty()));
        }
        journals.sort_by_key(|values| values.first_key_value().map(|(&first, _)| first));
        Ok(journals)
    }

    /// Removes the journals of a table that has everything in sled, durably. None is left behind by a crash in between:
    /// what one holds sled has.
    pub(super) fn remove(folder: &Path, root: &Root) -> Result<(), DiskError> {
        for name in NAMES {
            let path = folder.join(name);
            match fs::remove_file(&path) {
                Ok(()) => {}
                // The table was removed while it was open.
                Err(error) if error.kind() == ErrorKind::NotFound => return Ok(()),
                Err(error) => return Err(super::failed("remove", &path)(error)),
            }
        }
        root.sync_folder(folder)
    }
}
