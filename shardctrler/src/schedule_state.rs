//! The state of either schedule, and the changes that its nodes ask for. This is all that the nodes, routes and metrics see of the
//! two stored forms.

use crate::attributes::ClusterAttributes;
use crate::backups::{BackupChange, BackupRun, BackupState};
use crate::cluster_change::ClusterChange;
use crate::restore_points::{RecorderReport, RestorePointChange, RestorePointState};
use crate::schedule::{BackupRecord, BackupSchedule, BackupScheduleKind, DAY_MS, HOUR_MS};
use proto::NodeId;

/// A recorded time that is further ahead than this came from a wrong clock.
const CLOCK_TOLERANCE_MS: u64 = 60_000;

/// A point is overdue after three intervals and this time, which leaves room for a takeover.
const POINT_MARGIN_MS: u64 = 300_000;

/// See the module. Times are in milliseconds since 1970.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BackupScheduleState {
    /// Which schedule this is.
    pub kind: BackupScheduleKind,
    /// Rises when the schedule or its runner changes, and so fences a node that has missed that.
    pub term: u64,
    /// The schedule.
    pub schedule: Option<BackupSchedule>,
    /// The node that runs it.
    pub runner: Option<NodeId>,
    /// Counts the runners' reports. `None` if they send none, because the controller's list of dead nodes is soon enough.
    pub heartbeats: Option<u64>,
    /// The attempts that have failed in a row.
    pub failures: u32,
    /// The runs since the last that succeeded. Each may have copied the whole cluster.
    pub unproven_runs: u32,
    /// Why the last attempt failed or left a gap, with the node unless a command has reported it.
    pub last_error: Option<(Option<NodeId>, String)>,
    /// The last backup or point that lacks nothing, scheduled or not.
    pub last_good: Option<BackupRecord>,
    /// The last run that has ended with a backup.
    pub completed: Option<BackupRun>,
    /// Whether this schedule has written to its destination.
    pub has_used_destination: bool,
    /// Whether a deleted schedule or a command may have left something that a new schedule would remove.
    pub has_history: bool,
    scheduled_since_ms: u64,
    command_interval_ms: Option<u64>,
}

impl From<&BackupState> for BackupScheduleState {
    fn from(state: &BackupState) -> Self {
        Self {
            kind: BackupScheduleKind::Backups,
            term: state.version,
            schedule: state.schedule.clone(),
            runner: state.running.map(|run| run.node),
            heartbeats: None,
            failures: state.failures,
            unproven_runs: state.failures,
            last_error: state.last_failure.clone().map(|(node, error)| (Some(node), error)),
            last_good: state.last_good.clone(),
            completed: state.completed,
            has_used_destination: state.completed.is_some(),
            has_history: state.version > 0,
            scheduled_since_ms: state.scheduled_since_ms,
            command_interval_ms: None,
        }
    }
}

impl From<&RestorePointState> for BackupScheduleState {
    fn from(state: &RestorePointState) -> Self {
        Self {
            kind: BackupScheduleKind::RestorePoints,
            term: state.term,
            schedule: state.schedule.clone().map(Into::into),
            runner: state.recorder,
            heartbeats: Some(state.heartbeats),
            failures: state.failures,
            unproven_runs: state.unproven_claims,
            last_error: state.last_error.clone(),
            last_good: state.last_point.clone(),
            completed: None,
            has_used_destination: state.has_used_destination,
            has_history: !state.is_unused(),
            scheduled_since_ms: state.scheduled_since_ms,
            command_interval_ms: state.command_interval_ms,
        }
    }
}

impl ClusterAttributes {
    /// The state of a schedule as of this epoch.
    pub fn schedule_state(&self, kind: BackupScheduleKind) -> BackupScheduleState {
        match kind {
            BackupScheduleKind::Backups => (&self.backups).into(),
            BackupScheduleKind::RestorePoints => (&self.restore_points).into(),
        }
    }
}

impl BackupScheduleKind {
    /// The change that replaces or removes the schedule, and ends a run of the earlier one.
    pub fn set_schedule(self, schedule: Option<BackupSchedule>, now_ms: u64) -> ClusterChange {
        match self {
            Self::Backups => ClusterChange::Backup(BackupChange::Schedule { schedule, now_ms }),
            Self::RestorePoints => ClusterChange::RestorePoints(RestorePointChange::Schedule {
                schedule: schedule.map(Into::into),
                now_ms,
            }),
        }
    }
}

impl BackupScheduleState {
    /// How long until a backup is due. One makes up for all missed periods. `None` without a schedule, and for restore points.
    pub fn due_in_ms(&self, now_ms: u64) -> Option<u64> {
        let schedule = self.schedule.as_ref().filter(|_| self.kind == BackupScheduleKind::Backups)?;
        let last = self.completed.filter(|run| run.started_ms <= now_ms.saturating_add(CLOCK_TOLERANCE_MS));
        Some(last.map_or(0, |run| schedule.next_period_ms(run.started_ms).saturating_sub(now_ms)))
    }

    /// The age of the last good one, or else of the schedule. A time in the future counts as old, so that it hides no outage.
    pub fn age_ms(&self, now_ms: u64) -> Option<u64> {
        let scheduled = self.schedule.as_ref().map(|_| self.scheduled_since_ms);
        Some(self.last_good.as_ref().map(|good| good.taken_ms).or(scheduled)?.abs_diff(now_ms))
    }

    /// The age at which the next one is overdue; `None` if the cluster expects none. Backups by hand are expected daily.
    pub fn age_limit_ms(&self) -> Option<u64> {
        let interval_ms = self.schedule.as_ref().map(|it| it.interval_ms).or(self.command_interval_ms);
        Some(match self.kind {
            BackupScheduleKind::Backups => {
                interval_ms.unwrap_or(DAY_MS).saturating_mul(2).saturating_add(HOUR_MS)
            }
            BackupScheduleKind::RestorePoints => {
                interval_ms?.saturating_mul(3).saturating_add(POINT_MARGIN_MS)
            }
        })
    }

    /// The change that makes `node` the runner.
    pub fn claim(&self, node: NodeId, now_ms: u64) -> ClusterChange {
        match self.kind {
            BackupScheduleKind::Backups => {
                ClusterChange::Backup(BackupChange::Begin { version: self.term, node, now_ms })
            }
            BackupScheduleKind::RestorePoints => {
                ClusterChange::RestorePoints(RestorePointChange::Claim { term: self.term, node })
            }
        }
    }

    /// The runner's heartbeat, if this kind has any.
    pub fn heartbeat(&self, report: RecorderReport) -> Option<ClusterChange> {
        self.heartbeats
            .map(|_| ClusterChange::RestorePoints(RestorePointChange::Report { term: self.term, report }))
    }

    /// The change that ends the run of `node`, which has done what `report` says.
    pub fn end_run(&self, node: NodeId, report: &RecorderReport, error: Option<String>) -> ClusterChange {
        match self.kind {
            BackupScheduleKind::Backups => ClusterChange::Backup(BackupChange::Finish {
                version: self.term,
                is_written: report.points > 0,
                good: report.new_point.clone(),
                error,
            }),
            BackupScheduleKind::RestorePoints => {
                let error = error.unwrap_or_else(|| "the recorder ended".to_owned());
                ClusterChange::RestorePoints(RestorePointChange::Fail { term: self.term, node, error })
            }
        }
    }
}
