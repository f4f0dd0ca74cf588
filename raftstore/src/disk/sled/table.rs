//! One table: one sled database in its directory, and journals beside it where it is synced often.

use super::super::{DiskError, ExpectedSyncFrequency, NumberKeyedTable, VALUE_BYTES_MAX};
use super::data_dir::restrict_path;
use super::files::{CREATED_MARKER, LockedDataDir, io_error_for, open_file};
use super::journal_pair::{JOURNAL_FILE_NAMES, JournalPair};
use super::registry::TableRegistry;
use super::scratch_copy::{copy_file, create_folder, link_to_memory};
use crate::disk::table::take_up_to_bytes;
use crate::locks::lock_mutex;
use bytes::Bytes;
use common::btree::CollectBTree;
use futures_util::future::BoxFuture;
use std::collections::BTreeMap;
use std::fmt;
use std::fs::{self, File};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};

/// sled's segments: 2 MiB, so that pages up to 512 KiB stay in its file.
const SEGMENT_BYTES: usize = 2 << 20;

/// A tree takes no more values beyond this; with overheads it stays below a quarter of a segment.
const TREE_BYTES_MAX: usize = 480 << 10;

/// A generous estimate of a value's overhead in a page.
const VALUE_OVERHEAD: usize = 32;

/// sled's page cache, for each open table.
const CACHE_BYTES: u64 = 4 << 20;

/// How often crossbeam-epoch must collect before it frees what was retired last.
const EPOCHS_TO_FREE: usize = 3;

/// A table: one sled database, and its newest values.
pub(super) struct SledTable {
    name: String,
    /// Taken out only when this is dropped.
    database: Option<::sled::Db>,
    /// sled's file again, for syncing it.
    file: File,
    path: PathBuf,
    folder: PathBuf,
    /// The journals for the newest values, if the table is synced often.
    journals: Option<Mutex<JournalPair>>,
    /// Held while journalled values are copied to sled, so that copies run one at a time, in order. Taken before `newest` is
    /// locked.
    sled_write_lock: Mutex<()>,
    /// The tree that takes the next value, and the bytes in it. New trees only ever follow it.
    last_tree: Mutex<Option<(u64, usize)>>,
    /// `None` for a copy.
    registry: Option<Arc<TableRegistry<SledTable>>>,
    root: Arc<LockedDataDir>,
}

/// Removes the snapshot files that sled was writing when its process was killed while opening: sled would take them for
/// complete, even for the newest, and then for damaged. Complete ones have another name.
fn remove_unfinished_sled_snapshots(folder: &Path) -> Result<(), DiskError> {
    for entry in fs::read_dir(folder).map_err(io_error_for("list", folder))? {
        let entry = entry.map_err(io_error_for("list", folder))?;
        let name = entry.file_name();
        let name = name.to_string_lossy();
        if name.starts_with("snap.") && name.ends_with(".generating") {
            let path = entry.path();
            fs::remove_file(&path).map_err(io_error_for("remove", &path))?;
        }
    }
    Ok(())
}

impl SledTable {
    /// Fails if a file that this table writes is gone, or if a start would refuse a journal.
    pub(super) fn check_files(&self) -> Result<(), DiskError> {
        let journals = JOURNAL_FILE_NAMES.into_iter().filter(|_| self.journals.is_some());
        for name in journals.chain(["db", CREATED_MARKER]) {
            let path = self.folder.join(name);
            if !path.try_exists().map_err(io_error_for("look for", &path))? {
                return Err(DiskError::damaged(path.display().to_string(), "it is missing"));
            }
        }
        JournalPair::read_leftover_journals(&self.folder).map(drop)
    }

    /// Copies the files to the new folder `scratch`, and opens them there. Puts go on meanwhile, until both journals are full.
    /// For a copy `in_memory`, the folder holds only links and the metadata that sled writes at every opening.
    pub(super) fn open_copy(&self, scratch: &Path, in_memory: bool) -> Result<Arc<Self>, DiskError> {
        Self::open_folder_copy(
            &self.root,
            &self.name,
            &self.folder,
            Some(&self.sled_write_lock),
            scratch,
            in_memory,
        )
    }

    /// As [`open_copy`](Self::open_copy). A closed table has no `write_lock`; the caller claims its name instead.
    pub(super) fn open_folder_copy(
        root: &Arc<LockedDataDir>,
        table: &str,
        folder: &Path,
        write_lock: Option<&Mutex<()>>,
        scratch: &Path,
        in_memory: bool,
    ) -> Result<Arc<Self>, DiskError> {
        create_folder(scratch)?;
        let mut names = Vec::new();
        for entry in fs::read_dir(folder).map_err(io_error_for("list", folder))? {
            let entry = entry.map_err(io_error_for("list", folder))?;
            if entry.path().is_file() && entry.file_name() != "db" {
                names.push(entry.file_name());
            }
        }
        // Last: a value leaves its journal only once it is in this file.
        names.push("db".into());
        // Open until sled has its own descriptor.
        let mut memory_files = Vec::new();
        let alone = write_lock.map(lock_mutex);
        for name in &names {
            let (from, to) = (folder.join(name), scratch.join(name));
            if in_memory {
                memory_files.push(link_to_memory(&to).map_err(io_error_for("create", &to))?);
            }
            copy_file(&from, &to)?.map_err(io_error_for("read", &from))?;
        }
        drop(alone);
        Self::open_folder(root, None, table, scratch.to_path_buf(), None)
    }

    pub(super) fn open_folder(
        root: &Arc<LockedDataDir>,
        registry: Option<Arc<TableRegistry<Self>>>,
        name: &str,
        folder: PathBuf,
        new: Option<ExpectedSyncFrequency>,
    ) -> Result<Arc<Self>, DiskError> {
        let path = folder.join("db");
        if new.is_none() && path.exists() {
            // Wait for a straggler's lock, and sync what an earlier process may have left in the page cache before sled
            // writes snapshots that rely on it.
            let file = open_file(&path)?;
            file.lock().map_err(io_error_for("lock", &path))?;
            root.sync_data(&file, &path)?;
            remove_unfinished_sled_snapshots(&folder)?;
            file.unlock().map_err(io_error_for("unlock", &path))?;
        }
        let config = ::sled::Config::new()
            .path(&folder)
            .segment_size(SEGMENT_BYTES)
            .cache_capacity(CACHE_BYTES)
            .flush_every_ms(None);
        let database = catch_sled_panic(name, || config.open())?;
        let file = open_file(&path)?;
        let mut newest = None;
        if let Some(syncs) = new {
            if syncs == ExpectedSyncFrequency::Often {
                newest = Some(Mutex::new(JournalPair::create(&folder, root)?));
            }
            catch_sled_panic(name, || database.flush())?;
            root.sync_file(&file, &path)?;
            let conf = folder.join("conf");
            root.sync_file(&open_file(&conf)?, &conf)?;
            root.sync_folder(&folder)?;
            // sled creates its files with the permissions that the process's umask allows.
            for made in [&path, &conf] {
                restrict_path(made, &mut 0).map_err(io_error_for("close", made))?;
            }
            // Only now: a process that is killed before this leaves what the next start removes.
            open_file(&folder.join(CREATED_MARKER))?;
            root.sync_folder(&folder)?;
            root.sync_folder(&root.path.join("tables"))?;
        }
        let table = Self {
            name: name.to_owned(),
            database: Some(database),
            file,
            path,
            folder,
            journals: newest,
            sled_write_lock: Mutex::default(),
            last_tree: Mutex::new(None),
            registry,
            root: Arc::clone(root),
        };
        let last = table.tree_first_keys().last().copied();
        // An existing tree's size was not recorded, so it takes only replacements.
        *lock_mutex(&table.last_tree) = last.map(|tree| (tree, TREE_BYTES_MAX));
        if new.is_none() {
            JournalPair::read_leftover_journals(&table.folder)?
                .iter()
                .try_for_each(|values| table.replay_journal(values))?;
        }
        Ok(Arc::new(table))
    }

    /// Durably inserts the journalled values that sled lacks.
    fn replay_journal(&self, values: &BTreeMap<u64, Vec<u8>>) -> Result<(), DiskError> {
        let greatest = self.last_key()?;
        let mut missing = false;
        for (&key, value) in values {
            let tree = self.tree_id_for_key(key);
            let held = match tree {
                Some(tree) => catch_sled_panic(&self.name, || {
                    self.database().open_tree(tree.to_be_bytes())?.contains_key(key.to_be_bytes())
                })?,
                None => false,
            };
            if held {
                continue;
            }
            missing = true;
            match tree.filter(|_| Some(key) < greatest) {
                // No tree may start within the key range of another.
                Some(tree) => self.insert_into_tree(tree, key, value)?,
                None => self.insert_into_sled(key, value)?,
            }
        }
        if missing { self.flush_sled() } else { Ok(()) }
    }

    /// The greatest number that sled holds.
    fn last_key(&self) -> Result<Option<u64>, DiskError> {
        let Some(tree) = self.tree_first_keys().last().copied() else { return Ok(None) };
        let last = catch_sled_panic(&self.name, || self.database().open_tree(tree.to_be_bytes())?.last())?;
        Ok(last.and_then(|(key, _)| <[u8; 8]>::try_from(&key[..]).ok()).map(u64::from_be_bytes))
    }

    fn database(&self) -> &::sled::Db {
        self.database.as_ref().expect("the database is taken out only when the table is dropped")
    }

    /// The trees' names: the first number of each, in order.
    fn tree_first_keys(&self) -> Vec<u64> {
        let names = self.database().tree_names();
        let mut trees: Vec<u64> = names
            .iter()
            .filter_map(|name| <[u8; 8]>::try_from(&name[..]).ok())
            .map(u64::from_be_bytes)
            .collect();
        trees.sort_unstable();
        trees
    }

    /// The tree that `key` belongs to, if any.
    fn tree_id_for_key(&self, key: u64) -> Option<u64> {
        self.tree_first_keys().into_iter().rev().find(|&first| first <= key)
    }

    /// The tree that a new value goes to; counts the value.
    fn assign_value_to_tree(&self, key: u64, length: usize) -> u64 {
        let mut last = lock_mutex(&self.last_tree);
        let bytes = length + VALUE_OVERHEAD;
        match &mut *last {
            Some((tree, taken)) if key >= *tree && *taken + bytes <= TREE_BYTES_MAX => {
                *taken += bytes;
                *tree
            }
            Some((tree, _)) if key < *tree => self.tree_id_for_key(key).unwrap_or(key),
            _ => {
                *last = Some((key, bytes));
                key
            }
        }
    }

    fn insert_into_sled(&self, key: u64, value: &[u8]) -> Result<(), DiskError> {
        self.insert_into_tree(self.assign_value_to_tree(key, value.len()), key, value)
    }

    fn insert_into_tree(&self, tree: u64, key: u64, value: &[u8]) -> Result<(), DiskError> {
        catch_sled_panic(&self.name, || {
            let tree = self.database().open_tree(tree.to_be_bytes())?;
            tree.insert(key.to_be_bytes(), value).map(|_| ())
        })
    }

    /// Makes sled's inserts durable.
    fn flush_sled(&self) -> Result<(), DiskError> {
        catch_sled_panic(&self.name, || self.database().flush())?;
        self.root.sync_data(&self.file, &self.path)?;
        // sled retires its write buffers, of a segment each, to a list of this thread that is collected only once it has 64 items.
        catch_sled_panic(&self.name, || {
            crossbeam_epoch::pin().flush();
            Ok(())
        })
    }

    /// Inserts values into sled, in order.
    fn insert_all<'v>(&self, mut values: impl Iterator<Item = (u64, &'v [u8])>) -> Result<(), DiskError> {
        values.try_for_each(|(key, value)| self.insert_into_sled(key, value))
    }

    /// Inserts the values of both journals into sled, at most one journal's worth between syncs: see
    /// [`super::journal::JOURNAL_BYTES`].
    fn copy_journals_to_sled(&self, newest: &JournalPair) -> Result<(), DiskError> {
        if !newest.sealed.is_empty() {
            self.insert_all(newest.sealed.values_from_key(0))?;
            self.flush_sled()?;
        }
        self.insert_all(newest.active.values_from_key(0))
    }

    fn put_journalled(&self, newest: &Mutex<JournalPair>, key: u64, value: &[u8]) -> Result<(), DiskError> {
        if lock_mutex(newest).try_put(key, value) {
            return Ok(());
        }
        // There may be space again if a journal was just being copied to sled.
        let _alone = lock_mutex(&self.sled_write_lock);
        let mut newest = lock_mutex(newest);
        if let Some(error) = newest.failure() {
            return Err(error.clone());
        }
        if newest.try_put(key, value) {
            return Ok(());
        }
        if !newest.is_bypassed() {
            newest.bypass_journals();
            self.copy_journals_to_sled(&newest)?;
        }
        self.insert_into_sled(key, value)
    }

    fn sync_journalled(&self, newest: &Mutex<JournalPair>) -> Result<(), DiskError> {
        if lock_mutex(newest).is_bypassed() {
            self.flush_sled()?;
            lock_mutex(newest).reset_both();
            return Ok(());
        }
        // Readers need not wait for the disk.
        let sync = |written: Result<_, DiskError>| {
            let (file, path): (Arc<File>, PathBuf) = written?;
            self.root.sync_data(&file, &path)
        };
        if !lock_mutex(newest).sealed.is_lap_fully_written() {
            let written = lock_mutex(newest).sealed.write_to_file();
            sync(written)?;
        }
        let written = lock_mutex(newest).active.write_to_file();
        sync(written)
    }

    /// Durably copies the sealed journal's values to sled.
    fn flush_sealed_journal(&self, newest: &Mutex<JournalPair>) -> Result<(), DiskError> {
        let values: Vec<(u64, Vec<u8>)> = {
            let newest = lock_mutex(newest);
            if !newest.can_flush_sealed() {
                return Ok(());
            }
            newest.sealed.values_from_key(0).map(|(key, value)| (key, value.to_vec())).collect()
        };
        self.insert_all(values.iter().map(|(key, value)| (*key, &value[..])))?;
        self.flush_sled()?;
        lock_mutex(newest).reset_sealed();
        Ok(())
    }

    /// Records the failure, if `outcome` is one.
    fn record_if_failed<T>(&self, outcome: Result<T, DiskError>) -> Result<T, DiskError> {
        if let (Err(error), Some(newest)) = (&outcome, &self.journals) {
            lock_mutex(newest).record_failure(error);
        }
        outcome
    }

    fn scan_sled(&self, from: u64, bytes_max: usize) -> Result<Vec<(u64, Bytes)>, DiskError> {
        let trees = self.tree_first_keys();
        let start = trees.partition_point(|&first| first <= from).saturating_sub(1);
        let mut found = Vec::new();
        let mut bytes = 0;
        catch_sled_panic(&self.name, || {
            for tree in &trees[start..] {
                for item in self.database().open_tree(tree.to_be_bytes())?.range(from.to_be_bytes()..) {
                    let (key, value) = item?;
                    let Ok(key) = <[u8; 8]>::try_from(&key[..]) else { continue };
                    bytes += value.len();
                    found.push((u64::from_be_bytes(key), Bytes::copy_from_slice(&value)));
                    if bytes >= bytes_max {
                        return Ok(());
                    }
                }
            }
            Ok(())
        })?;
        Ok(found)
    }

    /// Moves all journalled values to sled and removes the journals, unless something has failed.
    fn close_journals(&self) -> Result<(), DiskError> {
        let Some(newest) = &self.journals else { return Ok(()) };
        let newest = lock_mutex(newest);
        if newest.failure().is_some() {
            return Ok(());
        }
        if !newest.is_bypassed() {
            self.copy_journals_to_sled(&newest)?;
        }
        self.flush_sled()?;
        JournalPair::remove_journal_files(&self.folder, &self.root)
    }
}

impl NumberKeyedTable for SledTable {
    fn put(&self, key: u64, value: &[u8]) -> Result<(), DiskError> {
        if value.len() > VALUE_BYTES_MAX {
            return Err(DiskError::TooLarge(value.len()));
        }
        match &self.journals {
            Some(newest) => self.record_if_failed(self.put_journalled(newest, key, value)),
            None => self.insert_into_sled(key, value),
        }
    }

    fn scan(&self, from: u64, bytes_max: usize) -> Result<Vec<(u64, Bytes)>, DiskError> {
        // Read the journals first: values copied to sled meanwhile are then found twice, not missed.
        let newest = self.journals.as_ref().map(|newest| lock_mutex(newest).scan_values(from, bytes_max));
        let found = self.scan_sled(from, bytes_max)?;
        let Some(newest) = newest.filter(|newest| !newest.is_empty()) else { return Ok(found) };
        let mut merged: BTreeMap<u64, Bytes> = found.into_iter().collect_map();
        merged.extend(newest);
        Ok(take_up_to_bytes(bytes_max, merged.into_iter()).collect())
    }

    fn sync(&self) -> BoxFuture<'_, Result<(), DiskError>> {
        Box::pin(async move {
            match &self.journals {
                Some(newest) => self.record_if_failed(self.sync_journalled(newest)),
                None => self.flush_sled(),
            }
        })
    }

    fn is_behind(&self) -> bool {
        self.journals.as_ref().is_some_and(|newest| lock_mutex(newest).can_flush_sealed())
    }

    fn catch_up(&self) -> Result<(), DiskError> {
        let Some(newest) = &self.journals else { return Ok(()) };
        // Held until a failure is recorded: nothing may be written to sled after one.
        let _alone = lock_mutex(&self.sled_write_lock);
        self.record_if_failed(self.flush_sealed_journal(newest))
    }
}

impl Drop for SledTable {
    fn drop(&mut self) {
        if let Err(error) = self.close_journals() {
            tracing::error!(table = self.name, %error, "could not flush the table's journals to sled");
        }
        let database = self.database.take();
        // sled syncs while it closes, and panics where that fails.
        if catch_unwind(AssertUnwindSafe(|| drop(database))).is_err() {
            tracing::error!(table = self.name, "closing the table failed");
        }
        // sled retires its pages and buffers to this thread's list, which is freed two epochs later: after a start that opens
        // every segment in turn, they would stay until the thread next writes.
        for _ in 0..EPOCHS_TO_FREE {
            crossbeam_epoch::pin().flush();
        }
        if let Some(registry) = &self.registry {
            registry.mark_closed(&self.name);
        }
    }
}

impl fmt::Debug for SledTable {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("SledTable").field("name", &self.name).finish_non_exhaustive()
    }
}

/// Calls into sled, converting its panics on damage into errors.
fn catch_sled_panic<T>(table: &str, work: impl FnOnce() -> ::sled::Result<T>) -> Result<T, DiskError> {
    match catch_unwind(AssertUnwindSafe(work)) {
        Ok(Ok(value)) => Ok(value),
        Ok(Err(::sled::Error::Io(error))) => Err(DiskError::io_error_mapper(format!("table {table}"))(error)),
        failed => {
            let error = failed.ok().and_then(Result::err);
            Err(corrupt_table_error(table, error.as_ref()))
        }
    }
}

/// sled's `error` means nothing to an operator. There is none after a panic.
fn corrupt_table_error(table: &str, error: Option<&::sled::Error>) -> DiskError {
    tracing::debug!(table, ?error, "sled cannot read a table");
    DiskError::damaged(format!("table {table}"), "its files are corrupt or cut short")
}
