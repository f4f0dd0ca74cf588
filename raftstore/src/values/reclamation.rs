//! Gives back the space of dead values, and replaces damaged files and those without an id.
//!
//! ```text
//!  dead bytes, or damage ─▶ count each file's live bytes ─▶ seal and copy the emptiest ─▶ count again ─▶ release, or snapshot
//! ```
//!
//! All passes go through the machine's keys, so dead values are never read, and a damaged file needs no parsing. The first count may be
//! out of date. The second proves a file dead, because no value enters a sealed one.

use super::file::ValueFile;
use super::file_set::FLUSH_BYTES;
use super::location::ValueFileId;
use super::read::{PinnedValue, ValueReadError, read_pinned};
use super::release::ValueFileReleaser;
use super::repair::{SilentMembers, ValueReader};
use crate::config::RaftConfig;
use crate::consensus::state_machine::SharedStateMachine;
use crate::error::StorageError;
use crate::locks::lock_mutex;
use crate::storage::increment_by;
use bytes::Bytes;
use common::sort::SortIndirect;
use proto::FormatLevel;
use raftstore_machine::{VALUE_HEADER_BYTES, ValueLocation};
use std::collections::BTreeMap;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::time::{Instant, sleep, timeout};

/// Dead values may take this fraction of the group's data; a smaller one while the disk is nearly full.
const DEAD_SHARE: u64 = 2;
const LOW_SPACE_DEAD_SHARE: u64 = 16;

/// They may take this fraction of the smallest log that is worth a snapshot in any case, but nothing while the node refuses new data.
const DEAD_LOG_SHARE: u64 = 4;

/// A file is not copied to gain less than this fraction of it.
const GAIN_SHARE: u64 = 256;

/// One round copies at most this fraction of the data, or one file.
const COPIED_SHARE: u64 = 4;

/// How much is copied at a time.
const BATCH_BYTES: u64 = 256 << 10;

/// A round that is not urgent rests for this multiple of the time that it works.
const REST_FACTOR: u32 = 3;

/// Shorter rests are added up, because timers are coarse.
const REST_MIN: Duration = Duration::from_millis(4);

/// The pause between two checks, and the longest after rounds that released nothing.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
const RETRY_INTERVAL_MAX: Duration = Duration::from_secs(32);

/// How many unreadable values a round names in the log.
const NAMED_MAX: u64 = 10;

/// One replica's reclamation; see the [module](self).
pub(crate) struct ValueReclaimer {
    reader: ValueReader,
    releaser: ValueFileReleaser,
    dead_bytes_min: u64,
    /// The id of the last value that the last round could not read.
    last_unreadable: Mutex<Option<Vec<u8>>>,
}

/// A file, by the last count.
#[derive(Clone, Copy, Debug)]
struct FileOccupancy {
    number: u32,
    bytes: u64,
    live_bytes: u64,
    is_damaged: bool,
    has_id: bool,
}

/// How far a replica's files are above their bound.
#[derive(Clone, Copy, Debug)]
struct DeadSpace {
    bytes: u64,
    bytes_max: u64,
    data_bytes: u64,
    has_damage: bool,
    /// Whether there are files without an id, and the level and the space to replace them.
    needs_ids: bool,
}

/// What decides whether another round can free anything on a full disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct FullDiskUsage {
    dead_bytes: u64,
    node_file_bytes: u64,
}

/// Makes a round rest between its steps.
struct DutyCycle {
    is_urgent: bool,
    working_since: Instant,
}

impl ValueReclaimer {
    pub(crate) fn new(reader: ValueReader, releaser: ValueFileReleaser, config: &RaftConfig) -> Self {
        Self {
            reader,
            releaser,
            dead_bytes_min: config.snapshot_log_bytes_min / DEAD_LOG_SHARE,
            last_unreadable: Mutex::default(),
        }
    }

    /// Never returns.
    pub(crate) async fn run(&self) {
        let (shared, store) = (&self.reader.shared, &self.reader.shared.values.store);
        let (mut applied, mut damage) = (shared.watch_applied_index(), store.directory.damage.subscribe());
        let (mut low, mut pause) = (store.reserve.watch_low_space(), CHECK_INTERVAL);
        let (mut level, mut usage) = (store.directory.level.subscribe(), None);
        loop {
            self.pause(pause, usage).await;
            usage = self.full_disk_usage();
            applied.mark_unchanged();
            let dead = self.measure();
            if !dead.has_damage {
                shared.values.unreadable.store(0, Ordering::Relaxed);
                shared.values.repair_rounds.store(0, Ordering::Relaxed);
            }
            if dead.has_damage || dead.needs_ids || dead.bytes > dead.bytes_max {
                let has_released = self.reclaim(dead).await;
                increment_by(&shared.values.repair_rounds, dead.has_damage.into());
                pause = if has_released { CHECK_INTERVAL } else { (pause * 2).min(RETRY_INTERVAL_MAX) };
                continue;
            }
            pause = CHECK_INTERVAL;
            // The senders live in what this task shares.
            tokio::select! {
                biased;
                Ok(()) = applied.changed() => {}
                Ok(()) = damage.changed() => {}
                Ok(()) = low.changed() => {}
                Ok(()) = level.changed() => {}
                // The node may begin to refuse new data.
                () = std::future::ready(()), if store.reserve.is_space_low() => {}
            }
        }
    }

    /// Ends early once an unreadable value is overwritten or given up, so that the node soon stops reporting it.
    /// Also ends on a full disk whose usage is no longer that `before` the last round.
    async fn pause(&self, duration: Duration, before: Option<FullDiskUsage>) {
        let unreadable = lock_mutex(&self.last_unreadable).take();
        let until = Instant::now() + duration;
        loop {
            sleep(CHECK_INTERVAL).await;
            let is_gone = unreadable
                .as_ref()
                .and_then(|id| self.reader.shared.read_values(|machine| machine.find_extents(id).is_none()));
            let has_changed = self.full_disk_usage().is_some_and(|usage| Some(usage) != before);
            if is_gone == Some(true) || has_changed || Instant::now() >= until {
                return;
            }
        }
    }

    /// `None` unless the node refuses new data for lack of space.
    fn full_disk_usage(&self) -> Option<FullDiskUsage> {
        let store = &self.reader.shared.values.store;
        store.reserve.is_refusing().then(|| FullDiskUsage {
            dead_bytes: self.measure().bytes,
            node_file_bytes: store.directory.bytes.load(Ordering::Relaxed),
        })
    }

    fn measure(&self) -> DeadSpace {
        let (shared, store) = (&self.reader.shared, &self.reader.shared.values.store);
        let (usage, data_bytes) = (shared.value_usage(), shared.size().disk_bytes);
        let bytes_max = match (store.reserve.is_refusing(), store.reserve.is_space_low()) {
            (true, _) => 0,
            (false, true) => data_bytes.max(self.dead_bytes_min) / LOW_SPACE_DEAD_SHARE,
            (false, false) => (data_bytes / DEAD_SHARE).max(self.dead_bytes_min),
        };
        let can_add_ids = store.format_level() >= FormatLevel::FILE_IDS && !store.reserve.is_space_low();
        let files = shared.values.lock_files();
        let has_damage = files.damaged_files().next().is_some();
        DeadSpace {
            bytes: files.bytes().saturating_sub(usage.record_bytes()),
            bytes_max,
            data_bytes,
            has_damage,
            needs_ids: can_add_ids && files.files().values().any(|file| file.id == ValueFileId::NONE),
        }
    }

    /// One round; returns whether it released a file.
    async fn reclaim(&self, dead: DeadSpace) -> bool {
        let (shared, store) = (&self.reader.shared, &self.reader.shared.values.store);
        // A repair waits for no other replica's round.
        let turn = if dead.has_damage { None } else { Some(store.reclaiming.lock().await) };
        let dead = self.measure();
        let is_urgent = dead.has_damage || dead.bytes / 2 > dead.bytes_max || store.reserve.is_space_low();
        let (mut duty, installed) = (DutyCycle::new(is_urgent), shared.installed_snapshot_count());
        let (files, room_bytes) = (self.count_live_bytes(&mut duty).await, store.measure_room().await);
        if shared.is_loading() || shared.installed_snapshot_count() != installed {
            return false;
        }
        let victims = choose_victims(files, dead, room_bytes);
        victims.keys().for_each(|number| shared.values.lock_files().seal(*number));
        let group = self.reader.group;
        if let Err(error) = self.evacuate(&victims, &mut duty).await {
            tracing::debug!(%group, %error, "not all live values were copied");
        }
        drop(turn);
        if victims.is_empty() {
            return false;
        }
        let mut files = self.count_live_bytes(&mut duty).await;
        files.retain(|file| file.live_bytes == 0 && victims.contains_key(&file.number));
        let emptied = Vec::from_iter(files.iter().map(|file| file.number));
        if !emptied.is_empty() {
            self.release(&emptied, installed).await;
        }
        let released = victims.keys().filter(|number| !self.owns_file(**number)).count();
        tracing::debug!(%group, released, dead_bytes = dead.bytes, "value files reclaimed");
        released > 0
    }

    /// Releases the `emptied` files, through a snapshot where nothing else can. A full disk may have no room for that, so the next round
    /// does not wait for it there.
    async fn release(&self, emptied: &[u32], installed: u64) {
        let (shared, values) = (&self.reader.shared, &self.reader.shared.values);
        if let Err(error) = self.releaser.release(shared, emptied, installed).await {
            tracing::debug!(group = %self.reader.group, %error, "value files were not released");
        }
        if !emptied.iter().any(|number| self.owns_file(*number)) {
            return;
        }
        values.wants_snapshot.send_replace(true);
        let mut wanted = values.wants_snapshot.subscribe();
        while !values.store.reserve.is_refusing() {
            if timeout(CHECK_INTERVAL, wanted.wait_for(|wants| !wants)).await.is_ok() {
                return;
            }
        }
    }

    fn owns_file(&self, number: u32) -> bool {
        self.reader.shared.values.lock_files().files().contains_key(&number)
    }

    async fn count_live_bytes(&self, duty: &mut DutyCycle) -> Vec<FileOccupancy> {
        let (mut live, mut cursor) = (BTreeMap::<u32, u64>::new(), Some(Vec::new()));
        while let Some(from) = cursor {
            let mut count = |location: ValueLocation| {
                *live.entry(location.file()).or_default() += location.record_bytes() as u64;
                false
            };
            (_, cursor) = select_pinned(&self.reader.shared, &from, &mut count);
            duty.rest().await;
        }
        let files = self.reader.shared.values.lock_files();
        Vec::from_iter(files.files().iter().map(|(&number, file)| FileOccupancy {
            number,
            bytes: file.bytes(),
            live_bytes: live.get(&number).copied().unwrap_or(0),
            is_damaged: file.is_damaged(),
            has_id: file.id != ValueFileId::NONE,
        }))
    }

    /// Copies the live values of `victims`; fails if the disk is full.
    async fn evacuate(&self, victims: &BTreeMap<u32, u64>, duty: &mut DutyCycle) -> Result<(), StorageError> {
        let (shared, silent) = (&self.reader.shared, SilentMembers::default());
        let mut unreadable = 0;
        // For each file that keeps values, whether all of them are lost.
        let mut unemptied = BTreeMap::<u32, (Arc<ValueFile>, bool)>::new();
        let mut cursor = victims.values().any(|live_bytes| *live_bytes > 0).then(Vec::new);
        while let Some(from) = cursor {
            shared.values.flush(FLUSH_BYTES).await?;
            let values;
            (values, cursor) =
                select_pinned(shared, &from, &mut |location| victims.contains_key(&location.file()));
            for (pinned, error) in self.relocate(values, &silent).await {
                for (file, _) in pinned.records().filter(|(file, _)| victims.contains_key(&file.number)) {
                    unemptied.entry(file.number).or_insert_with(|| (file.clone(), true)).1 &= error.is_lost();
                }
                // One whose key has changed meanwhile is no loss.
                let name = shared.read_values(|machine| {
                    machine.find_extents(&pinned.value.id).map(|_| machine.describe_value(&pinned.value.id))
                });
                let Some(key) = name.flatten() else { continue };
                unreadable += 1;
                if unreadable <= NAMED_MAX {
                    let damaged = pinned.records().find(|(file, _)| file.is_damaged());
                    let (group, file) = (self.reader.group, damaged.map(|(file, _)| file.name.as_str()));
                    tracing::error!(%group, file, key, "value is unreadable and no other replica sent it; start them, or see `flotilla damage list`");
                }
                *lock_mutex(&self.last_unreadable) = Some(pinned.value.id);
            }
            duty.rest().await;
        }
        for (file, are_lost) in unemptied.into_values() {
            if !file.record_only_lost_values(are_lost) && are_lost {
                // The last one still refers to the values that were repaired.
                shared.values.wants_snapshot.send_replace(true);
            }
        }
        // A round that had no room for a damaged file must not withdraw the report of its values.
        if unreadable > 0
            || shared.values.lock_files().damaged_files().all(|file| victims.contains_key(&file))
        {
            shared.values.unreadable.store(unreadable, Ordering::Relaxed);
        }
        shared.values.flush(1).await
    }

    /// Copies `values` to the active file; returns those that could not be read.
    async fn relocate(
        &self,
        values: Vec<PinnedValue>,
        silent: &SilentMembers,
    ) -> Vec<(PinnedValue, ValueReadError)> {
        let (mut copies, mut cold, mut failed) = (Vec::<(PinnedValue, Bytes)>::new(), Vec::new(), Vec::new());
        for pinned in values {
            match self.reader.copy_from_memory(&pinned.value) {
                Some(bytes) => copies.push((pinned, bytes)),
                None => cold.push(pinned),
            }
        }
        let (mut results, counters) = (read_pinned(&cold).await, &self.reader.shared.values.store.counters);
        let fetched = self.reader.replace_failures(&cold, &mut results, silent).await;
        increment_by(&counters.repaired, fetched.replaced);
        for (pinned, result) in cold.into_iter().zip(results) {
            match result {
                Ok(bytes) => copies.push((pinned, bytes)),
                Err(error) => failed.push((pinned, error)),
            }
        }
        if !copies.is_empty() {
            self.reader.shared.update_values(|machine, files| {
                for (pinned, bytes) in &copies {
                    files.rewrite(machine, &pinned.value, bytes);
                    increment_by(&counters.relocated_bytes, bytes.len() as u64);
                }
            });
        }
        failed
    }
}

/// One step of a pass through the machine's values; returns the selected ones and the next cursor.
pub(super) fn select_pinned(
    shared: &SharedStateMachine,
    cursor: &[u8],
    select: &mut dyn FnMut(ValueLocation) -> bool,
) -> (Vec<PinnedValue>, Option<Vec<u8>>) {
    let step = shared.read_values(|machine| {
        let (values, next) = machine.select_values(cursor, BATCH_BYTES, select);
        (values.into_iter().map(|value| shared.values.pin(value)).collect(), next)
    });
    step.unwrap_or_default()
}

/// The files to empty, with their live bytes: the damaged ones, then the emptiest, as far as the copies fit into `room_bytes`.
/// Copies that only give a file an id leave half of that to new data.
fn choose_victims(mut files: Vec<FileOccupancy>, dead: DeadSpace, room_bytes: u64) -> BTreeMap<u32, u64> {
    // Damage may be beyond repair, so those files count against no limit but the disk's.
    files.sort_indirect_by_key(|file| (!file.is_damaged, file.live_bytes * 1_024 / file.bytes.max(1)));
    let (mut victims, mut dead_bytes, mut copied_bytes, mut repaired_bytes) =
        (BTreeMap::new(), dead.bytes, 0, 0);
    let is_due = dead.bytes > dead.bytes_max;
    for file in files {
        let has_gain = file.live_bytes + VALUE_HEADER_BYTES as u64 + file.bytes / GAIN_SHARE < file.bytes;
        let is_worth_it =
            file.live_bytes <= file.bytes / 2 || has_gain && dead_bytes > dead.bytes_max / 3 * 2;
        let is_within_round =
            copied_bytes == 0 || copied_bytes + file.live_bytes <= dead.data_bytes / COPIED_SHARE;
        let needed_bytes = repaired_bytes + copied_bytes + file.live_bytes;
        let gets_id = dead.needs_ids && !file.has_id && needed_bytes <= room_bytes / 2;
        let is_chosen = is_within_round && (gets_id || is_due && is_worth_it);
        if needed_bytes <= room_bytes && (file.is_damaged || is_chosen) {
            victims.insert(file.number, file.live_bytes);
            *(if file.is_damaged { &mut repaired_bytes } else { &mut copied_bytes }) += file.live_bytes;
            dead_bytes = dead_bytes.saturating_sub(file.bytes.saturating_sub(file.live_bytes));
        }
    }
    victims
}

impl DutyCycle {
    fn new(is_urgent: bool) -> Self {
        Self { is_urgent, working_since: Instant::now() }
    }

    async fn rest(&mut self) {
        let rest = self.working_since.elapsed() * REST_FACTOR;
        if self.is_urgent || rest < REST_MIN {
            return tokio::task::yield_now().await;
        }
        sleep(rest).await;
        self.working_since = Instant::now();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The victims among files of 100 bytes with these live bytes; a negative number is a damaged file.
    fn victims(live: &[i64], room_bytes: u64) -> Vec<u32> {
        let file = |(number, live): (u32, &i64)| FileOccupancy {
            number,
            bytes: 100,
            live_bytes: live.unsigned_abs(),
            is_damaged: *live < 0,
            has_id: true,
        };
        let data_bytes: u64 = live.iter().map(|live| live.unsigned_abs()).sum();
        let bytes = 100 * live.len() as u64 - data_bytes;
        let dead = DeadSpace {
            bytes,
            bytes_max: data_bytes / DEAD_SHARE,
            data_bytes,
            has_damage: false,
            needs_ids: false,
        };
        choose_victims((0..).zip(live).map(file).collect(), dead, room_bytes).into_keys().collect()
    }

    /// The emptiest files go first, full ones never, and a round copies no more than its share or than the disk has room for.
    #[test]
    fn the_emptiest_files_are_reclaimed() {
        assert_eq!(victims(&[100, 10, 90, 0, 40, 100], 1_000), [1, 3, 4]);
        assert_eq!(victims(&[100, 10, 90, 0, 40, 100], 10), [1, 3]);
        assert_eq!(victims(&[100, 10, 90, 0, 40, 100], 0), [3]);
        assert_eq!(victims(&[60; 8], 1_000), [0, 1]);
        assert_eq!(victims(&[60], 1_000), [0], "one file may exceed the share");
        assert!(victims(&[100, 100, 40], 1_000).is_empty(), "the bound holds");
    }

    /// A damaged file is replaced however full it is, and keeps no other from being reclaimed.
    #[test]
    fn damaged_files_are_always_replaced() {
        assert_eq!(victims(&[100, -100, 40], 1_000), [1]);
        assert_eq!(victims(&[-100, 10, 10, 100], 1_000), [0, 1, 2]);
    }
}
