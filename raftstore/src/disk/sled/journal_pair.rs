//! Two alternating journals that hold the newest values of a frequently synced table until sled has them.
//!
//! The active journal receives puts. When it is full the two swap, and the sealed one's values go to sled in the background,
//! so that no sync waits for sled's. If the second fills before that is done, the writer waits. If that has not begun, or
//! the puts between two syncs exceed both journals, everything goes to sled at once, and the next sync is sled's.
//!
//! Crash points. A journal is reused once all its values are durable in sled. Later puts are never written before earlier
//! ones are durable, so a prefix of the unsynced values survives, as for every table.

use super::files::{LockedDataDir, io_error_for};
use super::journal::TableJournal;
use crate::disk::DiskError;
use crate::disk::table::take_up_to_bytes;
use bytes::Bytes;
use common::sort::SortIndirect;
use std::collections::BTreeMap;
use std::fs;
use std::io::ErrorKind;
use std::path::Path;

/// The journals' names in the table's folder.
pub(super) const JOURNAL_FILE_NAMES: [&str; 2] = ["journal", "journal.2"];

/// See the [module](self).
#[derive(Debug)]
pub(super) struct JournalPair {
    /// Receives new puts.
    pub(super) active: TableJournal,
    /// The previously active journal; empty once its values are durable in sled.
    pub(super) sealed: TableJournal,
    /// Whether both journals' values went to sled since the last sync, and all puts go directly to sled until the next.
    direct: bool,
    /// The first failure; after it the contents of sled's file are unknown, and the journals are kept.
    failure: Option<DiskError>,
}

impl JournalPair {
    /// Creates the files durably, except for their directory entries.
    pub(super) fn create(folder: &Path, root: &LockedDataDir) -> Result<Self, DiskError> {
        let [filling, filled] = JOURNAL_FILE_NAMES.map(|name| TableJournal::create(folder.join(name), root));
        Ok(Self { active: filling?, sealed: filled?, direct: false, failure: None })
    }

    /// Puts a value if there is space for it; returns whether there was.
    pub(super) fn try_put(&mut self, key: u64, value: &[u8]) -> bool {
        if self.direct {
            return false;
        }
        if !self.active.has_room(value) && self.sealed.is_empty() {
            std::mem::swap(&mut self.active, &mut self.sealed);
        }
        let has_room = self.active.has_room(value);
        if has_room {
            self.active.put(key, value);
        }
        has_room
    }

    /// Whether the next sync is sled's.
    pub(super) fn is_bypassed(&self) -> bool {
        self.direct
    }

    /// Switches to writing directly to sled: the journals' values and all that follow.
    pub(super) fn bypass_journals(&mut self) {
        self.direct = true;
    }

    /// Resets both journals, once everything is durable in sled.
    pub(super) fn reset_both(&mut self) {
        self.direct = false;
        self.active.begin_lap();
        self.sealed.begin_lap();
    }

    /// Whether the sealed journal's values may go to sled: a sync has begun for them, and has returned for all earlier puts.
    pub(super) fn can_flush_sealed(&self) -> bool {
        !self.direct
            && self.failure.is_none()
            && !self.sealed.is_empty()
            && self.sealed.is_lap_fully_written()
    }

    /// Resets the sealed journal, once its values are durable in sled.
    pub(super) fn reset_sealed(&mut self) {
        self.sealed.begin_lap();
    }

    pub(super) fn record_failure(&mut self, error: &DiskError) {
        self.failure.get_or_insert_with(|| error.clone());
    }

    pub(super) fn failure(&self) -> Option<&DiskError> {
        self.failure.as_ref()
    }

    /// Copies as many of the journalled values as [`Table::scan`](crate::Table::scan) returns.
    pub(super) fn scan_values(&self, from: u64, bytes_max: usize) -> Vec<(u64, Bytes)> {
        let values = self.sealed.values_from_key(from).chain(self.active.values_from_key(from));
        take_up_to_bytes(bytes_max, values).map(|(key, value)| (key, Bytes::copy_from_slice(value))).collect()
    }

    /// Reads the journals of an earlier process, the one with the older values first.
    pub(super) fn read_leftover_journals(folder: &Path) -> Result<Vec<BTreeMap<u64, Vec<u8>>>, DiskError> {
        let mut journals = Vec::new();
        for name in JOURNAL_FILE_NAMES {
            journals.extend(
                TableJournal::read_leftover_journal(&folder.join(name))?.filter(|values| !values.is_empty()),
            );
        }
        journals.sort_indirect_by_key(|values| values.first_key_value().map(|(&first, _)| first));
        Ok(journals)
    }

    /// Removes the journals of a table whose values are all durable in sled. A crash in between is harmless: sled has
    /// whatever a remaining journal holds.
    pub(super) fn remove_journal_files(folder: &Path, root: &LockedDataDir) -> Result<(), DiskError> {
        for name in JOURNAL_FILE_NAMES {
            let path = folder.join(name);
            match fs::remove_file(&path) {
                Ok(()) => {}
                // The table was removed while it was open.
                Err(error) if error.kind() == ErrorKind::NotFound => return Ok(()),
                Err(error) => return Err(io_error_for("remove", &path)(error)),
            }
        }
        root.sync_folder(folder)
    }
}
