//! Incremental copies of a machine or of one shard, made while commands are still applied.
//!
//! Tracks, for each running copy, the progress of the first pass and the records that changed behind it. The state is an
//! ordered set of positions: for each shard its state, its keys by space, its sessions, then its tail (the events, and so
//! the revision). The first pass emits them in order. A change ahead of it needs no tracking; a change behind it marks the
//! position dirty, and repeated sweeps emit dirty positions until none is left. The time and the known spaces are emitted at
//! the start of every step in which they have changed.
//!
//! A dirty position records whether the loader has its record. If the loader does not and the record is deleted, the
//! position is dropped. A copy's memory is therefore bounded by the keys (not values) and sessions that exist or existed
//! when emitted, regardless of churn. Events need no dirty positions: a copy tracks the last emitted revision per shard. Nor
//! does a cleared shard: one record, emitted before anything else of that shard, tells the loader to clear it too.
//!
//! Every replica tracks the changes of an exported shard from the same log index on, whether or not it serves the copy. A
//! replica that takes over emits everything beyond the loader's position, and the tracked changes before it. It cannot know
//! which of those the loader has, so it reports absent keys even if the loader never had them.
//!
//! A single-shard copy omits the shard's state, which belongs to the group, and has the time in every chunk, because the
//! destination has a different clock. It ends when its shard is cleared. A backup copy covers all shards, without sessions
//! and events.

mod continuous;

use super::allocation::{block_bytes, btree_bytes};
use super::bounds::{KEY_BYTES_MAX, VALUE_BYTES_MAX};
use super::chunk::{
    ChunkWriter, MachineStateRecord, RECORD_OVERHEAD_BYTES, SYSTEM_RECORDS_VERSION, whole_chunk,
};
use super::index::IndexEntry;
use super::resume_point::CopyResumePoint;
use super::session::ClientSession;
use super::shard::Shard;
use super::usage::StoreUsage;
use super::value::StoredValue;
use proto::{ClientSessionId, Epoch, GroupKnownSpaces, Revision, SPACES_MAX, ShardCopyId, ShardId, SpaceId};
use raftstore_machine::{MachineCopyId, PartialChunk, SnapshotChunk};
use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;
use std::sync::{Mutex, MutexGuard, PoisonError};

type Shards = BTreeMap<ShardId, Shard>;

/// After the first pass, the sizes of dirty records are summed exactly up to this many bytes; beyond it the remainder is an
/// estimate above this. It equals what raftstore copies under one hold of its lock, and is no larger because every step
/// looks up all these records.
const EXACT_BYTES_MAX: u64 = raftstore_machine::COPY_LAST_BYTES;

/// The longest key with the longest value must fit into one chunk: a rejected copy stops every replica.
const _: () = assert!(
    KEY_BYTES_MAX + VALUE_BYTES_MAX + SPACES_BYTES_MAX + 4 * RECORD_OVERHEAD_BYTES
        <= raftstore_machine::PIECE_BYTES_MAX
);

/// The largest encoded size of the list of known spaces.
const SPACES_BYTES_MAX: usize = 5 * SPACES_MAX;

/// The approximate memory limit for the positions that changed since a shard was exported. A takeover clones them at once,
/// in milliseconds. Beyond the limit the copy restarts instead.
pub const EXPORT_BYTES_MAX: usize = 8 << 20;

/// The memory of a changed position in addition to its key, in bytes.
const POSITION_BYTES: usize = 64;

/// A part of a shard's state, in the order of a copy.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum CopyPositionInShard<'a> {
    State,
    Key(SpaceId, Cow<'a, [u8]>),
    Session(ClientSessionId),
    Tail,
}

impl CopyPositionInShard<'_> {
    /// Once it is owned.
    fn allocated_bytes(&self) -> usize {
        if let Self::Key(_, key) = self { block_bytes(key.len()) } else { 0 }
    }

    fn into_owned(self) -> CopyPositionInShard<'static> {
        match self {
            CopyPositionInShard::State => CopyPositionInShard::State,
            CopyPositionInShard::Key(space, key) => {
                CopyPositionInShard::Key(space, Cow::Owned(key.into_owned()))
            }
            CopyPositionInShard::Session(client) => CopyPositionInShard::Session(client),
            CopyPositionInShard::Tail => CopyPositionInShard::Tail,
        }
    }
}

/// Where a record belongs in the order of a copy.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct CopyPosition<'a> {
    shard: ShardId,
    part: CopyPositionInShard<'a>,
}

/// The dirty parts of one shard, never empty. `true` if the loader has a record there; `false` only if the record exists.
pub(super) type DirtyPositions = BTreeMap<CopyPositionInShard<'static>, bool>;

fn allocated_key_bytes(positions: &DirtyPositions) -> usize {
    positions.keys().map(CopyPositionInShard::allocated_bytes).sum()
}

/// The running copies. The caller that begins them bounds their number.
#[derive(Debug, Default)]
pub(super) struct CopyTracker {
    /// The number of whole-machine copies ever begun; ids are never reused.
    begun: u64,
    running: BTreeMap<MachineCopyId, IncrementalCopyState>,
    /// Single-shard copies. Their steps change only the copy, so they work through shared references.
    shard_copies: Mutex<BTreeMap<ShardCopyId, IncrementalCopyState>>,
    /// The changes in each shard since it was exported. Not replicated: a replica that was restored from a snapshot since
    /// then has none.
    exports: Mutex<BTreeMap<ShardId, ChangesSinceExport>>,
    room: Mutex<ShardCopyMemoryBudget>,
}

/// How far the changed keys of all copies may grow until the node next measures its memory.
#[derive(Debug, Default)]
struct ShardCopyMemoryBudget {
    /// `None` without a limit.
    bytes_max: Option<usize>,
    taken_bytes: usize,
    was_exceeded: bool,
}

/// What changed in a shard since it was exported.
#[derive(Debug)]
struct ChangesSinceExport {
    epoch: Epoch,
    copy: ShardCopyId,
    /// Like the dirty positions of a copy that has emitted everything, without the tail.
    positions: DirtyPositions,
    /// Their approximate size in bytes.
    bytes: usize,
}

impl ChangesSinceExport {
    /// The changed positions, for lookup with a borrowed key.
    fn changed_positions(&self) -> &BTreeMap<CopyPositionInShard<'_>, bool> {
        &self.positions
    }
}

impl CopyTracker {
    pub(super) fn begin_snapshot_copy(&mut self) -> MachineCopyId {
        self.begun += 1;
        let id = MachineCopyId(self.begun);
        self.running.insert(id, IncrementalCopyState::default());
        id
    }

    pub(super) fn end_snapshot_copy(&mut self, id: MachineCopyId) {
        self.running.remove(&id);
    }

    /// What the changed positions have allocated.
    pub(super) fn allocated_bytes(&self) -> usize {
        let exports = self.exports.lock().unwrap_or_else(PoisonError::into_inner);
        let mut bytes: usize = exports.values().map(|export| export.bytes).sum();
        drop(exports);
        for copy in self.running.values().chain(self.lock_shard_copies().values()) {
            bytes += copy.allocated_bytes();
        }
        bytes
    }

    pub(super) fn continuous_copy_bytes(&self) -> usize {
        self.lock_shard_copies()
            .values()
            .filter(|copy| copy.is_continuous)
            .map(IncrementalCopyState::allocated_bytes)
            .sum()
    }

    pub(super) fn abort_continuous_copies(&self) {
        self.lock_shard_copies().retain(|_, copy| !copy.is_continuous);
        self.room.lock().unwrap_or_else(PoisonError::into_inner).was_exceeded = true;
    }

    /// Returns whether the previous room was exceeded.
    pub(super) fn renew_room(&self, bytes: usize) -> bool {
        let mut room = self.room.lock().unwrap_or_else(PoisonError::into_inner);
        std::mem::replace(
            &mut *room,
            ShardCopyMemoryBudget { bytes_max: Some(bytes), ..ShardCopyMemoryBudget::default() },
        )
        .was_exceeded
    }

    /// Aborts all copies unless they have room for `bytes` more. They are freed at once: the running command may need their memory.
    fn charge_room(&mut self, bytes: usize) {
        let room = self.room.get_mut().unwrap_or_else(PoisonError::into_inner);
        let Some(bytes_max) = room.bytes_max else { return };
        room.taken_bytes = room.taken_bytes.saturating_add(bytes);
        if room.taken_bytes <= bytes_max {
            return;
        }
        // Exports go first: only a takeover needs them, and they never shrink.
        let exports = std::mem::take(self.exports.get_mut().unwrap_or_else(PoisonError::into_inner));
        let mut with_freed = bytes_max.saturating_add(exports.values().map(|export| export.bytes).sum());
        if room.taken_bytes > with_freed {
            // Continuous copies go next: they gather changes for minutes, and must not cost the group its snapshot.
            let copies = self.shard_copies.get_mut().unwrap_or_else(PoisonError::into_inner);
            for (_, copy) in copies.extract_if(.., |_, copy| copy.is_continuous) {
                with_freed = with_freed.saturating_add(copy.allocated_bytes());
                room.was_exceeded = true;
            }
        }
        room.bytes_max = Some(with_freed);
        if room.taken_bytes > with_freed {
            // The next copies may take what these had. The room that was left would abort them at once.
            let bytes_max = bytes_max.max(self.allocated_bytes());
            let room =
                ShardCopyMemoryBudget { bytes_max: Some(bytes_max), taken_bytes: 0, was_exceeded: true };
            *self = Self { begun: self.begun, room: Mutex::new(room), ..Self::default() };
        }
    }

    pub(super) fn has_snapshot_copy(&self, id: MachineCopyId) -> bool {
        self.running.contains_key(&id)
    }

    pub(super) fn has_no_copies(&mut self) -> bool {
        self.running.is_empty()
            && self.shard_copies.get_mut().unwrap_or_else(PoisonError::into_inner).is_empty()
    }

    pub(super) fn running_snapshot_copy(&mut self, id: MachineCopyId) -> &mut IncrementalCopyState {
        self.running.get_mut(&id).expect("only a running copy takes a step")
    }

    /// The copies of single shards.
    pub(super) fn lock_shard_copies(&self) -> MutexGuard<'_, BTreeMap<ShardCopyId, IncrementalCopyState>> {
        self.shard_copies.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Records a change, with whether its record existed before and whether it exists now.
    pub(super) fn record_change(
        &mut self,
        shard: ShardId,
        part: &CopyPositionInShard<'_>,
        existed: bool,
        exists: bool,
    ) {
        let of_shards = self.shard_copies.get_mut().unwrap_or_else(PoisonError::into_inner);
        let exports = self.exports.get_mut().unwrap_or_else(PoisonError::into_inner);
        // Called several times per write, usually with no copy running.
        if self.running.is_empty() && of_shards.is_empty() && exports.is_empty() {
            return;
        }
        let mut added = 0;
        for copy in self.running.values_mut().chain(of_shards.values_mut()) {
            let before = copy.dirty_key_bytes;
            copy.mark_part_changed(shard, part, existed, exists);
            added += usize::from(copy.dirty_key_bytes > before);
        }
        added += usize::from(self.track_export_change(shard, part));
        self.charge_room(added * (part.allocated_bytes() + POSITION_BYTES));
    }

    /// Tracks a change so that this replica can take over a copy. Too many changes end the tracking. Returns whether it is new.
    fn track_export_change(&mut self, shard: ShardId, part: &CopyPositionInShard<'_>) -> bool {
        let exports = self.exports.get_mut().unwrap_or_else(PoisonError::into_inner);
        let Some(export) = exports.get_mut(&shard) else { return false };
        if matches!(part, CopyPositionInShard::State | CopyPositionInShard::Tail)
            || export.changed_positions().contains_key(part)
        {
            return false;
        }
        let key_bytes = if let CopyPositionInShard::Key(_, key) = part { key.len() } else { 0 };
        export.bytes += key_bytes + POSITION_BYTES;
        export.positions.insert(part.clone().into_owned(), true);
        if export.bytes > EXPORT_BYTES_MAX {
            // Freed at once: it is bounded.
            exports.remove(&shard);
        }
        true
    }

    /// Starts tracking a shard's changes; returns the previously tracked positions.
    pub(super) fn start_tracking_changes(
        &mut self,
        shard: ShardId,
        epoch: Epoch,
        copy: ShardCopyId,
    ) -> Option<DirtyPositions> {
        let exports = self.exports.get_mut().unwrap_or_else(PoisonError::into_inner);
        // Two steps in one log entry: the earlier one has tracked more.
        if exports.get(&shard).is_some_and(|export| export.copy == copy) {
            return None;
        }
        let export = ChangesSinceExport { epoch, copy, positions: DirtyPositions::new(), bytes: 0 };
        exports.insert(shard, export).map(|export| export.positions)
    }

    /// Stops tracking a shard for moves up to `epoch`; returns the tracked positions.
    pub(super) fn end_export(&self, shard: ShardId, epoch: Epoch) -> Option<DirtyPositions> {
        let mut exports = self.exports.lock().unwrap_or_else(PoisonError::into_inner);
        let ended = exports.get(&shard).is_some_and(|export| export.epoch <= epoch);
        if ended { exports.remove(&shard).map(|export| export.positions) } else { None }
    }

    /// The exported shards with their move epochs and copy tokens.
    pub(super) fn exported_shards(&self) -> Vec<(ShardId, Epoch, ShardCopyId)> {
        let exports = self.exports.lock().unwrap_or_else(PoisonError::into_inner);
        exports.iter().map(|(shard, export)| (*shard, export.epoch, export.copy)).collect()
    }

    /// Creates a copy that resumes at the loader's position, if all changes since its start were tracked.
    pub(super) fn resume_copy(
        &self,
        shard: ShardId,
        copy: ShardCopyId,
        held: &CopyResumePoint,
    ) -> Option<IncrementalCopyState> {
        let exports = self.exports.lock().unwrap_or_else(PoisonError::into_inner);
        let export = exports.get(&shard).filter(|export| export.copy == copy)?;
        let last = match (&held.session, &held.key) {
            (Some(client), _) => Some(CopyPositionInShard::Session(*client)),
            (None, Some(key)) => Some(CopyPositionInShard::Key(held.space, Cow::Owned(key.clone()))),
            (None, None) => None,
        };
        let mut resumed = IncrementalCopyState::for_shard(shard);
        if let Some(last) = last {
            let places: DirtyPositions =
                export.positions.range(..=last.clone()).map(|(part, held)| (part.clone(), *held)).collect();
            if !places.is_empty() {
                resumed.dirty_key_bytes = allocated_key_bytes(&places);
                resumed.dirty.insert(shard, places);
            }
            resumed.reach = FirstPassProgress::UpTo(CopyPosition { shard, part: last });
        }
        resumed.reached_bytes = held.bytes;
        resumed.resumed = true;
        resumed.events.insert(shard, held.revision);
        Some(resumed)
    }

    /// Records that a shard was cleared; returns the obsolete dirty sets, which may be slow to free.
    pub(super) fn record_shard_cleared(&mut self, shard: ShardId) -> Vec<DirtyPositions> {
        let of_shards = self.shard_copies.get_mut().unwrap_or_else(PoisonError::into_inner);
        let ended = of_shards.extract_if(.., |_, copy| copy.only == Some(shard));
        let mut places: Vec<DirtyPositions> = ended.flat_map(|(_, copy)| copy.dirty.into_values()).collect();
        let of_all = of_shards.values_mut().filter(|copy| copy.only.is_none());
        places.extend(
            self.running.values_mut().chain(of_all).filter_map(|copy| copy.schedule_cleared_record(shard)),
        );
        let exports = self.exports.get_mut().unwrap_or_else(PoisonError::into_inner);
        places.extend(exports.remove(&shard).map(|export| export.positions));
        places
    }
}

/// A chunk of a copy, and about how many bytes remain; see [`SnapshotChunk`].
#[derive(Debug)]
pub struct CopyStep {
    /// The chunk, without what is only on disk.
    pub chunk: PartialChunk,
    /// About how many bytes follow it.
    pub remaining: u64,
}

impl CopyStep {
    /// # Panics
    /// If the chunk has gaps.
    pub(super) fn into_whole_chunk(self) -> SnapshotChunk {
        SnapshotChunk { bytes: whole_chunk(self.chunk), remaining: self.remaining }
    }
}

/// How far the first pass has come.
#[derive(Debug, Default)]
enum FirstPassProgress {
    #[default]
    Nothing,
    /// All positions up to this one, inclusive.
    UpTo(CopyPosition<'static>),
    Everything,
}

/// The machine's state outside its shards.
#[derive(Clone, Copy)]
pub(super) struct MachineMetadata<'a> {
    pub(super) time_ms: u64,
    pub(super) spaces: &'a GroupKnownSpaces,
}

#[derive(Debug, Default)]
pub(super) struct IncrementalCopyState {
    /// The one shard that is copied; `None` for the whole machine.
    only: Option<ShardId>,
    /// Whether sessions, events and the signing key are left out, as in a backup.
    keys_only: bool,
    /// Whether it is a backup copy whose loader forgets what it has stored; see [`continuous`].
    is_continuous: bool,
    reach: FirstPassProgress,
    /// The bytes that the first pass has emitted for its current shard.
    reached_bytes: u64,
    /// Shards that were cleared after part of them was emitted, and whose `Cleared` record is still pending.
    cleared: BTreeSet<ShardId>,
    /// Positions that changed since they were emitted; none is ahead of `reach`.
    dirty: BTreeMap<ShardId, DirtyPositions>,
    /// What their keys have allocated.
    dirty_key_bytes: usize,
    /// The current sweep's position, so that a hot record is not emitted again before the others.
    swept: Option<CopyPosition<'static>>,
    /// The last emitted revision of each shard's events.
    events: BTreeMap<ShardId, Revision>,
    /// The last emitted time.
    time_ms: Option<u64>,
    /// The last emitted list of spaces.
    spaces: GroupKnownSpaces,
    /// Whether another replica began the copy, in which case a dirty position does not tell what the loader has.
    resumed: bool,
    /// Whether the chunks refer to value files, so that values in them need no copying.
    refers_to_files: bool,
}

impl IncrementalCopyState {
    /// A copy of one shard.
    pub(super) fn for_shard(shard: ShardId) -> Self {
        Self { only: Some(shard), ..Self::default() }
    }

    /// A copy of the keys of all shards, with the shards' states and revisions.
    pub(super) fn for_backup() -> Self {
        Self { keys_only: true, ..Self::default() }
    }

    /// What its dirty positions have allocated.
    fn allocated_bytes(&self) -> usize {
        self.dirty_key_bytes
            + btree_bytes::<CopyPositionInShard<'_>>(self.dirty.values().map(BTreeMap::len).sum())
    }

    /// The one shard that is copied.
    pub(super) fn only_copied_shard(&self) -> Option<ShardId> {
        self.only
    }

    /// Whether the first pass is past this position.
    fn first_pass_is_past(&self, shard: ShardId, part: &CopyPositionInShard<'_>) -> bool {
        match &self.reach {
            FirstPassProgress::Nothing => false,
            FirstPassProgress::UpTo(reach) => (shard, part) <= (reach.shard, &reach.part),
            FirstPassProgress::Everything => true,
        }
    }

    fn mark_part_changed(
        &mut self,
        shard: ShardId,
        part: &CopyPositionInShard<'_>,
        existed: bool,
        exists: bool,
    ) {
        if self.only.is_some_and(|only| only != shard || *part == CopyPositionInShard::State)
            || (self.keys_only && matches!(part, CopyPositionInShard::Session(_)))
            || self.ignores_record(part)
            || !self.first_pass_is_past(shard, part)
        {
            return;
        }
        let dirty: Option<&BTreeMap<CopyPositionInShard<'_>, bool>> = self.dirty.get(&shard);
        let marked = dirty.and_then(|dirty| match part {
            // Every write marks the tail, which sorts last, and so needs no search among the keys.
            CopyPositionInShard::Tail => dirty
                .last_key_value()
                .filter(|(last, _)| matches!(last, CopyPositionInShard::Tail))
                .map(|(_, held)| held),
            _ => dirty.get(part),
        });
        match marked {
            // Behind the first pass and clean: the loader has exactly the record from before the change.
            None => {
                if existed || exists {
                    self.dirty_key_bytes += part.allocated_bytes();
                    self.dirty.entry(shard).or_default().insert(part.clone().into_owned(), existed);
                }
            }
            Some(true) => (),
            Some(false) => {
                // Otherwise a sweep could emit the removal of a record that the loader lacks, which it rejects.
                debug_assert!(existed, "a copy has heard of every removal: {part:?} of {shard}");
                if !exists {
                    self.mark_clean(shard, &part.clone().into_owned());
                }
            }
        }
    }

    /// Marks a position clean.
    fn mark_clean(&mut self, shard: ShardId, part: &CopyPositionInShard<'static>) {
        if let Some(dirty) = self.dirty.get_mut(&shard) {
            self.dirty_key_bytes -= dirty.remove(part).map_or(0, |_| part.allocated_bytes());
            if dirty.is_empty() {
                self.dirty.remove(&shard);
            }
        }
    }

    /// Schedules a `Cleared` record for a shard; returns its dirty positions.
    fn schedule_cleared_record(&mut self, shard: ShardId) -> Option<DirtyPositions> {
        if !self.first_pass_is_past(shard, &CopyPositionInShard::State) {
            return None;
        }
        if matches!(&self.reach, FirstPassProgress::UpTo(reach) if reach.shard == shard) {
            self.reached_bytes = 0;
        }
        let places = self.dirty.remove(&shard);
        self.dirty_key_bytes -= places.as_ref().map_or(0, allocated_key_bytes);
        let is_new =
            places.as_ref().is_some_and(|places| places.get(&CopyPositionInShard::State) == Some(&false));
        if !is_new {
            self.cleared.insert(shard);
        }
        self.events.remove(&shard);
        self.mark_part_changed(shard, &CopyPositionInShard::State, !is_new, true);
        self.mark_part_changed(shard, &CopyPositionInShard::Tail, !is_new, true);
        places
    }

    pub(super) fn next_chunk(
        &mut self,
        now: MachineMetadata<'_>,
        shards: &Shards,
        bytes_max: usize,
    ) -> CopyStep {
        let mut piece = ChunkWriter::new(bytes_max);
        let remaining = self.fill_chunk(now, shards, &mut piece);
        // The time does not belong to any shard.
        let is_empty = self.only.is_some() && !piece.has_records();
        CopyStep {
            chunk: if is_empty { PartialChunk::default() } else { piece.into_partial_chunk() },
            remaining,
        }
    }

    /// Emits the next records; returns about how many bytes remain.
    pub(super) fn fill_chunk(
        &mut self,
        now: MachineMetadata<'_>,
        shards: &Shards,
        piece: &mut ChunkWriter<'_>,
    ) -> u64 {
        let MachineMetadata { time_ms, spaces } = now;
        self.refers_to_files = piece.refers_to_files();
        if self.time_ms != Some(time_ms) || self.only.is_some() {
            piece.push_time(time_ms);
            self.time_ms = Some(time_ms);
        }
        // The destination of a single shard learns of spaces from its own leader.
        if self.only.is_none() && self.spaces != *spaces {
            piece.push_spaces(spaces);
            self.spaces.clone_from(spaces);
        }
        if self.emit_cleared_shards(piece) && self.continue_first_pass(shards, piece) {
            self.emit_dirty_records(shards, piece);
        }
        let remaining = self.remaining_bytes(shards);
        // A destination activates at 0, so a write that marked nothing dirty would be lost.
        debug_assert!(
            remaining > 0 || self.has_emitted_all_revisions(shards),
            "a copy with nothing left has reached the revision of each of its shards"
        );
        remaining
    }

    fn has_emitted_all_revisions(&self, shards: &Shards) -> bool {
        let (first, last) = self.copied_shard_bounds();
        shards.range(first..=last).all(|(id, shard)| {
            self.events.get(id).copied().unwrap_or_default() >= shard.events.shard_revision()
        })
    }

    /// Emits the pending `Cleared` records; returns whether all fit.
    fn emit_cleared_shards(&mut self, piece: &mut ChunkWriter<'_>) -> bool {
        while let Some(&shard) = self.cleared.first() {
            if !piece.has_capacity(0) {
                return false;
            }
            piece.push_record(&MachineStateRecord::Cleared { shard });
            self.cleared.remove(&shard);
        }
        true
    }

    /// The first and the last shard that are copied.
    fn copied_shard_bounds(&self) -> (ShardId, ShardId) {
        (self.only.unwrap_or(ShardId(0)), self.only.unwrap_or(ShardId(u32::MAX)))
    }

    /// Continues the first pass until the chunk is full; returns whether the pass is complete.
    fn continue_first_pass(&mut self, shards: &Shards, piece: &mut ChunkWriter<'_>) -> bool {
        let (least, last) = self.copied_shard_bounds();
        let first = match &self.reach {
            FirstPassProgress::Nothing => least,
            FirstPassProgress::UpTo(place) => place.shard,
            FirstPassProgress::Everything => return true,
        };
        for (&id, shard) in shards.range(first..=last) {
            let before = piece.len_bytes();
            let done = self.emit_rest_of_shard(id, shard, piece);
            self.reached_bytes += (piece.len_bytes() - before) as u64;
            if !done {
                return false;
            }
            self.reached_bytes = 0;
        }
        self.reach = FirstPassProgress::Everything;
        true
    }

    /// Emits the rest of shard `id`; returns whether it is complete.
    fn emit_rest_of_shard(&mut self, id: ShardId, shard: &Shard, piece: &mut ChunkWriter<'_>) -> bool {
        let reached = match &self.reach {
            FirstPassProgress::UpTo(place) if place.shard == id => Some(&place.part),
            _ => None,
        };
        let (keys, sessions) = match reached {
            None | Some(CopyPositionInShard::State) => {
                (Some((SpaceId::DEFAULT, Bound::Unbounded)), Bound::Unbounded)
            }
            Some(CopyPositionInShard::Key(space, key)) => {
                (Some((*space, Bound::Excluded(key.to_vec()))), Bound::Unbounded)
            }
            Some(CopyPositionInShard::Session(client)) => (None, Bound::Excluded(*client)),
            Some(CopyPositionInShard::Tail) => return true,
        };
        if reached.is_none() && self.only.is_none() {
            if !piece.has_capacity(0) {
                return false;
            }
            piece.push_record(&MachineStateRecord::State { shard: id, state: shard.state });
            self.advance_first_pass(id, Some(CopyPositionInShard::State));
        }
        if let Some((space, from)) = keys {
            let from = from.as_ref().map(Vec::as_slice);
            let (last, done) = emit_keys(id, shard, (space, from), piece, self.keys_only);
            self.advance_first_pass(
                id,
                last.map(|(space, key)| CopyPositionInShard::Key(space, Cow::Owned(key.to_vec()))),
            );
            if !done {
                return false;
            }
        }
        let (last, done) = match self.keys_only {
            true => (None, true),
            false => emit_sessions(id, shard, (sessions, Bound::Unbounded), piece),
        };
        self.advance_first_pass(id, last.map(CopyPositionInShard::Session));
        if !done || !self.emit_events_and_tail(id, shard, piece) {
            return false;
        }
        self.advance_first_pass(id, Some(CopyPositionInShard::Tail));
        true
    }

    fn advance_first_pass(&mut self, shard: ShardId, part: Option<CopyPositionInShard<'static>>) {
        if let Some(part) = part {
            // Changes ahead of the pass are not tracked, so the loader must have nothing there.
            debug_assert!(!self.first_pass_is_past(shard, &part), "the first pass only advances");
            self.reach = FirstPassProgress::UpTo(CopyPosition { shard, part });
        }
    }

    /// Emits the shard's new events, then its tail record; returns whether all fit.
    fn emit_events_and_tail(&mut self, id: ShardId, shard: &Shard, piece: &mut ChunkWriter<'_>) -> bool {
        let handed = self.events.entry(id).or_default();
        if self.keys_only {
            *handed = shard.events.shard_revision();
        }
        for event in shard.events.window_events_after(*handed) {
            if !piece.has_capacity(event.key.len()) {
                return false;
            }
            let (revision, change, key) = (event.revision, event.change, event.key);
            piece.push_key(event.space, &MachineStateRecord::Event { shard: id, revision, change, key });
            *handed = revision;
        }
        if !piece.has_capacity(0) {
            return false;
        }
        let (floor, revision) = (shard.events.window_floor(), shard.events.shard_revision());
        piece.push_record(&MachineStateRecord::Tail { shard: id, floor, revision });
        if self.is_continuous {
            Self::emit_usage(id, shard, piece);
        }
        true
    }

    /// Emits dirty positions in turn until none is left or the chunk is full.
    fn emit_dirty_records(&mut self, shards: &Shards, piece: &mut ChunkWriter<'_>) {
        while let Some(place) = self.next_dirty() {
            if !self.emit_dirty_record(&place, shards, piece) {
                return;
            }
            self.mark_clean(place.shard, &place.part);
            self.swept = Some(place);
        }
        self.swept = None;
    }

    /// The first dirty position after the last swept one, wrapping around. In a shard that the loader does not know, the
    /// state comes first and no position has been swept yet.
    fn next_dirty(&self) -> Option<CopyPosition<'static>> {
        let ahead = self.swept.as_ref().and_then(|swept| {
            let rest = self.dirty.get(&swept.shard);
            let rest =
                rest.and_then(|rest| rest.range((Bound::Excluded(&swept.part), Bound::Unbounded)).next());
            let of = |shard: ShardId, part: &CopyPositionInShard<'static>| CopyPosition {
                shard,
                part: part.clone(),
            };
            rest.map(|(part, _)| of(swept.shard, part)).or_else(|| {
                let mut beyond = self.dirty.range((Bound::Excluded(swept.shard), Bound::Unbounded));
                beyond.find_map(|(&shard, dirty)| dirty.keys().next().map(|part| of(shard, part)))
            })
        });
        ahead.or_else(|| {
            let (&shard, dirty) = self.dirty.first_key_value()?;
            dirty.keys().next().map(|part| CopyPosition { shard, part: part.clone() })
        })
    }

    /// Emits the current record at `place`; returns whether it fit.
    fn emit_dirty_record(
        &mut self,
        place: &CopyPosition<'static>,
        shards: &Shards,
        piece: &mut ChunkWriter<'_>,
    ) -> bool {
        let id = place.shard;
        let shard = shards.get(&id).expect("only places of present shards are marked");
        let record = match &place.part {
            CopyPositionInShard::State => MachineStateRecord::State { shard: id, state: shard.state },
            CopyPositionInShard::Tail => return self.emit_events_and_tail(id, shard, piece),
            CopyPositionInShard::Key(space, key) if self.is_continuous => {
                return self.emit_self_contained_change((id, shard), (*space, &key[..]), piece);
            }
            CopyPositionInShard::Key(space, key) => {
                let entry = shard.keys_in_space(*space).and_then(|keys| keys.get(key));
                let entry = entry.filter(|_| !(self.keys_only && is_kept_from_backups(key)));
                let value_bytes = entry.map_or(0, |entry| copied_bytes(&entry.value, self.refers_to_files));
                let fits = piece.has_capacity(key.len() + value_bytes);
                match entry {
                    _ if !fits => {}
                    Some(entry) => piece.push_entry((id, *space, key), entry),
                    None if self.resumed => {
                        piece.push_key(*space, &MachineStateRecord::KeyAbsent { shard: id, key })
                    }
                    None => piece.push_key(*space, &MachineStateRecord::KeyGone { shard: id, key }),
                }
                return fits;
            }
            CopyPositionInShard::Session(client) => match shard.sessions.get(client) {
                Some(_) => {
                    let only = Bound::Included(*client);
                    return emit_sessions(id, shard, (only, only), piece).1;
                }
                None => MachineStateRecord::SessionGone { shard: id, client: *client },
            },
        };
        let fits = piece.has_capacity(0);
        if fits {
            piece.push_record(&record);
        }
        fits
    }

    /// The approximate bytes left to emit; 0 if and only if nothing is left. After the first pass it never understates a
    /// remainder of at most [`EXACT_BYTES_MAX`].
    fn remaining_bytes(&self, shards: &Shards) -> u64 {
        let (least, last) = self.copied_shard_bounds();
        let again = self.dirty_bytes(shards) + (self.cleared.len() * RECORD_OVERHEAD_BYTES) as u64;
        let ahead = match &self.reach {
            FirstPassProgress::Nothing => Bound::Included(least),
            FirstPassProgress::UpTo(CopyPosition { shard, part: CopyPositionInShard::Tail }) => {
                Bound::Excluded(*shard)
            }
            FirstPassProgress::UpTo(CopyPosition { shard, .. }) => Bound::Included(*shard),
            FirstPassProgress::Everything => return again,
        };
        let ahead = shards.range((ahead, Bound::Included(last)));
        let bytes = |shard: &Shard| match self.refers_to_files {
            true => shard.usage.estimated_bytes_beside_files(shard.values),
            false => shard.usage.estimated_snapshot_bytes(),
        };
        let ahead: u64 = ahead.map(|(_, shard)| bytes(shard)).sum();
        (ahead.saturating_sub(self.reached_bytes) + again).max(1)
    }

    /// The size of the dirty records, summed exactly while they are few and the first pass is complete. The average record
    /// size would mislead if a few large records are rewritten constantly.
    fn dirty_bytes(&self, shards: &Shards) -> u64 {
        let count: usize = self.dirty.values().map(BTreeMap::len).sum();
        let mut bytes = (RECORD_OVERHEAD_BYTES * count) as u64;
        let mut places = self.dirty.iter().flat_map(|(&id, dirty)| dirty.keys().map(move |part| (id, part)));
        while bytes <= EXACT_BYTES_MAX && matches!(self.reach, FirstPassProgress::Everything) {
            let Some((id, part)) = places.next() else { return bytes };
            bytes += self.dirty_position_bytes(id, part, shards);
        }
        let mut total = StoreUsage::default();
        shards.values().for_each(|shard| total.replace_part_usage(StoreUsage::default(), shard.usage));
        bytes.max(total.estimated_bytes_per_record() * count as u64)
    }

    /// The size of a dirty position's records, without the overhead of one record.
    fn dirty_position_bytes(&self, id: ShardId, part: &CopyPositionInShard<'_>, shards: &Shards) -> u64 {
        let shard = shards.get(&id).expect("only places of present shards are marked");
        match part {
            CopyPositionInShard::State => 0,
            CopyPositionInShard::Key(space, key) => {
                let entry = shard.keys_in_space(*space).and_then(|keys| keys.get(key));
                let value = entry.map_or(0, |entry| copied_bytes(&entry.value, self.refers_to_files));
                (key.len() + value) as u64
            }
            CopyPositionInShard::Session(client) => {
                shard.sessions.get(client).map_or(0, ClientSession::encoded_replies_bytes_max)
            }
            CopyPositionInShard::Tail if self.keys_only => 0,
            CopyPositionInShard::Tail => {
                let handed = self.events.get(&id).copied().unwrap_or_default();
                let events = shard.events.window_events_after(handed);
                events.map(|event| (event.key.len() + RECORD_OVERHEAD_BYTES) as u64).sum()
            }
        }
    }
}

/// Emits keys in order from a position; returns the last one emitted and whether none is left.
fn emit_keys<'a>(
    id: ShardId,
    shard: &'a Shard,
    (first, from): (SpaceId, Bound<&[u8]>),
    piece: &mut ChunkWriter<'_>,
    is_backup: bool,
) -> (Option<(SpaceId, &'a [u8])>, bool) {
    let mut last = None;
    for (space, keys) in shard.key_maps_from_space(first) {
        let from = if space == first { from } else { Bound::Unbounded };
        for IndexEntry { key, entry, .. } in keys.keys_from(from) {
            if !piece.has_capacity(key.len() + copied_bytes(&entry.value, piece.refers_to_files())) {
                return (last, false);
            }
            if !(is_backup && is_kept_from_backups(key)) {
                piece.push_entry((id, space, key), entry);
            }
            last = Some((space, key));
        }
    }
    (last, true)
}

/// Whether a key must not leave the nodes: with the signing key, the digests in a backup would yield every S3 key.
fn is_kept_from_backups(key: &[u8]) -> bool {
    key == proto::SIGNING_KEY_NAME
}

/// Emits sessions in order; returns the last one emitted and whether none is left.
fn emit_sessions(
    id: ShardId,
    shard: &Shard,
    bounds: (Bound<ClientSessionId>, Bound<ClientSessionId>),
    piece: &mut ChunkWriter<'_>,
) -> (Option<ClientSessionId>, bool) {
    let mut last = None;
    for (&client, session) in shard.sessions.range(bounds) {
        let answers = session.encode_cached_replies();
        if !piece.has_capacity(answers.len()) {
            return (last, false);
        }
        let (lowest, active_s) = (session.lowest_open_sequence(), session.last_active_s());
        if !session.has_only_plain_writes() {
            piece.raise_format_version(SYSTEM_RECORDS_VERSION);
        }
        piece.push_record(&MachineStateRecord::Session {
            shard: id,
            client,
            lowest,
            active_s,
            answers: &answers,
        });
        last = Some(client);
    }
    (last, true)
}

/// How much of a value a copy writes.
fn copied_bytes(value: &StoredValue, refers_to_files: bool) -> usize {
    if refers_to_files { value.written_parts().1.len() } else { value.len() }
}
