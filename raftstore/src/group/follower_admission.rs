//! Which of its leader's entries and snapshots a follower takes while its node is short of memory or disk.
//!
//! ```text
//!  entries   memory  taken while the node has some to spare, and then as long as the machine does not grow
//!            disk    wait a moment, then taken as far as the reserve can bear them
//!            neither ─┬▶ taken where the group cannot commit them without this follower: only deletes come by then
//!                     └▶ else they wait; once the leader's state fits, the follower asks for a snapshot of it
//!  snapshot  taken if it fits in place of the machine; else refused, and a fresh one is asked for once that would fit
//! ```
//!
//! A snapshot skips any number of puts on the way to the deletes behind them. A waiting follower acknowledges nothing, but
//! still votes and receives its leader's heartbeats. Must never ask for a snapshot after which it would wait as before.

use super::capacity::GroupWriteAdmission;
use super::catch_up::{CatchUpError, CatchUpQuery, LeaderSizes};
use crate::capacity::admission::ScarceResourceKind;
use crate::capacity::memory::{GrowthCeiling, MemoryBudget, MemoryReservation};
use crate::capacity::reserve::ReserveDrawGuard;
use crate::consensus::state_machine::{SharedStateMachine, StateSize};
use crate::locks::lock_mutex;
use crate::storage::log::state::GroupStorage;
use crate::transport::PeerTransport;
use crate::types::{LogId, ServerMetricsReceiver};
use openraft::async_runtime::WatchReceiver;
use proto::NodeId;
use std::io;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::time::{Instant, sleep};

/// How long a follower without capacity waits for some, and for its group to commit the entries without it. It then asks
/// for its leader's size at the same interval.
const WAIT_TIMEOUT: Duration = Duration::from_secs(1);

/// How long after that it accepts further entries at once, as far as the disk's reserve allows.
const RESERVE_DRAW_PERIOD: Duration = Duration::from_secs(10);

/// How often a waiting follower checks again.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// How long a snapshot of unknown size is assumed to be as large as the last one that did not fit.
const OVERSIZE_TTL: Duration = Duration::from_secs(30);

/// How many snapshots in a row are refused because their leader did not say how large they are. Further ones are estimated:
/// a follower that cannot call its leader must still catch up.
const UNANSWERED_SNAPSHOTS_MAX: u64 = 3;

/// A smaller state does not show how much memory the group's data takes per byte of snapshot.
const SAMPLE_BYTES_MIN: u64 = 1 << 20;

/// What is assumed then, in percent: the figure for short keys.
const UNKNOWN_MEMORY_PERCENT: u64 = 400;

/// On a disk that stays full, a snapshot is worth its transfer if it is smaller than the data by this fraction.
const DISK_GAIN_SHARE: u64 = 8;

/// The entries of one request.
#[derive(Clone, Copy, Debug)]
pub(super) struct IncomingEntries {
    pub(super) leader: NodeId,
    pub(super) bytes: u64,
    pub(super) last_index: u64,
    /// Whether they are the first that their stream adds to the log.
    pub(super) is_first: bool,
}

/// A snapshot that a follower receives.
pub(super) struct AdmittedSnapshot {
    /// The size of the leader's current snapshot, if it is known. The leader may have begun with an earlier one.
    pub(super) announced: Option<StateSize>,
    received_bytes: u64,
    /// The memory that 100 bytes take which were not announced.
    memory_percent: u64,
    /// The memory that the snapshot may take in place of the machine.
    replaced_bytes: u64,
    /// What it takes beyond that.
    pub(super) reservation: MemoryReservation,
}

/// One replica's admission; see the [module](self).
pub(crate) struct FollowerAdmission {
    group: Arc<GroupWriteAdmission>,
    shared: Arc<SharedStateMachine>,
    log: Arc<GroupStorage>,
    transport: Arc<PeerTransport>,
    server_metrics: ServerMetricsReceiver,
    /// The last index that the group is known to have committed.
    committed: AtomicU64,
    memory_ceiling: GrowthCeiling,
    disk_ceiling: GrowthCeiling,
    /// Until when entries are taken out of the disk's reserve at once.
    draws_until: Mutex<Option<Instant>>,
    /// The memory that the last refused snapshot would have taken at least, and when it was refused.
    oversize: Mutex<Option<(u64, Instant)>>,
    /// How many snapshots have begun since a leader last answered the question for the size of one.
    unanswered_snapshots: AtomicU64,
}

impl FollowerAdmission {
    pub(crate) fn new(
        group: Arc<GroupWriteAdmission>,
        shared: Arc<SharedStateMachine>,
        log: Arc<GroupStorage>,
        transport: Arc<PeerTransport>,
        server_metrics: ServerMetricsReceiver,
    ) -> Self {
        Self {
            group,
            shared,
            log,
            transport,
            server_metrics,
            committed: AtomicU64::new(0),
            memory_ceiling: GrowthCeiling::default(),
            disk_ceiling: GrowthCeiling::default(),
            draws_until: Mutex::default(),
            oversize: Mutex::default(),
            unanswered_snapshots: AtomicU64::new(0),
        }
    }

    /// Records the group's commit index.
    pub(super) fn record_commit_index(&self, committed: u64) {
        self.committed.fetch_max(committed, Ordering::Relaxed);
    }

    /// The index of the last entry in this replica's log.
    pub(super) fn last_index(&self) -> u64 {
        self.log.lock_state().view.last.map_or(0, |last| last.index())
    }

    /// Whether this replica's log goes at least as far as `entry`, by both index and term.
    pub(super) fn log_reaches(&self, entry: LogId) -> bool {
        self.log.lock_state().view.last.is_some_and(|last| entry.index() <= last.index() && entry <= last)
    }

    /// Waits until this follower takes `entries`. The caller holds the result until they are written.
    pub(super) async fn admit_entries(&self, entries: IncomingEntries) -> Option<ReserveDrawGuard> {
        self.shared.verification.wait_for_room(entries.bytes as usize).await;
        self.shared.values.store.memory.wait_for_room().await;
        self.wait_for_memory(entries).await;
        self.wait_for_disk(entries).await
    }

    async fn wait_for_memory(&self, entries: IncomingEntries) {
        if self.try_take_spare_memory(entries.bytes) {
            return;
        }
        self.wait_for_memory_ceiling(entries).await;
        self.memory().pace_entries(entries.bytes).await;
    }

    async fn wait_for_memory_ceiling(&self, entries: IncomingEntries) {
        let (mut applied, mut wait) = (self.shared.watch_applied_index(), WaitTimer::start());
        while !self.try_take_spare_memory(entries.bytes) && !self.is_below_memory_ceiling() {
            if self.is_due_in_full_group(entries, ScarceResourceKind::Memory)
                || wait.is_overdue() && (!self.is_committed(entries) || self.may_settle_log_tail(entries))
            {
                return;
            }
            if wait.is_query_due() {
                self.skip_ahead_if_possible(entries.leader, ScarceResourceKind::Memory).await;
            }
            tokio::select! {
                biased;
                Ok(()) = applied.changed() => {}
                () = sleep(POLL_INTERVAL) => {}
            }
        }
    }

    fn try_take_spare_memory(&self, bytes: u64) -> bool {
        let has_spare = match self.memory().is_measured() {
            true => self.memory().try_charge_entries(bytes, self.unapplied_bytes()),
            false => !self.group.reserve.write_admission().is_short_of(ScarceResourceKind::Memory),
        };
        if has_spare {
            self.memory_ceiling.lift();
        }
        has_spare
    }

    fn is_below_memory_ceiling(&self) -> bool {
        // In this order: an entry that is applied in between counts twice, not never.
        let unapplied_bytes = self.unapplied_bytes();
        self.memory_ceiling.admits_entries(self.shared.size().memory_bytes, unapplied_bytes)
    }

    /// Whether only unapplied entries stand before `entries`, and may be waiting for them in turn: a tail from an earlier
    /// leader is neither applied nor cut off until a request of the present one has been taken.
    fn may_settle_log_tail(&self, entries: IncomingEntries) -> bool {
        entries.is_first && self.memory_ceiling.admits_entries(self.shared.size().memory_bytes, 0)
    }

    async fn wait_for_disk(&self, entries: IncomingEntries) -> Option<ReserveDrawGuard> {
        let (reserve, mut wait) = (&self.group.reserve, None);
        while !reserve.can_accept_entries(entries.bytes) {
            if self.is_due_in_full_group(entries, ScarceResourceKind::Disk) {
                return None;
            }
            let (wait, now) = (wait.get_or_insert_with(WaitTimer::start), Instant::now());
            if wait.is_overdue() {
                // The deletes among these entries may be the only way to free space here.
                *lock_mutex(&self.draws_until) = Some(now + RESERVE_DRAW_PERIOD);
            }
            if lock_mutex(&self.draws_until).is_some_and(|until| now < until)
                && let Some(drawn) = reserve.draw_from_reserve(entries.bytes)
            {
                return Some(drawn);
            }
            // Checked again for each request: a group that needed this follower briefly continues with new data.
            if wait.is_overdue() && !self.is_committed(entries) {
                return None;
            }
            if wait.is_query_due() {
                self.skip_ahead_if_possible(entries.leader, ScarceResourceKind::Disk).await;
            }
            sleep(POLL_INTERVAL).await;
        }
        self.disk_ceiling.lift();
        None
    }

    /// Whether the group refuses new data, and this follower takes `entries` for that reason. One that is far behind may
    /// still have much new data before it.
    fn is_due_in_full_group(&self, entries: IncomingEntries, scarce: ScarceResourceKind) -> bool {
        if !self.lacks_quorum_with_room() {
            return false;
        }
        let (unapplied_bytes, held) = (self.unapplied_bytes(), self.shared.size());
        let (ceiling, held_bytes) = match scarce {
            ScarceResourceKind::Memory => (&self.memory_ceiling, held.memory_bytes),
            ScarceResourceKind::Disk => (&self.disk_ceiling, held.disk_bytes),
        };
        ceiling.admits_entries_of_full_group(held_bytes, unapplied_bytes) || !self.is_committed(entries)
    }

    /// Asks `leader` for a snapshot if its state would end this follower's wait for the `scarce` resource.
    async fn skip_ahead_if_possible(&self, leader: NodeId, scarce: ScarceResourceKind) {
        let Ok(LeaderSizes { machine, .. }) = self.query(leader, None).await else { return };
        let held = self.shared.size();
        let ends_wait = match scarce {
            ScarceResourceKind::Memory => {
                let ceiling = self.memory_ceiling.bytes_max(held.memory_bytes);
                // Below the ceiling, the follower waits only for its own machine to apply entries.
                machine.memory_bytes <= ceiling && ceiling < held.memory_bytes
            }
            ScarceResourceKind::Disk => self.frees_disk(machine.disk_bytes, held.disk_bytes),
        };
        if ends_wait && self.fits(machine) {
            self.request_snapshot(leader).await;
        }
    }

    /// Whether a snapshot of `bytes`, in place of this replica's snapshot and log, ends the disk's shortage or is a good step
    /// towards that.
    fn frees_disk(&self, bytes: u64, held_bytes: u64) -> bool {
        let file_bytes = self.shared.value_usage().file_bytes;
        let stored_bytes = self.log.lock_state().snapshot_and_log_bytes() + file_bytes;
        let measured = *self.group.reserve.subscribe_to_measurements().borrow();
        let ends_shortage = measured.is_some_and(|measured| {
            let needed = measured.needed.saturating_add(bytes.saturating_sub(held_bytes));
            measured.space.room().saturating_add(stored_bytes) >= needed.saturating_add(bytes)
        });
        let has_inodes = self.group.reserve.inodes().is_none_or(|inodes| !inodes.is_low());
        ends_shortage && has_inodes || bytes < held_bytes - held_bytes / DISK_GAIN_SHARE
    }

    /// Decides whether to receive the snapshot that `leader` begins to send, and sets aside the memory that it takes beyond
    /// the machine. That stays set aside however full the node gets, or the transfer's own buffers could end every attempt.
    ///
    /// # Errors
    /// If it does not fit into memory, or the leader should try again. Space on the disk is checked when it is reserved.
    pub(super) async fn admit_snapshot(&self, leader: NodeId) -> io::Result<AdmittedSnapshot> {
        let is_limited = self.memory().is_measured() || self.group.reserve.is_space_low();
        let sizes = if is_limited { self.query_before_snapshot(leader).await? } else { None };
        if let Some(LeaderSizes { machine, snapshot }) = sizes {
            if !self.fits(snapshot) && self.fits(machine) {
                self.request_snapshot(leader).await;
            }
        } else if let Some((bytes, at)) = *lock_mutex(&self.oversize)
            && at.elapsed() < OVERSIZE_TTL
            && !self.has_memory_for_state(bytes)
        {
            return Err(no_memory_error(bytes));
        }
        let uses_value_files = self.shared.uses_value_files();
        let as_held_here = |size: StateSize| match uses_value_files {
            true => size,
            false => StateSize { memory_bytes: size.memory_bytes.max(size.disk_bytes), ..size },
        };
        let (held, announced) = (self.shared.size(), sizes.map(|sizes| as_held_here(sizes.snapshot)));
        let mut admitted = AdmittedSnapshot {
            announced,
            received_bytes: 0,
            memory_percent: memory_percent(&[
                announced.unwrap_or_default(),
                held,
                self.shared.snapshot_size(),
            ])
            .max(if uses_value_files { 1 } else { 100 }),
            replaced_bytes: self.replaced_bytes(held.memory_bytes, sizes),
            reservation: MemoryReservation::new(self.memory().clone()),
        };
        self.admit_snapshot_chunk(&mut admitted, 0)?;
        Ok(admitted)
    }

    /// The memory that a snapshot may take in place of a machine that is estimated at `held_bytes`. Estimates show whether the data
    /// has grown. If it has, only what the machine has allocated makes room.
    fn replaced_bytes(&self, held_bytes: u64, leader: Option<LeaderSizes>) -> u64 {
        let ceiling = self.memory_ceiling.bytes_max(held_bytes).max(held_bytes);
        let has_grown = leader.is_some_and(|sizes| sizes.machine.memory_bytes > ceiling);
        match has_grown && self.shared.announces_counted_memory() {
            true => ceiling - held_bytes.saturating_sub(self.shared.unevictable_bytes()),
            false => ceiling,
        }
    }

    /// The sizes that `leader` reports; `None` if its snapshot must be estimated.
    async fn query_before_snapshot(&self, leader: NodeId) -> io::Result<Option<LeaderSizes>> {
        match self.query(leader, None).await {
            Ok(sizes) => {
                self.unanswered_snapshots.store(0, Ordering::Relaxed);
                Ok(Some(sizes))
            }
            Err(error @ CatchUpError::Unanswered(_))
                if self.memory().is_measured()
                    && self.unanswered_snapshots.fetch_add(1, Ordering::Relaxed)
                        < UNANSWERED_SNAPSHOTS_MAX =>
            {
                Err(io::Error::other(error))
            }
            Err(_) => Ok(None),
        }
    }

    /// Counts `bytes` more of a snapshot, which may be larger than its leader has said.
    ///
    /// # Errors
    /// If the snapshot does not fit into memory.
    pub(super) fn admit_snapshot_chunk(&self, snapshot: &mut AdmittedSnapshot, bytes: u64) -> io::Result<()> {
        snapshot.received_bytes += bytes;
        let StateSize { memory_bytes, disk_bytes } = snapshot.announced.unwrap_or_default();
        let unannounced_bytes = snapshot.received_bytes.saturating_sub(disk_bytes);
        let memory_bytes =
            memory_bytes.saturating_add(unannounced_bytes.saturating_mul(snapshot.memory_percent) / 100);
        if memory_bytes <= snapshot.replaced_bytes {
            return Ok(());
        }
        if snapshot.reservation.try_extend_to(memory_bytes - snapshot.replaced_bytes) {
            self.memory_ceiling.lift();
            return Ok(());
        }
        *lock_mutex(&self.oversize) = Some((memory_bytes, Instant::now()));
        Err(no_memory_error(memory_bytes))
    }

    fn fits(&self, state: StateSize) -> bool {
        self.has_memory_for_state(state.memory_bytes)
            && self.group.reserve.has_space_for_snapshot(self.shared.bytes_to_receive(state))
    }

    fn has_memory_for_state(&self, bytes: u64) -> bool {
        let held_bytes = self.shared.size().memory_bytes;
        self.memory().has_room_for(bytes.saturating_sub(held_bytes))
            || bytes <= self.memory_ceiling.bytes_max(held_bytes)
    }

    async fn request_snapshot(&self, leader: NodeId) {
        if let Err(error) = self.query(leader, Some(self.last_index())).await {
            tracing::debug!(group = %self.log.id, %leader, %error, "a request for a snapshot may be lost");
        }
    }

    async fn query(&self, leader: NodeId, snapshot_after: Option<u64>) -> Result<LeaderSizes, CatchUpError> {
        CatchUpQuery { group: self.log.id, snapshot_after }.send(&self.transport, leader).await
    }

    fn memory(&self) -> &Arc<MemoryBudget> {
        self.group.reserve.write_admission().memory_budget()
    }

    fn unapplied_bytes(&self) -> u64 {
        let applied = self.shared.applied_index();
        self.log.lock_state().bytes_after(applied)
    }

    fn is_committed(&self, entries: IncomingEntries) -> bool {
        entries.last_index <= self.committed.load(Ordering::Relaxed)
    }

    fn lacks_quorum_with_room(&self) -> bool {
        let membership = self.server_metrics.borrow_watched().membership_config.clone();
        let voters: Vec<NodeId> = membership.membership().voter_ids().map(NodeId).collect();
        self.group.quorum_shortage(&voters, |_| true).is_some()
    }
}

/// How long one request has waited.
struct WaitTimer {
    since: Instant,
    queried: Instant,
}

impl WaitTimer {
    fn start() -> Self {
        let now = Instant::now();
        Self { since: now, queried: now }
    }

    fn is_overdue(&self) -> bool {
        self.since.elapsed() >= WAIT_TIMEOUT
    }

    fn is_query_due(&mut self) -> bool {
        let is_due = self.queried.elapsed() >= WAIT_TIMEOUT;
        if is_due {
            self.queried = Instant::now();
        }
        is_due
    }
}

/// The memory that 100 bytes of snapshot take, by the worst of these states of the group.
fn memory_percent(samples: &[StateSize]) -> u64 {
    samples
        .iter()
        .filter(|size| size.disk_bytes >= SAMPLE_BYTES_MIN)
        .map(|size| size.memory_bytes.saturating_mul(100).div_ceil(size.disk_bytes))
        .max()
        .unwrap_or(UNKNOWN_MEMORY_PERCENT)
}

fn no_memory_error(bytes: u64) -> io::Error {
    io::Error::other(format!(
        "the group's data does not fit into this node's memory; delete keys, move shards away or raise the limit: {} MiB",
        bytes.div_ceil(1 << 20)
    ))
}
