//! Adapts a state machine to openraft: applies entries in order, copies snapshots while it keeps running, and replaces it
//! with received snapshots.
//!
//! Owns the machine and its last applied log id. Relies on entries being committed when they arrive here. Must never hold
//! the machine's lock across an await: readers and the next entry wait for it. Must never hold two machines: a
//! snapshot is loaded after the machine that it replaces is freed, and readers are told that there is none meanwhile.

pub(crate) mod adapter;
pub(crate) mod builder;

use crate::codec::ENTRY_OVERHEAD;
use crate::consensus::commands;
use crate::consensus::replicated_time::ReplicatedClock;
use crate::locks::{lock_mutex, read_lock, write_lock};
use crate::storage::manifest::SnapshotManifest;
use crate::storage::snapshot::SnapshotHandle;
use crate::types::{EntryReplies, LogId, Payload, SnapshotMeta, StoredMembership};
use crate::values::file::ValueFiles;
use crate::values::file_set::ValueFileSet;
use crate::values::replica::ReplicaValues;
use crate::verification::state::VerificationState;
use bytes::Bytes;
use futures_util::future::join;
use proto::{FormatLevel, GroupId};
use raftstore_machine::{ApplyContext, LoadError, Machine, SnapshotChunkCodec, TieredMachine, ValueUsage};
use std::any::Any;
use std::io;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, RwLock, RwLockReadGuard, RwLockWriteGuard};
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::Instant;

/// Creates an empty machine; called at startup and for each installed snapshot.
pub(crate) type MachineFactory = Box<dyn Fn() -> Box<dyn Machine> + Send + Sync>;

/// About what a machine's state takes, in bytes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct StateSize {
    /// Without the values that can leave.
    pub(crate) memory_bytes: u64,
    /// As a snapshot with all its values.
    pub(crate) disk_bytes: u64,
}

/// What a snapshot takes once it is loaded, by both measures: the level may rise after it was made.
#[derive(Clone, Copy, Debug, Default)]
struct SnapshotMemory {
    estimated_bytes: u64,
    /// See [`FormatLevel::COUNTED_MEMORY`].
    counted_bytes: u64,
}

impl SnapshotMemory {
    fn at_least(self, bytes: u64) -> Self {
        Self {
            estimated_bytes: self.estimated_bytes.max(bytes),
            counted_bytes: self.counted_bytes.max(bytes),
        }
    }
}

struct StateMachineState {
    /// Empty while a snapshot is loaded.
    machine: Box<dyn Machine>,
    /// The last entry whose commands the machine holds; goes only forward.
    applied: Option<LogId>,
    /// The last membership among the applied entries.
    membership: StoredMembership,
}

/// A machine shared by the task that applies entries, the one that copies it, and every reader.
pub(crate) struct SharedStateMachine {
    group: GroupId,
    factory: MachineFactory,
    time: Arc<ReplicatedClock>,
    state: RwLock<StateMachineState>,
    pub(crate) values: ReplicaValues,
    pub(crate) verification: VerificationState,
    /// `None` unless the machine is tiered.
    pub(crate) chunk_codec: Option<SnapshotChunkCodec>,
    /// Whether the machine was freed for a snapshot. Changes only under the write lock; stays set if the load fails.
    is_loading: AtomicBool,
    /// The memory and the disk space of the current snapshot; an estimate while that is loaded.
    snapshot_size: Mutex<(SnapshotMemory, u64)>,
    /// The part of that which is in its own tables.
    snapshot_table_bytes: AtomicU64,
    /// The index up to which the machine may be read; 0 before the first entry. Follows `state.applied`.
    watch_applied_index: watch::Sender<u64>,
    /// Entries and their bytes applied since this replica started.
    applied_entries: AtomicU64,
    applied_bytes: AtomicU64,
    /// How many of these bytes the last snapshot covers, whether built or installed.
    covered_bytes: AtomicU64,
    /// How many snapshots were installed since this replica started.
    installed_snapshots: AtomicU64,
}

impl SharedStateMachine {
    pub(crate) fn new(
        group: GroupId,
        factory: MachineFactory,
        time: Arc<ReplicatedClock>,
        values: ReplicaValues,
    ) -> Arc<Self> {
        let state =
            StateMachineState { machine: factory(), applied: None, membership: StoredMembership::default() };
        Arc::new(Self {
            group,
            factory,
            time,
            values,
            verification: VerificationState::default(),
            chunk_codec: state.machine.tiered().map(TieredMachine::chunk_codec),
            state: RwLock::new(state),
            is_loading: AtomicBool::new(false),
            snapshot_size: Mutex::default(),
            snapshot_table_bytes: AtomicU64::new(0),
            watch_applied_index: watch::Sender::new(0),
            applied_entries: AtomicU64::new(0),
            applied_bytes: AtomicU64::new(0),
            covered_bytes: AtomicU64::new(0),
            installed_snapshots: AtomicU64::new(0),
        })
    }

    /// The time that an entry proposed now would carry.
    pub(crate) fn next_entry_time_ms(&self) -> u64 {
        self.time.now_ms()
    }

    /// The command that advances the machine's time, if that is `lag_max` behind and the machine needs it.
    pub(crate) fn time_advance_command(&self, lag_max: Duration) -> Option<Bytes> {
        let now_ms = u128::from(self.next_entry_time_ms());
        let state = self.lock_read();
        let is_behind = now_ms >= u128::from(state.machine.time_ms()) + lag_max.as_millis();
        if is_behind { state.machine.advance_time_command() } else { None }
    }

    /// Reads the machine's current state; `read` also learns whether that only stands in for a snapshot being loaded.
    ///
    /// # Panics
    /// If the machine is no `M`.
    pub(crate) fn read_machine<M: Machine, T>(&self, read: impl FnOnce(&M, bool) -> T) -> T {
        let state = self.lock_read();
        let machine: &dyn Any = &*state.machine;
        read(
            machine.downcast_ref().expect("a group is read as the machine that it was opened with"),
            self.is_loading(),
        )
    }

    /// Whether a snapshot is being loaded in place of the machine.
    pub(crate) fn is_loading(&self) -> bool {
        self.is_loading.load(Ordering::Acquire)
    }

    /// The index of the last applied entry.
    pub(crate) fn applied_index(&self) -> u64 {
        *self.watch_applied_index.borrow()
    }

    /// The term of the last applied entry.
    pub(crate) fn applied_term(&self) -> u64 {
        self.lock_read().applied.map_or(0, |applied| applied.committed_leader_id().term)
    }

    /// Follows the index of the last applied entry.
    pub(crate) fn watch_applied_index(&self) -> watch::Receiver<u64> {
        self.watch_applied_index.subscribe()
    }

    /// How many entries were applied since this replica started.
    pub(crate) fn applied_entry_count(&self) -> u64 {
        self.applied_entries.load(Ordering::Relaxed)
    }

    /// How many bytes of entries were applied since this replica started.
    pub(crate) fn applied_bytes(&self) -> u64 {
        self.applied_bytes.load(Ordering::Relaxed)
    }

    /// How many bytes of entries were applied since the last snapshot, or since this replica started.
    pub(crate) fn bytes_since_snapshot(&self) -> u64 {
        self.applied_bytes().saturating_sub(self.covered_bytes.load(Ordering::Relaxed))
    }

    /// How many snapshots were installed since this replica started.
    pub(crate) fn installed_snapshot_count(&self) -> u64 {
        self.installed_snapshots.load(Ordering::Relaxed)
    }

    /// Whether the log of the leader of `term`, given as ids in order, conflicts with this replica: it has a different entry
    /// at the last applied index, or an entry of a later term before it.
    pub(crate) fn conflicts_with_applied(&self, term: u64, log: impl IntoIterator<Item = LogId>) -> bool {
        let Some(applied) = self.lock_read().applied else { return false };
        // A leader of an earlier term was deposed, so its log may legitimately diverge.
        if term < applied.committed_leader_id().term {
            return false;
        }
        let mut known = log.into_iter().take_while(|id| id.index() <= applied.index());
        known.any(|id| id > applied || id.index() == applied.index() && id != applied)
    }

    /// About how many bytes a snapshot of the machine would write now.
    pub(crate) fn data_bytes(&self) -> u64 {
        let state = self.lock_read();
        if self.is_loading() {
            self.snapshot_table_bytes.load(Ordering::Relaxed)
        } else {
            state.machine.copy_bytes()
        }
    }

    /// The least that a leader's snapshot of this size writes: values that are in files here may be reused.
    pub(crate) fn bytes_to_receive(&self, snapshot: StateSize) -> u64 {
        let reused_bytes = self.value_usage().file_bytes;
        let bytes_min = self.data_bytes().max(self.values.overflow_bytes());
        snapshot.disk_bytes.saturating_sub(reused_bytes).max(bytes_min.min(snapshot.disk_bytes))
    }

    /// The machine's memory with all the values in it.
    pub(crate) fn resident_bytes(&self) -> u64 {
        let state = self.lock_read();
        if self.is_loading() { self.snapshot_size().memory_bytes } else { state.machine.memory_bytes() }
    }

    /// What the machine has allocated and eviction cannot free; while a snapshot is loaded, at least what that has taken so far.
    pub(crate) fn unevictable_bytes(&self) -> u64 {
        let state = self.lock_read();
        if self.is_loading() {
            return self.snapshot_size().memory_bytes;
        }
        state.machine.allocated_bytes().saturating_sub(self.evictable_bytes(&*state.machine))
    }

    pub(crate) fn is_tiered(&self) -> bool {
        self.chunk_codec.is_some()
    }

    /// Whether values move to files. Once true, it stays true.
    pub(crate) fn uses_value_files(&self) -> bool {
        self.is_tiered() && self.values.store.memory.is_enabled()
    }

    pub(crate) fn value_usage(&self) -> ValueUsage {
        self.read_values(|machine| machine.value_usage()).unwrap_or_default()
    }

    /// `None` unless the machine is tiered.
    pub(crate) fn read_values<T>(&self, read: impl FnOnce(&dyn TieredMachine) -> T) -> Option<T> {
        self.lock_read().machine.tiered().map(read)
    }

    /// Moves values between memory and files; `None` unless the machine is tiered.
    pub(crate) fn update_values<T>(
        &self,
        update: impl FnOnce(&mut dyn TieredMachine, &mut ValueFileSet) -> T,
    ) -> Option<T> {
        let mut state = self.lock_write();
        Some(self.values.update(state.machine.tiered_mut()?, update))
    }

    /// Runs `work`, which must not change the replicated state, with the machine and the index of its last entry.
    pub(crate) fn lock_machine<T>(&self, work: impl FnOnce(&mut dyn Machine, u64) -> T) -> T {
        let mut state = self.lock_write();
        let index = state.applied.map_or(0, |applied| applied.index());
        work(&mut *state.machine, index)
    }

    /// The memory of `machine` that eviction cannot free.
    fn fixed_memory_bytes(&self, machine: &dyn Machine) -> u64 {
        let timer_bytes = if self.announces_counted_memory() { machine.timer_memory_bytes() } else { 0 };
        (machine.memory_bytes() - self.evictable_bytes(machine)).saturating_add(timer_bytes)
    }

    /// What loading a snapshot of `machine` takes. The estimate alone is up to a third too high for short keys and values, so no
    /// replica of a full node could be rebuilt by it.
    fn snapshot_memory(&self, machine: &dyn Machine) -> SnapshotMemory {
        let (estimated, evictable) = (machine.memory_bytes(), self.evictable_bytes(machine));
        let counted = estimated.saturating_add(machine.timer_memory_bytes()).min(machine.allocated_bytes());
        SnapshotMemory {
            estimated_bytes: estimated - evictable,
            counted_bytes: counted.saturating_sub(evictable),
        }
    }

    pub(crate) fn announces_counted_memory(&self) -> bool {
        self.values.store.format_level() >= FormatLevel::COUNTED_MEMORY
    }

    fn evictable_bytes(&self, machine: &dyn Machine) -> u64 {
        if self.uses_value_files() { value_usage_of(machine).memory_bytes } else { 0 }
    }

    /// The size of the machine, or of the snapshot that is being loaded in its place.
    pub(crate) fn size(&self) -> StateSize {
        let state = self.lock_read();
        if self.is_loading() {
            return self.snapshot_size();
        }
        let disk_bytes = state.machine.copy_bytes() + value_usage_of(&*state.machine).file_bytes;
        StateSize { memory_bytes: self.fixed_memory_bytes(&*state.machine), disk_bytes }
    }

    /// The size of the current snapshot.
    pub(crate) fn snapshot_size(&self) -> StateSize {
        let (memory, disk_bytes) = *lock_mutex(&self.snapshot_size);
        let memory_bytes =
            if self.announces_counted_memory() { memory.counted_bytes } else { memory.estimated_bytes };
        StateSize { memory_bytes, disk_bytes }
    }

    fn record_snapshot(&self, snapshot: &SnapshotHandle, memory: SnapshotMemory) {
        let disk_bytes = snapshot.bytes + snapshot.manifest().value_file_bytes;
        *lock_mutex(&self.snapshot_size) = (memory, disk_bytes);
        self.snapshot_table_bytes.store(snapshot.bytes, Ordering::Relaxed);
    }

    // A panic inside a machine stops the group's task; readers may still read the remaining state, which is no worse than
    // before the unfinished command.
    fn lock_read(&self) -> RwLockReadGuard<'_, StateMachineState> {
        read_lock(&self.state)
    }

    fn lock_write(&self) -> RwLockWriteGuard<'_, StateMachineState> {
        write_lock(&self.state)
    }

    /// Applies an entry; `own` means that this replica proposed it.
    pub(super) fn apply_entry(&self, log_id: LogId, payload: Payload, own: bool) -> io::Result<EntryReplies> {
        let mut answers = Vec::new();
        let committed = own.then(Instant::now);
        let mut bytes = ENTRY_OVERHEAD;
        {
            let mut state = self.lock_write();
            assert!(
                state.applied.is_none_or(|applied| applied.index() + 1 == log_id.index()),
                "entries are applied without gap or repetition: {:?} then {log_id}",
                state.applied
            );
            match payload {
                Payload::Blank => state.machine.apply_leader_change(),
                Payload::Membership(membership) => {
                    state.membership = StoredMembership::new(Some(log_id), membership);
                }
                Payload::Normal(data) => {
                    bytes += data.0.len();
                    let (machine, index) = (&mut *state.machine, log_id.index());
                    match commands::decode_verification(&data.0) {
                        Some(request) => self.verification.begin(request, index, machine, &self.values),
                        None => answers = self.apply_commands(machine, index, &data.0, own)?,
                    }
                }
            }
            self.verification.collect_terms(0, &mut *state.machine, &self.values);
            state.applied = Some(log_id);
        }
        self.applied_entries.fetch_add(1, Ordering::Relaxed);
        self.applied_bytes.fetch_add(bytes as u64, Ordering::Relaxed);
        self.watch_applied_index.send_replace(log_id.index());
        Ok(EntryReplies { answers, committed })
    }

    /// Returns the replies, if the entry is this replica's `own`.
    fn apply_commands(
        &self,
        machine: &mut dyn Machine,
        index: u64,
        data: &[u8],
        own: bool,
    ) -> io::Result<Vec<Bytes>> {
        let (time_ms, commands) = commands::decode_commands(data).map_err(io::Error::other)?;
        let (at, mut answers) = (ApplyContext { index, time_ms: time_ms.max(machine.time_ms()) }, Vec::new());
        if own {
            answers.extend(commands.into_iter().map(|command| machine.apply(at, command)));
        } else {
            commands.into_iter().for_each(|command| machine.apply_unanswered(at, command));
            self.time.resync_to(machine.time_ms());
        }
        self.values.record_usage(value_usage_of(machine));
        Ok(answers)
    }

    /// Frees the machine, then loads the current snapshot into a new one, which nobody sees until it is whole. After an error
    /// the replica has no machine and must stop; its next start loads the same snapshot.
    async fn install_snapshot(&self, meta: &SnapshotMeta, snapshot: &SnapshotHandle) -> io::Result<()> {
        self.free_machine_for(snapshot);
        let mut machine = (self.factory)();
        let mut reader = snapshot.open_reader();
        let mut chunks = reader.next_batch().await?;
        while !chunks.is_empty() {
            // The read is polled first, so the disk's thread works while this one loads.
            let load = async {
                chunks.iter().try_for_each(|chunk| {
                    load_chunk(&mut *machine, snapshot.manifest(), chunk)
                        .map_err(|error| (error, machine.is_unknown_format(chunk)))
                })
            };
            let (next, loaded) = join(reader.next_batch(), load).await;
            loaded.map_err(|(error, is_unknown_format)| match is_unknown_format {
                true => io::Error::other(error),
                false => snapshot.report_damage(error.to_string()).into(),
            })?;
            chunks = next?;
            let (expected, _) = *lock_mutex(&self.snapshot_size);
            self.record_snapshot(snapshot, expected.at_least(machine.allocated_bytes()));
            // The values of other groups give way.
            self.values
                .store
                .memory
                .reduce_budget(machine.allocated_bytes().saturating_sub(expected.counted_bytes));
            self.values.store.memory.wait_for_room().await;
        }
        let mut state = self.lock_write();
        self.time.resync_to(machine.time_ms());
        self.record_snapshot(snapshot, self.snapshot_memory(&*machine));
        self.replace_value_files(&*machine, snapshot.value_files());
        assert!(
            state.applied <= meta.last_log_id,
            "a snapshot never takes a machine back: {:?}",
            state.applied
        );
        let loaded = StateMachineState {
            machine,
            applied: meta.last_log_id,
            membership: meta.last_membership.clone(),
        };
        *state = loaded;
        self.is_loading.store(false, Ordering::Release);
        drop(state);
        self.covered_bytes.fetch_max(self.applied_bytes(), Ordering::Relaxed);
        self.installed_snapshots.fetch_add(1, Ordering::Relaxed);
        self.watch_applied_index.send_replace(meta.last_log_id.map_or(0, |id| id.index()));
        Ok(())
    }

    fn free_machine_for(&self, snapshot: &SnapshotHandle) {
        let mut state = self.lock_write();
        let freed = std::mem::replace(&mut state.machine, (self.factory)());
        self.record_snapshot(snapshot, self.snapshot_memory(&*freed).at_least(snapshot.bytes));
        self.replace_value_files(&*state.machine, ValueFiles::new());
        self.is_loading.store(true, Ordering::Release);
        drop(state);
        // Outside the lock, so that readers do not wait while a large machine is freed.
        drop(freed);
    }

    /// Called under the write lock, as `machine` takes the place of another.
    fn replace_value_files(&self, machine: &dyn Machine, files: ValueFiles) {
        let mut owned = self.values.lock_files();
        *owned = owned.with_files(files);
        self.values.record_usage(value_usage_of(machine));
    }
}

fn value_usage_of(machine: &dyn Machine) -> ValueUsage {
    machine.tiered().map(TieredMachine::value_usage).unwrap_or_default()
}

/// Loads a chunk of a stored snapshot.
pub(crate) fn load_chunk(
    machine: &mut dyn Machine,
    manifest: &SnapshotManifest,
    chunk: &[u8],
) -> Result<(), LoadError> {
    if manifest.value_files.is_empty() {
        return machine.load(chunk);
    }
    machine.tiered_mut().ok_or_else(|| LoadError("it refers to value files".into()))?.load_with_files(chunk)
}
