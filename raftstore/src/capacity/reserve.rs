//! The disk space that a node reserves so that it can recover from a full disk.
//!
//! Only compaction frees space: a snapshot is written first, then the log behind it is purged. A delete is a log entry, too.
//! So this module reserves space for the next snapshot and some log in a fully allocated file (see [`Disk::set_ballast`]),
//! and rejects new data that would need it. The ballast shrinks when a snapshot is written or another program fills the
//! disk, and grows back once there is space. Inodes are reserved in the same way, see [`inodes`].
//!
//! ```text
//!  room measured: every second, after so many bytes, for a writer with none ─▶ plan ─┬─▶ ballast
//!                                                                                    ├─▶ budget for new data
//!                                                                                    └─▶ intake: refused or taken
//! ```
//!
//! Owns the ballast and the disk shortage in [`WriteAdmissionGate`]. Must never let new data use the reserve, nor make a system call for
//! each write.

mod budget;
mod inodes;
pub(crate) mod loan;
mod plan;
#[cfg(test)]
mod tests;

pub use budget::DiskWritePermit;
pub use inodes::InodeMeasurement;

use crate::capacity::admission::{ScarceResourceKind, WriteAdmissionGate};
use crate::config::StorageConfig;
use crate::disk::{Disk, DiskError, DiskSpace, run_blocking_io};
use crate::error::StorageError;
use crate::locks::lock_mutex;
use crate::runtime::timer_grid::sleep_aligned;
use budget::DiskWriteBudget;
use common::units::format_bytes;
use plan::{
    DiskSpacePlan, SnapshotSpaceNeeds, free_bytes_min, low_watermark_bytes, reserve_bytes,
    snapshot_disk_bytes, spare_bytes_min,
};
use std::collections::BTreeMap;
use std::fmt;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::sync::{Notify, watch};
use tokio::time::Instant;

/// How often free space is measured when no writer asks for it, and the minimum interval.
const MEASURE_INTERVAL: Duration = Duration::from_secs(1);
const MEASURE_INTERVAL_MIN: Duration = Duration::from_millis(10);

/// How long new data waits for space before it is rejected: a snapshot may be about to free some.
const ADMISSION_TIMEOUT: Duration = Duration::from_secs(1);

/// The pause before a waiting writer triggers another measurement.
const ADMISSION_RETRY_INTERVAL: Duration = Duration::from_millis(50);

/// Below this much free space, the log checks before each write: another program may use it up between two measurements.
const PLENTY_BYTES: u64 = 1 << 30;

/// With this much to spare nothing is counted: far more than can be in flight.
const AMPLE_BYTES: u64 = 4 << 30;

/// The fraction of the spare space that new data may take until the next measurement. Each byte is written to the log and to
/// the next snapshot, and several nodes may share the disk.
const BUDGET_SHARE: u64 = 4;

/// How long to distrust the reported free space after the disk allocated less: the user may have a quota that the system
/// does not report.
const DISTRUST: Duration = Duration::from_secs(30);

/// Returns the data size of the largest group, which its snapshot would copy.
type DataBytes = Box<dyn Fn() -> u64 + Send + Sync>;

/// The space on a node's disk at the last measurement, in bytes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct DiskSpaceMeasurement {
    /// The measured space.
    pub space: DiskSpace,
    /// Space withheld from new data, for the next snapshot and for the log.
    pub needed: u64,
    /// Whether it is time to free space or inodes.
    pub is_low: bool,
}

/// See the [module](self).
pub(crate) struct DiskReserve {
    disk: Arc<dyn Disk>,
    config: StorageConfig,
    intake: Arc<WriteAdmissionGate>,
    budget: DiskWriteBudget,
    /// Log growth since the last measurement, and the growth that triggers the next.
    written: AtomicU64,
    written_max: AtomicU64,
    due: Notify,
    data_bytes: DataBytes,
    /// Held while space is measured and the ballast resized.
    state: Mutex<DiskReserveState>,
    watch_headroom: watch::Sender<Option<DiskSpaceMeasurement>>,
    /// `None` if the disk has no fixed number of inodes.
    inodes: Mutex<Option<InodeMeasurement>>,
    /// Notifies only when the value changes.
    watch_low_space: watch::Sender<bool>,
}

#[derive(Default)]
struct DiskReserveState {
    /// Bytes still to write for each snapshot in progress.
    lent: BTreeMap<u64, u64>,
    next_loan: u64,
    /// Whether a write lacks free space, so that the ballast must not stay even a little above its target.
    is_write_blocked: bool,
    /// Since when there has been too little space for new data.
    short_since: Option<Instant>,
    refuses: bool,
    /// Until when free space is assumed to be no more than what was just released from the ballast.
    distrusted: Option<Instant>,
    /// Why the last measurement failed, if it did.
    failed: Option<String>,
    given_up: bool,
    /// Whether the log's last word on bytes, and on inodes, is a warning.
    warned: (bool, bool),
}

/// Reserve space that a follower uses for entries in flight to its log; dropped once they are written.
pub(crate) struct ReserveDrawGuard {
    reserve: Arc<DiskReserve>,
    bytes: u64,
}

impl DiskReserve {
    /// Creates a reserve that queries the largest group's data size at each measurement.
    pub(crate) fn new(
        disk: Arc<dyn Disk>,
        config: StorageConfig,
        data_bytes: impl Fn() -> u64 + Send + Sync + 'static,
    ) -> Arc<Self> {
        Arc::new(Self {
            disk,
            config,
            intake: Arc::default(),
            budget: DiskWriteBudget::unlimited_budget(),
            written: AtomicU64::new(0),
            written_max: AtomicU64::new(u64::MAX),
            due: Notify::new(),
            data_bytes: Box::new(data_bytes),
            state: Mutex::default(),
            watch_headroom: watch::Sender::new(None),
            inodes: Mutex::default(),
            watch_low_space: watch::Sender::new(false),
        })
    }

    /// Whether this node takes new data.
    pub(crate) fn write_admission(&self) -> &Arc<WriteAdmissionGate> {
        &self.intake
    }

    /// The last measurement; `None` if the disk is unbounded or has no reserve. Changes with each measurement.
    pub(crate) fn subscribe_to_measurements(&self) -> watch::Receiver<Option<DiskSpaceMeasurement>> {
        self.watch_headroom.subscribe()
    }

    /// The last count of inodes; `None` if the disk has no fixed number of them, or no reserve.
    pub(crate) fn inodes(&self) -> Option<InodeMeasurement> {
        *lock_mutex(&self.inodes)
    }

    /// Whether space is low: compaction and the log writer then free what they can.
    pub(crate) fn watch_low_space(&self) -> watch::Receiver<bool> {
        self.watch_low_space.subscribe()
    }

    pub(crate) fn is_space_low(&self) -> bool {
        *self.watch_low_space.borrow()
    }

    /// Whether new data is refused for lack of space. Space is low then.
    pub(crate) fn is_refusing(&self) -> bool {
        self.intake.is_short_of(ScarceResourceKind::Disk)
    }

    /// Maintains the reserve until `ended` is set; calls `low` repeatedly while space is low.
    pub(crate) async fn maintain_reserve(self: Arc<Self>, mut ended: watch::Receiver<bool>, low: impl Fn()) {
        if self.config.reserve_bytes == 0 {
            let reserve = Arc::clone(&self);
            return self.run_reserve_maintenance(async move { reserve.release_ballast() }).await;
        }
        loop {
            tokio::select! {
                biased;
                _ = ended.wait_for(|ended| *ended) => return,
                () = self.remeasure_and_wait() => {}
            }
            if self.watch_headroom.borrow().is_none() && lock_mutex(&self.state).failed.is_none() {
                return;
            }
            if self.is_space_low() {
                low();
            }
            let earliest = Instant::now() + MEASURE_INTERVAL_MIN;
            tokio::select! {
                biased;
                _ = ended.wait_for(|ended| *ended) => return,
                () = self.due.notified() => {}
                () = sleep_aligned(MEASURE_INTERVAL) => continue,
            }
            tokio::time::sleep_until(earliest).await;
        }
    }

    /// Starts a new measurement and waits for it.
    async fn remeasure_and_wait(self: &Arc<Self>) {
        let reserve = Arc::clone(self);
        self.run_reserve_maintenance(async move { reserve.measure_and_adjust() }).await;
    }

    async fn run_reserve_maintenance(&self, work: impl Future<Output = ()> + Send + 'static) {
        if let Err(error) = run_blocking_io(&self.disk, work).await {
            tracing::debug!(%error, "could not maintain the disk reserve");
        }
    }

    /// Releases the ballast for good: the disk filled up anyway, and the next start needs the space. Blocks.
    pub(crate) fn release_ballast(&self) {
        let mut keeping = lock_mutex(&self.state);
        keeping.given_up = true;
        // A quota on inodes shows in no measurement, so some are released unasked; the next start draws on the rest.
        let kept_inodes = self.inodes().map_or(0, |measured| measured.inodes.ballast / 2);
        if let Err(error) = self.disk.set_ballast(0).and(self.disk.set_inode_ballast(kept_inodes)) {
            tracing::warn!(%error, "could not release the ballast");
        }
    }

    /// Measures free space and adjusts ballast and admission. Blocks.
    pub(crate) fn measure_and_adjust(&self) {
        let mut keeping = lock_mutex(&self.state);
        if self.config.reserve_bytes == 0 || keeping.given_up {
            return;
        }
        match self.measure_space_locked(&mut keeping) {
            Ok(()) => keeping.failed = None,
            // The disk may be fine otherwise; if it is not, the log reports that.
            Err(error) => {
                let why = error.to_string();
                if keeping.failed.as_ref() != Some(&why) {
                    tracing::warn!(%error, "free disk space is unknown, so none is reserved");
                    keeping.failed = Some(why);
                }
            }
        }
    }

    fn measure_space_locked(&self, keeping: &mut DiskReserveState) -> Result<(), DiskError> {
        let settled = self.budget.settled_write_bytes();
        self.written.store(0, Ordering::Relaxed);
        let Some(space) = self.disk.space()? else { return Ok(()) };
        let now = Instant::now();
        let needs = SnapshotSpaceNeeds {
            data_bytes: (self.data_bytes)(),
            lent_bytes: (!keeping.lent.is_empty()).then(|| keeping.lent.values().sum()),
        };
        self.measure_inodes(needs.data_bytes)?;
        let space = self.quota_adjusted_space(space, keeping, now);
        let plan = DiskSpacePlan::new(&self.config, space, needs);
        let must_shrink = std::mem::take(&mut keeping.is_write_blocked) && space.ballast > plan.ballast_bytes;
        let (space, plan) = if must_shrink || plan.needs_ballast_resize(space) {
            self.resize_ballast(plan, needs, keeping, now)?
        } else {
            (space, plan)
        };
        let free_min = free_bytes_min(plan.reserve_bytes);
        let written_max = (free_min / 4).max(space.free / 8).min(self.log_bytes_within_inodes());
        self.written_max.store(written_max, Ordering::Relaxed);
        self.update_data_budget(space, &plan, settled, keeping, now);
        Ok(())
    }

    /// Counts the inodes and adjusts their ballast.
    fn measure_inodes(&self, data_bytes: u64) -> Result<(), DiskError> {
        let measure = || {
            let inodes = self.disk.inodes()?;
            Ok::<_, DiskError>(inodes.map(|inodes| InodeMeasurement::new(&self.config, inodes, data_bytes)))
        };
        let mut measured = measure()?;
        if let Some(before) = measured.filter(|it| it.ballast_target() != it.inodes.ballast) {
            self.disk.set_inode_ballast(before.ballast_target())?;
            measured = measure()?;
        }
        *lock_mutex(&self.inodes) = measured;
        Ok(())
    }

    /// How much the log may grow until the next measurement: by one table while inodes are low.
    fn log_bytes_within_inodes(&self) -> u64 {
        if self.inodes().is_some_and(|it| it.is_low()) { self.config.segment_bytes } else { u64::MAX }
    }

    /// The free space to assume if a quota has shown the system's figure to be wrong.
    fn quota_adjusted_space(
        &self,
        space: DiskSpace,
        keeping: &mut DiskReserveState,
        now: Instant,
    ) -> DiskSpace {
        keeping.distrusted = keeping.distrusted.filter(|until| now < *until);
        let free_min = free_bytes_min(reserve_bytes(&self.config, space));
        let free = if keeping.distrusted.is_some() { space.free.min(free_min) } else { space.free };
        DiskSpace { free, ..space }
    }

    fn resize_ballast(
        &self,
        plan: DiskSpacePlan,
        needs: SnapshotSpaceNeeds,
        keeping: &mut DiskReserveState,
        now: Instant,
    ) -> Result<(DiskSpace, DiskSpacePlan), DiskError> {
        let taken = self.disk.set_ballast(plan.ballast_bytes)?;
        let measured = self.disk.space()?.unwrap_or_default();
        let mut space = self.quota_adjusted_space(measured, keeping, now);
        // Part was allocated, so the disk supports ballast, yet it gave less than it reports free.
        let lacks = taken > 0 && taken < plan.ballast_bytes / 8 * 7;
        if lacks && space.free > plan.ballast_bytes - taken {
            keeping.distrusted = Some(now + DISTRUST);
            let free_min = free_bytes_min(plan.reserve_bytes);
            let ballast = self.disk.set_ballast(taken.saturating_sub(free_min))?;
            space = DiskSpace { free: taken - ballast.min(taken), ballast, ..space };
        }
        Ok((space, DiskSpacePlan::new(&self.config, space, needs)))
    }

    /// Sets the budget for new data and publishes any changes.
    fn update_data_budget(
        &self,
        space: DiskSpace,
        plan: &DiskSpacePlan,
        settled: u64,
        keeping: &mut DiskReserveState,
        now: Instant,
    ) {
        let inodes = self.inodes();
        let drawable_bytes = match inodes.is_none_or(|it| it.is_drawable()) {
            true => plan.drawable_bytes(space).min(self.log_bytes_within_inodes()),
            false => 0,
        };
        if plan.is_short_of_space(keeping.refuses) || inodes.is_some_and(|it| it.is_short(keeping.refuses)) {
            let since = *keeping.short_since.get_or_insert(now);
            keeping.refuses |= now - since >= ADMISSION_TIMEOUT;
            self.budget.set_limits(settled, 0, drawable_bytes);
        } else {
            (keeping.short_since, keeping.refuses) = (None, false);
            let ample = plan.spare_bytes >= AMPLE_BYTES;
            let bytes = if ample { u64::MAX } else { plan.spare_bytes / BUDGET_SHARE };
            self.budget.set_limits(settled, bytes, drawable_bytes);
        }
        let low_inodes = inodes.filter(InodeMeasurement::is_low);
        let is_low = plan.is_low || low_inodes.is_some() || keeping.refuses;
        let room = DiskSpaceMeasurement { space, needed: plan.needed_bytes, is_low };
        if keeping.refuses {
            self.intake.refuse(ScarceResourceKind::Disk, self.describe_shortage(&room));
        } else {
            self.intake.resume(ScarceResourceKind::Disk);
        }
        self.watch_headroom.send_replace(Some(room));
        self.watch_low_space.send_if_modified(|low| std::mem::replace(low, is_low) != is_low);
        let (had_low_bytes, had_low_inodes) =
            std::mem::replace(&mut keeping.warned, (plan.is_low, low_inodes.is_some()));
        if plan.is_low != had_low_bytes {
            let (left, needed) = (format_bytes(space.room()), format_bytes(room.needed));
            match plan.is_low {
                true => {
                    tracing::warn!(room = %left, %needed, "disk is filling up{}", self.directory_suffix())
                }
                false => {
                    tracing::info!(room = %left, %needed, "disk has room again{}", self.directory_suffix())
                }
            }
        }
        match (low_inodes, had_low_inodes) {
            (Some(low), false) => {
                tracing::warn!(
                    "disk is running out of inodes{}: {}",
                    self.directory_suffix(),
                    low.describe()
                );
            }
            (None, true) => tracing::info!("disk has enough inodes again{}", self.directory_suffix()),
            _ => {}
        }
    }

    fn describe_shortage(&self, room: &DiskSpaceMeasurement) -> String {
        if let Some(short) = self.inodes().filter(|it| it.is_short(true)) {
            let (at, left, needed) = (self.directory_suffix(), short.describe(), short.needed_to_resume());
            return format!("disk is full{at}: {left}, and {needed} are needed to go on");
        }
        let margin = spare_bytes_min(reserve_bytes(&self.config, room.space), true);
        let (left, needed) =
            (format_space_left(room.space), format_bytes(room.needed.saturating_add(margin)));
        format!("disk is full{}: {left}, and {needed} are needed to go on", self.directory_suffix())
    }

    /// ` at /var/lib/flotilla`, to follow a statement about the disk; empty where the disk has no directory.
    pub(crate) fn directory_suffix(&self) -> String {
        self.disk.directory().map(|directory| format!(" at {}", directory.display())).unwrap_or_default()
    }

    /// Admits `bytes` of new data, which count while the result is held. Waits briefly for space that is about to be freed,
    /// but not beyond `until`.
    ///
    /// # Errors
    /// The reason for the rejection.
    pub(crate) async fn admit_write(
        &self,
        bytes: u64,
        until: Instant,
    ) -> Result<DiskWritePermit<'_>, Arc<str>> {
        let mut since = None;
        loop {
            if let Some(why) = self.intake.refusal() {
                return Err(why);
            }
            if let Some(admitted) = self.budget.try_admit(bytes) {
                return Ok(admitted);
            }
            let now = Instant::now();
            let waited = now - *since.get_or_insert(now);
            // Writes in flight may use less space than was counted for them.
            if now >= until || waited >= ADMISSION_TIMEOUT && self.budget.is_idle() {
                // Less would fit, but to take one value and not another would puzzle people.
                lock_mutex(&self.state).refuses = true;
                self.due.notify_one();
                return Err(self.describe_shortage(&self.watch_headroom.borrow().unwrap_or_default()).into());
            }
            self.due.notify_one();
            tokio::time::sleep(ADMISSION_RETRY_INTERVAL).await;
        }
    }

    /// Whether there is space for `bytes` of entries from a leader.
    pub(crate) fn can_accept_entries(&self, bytes: u64) -> bool {
        let has_room = !self.is_refusing() && self.budget.try_admit(bytes).is_some();
        if !has_room {
            self.due.notify_one();
        }
        has_room
    }

    /// Accepts `bytes` of entries from a leader although there is no space for new data: the deletes among them free some.
    /// `None` if the reserve is exhausted.
    pub(crate) fn draw_from_reserve(self: &Arc<Self>, bytes: u64) -> Option<ReserveDrawGuard> {
        self.budget.try_draw_reserve(bytes).then(|| ReserveDrawGuard { reserve: Arc::clone(self), bytes })
    }

    /// Prepares for appending `bytes` to the log. If another program has used the free space, shrinks the ballast now: a log
    /// write on a full disk stops the node. Blocks.
    pub(crate) fn ensure_log_space(&self, bytes: u64) {
        let Some(room) = *self.watch_headroom.borrow() else { return };
        if room.space.free >= PLENTY_BYTES {
            return;
        }
        let free_min = low_watermark_bytes(reserve_bytes(&self.config, room.space));
        let suffices = |space: DiskSpace| space.ballast == 0 || space.free >= free_min.saturating_add(bytes);
        if !matches!(self.disk.space(), Ok(Some(space)) if suffices(space)) {
            self.measure_and_adjust();
        }
    }

    /// The free space that the log alone needs until the next measurement.
    fn log_headroom_bytes(&self, space: DiskSpace) -> u64 {
        free_bytes_min(reserve_bytes(&self.config, space)) / 2
    }

    /// Fails if writing `bytes` would use the space that the log needs. Blocks.
    fn ensure_free(&self, bytes: u64) -> Result<(), StorageError> {
        let lacks = |space: &DiskSpace| space.free < bytes.saturating_add(self.log_headroom_bytes(*space));
        let is_measured = self.watch_headroom.borrow().is_some();
        if is_measured && self.disk.space()?.as_ref().is_some_and(lacks) {
            lock_mutex(&self.state).is_write_blocked = true;
            self.measure_and_adjust();
            if let Some(space) = self.disk.space()?.filter(lacks) {
                return Err(StorageError::NoRoom(format_space_left(space)));
            }
        }
        Ok(())
    }

    /// How much value files may grow outside a snapshot's loan. They may use half of the reserve, but never the room for snapshots:
    /// only those free space. Blocks.
    ///
    /// # Errors
    /// If the space cannot be measured.
    pub(crate) fn room_for_values(&self) -> Result<u64, DiskError> {
        let Some(measured) = *self.watch_headroom.borrow() else { return Ok(u64::MAX) };
        let kept_bytes = measured.needed.saturating_sub(reserve_bytes(&self.config, measured.space) / 2);
        Ok(self.disk.space()?.map_or(u64::MAX, |space| space.room().saturating_sub(kept_bytes)))
    }

    /// As [`ensure_free`](Self::ensure_free), within the [room for values](Self::room_for_values).
    pub(crate) fn ensure_value_space(&self, bytes: u64) -> Result<(), StorageError> {
        if self.room_for_values()? < bytes {
            // Values that were written since the last measurement need no room in a snapshot any more.
            self.measure_and_adjust();
            if self.room_for_values()? < bytes {
                return Err(StorageError::NoRoom("the rest is reserved for the next snapshot".into()));
            }
        }
        self.ensure_free(bytes).map(|()| self.record_log_growth(bytes))
    }

    /// The log or a value file has grown.
    pub(crate) fn record_log_growth(&self, bytes: u64) {
        let written = self.written.fetch_add(bytes, Ordering::Relaxed) + bytes;
        if written > self.written_max.load(Ordering::Relaxed) {
            self.due.notify_one();
        }
    }

    /// Whether a snapshot of `data_bytes` fits, by the last measurement.
    pub(crate) fn has_space_for_snapshot(&self, data_bytes: u64) -> bool {
        let room = *self.watch_headroom.borrow();
        self.inodes().is_none_or(|it| it.fits_snapshot(&self.config, data_bytes))
            && room.is_none_or(|room| {
                room.space.room() >= snapshot_disk_bytes(data_bytes) + self.log_headroom_bytes(room.space)
            })
    }
}

impl Drop for ReserveDrawGuard {
    fn drop(&mut self) {
        self.reserve.budget.record_write_ended(self.bytes);
    }
}

impl fmt::Debug for DiskReserve {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Reserve").field(&*self.watch_headroom.borrow()).finish()
    }
}

fn format_space_left(space: DiskSpace) -> String {
    format!("{} are left of {}", format_bytes(space.room()), format_bytes(space.total))
}
