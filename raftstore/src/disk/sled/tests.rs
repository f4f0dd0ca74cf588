//! Tests of what the real disk makes durable and when, and of which operations block each other.

use super::*;
use crate::disk::OpenTableHandle;
use crate::disk::sled::journal::JOURNAL_BYTES;
use futures_util::FutureExt;
use std::collections::BTreeMap;
use std::os::unix::fs::MetadataExt;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::mpsc;
use std::time::Duration;
use tempfile::TempDir;

/// One sync, as the disk asked for it.
#[derive(Clone, Debug, PartialEq, Eq)]
struct RecordedSync {
    path: PathBuf,
    inode: u64,
    /// The file's contents; empty for a folder.
    bytes: Vec<u8>,
}

/// Records every sync, and fails those of one path on demand.
#[derive(Debug, Default)]
struct RecordingSyncer {
    syncs: Mutex<Vec<RecordedSync>>,
    fails: Mutex<Option<PathBuf>>,
}

impl RecordingSyncer {
    fn record_sync(&self, file: &File, path: &Path) -> std::io::Result<()> {
        let inode = file.metadata()?.ino();
        let bytes = if path.is_dir() { Vec::new() } else { fs::read(path)? };
        lock_mutex(&self.syncs).push(RecordedSync { path: path.to_path_buf(), inode, bytes });
        if lock_mutex(&self.fails).as_deref() == Some(path) {
            return Err(std::io::Error::other("input/output error"));
        }
        Ok(())
    }

    /// The syncs since this was last asked.
    fn take_syncs(&self) -> Vec<RecordedSync> {
        std::mem::take(&mut lock_mutex(&self.syncs))
    }

    fn fail_syncs_of(&self, path: Option<PathBuf>) {
        *lock_mutex(&self.fails) = path;
    }
}

impl FileSyncer for RecordingSyncer {
    fn sync_data(&self, file: &File, path: &Path) -> std::io::Result<()> {
        self.record_sync(file, path)
    }

    fn sync_all(&self, file: &File, path: &Path) -> std::io::Result<()> {
        self.record_sync(file, path)
    }
}

fn recording_disk() -> (TempDir, Arc<RecordingSyncer>, SledDisk) {
    let (folder, witness) = (TempDir::new().unwrap(), Arc::new(RecordingSyncer::default()));
    let disk = SledDisk::open_with_syncer(folder.path(), witness.clone()).unwrap();
    witness.take_syncs();
    (folder, witness, disk)
}

fn paths(syncs: &[RecordedSync]) -> Vec<&Path> {
    syncs.iter().map(|synced| &*synced.path).collect()
}

fn sync(table: &dyn NumberKeyedTable) -> Result<(), DiskError> {
    table.sync().now_or_never().unwrap()
}

fn contains(bytes: &[u8], value: &[u8]) -> bool {
    // Preparing a search for all of a long value costs more than the search.
    let finder = memchr::memmem::Finder::new(&value[..value.len().min(64)]);
    let find_from = |from: usize| finder.find(&bytes[from..]).map(|at| from + at);
    std::iter::successors(find_from(0), |at| find_from(at + 1)).any(|at| bytes[at..].starts_with(value))
}

/// A disk's reported size excludes its ballast.
#[test]
fn the_ballast_is_not_counted() {
    let (_folder, _, disk) = recording_disk();
    let taken = disk.bytes().unwrap();
    for ballast in [4 << 20, 1 << 20, 0] {
        disk.set_ballast(ballast).unwrap();
        assert_eq!(disk.bytes().unwrap(), taken);
    }
}

/// Each sync of a table has sled's own file synced, once, when what was put stands in it: sled's flush alone
/// is not durable. A sync that fails is not taken for one that succeeded.
#[test]
fn a_tables_sync_syncs_its_file() {
    let (folder, witness, disk) = recording_disk();
    let table = disk.create("t", ExpectedSyncFrequency::Seldom).unwrap();
    let path = folder.path().join("tables/t/db");
    let inode = fs::metadata(&path).unwrap().ino();
    for number in 0..3 {
        let value = format!("a value that nothing else in the file looks like: {number}").into_bytes();
        table.put(number, &value).unwrap();
        witness.take_syncs();
        sync(&*table).unwrap();
        let syncs = witness.take_syncs();
        assert_eq!(paths(&syncs), [&path]);
        assert_eq!(syncs[0].inode, inode);
        assert!(contains(&syncs[0].bytes, &value), "value {number} was not in the file when it was synced");
    }
    witness.fail_syncs_of(Some(path));
    let error = sync(&*table).unwrap_err();
    assert!(matches!(&error, DiskError::Io { during, .. } if during.contains("tables/t/db")), "{error}");
}

/// A new table's file, sled's settings, and the names of all of them are durable before anyone has the table.
#[test]
fn a_new_table_is_durable() {
    let (folder, witness, disk) = recording_disk();
    let _table = disk.create("t", ExpectedSyncFrequency::Seldom).unwrap();
    let tables = folder.path().join("tables");
    let table = tables.join("t");
    let want = [table.join("db"), table.join("conf"), table.clone(), table, tables];
    assert_eq!(paths(&witness.take_syncs()), want);
}

/// A table that is synced often has the blocks of its journals, all of them, before anyone has the table; then a sync is
/// one of a journal, with what was put in it, and sled is given what the full one holds by a call of `catch_up`.
/// Without one, a sync is sled's once both are full, with all that was put.
#[test]
fn journals_are_synced_in_place_of_sled() {
    for catches_up in [true, false] {
        let (folder, witness, disk) = recording_disk();
        let table = disk.create("t", ExpectedSyncFrequency::Often).unwrap();
        let folder = folder.path().join("tables/t");
        let (journals, db) = ([folder.join("journal"), folder.join("journal.2")], folder.join("db"));
        let making = witness.take_syncs();
        assert_eq!(paths(&making[..2]), [&journals[0], &journals[1]]);
        assert!(making[..2].iter().all(|made| made.bytes.len() == JOURNAL_BYTES));
        let value = |number: u64| format!("{number:08}").repeat(5_000).into_bytes();
        let all_to = |bytes: &[u8], last: u64| (0..=last).all(|number| contains(bytes, &value(number)));
        let mut used = Vec::new();
        for number in 0..40 {
            table.put(number, &value(number)).unwrap();
            let while_put = witness.take_syncs();
            sync(&*table).unwrap();
            let syncs = witness.take_syncs();
            let [synced] = &syncs[..] else { panic!("one sync: {:?}", paths(&syncs)) };
            // Sled is never given more than one journal holds without a sync.
            assert_eq!(paths(&while_put), if synced.path == db { vec![&db] } else { vec![] });
            if synced.path == db {
                assert!(all_to(&synced.bytes, number), "up to {number}");
            } else {
                assert_eq!(synced.bytes.len(), JOURNAL_BYTES);
                assert!(contains(&synced.bytes, &value(number)));
            }
            used.push(synced.path.clone());
            let is_behind =
                if catches_up { number > 0 && number % 6 == 0 } else { (6..12).contains(&(number % 13)) };
            assert_eq!(table.is_behind(), is_behind, "after {number}");
            if catches_up && is_behind {
                table.catch_up().unwrap();
                let [synced] = &witness.take_syncs()[..] else { panic!("catching up is one sync") };
                assert_eq!(synced.path, db);
                assert!(all_to(&synced.bytes, number - 1), "up to {number}");
                assert!(!table.is_behind());
            }
        }
        let want = |number: usize| match (catches_up, number % 13) {
            (true, _) => &journals[number / 6 % 2],
            (false, 12) => &db,
            (false, place) => &journals[(number / 13 + place / 6) % 2],
        };
        assert_eq!(used, (0..40).map(|number| want(number).clone()).collect::<Vec<_>>());

        // After closing, all data is durable in sled and no journal remains.
        drop(table);
        let syncs = witness.take_syncs();
        assert_eq!(paths(&syncs), [&db, &folder]);
        assert!(all_to(&syncs[0].bytes, 39));
        assert!(!journals.iter().any(|journal| journal.exists()));
    }
}

/// Writes between two syncs that overflow one journal become durable in order: the second journal is not written until the
/// first is synced.
#[test]
fn journals_are_written_in_order() {
    let (folder, witness, disk) = recording_disk();
    let table = disk.create("t", ExpectedSyncFrequency::Often).unwrap();
    let path = |name: &str| folder.path().join("tables/t").join(name);
    witness.take_syncs();
    for number in 0..8 {
        table.put(number, &[number as u8; 40_000]).unwrap();
    }
    assert!(!table.is_behind(), "sled is given only what is durable");
    witness.fail_syncs_of(Some(path("journal")));
    sync(&*table).unwrap_err();
    assert_eq!(paths(&witness.take_syncs()), [path("journal")]);
    assert!(!contains(&fs::read(path("journal.2")).unwrap(), &[7; 40_000]));
}

/// A sync that fails is not taken for one that succeeded, whichever file it was of; and after it the table hands
/// nothing on, and keeps the journal: it may hold the only durable copy. The next start finds everything, and nothing
/// twice.
#[test]
fn after_a_failed_sync_the_journal_stays() {
    for (what, catches_up, fails_at) in
        [("journal", false, 1), ("journal.2", false, 14), ("db", false, 26), ("db", true, 14)]
    {
        let (folder, witness, disk) = recording_disk();
        let table = disk.create("t", ExpectedSyncFrequency::Often).unwrap();
        let path = folder.path().join("tables/t").join(what);
        witness.fail_syncs_of(Some(path.clone()));
        let mut number = 0;
        let error = loop {
            if let Err(error) = table.put(number + 1, &[number as u8; 20_000]) {
                break error;
            }
            number += 1;
            let synced = sync(&*table);
            if let Err(error) = synced.and_then(|()| if catches_up { table.catch_up() } else { Ok(()) }) {
                break error;
            }
        };
        let named = format!("tables/t/{what}");
        assert!(matches!(&error, DiskError::Io { during, .. } if during.contains(&named)), "{error}");
        assert_eq!(number, fails_at);
        witness.fail_syncs_of(None);
        witness.take_syncs();
        // A writer that has not seen the error yet can fill the journals, but writes nothing to sled.
        while catches_up && table.put(number + 1, &[0; 20_000]).is_ok() {
            number += 1;
            sync(&*table).unwrap();
            table.catch_up().unwrap();
        }
        assert_eq!(number, if catches_up { 26 } else { fails_at });
        assert!(witness.take_syncs().iter().all(|synced| synced.path != path));
        drop(table);
        assert_eq!(paths(&witness.take_syncs()), Vec::<&Path>::new());
        for start in 0..2 {
            let table = disk.open("t").unwrap();
            let found: Vec<u64> = table.scan(0, usize::MAX).unwrap().iter().map(|(key, _)| *key).collect();
            assert_eq!(found, (1..=number).collect::<Vec<_>>(), "start {start} after {what} failed");
            drop(table);
            assert!(folder.path().join("tables/t/journal").exists());
            assert!(folder.path().join("tables/t/journal.2").exists());
        }
    }
}

/// A table that is removed while a reader has it open closes without an error.
#[test]
fn a_journalled_table_may_be_removed_while_it_is_open() {
    let (_folder, _witness, disk) = recording_disk();
    let table = disk.create("t", ExpectedSyncFrequency::Often).unwrap();
    table.put(1, b"one").unwrap();
    sync(&*table).unwrap();
    disk.remove("t").unwrap();
    assert_eq!(table.scan(0, 1).unwrap(), [(1, "one".into())]);
    drop(table);
    assert_eq!(disk.tables().unwrap(), Vec::<String>::new());
}

/// Whatever is read of a table that is synced often is what was put, wherever it stands at that moment.
#[test]
fn a_journalled_table_reads_as_any_other() {
    let (_folder, _witness, disk) = recording_disk();
    let often = disk.create("often", ExpectedSyncFrequency::Often).unwrap();
    let seldom = disk.create("seldom", ExpectedSyncFrequency::Seldom).unwrap();
    let mut number = 0;
    for step in 0..400_u64 {
        number += 1 + step % 3;
        let value = vec![step as u8; 7_000 + usize::try_from(step * 37 % 500).unwrap()];
        for table in [&often, &seldom] {
            table.put(number, &value).unwrap();
        }
        if step % 7 == 0 {
            sync(&*often).unwrap();
        }
        if step % 100 > 50 {
            often.catch_up().unwrap();
        }
        if step % 20 != 0 {
            continue;
        }
        for (from, bytes_max) in [
            (0, 1),
            (0, 30_000),
            (number / 2, 100_000),
            (number.saturating_sub(40), 1 << 30),
            (number + 1, 1),
        ] {
            let (found, want) = (often.scan(from, bytes_max).unwrap(), seldom.scan(from, bytes_max).unwrap());
            assert!(found == want, "{} values from {from}, not {}", found.len(), want.len());
        }
    }
}

/// A process that is killed leaves what it had put into the journal, a machine that loses its power what was synced:
/// the next one finds all of it, in order and nothing twice, whatever of sled's file had reached the disk, and may be
/// killed itself before it is done.
#[test]
fn what_was_synced_outlives_its_process() {
    let (folder, witness, disk) = recording_disk();
    let table = disk.create("t", ExpectedSyncFrequency::Often).unwrap();
    let making = witness.take_syncs();
    let path = folder.path().join("tables/t");
    let value = |number: u64| vec![number as u8; 20_000];
    // Each file's contents at its last sync: the minimum that survives a power loss.
    let mut durable: BTreeMap<PathBuf, Vec<u8>> = BTreeMap::new();
    let mut note = |syncs: Vec<RecordedSync>| {
        let files = syncs.into_iter().filter(|synced| !synced.bytes.is_empty());
        durable.extend(files.map(|synced| (synced.path, synced.bytes)));
        durable.clone()
    };
    note(making);
    for number in 0..60_u64 {
        table.put(number, &value(number)).unwrap();
        sync(&*table).unwrap();
        if number % 30 > 14 {
            table.catch_up().unwrap();
        }
        let durable = note(witness.take_syncs());
        let power_lost = TempDir::new().unwrap();
        let killed = TempDir::new().unwrap();
        for root in [power_lost.path(), killed.path()] {
            fs::create_dir_all(root.join("tables/t")).unwrap();
            fs::write(root.join("tables/t").join(CREATED_MARKER), b"").unwrap();
        }
        for (file, bytes) in &durable {
            fs::write(power_lost.path().join("tables/t").join(file.file_name().unwrap()), bytes).unwrap();
        }
        for name in ["db", "conf", "journal", "journal.2"] {
            fs::copy(path.join(name), killed.path().join("tables/t").join(name)).unwrap();
        }
        for root in [power_lost.path(), killed.path()] {
            for start in 0..3 {
                let disk = SledDisk::open(root).unwrap();
                let found = disk.open("t").unwrap().scan(0, usize::MAX).unwrap();
                let numbers: Vec<u64> = found.iter().map(|(key, _)| *key).collect();
                assert_eq!(numbers, (0..=number).collect::<Vec<_>>(), "start {start} after {number}");
                assert!(
                    found.iter().all(|(key, bytes)| bytes[..] == value(*key)),
                    "start {start} after {number}"
                );
                assert!(root.join("tables/t/journal").exists());
            }
        }
    }
}

/// Copies a table's files whenever sled's is about to be synced, with the greatest number that was acknowledged by then.
#[derive(Debug, Default)]
struct CrashImageSyncer {
    acknowledged: AtomicU64,
    crash_images: Mutex<Vec<(u64, TempDir)>>,
}

impl FileSyncer for CrashImageSyncer {
    fn sync_data(&self, file: &File, path: &Path) -> std::io::Result<()> {
        if path.ends_with("t/db") {
            let (acknowledged, picture) = (self.acknowledged.load(Ordering::SeqCst), TempDir::new()?);
            let table = picture.path().join("tables/t");
            fs::create_dir_all(&table)?;
            for name in [CREATED_MARKER, "conf", "db", "journal", "journal.2"] {
                fs::copy(path.with_file_name(name), table.join(name))?;
            }
            lock_mutex(&self.crash_images).push((acknowledged, picture));
        }
        file.sync_data()
    }

    fn sync_all(&self, file: &File, _: &Path) -> std::io::Result<()> {
        file.sync_all()
    }
}

/// Sled is given one journal's values while others are put, synced and read: everything is found all the time, and
/// by the process that starts after a kill in the middle of it.
#[test]
fn sled_catches_up_beside_the_writing() {
    let (folder, photographer) = (TempDir::new().unwrap(), Arc::new(CrashImageSyncer::default()));
    let disk = SledDisk::open_with_syncer(folder.path(), photographer.clone()).unwrap();
    let table = disk.create("t", ExpectedSyncFrequency::Often).unwrap();
    let numbers = |found: Vec<(u64, Bytes)>| found.iter().map(|(key, _)| *key).collect::<Vec<_>>();
    let (last, done) = (300, AtomicBool::new(false));
    std::thread::scope(|scope| {
        scope.spawn(|| {
            while !done.load(Ordering::SeqCst) {
                table.catch_up().unwrap();
            }
        });
        for number in 1..=last {
            table.put(number, &[number as u8; 20_000]).unwrap();
            sync(&*table).unwrap();
            photographer.acknowledged.store(number, Ordering::SeqCst);
            assert_eq!(numbers(table.scan(0, usize::MAX).unwrap()), (1..=number).collect::<Vec<_>>());
        }
        done.store(true, Ordering::SeqCst);
    });
    let pictures = std::mem::take(&mut *lock_mutex(&photographer.crash_images));
    assert!(pictures.len() >= 10, "{} pictures", pictures.len());
    for (acknowledged, picture) in pictures {
        let disk = SledDisk::open(picture.path()).unwrap();
        let found = numbers(disk.open("t").unwrap().scan(0, usize::MAX).unwrap());
        assert_eq!(found, (1..=found.len() as u64).collect::<Vec<_>>(), "after {acknowledged}");
        assert!(found.len() as u64 >= acknowledged, "{} of {acknowledged}", found.len());
    }
}

/// Table data that an earlier process left in the page cache is synced before sled reads it.
#[test]
fn a_table_that_is_opened_is_synced_first() {
    let (folder, witness, disk) = recording_disk();
    drop(disk.create("t", ExpectedSyncFrequency::Seldom).unwrap());
    witness.take_syncs();
    let _table = disk.open("t").unwrap();
    assert_eq!(paths(&witness.take_syncs()), [folder.path().join("tables/t/db")]);
}

/// A cell is replaced once its new value is durable, and its name after that.
#[test]
fn a_cell_is_durable() {
    let (folder, witness, disk) = recording_disk();
    let cells = folder.path().join("cells");
    disk.write_cell("c", b"value").unwrap();
    let syncs = witness.take_syncs();
    assert_eq!(paths(&syncs), [&cells.join("c.next"), &cells]);
    assert_eq!(syncs[0].bytes, b"value");
    assert_eq!(disk.read_cell("c").unwrap().unwrap(), "value");
}

/// The mark's file is synced each time, and its name until that has succeeded once: a failure is not
/// remembered as a success.
#[test]
fn a_marks_name_is_durable_once_its_sync_succeeded() {
    let (folder, witness, disk) = recording_disk();
    let (root, mark) = (folder.path().to_path_buf(), folder.path().join("mark"));
    disk.write_mark(1).unwrap();
    for failing in [&mark, &root] {
        witness.fail_syncs_of(Some(failing.clone()));
        disk.sync_mark().unwrap_err();
        witness.take_syncs();
    }
    witness.fail_syncs_of(None);
    disk.sync_mark().unwrap();
    assert_eq!(paths(&witness.take_syncs()), [&mark, &root]);
    disk.write_mark(2).unwrap();
    disk.sync_mark().unwrap();
    assert_eq!(paths(&witness.take_syncs()), [&mark]);
    assert_eq!(disk.read_mark().unwrap(), Some(2));
}

/// Lets the creation of the table "slow" wait until another was created.
#[derive(Debug)]
struct BlockingSyncer {
    reached: mpsc::SyncSender<()>,
    passed: Mutex<mpsc::Receiver<()>>,
    overtaken: AtomicBool,
}

impl FileSyncer for BlockingSyncer {
    fn sync_data(&self, _: &File, _: &Path) -> std::io::Result<()> {
        Ok(())
    }

    fn sync_all(&self, _: &File, path: &Path) -> std::io::Result<()> {
        if path.ends_with("slow/conf") {
            self.reached.send(()).map_err(std::io::Error::other)?;
            // Times out so that the test fails instead of hanging.
            let passed = lock_mutex(&self.passed).recv_timeout(Duration::from_secs(20));
            self.overtaken.store(passed.is_ok(), Ordering::SeqCst);
        }
        Ok(())
    }
}

/// While one table is being created, which takes several syncs, others can be created, opened and removed; only callers that
/// want the same table wait.
#[test]
fn creating_a_table_blocks_no_other_table() {
    let folder = TempDir::new().unwrap();
    let ((reached, arrival), (pass, passed)) = (mpsc::sync_channel(1), mpsc::channel());
    let gate =
        Arc::new(BlockingSyncer { reached, passed: Mutex::new(passed), overtaken: AtomicBool::new(false) });
    let disk = SledDisk::open_with_syncer(folder.path(), gate.clone()).unwrap();
    drop(disk.create("old", ExpectedSyncFrequency::Seldom).unwrap());
    std::thread::scope(|scope| {
        let slow = scope.spawn(|| disk.create("slow", ExpectedSyncFrequency::Seldom).unwrap());
        arrival.recv().unwrap();
        let same =
            scope.spawn(|| disk.create("slow", ExpectedSyncFrequency::Seldom).map(|_| ()).unwrap_err());
        let _quick = disk.create("quick", ExpectedSyncFrequency::Seldom).unwrap();
        drop(disk.open("old").unwrap());
        disk.remove("old").unwrap();
        pass.send(()).unwrap();
        let slow = slow.join().unwrap();
        assert!(matches!(same.join().unwrap(), DiskError::Exists(_)));
        assert!(Arc::ptr_eq(&slow, &disk.open("slow").unwrap()));
    });
    assert!(gate.overtaken.load(Ordering::SeqCst));
}

/// Runs on one thread, with one more for blocking work, which is kept busy until `free` is called.
fn with_the_blocking_thread_busy(test: impl AsyncFnOnce(Arc<SledDisk>, Box<dyn FnOnce()>)) {
    let folder = TempDir::new().unwrap();
    let mut builder = tokio::runtime::Builder::new_current_thread();
    builder.max_blocking_threads(1).build().unwrap().block_on(async {
        let (free, freed) = mpsc::channel::<()>();
        drop(common::task::spawn_blocking(move || freed.recv().ok()));
        test(Arc::new(SledDisk::open(folder.path()).unwrap()), Box::new(move || drop(free))).await;
    });
}

/// Work that is offloaded while the runtime shuts down does not report a disk failure.
#[test]
fn the_end_of_a_runtime_is_no_failure() {
    let (_folder, _, disk) = recording_disk();
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(1).build().unwrap();
    let handle = runtime.handle().clone();
    runtime.shutdown_background();
    let _inside = handle.enter();
    assert_eq!(disk.offload(Box::pin(async {})).now_or_never(), None);
}

async fn until_closed(disk: &SledDisk, table: &str) {
    while disk.open_table_names().iter().any(|open| open == table) {
        tokio::task::yield_now().await;
    }
}

/// A task that releases a table on a runtime worker does not wait for it to close, which happens on a blocking thread; the
/// directory stays locked until then.
#[test]
fn releasing_a_table_blocks_no_worker() {
    with_the_blocking_thread_busy(async |disk, free| {
        let table = disk.create("t", ExpectedSyncFrequency::Seldom).unwrap();
        drop(OpenTableHandle::new(disk.clone(), table));
        assert_eq!(disk.open_table_names(), ["t"]);
        free();
        until_closed(&disk, "t").await;
        let table = disk.create("u", ExpectedSyncFrequency::Seldom).unwrap();
        drop(OpenTableHandle::new(disk.clone(), table));
        let path = disk.root.path.clone();
        drop(disk);
        SledDisk::open(path).unwrap();
    });
}
