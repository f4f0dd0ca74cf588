//! Keeps a group's log short: makes a snapshot when enough bytes were applied since the last one, then purges
//! the log behind it; and keeps snapshots small: makes one when the data has shrunk below half of the last one.
//!
//! The thresholds are bytes, not entries, so disk usage is bounded whatever the entries' size. Kept behind the snapshot:
//! `log_bytes_kept`, so that a slightly lagging follower is served from the log; and what a follower needs that is receiving
//! an older snapshot or replicating from the log, up to a limit. Beyond that limit the follower's stream is closed (see
//! [`ReplicationLogFloor`]), and it starts over with a newer snapshot. That happens before disk usage would make writers wait for the
//! follower (see [`crate::capacity::flow_control`]). The limit applies to the log each follower needs, not to the whole log:
//! at the end of a copy the log is at its longest, and nearly all of it is about to be purged.
//!
//! When disk space is low, a snapshot is built as soon as it frees a good part of its own size, and no log is kept behind
//! it. While the node refuses new data, a far smaller gain is enough.
//!
//! The sizes here leave out the values in files, which a snapshot does not copy. A follower that needs a snapshot receives them all,
//! however, so the log is held for it up to half of their size in addition.
//!
//! A follower that has no room for the entries before it may ask for a snapshot instead; see [`SnapshotRequests`].
//!
//! Replicas apply the same bytes, so they would all build snapshots at once, and a write would find no majority of idle
//! disks. So their snapshots are staggered; see [`VoterSnapshotStaggerState`].

use super::state_machine::adapter::Raft;
use super::state_machine::builder::SnapshotBuilder;
use crate::capacity::flow_control::{LogFlowControl, disk_bytes_max};
use crate::config::RaftConfig;
use crate::consensus::state_machine::SharedStateMachine;
use crate::consensus::wait_for_stop_reason;
use crate::runtime::timer_grid::sleep_aligned;
use crate::storage::log::GroupLog;
use crate::storage::snapshot::SnapshotStore;
use crate::transport::ReplicationLogFloor;
use openraft::async_runtime::WatchReceiver;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::Instant;

/// The interval between checks of a busy group. A snapshot is late by at most what is applied meanwhile.
const BUSY_CHECK_INTERVAL: Duration = Duration::from_millis(200);

/// The interval between checks of an idle group.
const IDLE_CHECK_INTERVAL: Duration = Duration::from_secs(10);

/// The same while disk space is low.
const LOW_SPACE_CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// When space is low, a snapshot is built once it frees this fraction of its size, and at least this many bytes.
const GAIN_SHARE: u64 = 4;
const GAIN_BYTES_MIN: u64 = 2 << 20;

/// That fraction while the node refuses new data.
const FULL_DISK_GAIN_SHARE: u64 = 256;

/// The fraction of the data that is still free under the disk bound, beside the next snapshot, when that is due. The log may
/// grow by half of it during the build. Less headroom means fewer snapshots and slower writers during each; see
/// `compaction/simulation.rs`.
const COPY_ROOM_SHARE: u64 = 2;

/// The part that is left to the copy where followers hold the log: enough for it to let the log grow by its least
/// share.
const HELD_ROOM_SHARE: u64 = 3;

/// However little space there is, the log grows by this fraction of the data between snapshots: a disk that only builds
/// snapshots serves no client.
const LEAST_DUE_SHARE: u64 = 8;

/// After a snapshot that a follower asked for, further requests are ignored for this multiple of the time that it took, and
/// for at least this long: data that swings around a follower's limit must not keep the leader copying.
const REQUEST_PAUSE_FACTOR: u32 = 4;
const REQUEST_PAUSE_MIN: Duration = Duration::from_secs(5);

/// The log's size in entries and bytes: enough to convert bytes to retain into entries to retain.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct RaftLogSizeStats {
    /// The last index that a snapshot covers.
    snapshot: u64,
    /// The last index that was purged; 0 for none.
    purged: u64,
    /// Entries and bytes applied since this replica started, for their mean.
    applied_entries: u64,
    applied_bytes: u64,
}

/// The log size that triggers a snapshot, given that the last one took `last_bytes` and a new one would take `data_bytes`.
///
/// While it is made, the disk holds the last one, the new one and the log since the last one. What the log grows by
/// meanwhile may count twice, for it may be copied again. So the more the last one takes beyond the data, the sooner
/// the next one begins.
fn snapshot_threshold_bytes(config: &RaftConfig, last_bytes: u64, data_bytes: u64) -> u64 {
    let room = bytes_left_under_bound(config, last_bytes, data_bytes, data_bytes / COPY_ROOM_SHARE);
    room.min(replayed_bytes_max(last_bytes, data_bytes))
        .max(data_bytes / LEAST_DUE_SHARE)
        .max(config.snapshot_log_bytes_min)
}

/// The most bytes of log that a restart should have to replay. It also reads the last snapshot, so if data is overwritten
/// half of that size is enough: a restart takes 1.5 times as long as with a fresh snapshot. If the data grows, the log holds
/// data that a fresh snapshot would hold too: an earlier snapshot would save a restart little and rewrite the data
/// repeatedly. Then each of a replica's snapshots is three times the size of its previous one. In between, the limit falls
/// by a quarter byte, not a whole one, per byte of the last snapshot: the replica that built its last snapshot later must
/// not catch up with another (see [`VoterSnapshotStaggerState`]).
fn replayed_bytes_max(last_bytes: u64, data_bytes: u64) -> u64 {
    let grown = data_bytes.saturating_mul(3).saturating_sub(last_bytes) / 4;
    grown.min(data_bytes / 3 * 2).max(last_bytes / 2)
}

/// The most bytes of log that are held for a follower.
fn follower_log_bytes_max(config: &RaftConfig, last_bytes: u64, data_bytes: u64) -> u64 {
    bytes_left_under_bound(config, last_bytes, data_bytes, data_bytes / HELD_ROOM_SHARE)
        .max(config.snapshot_log_bytes_min)
}

/// The space left under the disk bound after the last snapshot, the next one and the headroom needed to build it.
fn bytes_left_under_bound(config: &RaftConfig, last_bytes: u64, data_bytes: u64, needed_bytes: u64) -> u64 {
    let taken = last_bytes.saturating_add(data_bytes).saturating_add(needed_bytes);
    disk_bytes_max(config, data_bytes).saturating_sub(taken)
}

/// Whether so little is left of the data that the last snapshot is mostly a waste of the disk.
fn has_shrunk(config: &RaftConfig, last_bytes: u64, data_bytes: u64) -> bool {
    data_bytes < last_bytes / 2 && last_bytes - data_bytes >= config.snapshot_log_bytes_min
}

/// Whether a snapshot would give back enough of the disk to be made for that alone.
fn frees_enough_space(sizes: ReplicaStorageSizes) -> bool {
    let ReplicaStorageSizes { last_bytes, data_bytes, uncovered_bytes } = sizes;
    let gain = last_bytes.saturating_add(uncovered_bytes).saturating_sub(data_bytes);
    gain >= (data_bytes / GAIN_SHARE).max(GAIN_BYTES_MIN)
}

/// The same on a full disk. So small a gain is within the error of the machine's estimate, so the estimate is compared with that
/// `after_last_build`: an error must not cause one snapshot after another.
fn relieves_full_disk(sizes: ReplicaStorageSizes, after_last_build: Option<ReplicaStorageSizes>) -> bool {
    let ReplicaStorageSizes { last_bytes, data_bytes, uncovered_bytes } = sizes;
    let built = after_last_build.filter(|built| built.last_bytes == last_bytes);
    let covered_bytes = built.map_or(last_bytes, |built| built.data_bytes);
    let gain = covered_bytes.saturating_add(uncovered_bytes).saturating_sub(data_bytes);
    gain >= (data_bytes / FULL_DISK_GAIN_SHARE).max(GAIN_BYTES_MIN)
}

/// A replica's rank among the voters of its group.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct VoterRank {
    /// Its rank by its id, from 1.
    own: u64,
    /// The leader's rank; 0 if no voting leader is known.
    leader: u64,
    voters: u64,
}

/// Staggers a replica's snapshots relative to those of the other voters.
///
/// The next snapshot's due point follows from the last one and the writes since: the later the last, the later the next,
/// unless data written in between was deleted again and the disk is short of space. So staggered replicas stay staggered,
/// and between two snapshots of one, every other builds one: at the same distance if data is overwritten, in the same
/// proportion if it grows. A replica needs a new offset only when its last snapshot was not built in its own turn.
#[derive(Clone, Copy, Debug)]
struct VoterSnapshotStaggerState {
    /// Whether the last snapshot was built in this replica's turn. A snapshot found at startup counts as such: a replica
    /// that restarts alone must not move into another's turn.
    own: bool,
    /// How many snapshots had been installed by then. One installed since was built in the leader's turn.
    installed_snapshots: u64,
}

impl VoterSnapshotStaggerState {
    /// The schedule of a starting replica whose last snapshot takes `last_bytes`; that snapshot may have been installed
    /// again.
    fn new(last_bytes: u64, taken_in: u64) -> Self {
        Self { own: last_bytes > 0, installed_snapshots: taken_in }
    }

    /// Whether this replica should build a snapshot now. `taken_in` counts the snapshots installed since it started, and
    /// `rank` is its rank if it is a voter.
    fn should_snapshot(
        &mut self,
        config: &RaftConfig,
        sizes: ReplicaStorageSizes,
        taken_in: u64,
        rank: Option<VoterRank>,
    ) -> bool {
        let ReplicaStorageSizes { last_bytes, data_bytes, uncovered_bytes } = sizes;
        if has_shrunk(config, last_bytes, data_bytes) {
            // All replicas may make theirs at this entry.
            *self = Self { own: false, installed_snapshots: taken_in };
            return true;
        }
        let due_bytes = snapshot_threshold_bytes(config, last_bytes, data_bytes);
        let Some(rank) = rank else { return uncovered_bytes >= due_bytes };
        let maker = match (taken_in == self.installed_snapshots, self.own) {
            (false, _) => rank.leader,
            (true, true) => rank.own,
            (true, false) => 0,
        };
        let comes = uncovered_bytes >= staggered_due_bytes(due_bytes, maker, rank);
        if comes {
            *self = Self { own: true, installed_snapshots: taken_in };
        }
        comes
    }
}

/// The bytes after which a replica builds its next snapshot if its last was built in the turn of the voter of rank `maker`:
/// the fraction of `snapshot_threshold_bytes` by which its own rank is ahead of that one, among all voters. It is all of it if the turn was
/// its own. If no voter built it in a turn, `maker` is 0, and the last voter waits for all of it.
fn staggered_due_bytes(due_bytes: u64, maker: u64, rank: VoterRank) -> u64 {
    let VoterRank { own, voters, .. } = rank;
    let behind = (maker + voters - own) % voters;
    due_bytes - due_bytes / voters * behind
}

/// The last index that may be purged, or `None` where nothing may. `held` are indexes that followers hold: each needs
/// what comes after it.
fn last_purgeable_index(
    view: RaftLogSizeStats,
    kept_bytes: u64,
    held: impl Iterator<Item = u64>,
) -> Option<u64> {
    let mean = (view.applied_bytes / view.applied_entries.max(1)).max(1);
    let kept = kept_bytes / mean;
    let upto = held.fold(view.snapshot.saturating_sub(kept), u64::min);
    (upto > view.purged).then_some(upto)
}

/// Followers' requests for a fresh snapshot. The compactor builds one and purges the entry that the follower needs next,
/// which makes openraft send the snapshot. A follower repeats its request as long as it waits.
#[derive(Clone, Debug, Default)]
pub(crate) struct SnapshotRequests(Arc<watch::Sender<u64>>);

impl SnapshotRequests {
    /// Asks for a snapshot for a follower whose log ends at `index`.
    pub(crate) fn request_after(&self, index: u64) {
        self.0.send_replace(index);
    }
}

/// The task that keeps one group's log short.
pub(crate) struct LogCompactor {
    pub(crate) raft: Raft,
    pub(crate) shared: Arc<SharedStateMachine>,
    pub(crate) snapshots: SnapshotStore,
    pub(crate) config: RaftConfig,
    pub(crate) floor: ReplicationLogFloor,
    pub(crate) flow: Arc<LogFlowControl>,
    pub(crate) log: GroupLog,
    pub(crate) requests: SnapshotRequests,
    pub(crate) builder: SnapshotBuilder,
}

/// The sizes of a replica's snapshot, data and log.
#[derive(Clone, Copy, Debug)]
struct ReplicaStorageSizes {
    /// The last snapshot.
    last_bytes: u64,
    /// The size of a snapshot taken now; 0 if it is unknown and irrelevant.
    data_bytes: u64,
    /// Applied log bytes that the last snapshot does not cover.
    uncovered_bytes: u64,
}

/// Followers that have not answered this leader, such as the previous one while it restarts. Where a snapshot is large beside the log,
/// they hold what was left of the log when they were first missed.
#[derive(Default)]
struct UnheardFollowers(Option<u64>);

impl UnheardFollowers {
    fn assumed_index(&mut self, has_any: bool, purged: u64) -> Option<u64> {
        self.0 = has_any.then(|| self.0.unwrap_or(purged));
        self.0
    }
}

impl LogCompactor {
    /// Runs until the group stops.
    pub(crate) async fn run(self) {
        let mut applied = self.shared.watch_applied_index();
        let mut turn = VoterSnapshotStaggerState::new(
            self.replica_sizes().last_bytes,
            self.shared.installed_snapshot_count(),
        );
        let reserve = self.snapshots.disk_reserve().clone();
        let mut low = reserve.watch_low_space();
        let (mut requests, mut requests_from) = (self.requests.0.subscribe(), Instant::now());
        let (mut reclamation, mut unheard) =
            (self.shared.values.wants_snapshot.subscribe(), UnheardFollowers::default());
        let mut after_last_build = None;
        // Check once at startup: the replayed log may already warrant a snapshot.
        loop {
            self.release_cached_entries();
            self.replace_damaged_snapshot();
            self.cover_damaged_entries();
            let mut sizes = self.replica_sizes();
            let is_low = *low.borrow_and_update();
            let comes = turn.should_snapshot(
                &self.config,
                sizes,
                self.shared.installed_snapshot_count(),
                self.voter_rank(),
            );
            let is_incomplete = self.snapshots.current_snapshot().is_some_and(|it| it.lacks_value_files());
            let is_wanted = *reclamation.borrow_and_update() || is_incomplete;
            let frees_space = is_low && frees_enough_space(sizes)
                || reserve.is_refusing() && relieves_full_disk(sizes, after_last_build);
            if (comes || is_wanted || frees_space) && reserve.has_space_for_snapshot(sizes.data_bytes) {
                let is_rebuilt = is_wanted && self.builder.rebuild_current_snapshot().await;
                if !is_rebuilt && !self.build_snapshot().await {
                    return;
                }
                if is_wanted {
                    self.shared.values.wants_snapshot.send_replace(false);
                }
                sizes = self.replica_sizes();
                after_last_build =
                    Some(ReplicaStorageSizes { data_bytes: self.shared.data_bytes(), ..sizes });
            }
            if !self.purge_log(sizes, &mut unheard).await {
                return;
            }
            // This task shares the state machine, so `applied` never closes; wait for the group to stop instead.
            tokio::select! {
                biased;
                Ok(()) = requests.changed() => {
                    let (after, started) = (*requests.borrow(), Instant::now());
                    if started >= requests_from {
                        if !self.serve_snapshot_request(after).await {
                            return;
                        }
                        let pause = (started.elapsed() * REQUEST_PAUSE_FACTOR).max(REQUEST_PAUSE_MIN);
                        requests_from = Instant::now() + pause;
                    }
                }
                changed = applied.changed() => changed.expect("the sender lives in what this task shares"),
                Ok(()) = reclamation.changed() => {}
                _ = wait_for_stop_reason(&self.raft) => return,
                // Retry a postponed purge even if no client writes any more.
                changed = low.changed() => changed.expect("the sender lives in what this task shares"),
                () = sleep_aligned(if is_low { LOW_SPACE_CHECK_INTERVAL } else { IDLE_CHECK_INTERVAL }) => {}
            }
            tokio::time::sleep(BUSY_CHECK_INTERVAL).await;
        }
    }

    /// Asks for a new snapshot if a transfer has found the current one damaged: the machine still has all of its data.
    fn replace_damaged_snapshot(&self) {
        if let Some(damage) = self.snapshots.current_snapshot().and_then(|snapshot| snapshot.damage())
            && !self.shared.values.wants_snapshot.send_replace(true)
        {
            tracing::error!(%damage, "the replica writes its snapshot again; check this disk");
        }
    }

    /// Asks for a snapshot of the entries in [damaged segments](crate::storage::log::damage), once they are applied.
    fn cover_damaged_entries(&self) {
        let Some(last) = self.log.last_damaged_index() else { return };
        let covered = self.snapshots.current_snapshot().and_then(|snapshot| snapshot.meta.last_log_id);
        if covered.is_none_or(|id| id.index() < last) && last <= self.shared.applied_index() {
            self.shared.values.wants_snapshot.send_replace(true);
        }
    }

    /// Frees the memory of the entries that the machine and every follower have.
    fn release_cached_entries(&self) {
        let applied = *self.shared.watch_applied_index().borrow();
        let metrics = self.raft.data_metrics();
        let slowest =
            metrics.borrow_watched().replication.as_ref().and_then(|followers| {
                followers.values().map(|matched| matched.map_or(0, |id| id.index())).min()
            });
        self.log.release_cached_up_to(slowest.map_or(applied, |slowest| slowest.min(applied)));
    }

    fn replica_sizes(&self) -> ReplicaStorageSizes {
        let last_bytes = self.snapshots.current_snapshot().map_or(0, |snapshot| snapshot.bytes);
        let uncovered_bytes = self.shared.bytes_since_snapshot();
        let (least, voters) =
            (self.config.snapshot_log_bytes_min, self.voter_rank().map_or(1, |rank| rank.voters));
        // The machine is asked only where its size may matter: where a snapshot may be due, or the log held too long.
        let matters = last_bytes >= least
            || uncovered_bytes >= least / voters
            || self.flow.log_bytes() >= least
            || *self.shared.values.wants_snapshot.borrow()
            || self.snapshots.disk_reserve().is_space_low();
        let data_bytes = if matters { self.shared.data_bytes() } else { 0 };
        ReplicaStorageSizes { last_bytes, data_bytes, uncovered_bytes }
    }

    /// This replica's rank among the voters; `None` where it is not one.
    fn voter_rank(&self) -> Option<VoterRank> {
        let metrics = self.raft.server_metrics();
        let metrics = metrics.borrow_watched();
        let voters: Vec<u64> = metrics.membership_config.membership().voter_ids().collect();
        let rank = |id: u64| {
            let upto = voters.iter().filter(|&&voter| voter <= id).count() as u64;
            voters.contains(&id).then_some(upto)
        };
        let leader = metrics.current_leader.and_then(rank).unwrap_or(0);
        Some(VoterRank { own: rank(metrics.id)?, leader, voters: voters.len() as u64 })
    }

    /// Makes a snapshot and waits for it; `false` once the group has stopped.
    async fn build_snapshot(&self) -> bool {
        let mut metrics = self.raft.data_metrics();
        let before = metrics.borrow_watched().snapshot;
        let applied = *self.shared.watch_applied_index().borrow();
        // A snapshot from the leader came first: openraft would ignore another of the same entries.
        if before.is_some_and(|id| id.index() >= applied) {
            return true;
        }
        // A follower still receiving the second-to-last snapshot gets the last one instead: the log after the older one is
        // gone, so it would need another anyway, and the disk has no space for three.
        let purged = metrics.borrow_watched().purged.map_or(0, |id| id.index());
        self.snapshots.stop_sending_snapshots_before(purged);
        if self.raft.trigger().snapshot().await.is_err() {
            return false;
        }
        while metrics.borrow_and_update().snapshot <= before {
            if metrics.changed().await.is_err() {
                return false;
            }
        }
        true
    }

    /// Makes a fresh snapshot, and has it sent to a follower whose log ends at `after`; `false` once the group has stopped.
    async fn serve_snapshot_request(&self, after: u64) -> bool {
        if after >= self.shared.applied_index()
            || !self.snapshots.disk_reserve().has_space_for_snapshot(self.shared.data_bytes())
        {
            return true;
        }
        if !self.build_snapshot().await || self.raft.trigger().purge_log(after + 1).await.is_err() {
            return false;
        }
        self.floor.raise_log_floor(after + 1);
        true
    }

    /// Purges what may be; `false` once the group has stopped.
    async fn purge_log(
        &self,
        ReplicaStorageSizes { last_bytes, data_bytes, .. }: ReplicaStorageSizes,
        unheard: &mut UnheardFollowers,
    ) -> bool {
        let (snapshot, purged, followers, has_unheard) = {
            let metrics = self.raft.data_metrics();
            let metrics = metrics.borrow_watched();
            let Some(snapshot) = metrics.snapshot else { return true };
            let followers: Vec<u64> = match &metrics.replication {
                Some(replication) => replication.values().flatten().map(|matched| matched.index()).collect(),
                None => Vec::new(),
            };
            let has_unheard = metrics.replication.iter().flatten().any(|(_, matched)| matched.is_none());
            (snapshot.index(), metrics.purged.map_or(0, |id| id.index()), followers, has_unheard)
        };
        let view = RaftLogSizeStats {
            snapshot,
            purged,
            applied_entries: self.shared.applied_entry_count(),
            applied_bytes: self.shared.applied_bytes(),
        };
        let is_low = self.snapshots.disk_reserve().is_space_low();
        let file_bytes = self.snapshots.current_snapshot().map_or(0, |it| it.manifest().value_file_bytes);
        let held_bytes_max = match is_low {
            true => data_bytes / LEAST_DUE_SHARE,
            false => follower_log_bytes_max(&self.config, last_bytes, data_bytes) + file_bytes / 2,
        };
        let kept_bytes = if is_low { 0 } else { self.config.log_bytes_kept };
        // A follower below what was purged needs a snapshot.
        let unheard = unheard.assumed_index(has_unheard && file_bytes > data_bytes, purged);
        let held =
            followers.iter().copied().chain(unheard).chain(self.floor.snapshot_holds.held_indexes()).filter(
                |&index| {
                    index >= purged && (index >= snapshot || self.log.bytes_after(index) < held_bytes_max)
                },
            );
        // Damaged entries are kept for no follower.
        let damaged =
            self.log.last_damaged_index().map(|last| last.min(snapshot)).filter(|last| *last > purged);
        let Some(upto) = last_purgeable_index(view, kept_bytes, held).max(damaged) else { return true };
        let purged_or_postponed = self.raft.trigger().purge_log(upto).await.is_ok();
        // openraft postpones a purge as long as a stream is open to a follower that is below it.
        if followers.iter().any(|matched| (purged..upto).contains(matched)) {
            self.floor.raise_log_floor(upto);
        }
        purged_or_postponed
    }
}

#[cfg(test)]
mod simulation;

#[cfg(test)]
mod tests {
    use super::*;
    use common::btree::CollectBTree;

    fn view() -> RaftLogSizeStats {
        RaftLogSizeStats { snapshot: 1_000, purged: 100, applied_entries: 1_000, applied_bytes: 1_000_000 }
    }

    /// The last snapshot is as large as the data: half of it makes the next one due. The more it takes beyond the
    /// data, the sooner; and where it is due, the bound has room for the next one and for what that needs.
    #[test]
    fn a_snapshot_is_due_in_time() {
        const MIB: u64 = 1 << 20;
        let config = RaftConfig::default();
        let due = |last: u64, data: u64| snapshot_threshold_bytes(&config, last * MIB, data * MIB) / MIB;
        let (small, large) =
            ([due(0, 0), due(100, 100), due(0, 1_024)], [due(1_000, 1_000), due(1_536, 1_024)]);
        assert_eq!((small, large), ([64, 64, 682], [500, 128]));
        for last in (512..1_500).step_by(16) {
            let taken = last + 1_024 + due(last, 1_024);
            let left = disk_bytes_max(&config, 1_024 * MIB) / MIB - taken;
            assert!(left >= 512, "{left} MiB left after a snapshot of {last}");
        }
    }

    /// On a full disk, deleting a hundredth of the data is worth a snapshot. A low estimate of the data is worth only one.
    #[test]
    fn a_full_disk_takes_small_gains() {
        let sizes = |last: u64, data: u64| ReplicaStorageSizes {
            last_bytes: last << 20,
            data_bytes: data << 20,
            uncovered_bytes: 0,
        };
        assert!(relieves_full_disk(sizes(1_000, 990), None) && !frees_enough_space(sizes(1_000, 990)));
        assert!(!relieves_full_disk(sizes(1_000, 990), Some(sizes(1_000, 990))));
        assert!(relieves_full_disk(sizes(1_000, 1_090), Some(sizes(1_000, 1_100))));
    }

    /// Returns the log positions in MiB, between `from` and `to`, at which the voter of rank `own` builds its snapshots, and
    /// their total size. `data_mib` maps log size to data size; `last` is the last snapshot's size.
    fn snapshots(
        (own, voters): (u64, u64),
        turn: &mut VoterSnapshotStaggerState,
        mut last: u64,
        (from, to): (u64, u64),
        data_mib: impl Fn(u64) -> u64,
    ) -> (Vec<u64>, u64) {
        const MIB: u64 = 1 << 20;
        let rank = Some(VoterRank { own, leader: 1, voters });
        let (mut covered, mut written, mut at) = (from, 0, Vec::new());
        for log in from..=to {
            let data = data_mib(log);
            let sizes = ReplicaStorageSizes {
                last_bytes: last * MIB,
                data_bytes: data * MIB,
                uncovered_bytes: (log - covered) * MIB,
            };
            if turn.should_snapshot(&RaftConfig::default(), sizes, turn.installed_snapshots, rank) {
                (covered, last, written) = (log, data, written + data);
                at.push(log);
            }
        }
        (at, written)
    }

    /// The gaps between the consecutive snapshots of all replicas, in percent of what was written until then.
    fn gaps_percent(mut all: Vec<u64>) -> Vec<u64> {
        all.sort_unstable();
        all.windows(2).map(|pair| (pair[1] - pair[0]) * 100 / pair[0]).collect()
    }

    /// Data that only grows is written into snapshots once and a half in all by each replica, not over and
    /// over: each of its snapshots makes the next one due when that is three times as large. And the replicas
    /// of three or of five stay apart all the while, as they were brought apart at the beginning, or once the
    /// data had shrunk or was there.
    #[test]
    fn growing_data_is_not_copied_over_and_over() {
        const MIB: u64 = 1 << 20;
        for (voters, least_gap) in [(3, 22), (5, 11)] {
            for there in [0, 128, 1_000] {
                let mut all = Vec::new();
                for own in 1..=voters {
                    let mut turn = VoterSnapshotStaggerState { own: false, installed_snapshots: 0 };
                    let (at, written) =
                        snapshots((own, voters), &mut turn, there, (there, 16 << 10), |log| log);
                    let case = format!("n{own} of {voters} from {there} MiB on: {at:?}, {written} MiB");
                    for pair in at.windows(2).filter(|pair| pair[0] >= 128) {
                        assert!((pair[0] * 3).abs_diff(pair[1]) <= 8, "{case}");
                    }
                    let last = at[at.len() - 1];
                    assert!(last >= (16 << 10) / 3 && written <= last * 3 / 2, "{case}");
                    all.extend(at.into_iter().filter(|at| *at >= 128));
                }
                let gaps = gaps_percent(all);
                assert!(gaps.iter().all(|gap| *gap >= least_gap), "{voters} voters from {there}: {gaps:?}");
            }
        }
        assert_eq!(
            snapshot_threshold_bytes(&RaftConfig::default(), 0, 1_200 * MIB),
            800 * MIB,
            "two thirds of growing data"
        );
    }

    /// Replicas stay apart where data is overwritten, grows, is overwritten again, and then grows by a tenth
    /// of what is written: between two snapshots of one replica each of the others makes one.
    #[test]
    fn replicas_stay_apart_whatever_is_written() {
        let data = |log: u64| match log {
            0..4_000 => log.min(48),
            4_000..8_000 => log - 3_952,
            8_000..16_000 => 4_048,
            _ => 4_048 + (log - 16_000) / 10,
        };
        for voters in [3, 5] {
            let mut all = Vec::new();
            for own in 1..=voters {
                let (at, _) =
                    snapshots((own, voters), &mut VoterSnapshotStaggerState::new(0, 0), 0, (0, 40_000), data);
                all.extend(at.into_iter().map(|at| (at, own)));
            }
            all.sort_unstable();
            for stretch in [0..4_000, 8_000..16_000, 16_000..40_000] {
                let here: Vec<_> = all.iter().filter(|(at, _)| stretch.contains(at)).collect();
                let gaps = here.windows(2).map(|pair| pair[1].0 - pair[0].0);
                let (least, most) = (gaps.clone().min(), gaps.max());
                assert!(least.zip(most).is_none_or(|(least, most)| least * 5 >= most), "{voters}: {here:?}");
            }
            for round in all.windows(usize::try_from(voters).unwrap_or_default()) {
                let makers: std::collections::BTreeSet<u64> = round.iter().map(|(_, own)| *own).collect_set();
                assert_eq!(makers.len(), round.len(), "{voters} voters: {round:?}");
            }
        }
    }

    /// Data that has shrunk to less than half of the last snapshot makes one due, though nothing was written; a little
    /// data never does.
    #[test]
    fn shrunken_data_makes_a_snapshot_due() {
        const MIB: u64 = 1 << 20;
        let shrunk = |last: u64, data: u64| has_shrunk(&RaftConfig::default(), last * MIB, data * MIB);
        assert!(shrunk(1_000, 499) && shrunk(1_000, 0) && shrunk(64, 0));
        assert!(!shrunk(1_000, 500) && !shrunk(63, 0) && !shrunk(100, 37) && !shrunk(0, 0));
    }

    /// On a disk with little space a snapshot is built if it frees some, not repeatedly for no gain.
    #[test]
    fn room_is_made_where_there_is_some_to_make() {
        const MIB: u64 = 1 << 20;
        let gives = |last: u64, data: u64, uncovered: u64| {
            let (last_bytes, data_bytes, uncovered_bytes) = (last * MIB, data * MIB, uncovered * MIB);
            frees_enough_space(ReplicaStorageSizes { last_bytes, data_bytes, uncovered_bytes })
        };
        assert!(!gives(0, 100, 100) && !gives(100, 100, 24) && gives(100, 100, 25));
        assert!(gives(0, 20, 25) && gives(100, 80, 0) && !gives(80, 80, 0));
        assert!(!gives(0, 0, 1) && gives(0, 0, 2));
    }

    /// Followers stop pinning the log while a copy would still let it grow by its minimum share.
    #[test]
    fn followers_let_go_before_writers_wait() {
        const MIB: u64 = 1 << 20;
        let config = RaftConfig::default();
        let held = |last: u64, data: u64| follower_log_bytes_max(&config, last * MIB, data * MIB) / MIB;
        assert_eq!([held(0, 0), held(1_200, 1_024), held(3_000, 1_024)], [128, 602, 64]);
        for last in (1_024..1_600).step_by(16) {
            assert!(held(last, 1_024) > snapshot_threshold_bytes(&config, last * MIB, 1_024 * MIB) / MIB);
        }
    }

    /// Three replicas build their first snapshots a third of the interval apart, none later than it is due; and again after
    /// one that all built at once, or that was installed.
    #[test]
    fn replicas_take_turns() {
        let first = |maker| {
            [1, 2, 3].map(|own| staggered_due_bytes(90, maker, VoterRank { own, leader: 0, voters: 3 }))
        };
        assert_eq!(first(0), [30, 60, 90]);
        assert_eq!(first(1), [90, 30, 60], "after one that the first has made");
        assert_eq!(first(3), [30, 60, 90]);
        assert_eq!(staggered_due_bytes(90, 1, VoterRank { own: 1, leader: 1, voters: 1 }), 90);
    }

    /// A replica keeps its turn, across a restart too; after an installed snapshot it follows its leader by their difference
    /// in rank, and after one for shrunken data it goes by its rank alone. A learner has no turn.
    #[test]
    fn a_turn_is_kept_until_a_snapshot_is_anothers() {
        const MIB: u64 = 1 << 20;
        let (config, third) = (RaftConfig::default(), VoterRank { own: 3, leader: 2, voters: 3 });
        let sizes = |uncovered: u64| ReplicaStorageSizes {
            last_bytes: 900 * MIB,
            data_bytes: 900 * MIB,
            uncovered_bytes: uncovered * MIB,
        };
        let mut turn = VoterSnapshotStaggerState::new(900 * MIB, 1);
        assert!(!turn.should_snapshot(&config, sizes(449), 1, Some(third)), "half of the last snapshot");
        assert!(turn.should_snapshot(&config, sizes(450), 1, Some(third)));
        assert!(!turn.should_snapshot(&config, sizes(149), 2, Some(third)), "one after its leader");
        assert!(turn.should_snapshot(&config, sizes(150), 2, Some(third)));
        assert!(!turn.should_snapshot(&config, sizes(449), 2, Some(third)), "its own again");
        let mut learner = VoterSnapshotStaggerState::new(0, 0);
        assert!(
            learner.should_snapshot(&config, sizes(450), 1, None)
                && !learner.should_snapshot(&config, sizes(449), 1, None)
        );
        assert!(learner.should_snapshot(&config, sizes(150), 1, Some(third)), "it votes now");
        let shrunk = ReplicaStorageSizes { last_bytes: 900 * MIB, data_bytes: 300 * MIB, uncovered_bytes: 0 };
        let first = VoterRank { own: 1, ..third };
        assert!(turn.should_snapshot(&config, shrunk, 2, Some(first)));
        assert!(
            turn.should_snapshot(&config, sizes(150), 2, Some(first))
                && !turn.should_snapshot(&config, sizes(150), 2, Some(first))
        );
    }

    /// Bytes to keep become entries to keep by their mean size.
    #[test]
    fn keeps_bytes_behind_the_snapshot() {
        let none = std::iter::empty;
        assert_eq!(last_purgeable_index(view(), 50_000, none()), Some(950));
        assert_eq!(last_purgeable_index(view(), 0, none()), Some(1_000));
        assert_eq!(last_purgeable_index(view(), 900_000, none()), None);
    }

    /// Followers in the log hold it, the last of them most; one that is ahead of the snapshot holds nothing.
    #[test]
    fn followers_hold_the_log() {
        let upto = |held: &[u64]| last_purgeable_index(view(), 0, held.iter().copied());
        assert_eq!(upto(&[700, 900]), Some(700));
        assert_eq!(upto(&[1_500]), Some(1_000));
        assert_eq!(upto(&[100]), None);
    }
}
