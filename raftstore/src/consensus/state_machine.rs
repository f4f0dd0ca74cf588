//! Adapts a state machine to openraft: applies entries in order, copies snapshots while it keeps running, and replaces it
//! with received snapshots.
//!
//! Owns the machine and its last applied log id. Relies on entries being committed when they arrive here. Must never hold
//! the machine's lock across an await: readers and the next entry wait for it. Must never hold two machines: a
//! snapshot is loaded after the machine that it replaces is freed, and readers are told that there is none meanwhile.

use crate::capacity::flow_control::LogFlowControl;
use crate::codec::ENTRY_OVERHEAD;
use crate::consensus::commands;
use crate::consensus::replicated_time::ReplicatedClock;
use crate::consensus::snapshot_rate_limit::SnapshotRateLimiter;
use crate::error::StorageError;
use crate::locks::{lock_mutex, read_lock, write_lock};
use crate::machine::{ApplyContext, Machine, MachineCopyId};
use crate::storage::snapshot::{SnapshotBuildGuard, SnapshotHandle, SnapshotStore};
use crate::types::{EntryReplies, LogId, Payload, SnapshotMeta, StoredMembership, TypeConfig};
use bytes::Bytes;
use futures_util::{Stream, StreamExt};
use openraft::OptionalSend;
use openraft::storage::{EntryResponder, RaftSnapshotBuilder, RaftStateMachine};
use proto::GroupId;
use std::any::Any;
use std::io;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, RwLock, RwLockReadGuard, RwLockWriteGuard};
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::Instant;

type OpenraftSnapshot = openraft::type_config::alias::SnapshotOf<TypeConfig, SnapshotHandle>;

/// How much of the machine is copied under one hold of its lock: tens of microseconds of work.
const COPY_BYTES: usize = 96 << 10;

/// A copy is finished under one hold of the lock once no more than this many bytes are left: a machine counts exactly
/// what remains, at least when it is this little.
pub const COPY_LAST_BYTES: u64 = 256 << 10;

/// A copy that has produced this multiple of its initial size is being outrun by writers; it is finished under one long hold
/// of the lock instead of never.
const COPY_ROUNDS_MAX: u64 = 4;

/// The bytes copied between checks of the machine's size.
const RESIZE_CHECK_BYTES: u64 = 16 << 20;

/// The openraft instance of every group. Not generic over the machine, so it is compiled once.
pub(crate) type Raft = openraft::Raft<TypeConfig, OpenraftStateMachine>;

/// Creates an empty machine; called at startup and for each installed snapshot.
pub(crate) type MachineFactory = Box<dyn Fn() -> Box<dyn Machine> + Send + Sync>;

/// About what a machine's state takes, in bytes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct StateSize {
    pub(crate) memory_bytes: u64,
    /// As a snapshot.
    pub(crate) disk_bytes: u64,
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
    /// Whether the machine was freed for a snapshot. Changes only under the write lock; stays set if the load fails.
    is_loading: AtomicBool,
    /// The size of the current snapshot; an estimate while that is loaded.
    snapshot_size: Mutex<StateSize>,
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
    pub(crate) fn new(group: GroupId, factory: MachineFactory, time: Arc<ReplicatedClock>) -> Arc<Self> {
        let state =
            StateMachineState { machine: factory(), applied: None, membership: StoredMembership::default() };
        Arc::new(Self {
            group,
            factory,
            time,
            state: RwLock::new(state),
            is_loading: AtomicBool::new(false),
            snapshot_size: Mutex::default(),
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

    /// About how many bytes a copy of the machine would take now.
    pub(crate) fn data_bytes(&self) -> u64 {
        self.size().disk_bytes
    }

    /// The size of the machine, or of the snapshot that is being loaded in its place.
    pub(crate) fn size(&self) -> StateSize {
        let state = self.lock_read();
        if self.is_loading() {
            return self.snapshot_size();
        }
        StateSize { memory_bytes: state.machine.memory_bytes(), disk_bytes: state.machine.copy_bytes() }
    }

    /// The size of the current snapshot.
    pub(crate) fn snapshot_size(&self) -> StateSize {
        *lock_mutex(&self.snapshot_size)
    }

    fn record_snapshot(&self, snapshot: &SnapshotHandle, memory_bytes: u64) {
        *lock_mutex(&self.snapshot_size) = StateSize { memory_bytes, disk_bytes: snapshot.bytes };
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
                Payload::Blank => {}
                Payload::Membership(membership) => {
                    state.membership = StoredMembership::new(Some(log_id), membership);
                }
                Payload::Normal(data) => {
                    bytes += data.0.len();
                    let (time_ms, commands) = commands::decode_commands(&data.0).map_err(io::Error::other)?;
                    let time_ms = time_ms.max(state.machine.time_ms());
                    let at = ApplyContext { index: log_id.index(), time_ms };
                    if own {
                        answers.extend(commands.into_iter().map(|command| state.machine.apply(at, command)));
                    } else {
                        commands.into_iter().for_each(|command| state.machine.apply_unanswered(at, command));
                        self.time.resync_to(state.machine.time_ms());
                    }
                }
            }
            state.applied = Some(log_id);
        }
        self.applied_entries.fetch_add(1, Ordering::Relaxed);
        self.applied_bytes.fetch_add(bytes as u64, Ordering::Relaxed);
        self.watch_applied_index.send_replace(log_id.index());
        Ok(EntryReplies { answers, committed })
    }

    /// Frees the machine, then loads the current snapshot into a new one, which nobody sees until it is whole. After an error
    /// the replica has no machine and must stop; its next start loads the same snapshot.
    async fn install_snapshot(&self, meta: &SnapshotMeta, snapshot: &SnapshotHandle) -> io::Result<()> {
        self.free_machine_for(snapshot);
        let mut machine = (self.factory)();
        let mut pieces = snapshot.open_reader();
        while let Some(piece) = pieces.next().await? {
            machine.load(&piece).map_err(io::Error::other)?;
        }
        let mut state = self.lock_write();
        self.time.resync_to(machine.time_ms());
        self.record_snapshot(snapshot, machine.memory_bytes());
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
        self.record_snapshot(snapshot, freed.memory_bytes().max(snapshot.bytes));
        self.is_loading.store(true, Ordering::Release);
        drop(state);
        // Outside the lock, so that readers do not wait while a large machine is freed.
        drop(freed);
    }
}

/// The state machine that openraft drives.
pub(crate) struct OpenraftStateMachine {
    pub(crate) shared: Arc<SharedStateMachine>,
    pub(crate) snapshots: SnapshotStore,
    pub(crate) flow: Arc<LogFlowControl>,
    pub(crate) copy_bytes_per_second_max: u64,
}

impl RaftStateMachine<TypeConfig> for OpenraftStateMachine {
    type SnapshotData = SnapshotHandle;
    type SnapshotBuilder = SnapshotBuilder;

    async fn applied_state(&mut self) -> io::Result<(Option<LogId>, StoredMembership)> {
        let state = self.shared.lock_read();
        Ok((state.applied, state.membership.clone()))
    }

    async fn apply<S>(&mut self, mut entries: S) -> io::Result<()>
    where
        S: Stream<Item = io::Result<EntryResponder<TypeConfig>>> + Unpin + OptionalSend,
    {
        while let Some(next) = entries.next().await {
            let (entry, responder) = next?;
            let answers = self.shared.apply_entry(entry.log_id, entry.payload, responder.is_some())?;
            if let Some(responder) = responder {
                responder.send(answers);
            }
        }
        Ok(())
    }

    async fn get_snapshot_builder(&mut self) -> SnapshotBuilder {
        SnapshotBuilder {
            shared: self.shared.clone(),
            snapshots: self.snapshots.clone(),
            flow: self.flow.clone(),
            bytes_per_second_max: self.copy_bytes_per_second_max,
        }
    }

    async fn install_snapshot(&mut self, meta: &SnapshotMeta, snapshot: SnapshotHandle) -> io::Result<()> {
        let _slot = self.snapshots.writer_slot_lock().acquire_for_install().await;
        // Make the snapshot durable and current before anything relies on it: after this the log below it may be purged.
        self.snapshots.make_current(&snapshot).await?;
        self.shared.install_snapshot(meta, &snapshot).await?;
        let index = meta.last_log_id.map(|id| id.index());
        tracing::info!(group = %self.shared.group, bytes = snapshot.bytes, index, "snapshot installed");
        Ok(())
    }

    async fn get_current_snapshot(&mut self) -> io::Result<Option<OpenraftSnapshot>> {
        let current = self.snapshots.current_snapshot();
        Ok(current.map(|snapshot| OpenraftSnapshot { meta: snapshot.meta.clone(), snapshot }))
    }
}

/// Copies a running machine into a snapshot.
pub(crate) struct SnapshotBuilder {
    shared: Arc<SharedStateMachine>,
    snapshots: SnapshotStore,
    flow: Arc<LogFlowControl>,
    bytes_per_second_max: u64,
}

/// Ends the copy on drop, so that the machine stops tracking changes for it.
struct SnapshotCopyGuard<'a> {
    shared: &'a SharedStateMachine,
    copy: MachineCopyId,
}

impl Drop for SnapshotCopyGuard<'_> {
    fn drop(&mut self) {
        self.shared.lock_write().machine.copy_end(self.copy);
    }
}

/// The data copied during one hold of the machine's lock.
struct SnapshotCopyBatch {
    pieces: Vec<Bytes>,
    /// About how much is still to be copied.
    remaining: u64,
    /// The log position at which the copy is exact and the machine's memory there, once nothing remains.
    end: Option<(SnapshotMeta, u64)>,
    /// The bytes that this replica had applied by then.
    applied_bytes: u64,
}

impl SnapshotBuilder {
    /// Copies one chunk; or all the rest if little remains or `finish` is set, so that writers cannot keep adding to it.
    fn copy_next_batch(&self, copy: MachineCopyId, finish: bool) -> SnapshotCopyBatch {
        let mut state = self.shared.lock_write();
        let (mut pieces, applied_bytes) = (Vec::new(), self.shared.applied_bytes());
        loop {
            let step = state.machine.copy_next(copy, COPY_BYTES);
            if !step.bytes.is_empty() {
                pieces.push(Bytes::from(step.bytes));
            }
            if step.remaining == 0 {
                let end =
                    SnapshotMeta { last_log_id: state.applied, last_membership: state.membership.clone() };
                let end = Some((end, state.machine.memory_bytes()));
                return SnapshotCopyBatch { pieces, remaining: 0, end, applied_bytes };
            }
            if step.remaining > COPY_LAST_BYTES && !finish {
                return SnapshotCopyBatch { pieces, remaining: step.remaining, end: None, applied_bytes };
            }
        }
    }

    /// Builds a snapshot, or waits for one that the leader sends meanwhile. If the disk is full, waits for space: an error
    /// would make openraft stop the replica.
    async fn build_or_await_snapshot(&mut self) -> io::Result<OpenraftSnapshot> {
        let last_log_id = |snapshot: &SnapshotHandle| snapshot.meta.last_log_id;
        let before = self.snapshots.current_snapshot().as_ref().and_then(last_log_id);
        loop {
            let slot = self.snapshots.writer_slot_lock().acquire_for_build().await;
            if let Some(snapshot) =
                self.snapshots.current_snapshot().filter(|current| last_log_id(current) > before)
            {
                return Ok(OpenraftSnapshot { meta: snapshot.meta.clone(), snapshot });
            }
            let group = self.shared.group;
            match self.copy_machine(&slot).await {
                Ok(Some(made)) => return Ok(made),
                Ok(None) => tracing::info!(%group, "snapshot given up: the leader sends one"),
                Err(error) if error.is_full() => {
                    drop(slot);
                    tracing::info!(%group, %error, "snapshot is waiting for disk space");
                    self.snapshots.wait_for_space(|| self.shared.data_bytes()).await?;
                }
                Err(error) => return Err(error.into()),
            }
        }
    }

    /// Copies the machine; `None` if an incoming snapshot preempted the copy, which then leaves nothing behind.
    async fn copy_machine(
        &self,
        slot: &SnapshotBuildGuard,
    ) -> Result<Option<OpenraftSnapshot>, StorageError> {
        if self.shared.is_loading() {
            return Err(StorageError::Refused("the replica could not load its snapshot".into()));
        }
        let started = Instant::now();
        let mut writer = self.snapshots.create_writer(self.shared.data_bytes()).await?;
        let copy = self.shared.lock_write().machine.copy_begin();
        let _ends = SnapshotCopyGuard { shared: &self.shared, copy };
        let (mut copied, mut began_with) = (0_u64, None);
        let mut pace = SnapshotRateLimiter::new(started, self.bytes_per_second_max);
        let last_bytes = self.snapshots.current_snapshot().map_or(0, |snapshot| snapshot.bytes);
        let (mut flow, mut sized) =
            (self.flow.limit_log_during_snapshot(last_bytes, self.shared.data_bytes()), 0);
        let (applied_before, waited_before) = (self.shared.applied_bytes(), self.flow.total_wait_time());
        let (meta, memory_bytes, covered_bytes) = loop {
            let outrun = began_with.is_some_and(|bytes: u64| copied > bytes.saturating_mul(COPY_ROUNDS_MAX));
            let step = self.copy_next_batch(copy, outrun);
            began_with.get_or_insert(step.remaining.max(COPY_LAST_BYTES));
            let before = copied;
            for piece in step.pieces {
                copied += piece.len() as u64;
                writer.append_chunk(piece).await?;
            }
            // Allowance is granted for bytes already on disk, apart from the write buffer, so a slow disk grants slowly.
            if copied - sized >= RESIZE_CHECK_BYTES {
                sized = copied;
                flow.update_data_size(self.shared.data_bytes());
            }
            flow.record_copied(copied - before, step.remaining);
            if let Some((meta, memory_bytes)) = step.end {
                break (meta, memory_bytes, step.applied_bytes);
            }
            let log_bytes = self.shared.applied_bytes() - applied_before;
            let (now, awaited) = (Instant::now(), self.flow.should_block_writers());
            tokio::select! {
                biased;
                () = slot.wait_for_preemption() => return Ok(None),
                () = tokio::time::sleep_until(pace.record_copied_bytes(now, copied - before, log_bytes, awaited)) => {}
            }
        };
        let snapshot = writer.finish_without_installing(meta.clone()).await?;
        self.snapshots.make_current(&snapshot).await?;
        self.shared.record_snapshot(&snapshot, memory_bytes);
        drop(flow);
        self.shared.covered_bytes.fetch_max(covered_bytes, Ordering::Relaxed);
        let took_ms = started.elapsed().as_millis();
        let writers_waited_ms = (self.flow.total_wait_time() - waited_before).as_millis();
        let (group, bytes) = (self.shared.group, snapshot.bytes);
        let index = meta.last_log_id.map(|id| id.index());
        tracing::info!(%group, bytes, took_ms, writers_waited_ms, index, "snapshot made");
        Ok(Some(OpenraftSnapshot { meta, snapshot }))
    }
}

impl RaftSnapshotBuilder<TypeConfig> for SnapshotBuilder {
    type SnapshotData = SnapshotHandle;

    async fn build_snapshot(&mut self) -> io::Result<OpenraftSnapshot> {
        self.build_or_await_snapshot().await
    }
}
