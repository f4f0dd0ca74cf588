//! The JSON of `/v1/cluster/backups`, and the metrics of backups.

use super::metrics::{MetricKind, MetricsText};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use shardctrler::{BackupSchedule, BackupState};

const HOUR_MS: u64 = 3_600_000;

/// The backup schedule, and the last good backup.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "BackupStatus")]
#[non_exhaustive]
pub struct BackupStatusJson {
    /// The folder or address of the last backup that lacks nothing, scheduled or not.
    pub last_good: Option<String>,
    /// Its age. Without one, the age of the schedule.
    pub age_ms: Option<u64>,
    /// Whether that exceeds two intervals and an hour. Without a schedule, an interval is a day.
    pub is_overdue: bool,
    /// The schedule.
    pub schedule: Option<BackupScheduleJson>,
    /// How long until a scheduled backup is due.
    pub due_in_ms: Option<u64>,
    /// The node that is taking one.
    pub running_on: Option<u64>,
    /// The scheduled runs that have failed in a row.
    pub failures: u32,
    /// The node and the error of the last of these.
    pub last_failure: Option<String>,
    /// Whether this node has a passphrase for scheduled backups and restore points; absent before 0.1.6.
    #[serde(default)]
    pub is_encrypted: Option<bool>,
}

/// Where and how often the nodes take backups.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "BackupSchedule")]
#[non_exhaustive]
pub struct BackupScheduleJson {
    /// An absolute path or an `s3://` address. The backups go to a subfolder named after the cluster's id.
    pub destination: String,
    /// The time between two backups.
    pub interval_ms: u64,
    /// Backups are due this long after each multiple of the interval since 1970.
    pub offset_ms: u64,
    /// How many backups stay, besides those that they build on.
    pub keep: u32,
    /// Whether the backups leave out files, topics, logs and metrics.
    pub without_files: bool,
}

impl From<BackupSchedule> for BackupScheduleJson {
    fn from(schedule: BackupSchedule) -> Self {
        let BackupSchedule { destination, interval_ms, offset_ms, keep, without_files, .. } = schedule;
        Self { destination, interval_ms, offset_ms, keep, without_files }
    }
}

impl BackupStatusJson {
    /// The route that serves it.
    pub const PATH: &str = "/v1/cluster/backups";

    pub(crate) fn new(state: &BackupState, is_encrypted: bool, now_ms: u64) -> Self {
        Self {
            last_good: state.last_good.as_ref().map(|good| good.location.clone()),
            age_ms: state.age_ms(now_ms),
            is_overdue: state.age_ms(now_ms) > Some(age_limit_ms(state)),
            schedule: state.schedule.clone().map(BackupScheduleJson::from),
            due_in_ms: state.due_in_ms(now_ms),
            running_on: state.running.map(|run| run.node.0),
            failures: state.failures,
            last_failure: state.last_failure.as_ref().map(|(node, error)| format!("{node}: {error}")),
            is_encrypted: Some(is_encrypted),
        }
    }
}

impl BackupScheduleJson {
    /// The route that sets and removes it.
    pub const PATH: &str = "/v1/cluster/backups/schedule";
}

fn age_limit_ms(state: &BackupState) -> u64 {
    let interval_ms = state.schedule.as_ref().map_or(24 * HOUR_MS, |schedule| schedule.interval_ms);
    interval_ms.saturating_mul(2).saturating_add(HOUR_MS)
}

/// Appends the gauges of the scheduled backups.
pub fn write_backup_metrics(state: &BackupState, now_ms: u64, into: &mut MetricsText) {
    let help = "Age of the last good backup, or else of the schedule; -1 without either.";
    let age = state.age_ms(now_ms).map_or(-1.0, |ms| ms as f64 / 1e3);
    into.single("flotilla_backup_age_seconds", MetricKind::Gauge, help, age);
    let help = "The age at which a backup is overdue.";
    into.single("flotilla_backup_age_limit_seconds", MetricKind::Gauge, help, age_limit_ms(state) / 1_000);
    into.single(
        "flotilla_backup_failures",
        MetricKind::Gauge,
        "Scheduled backups that failed in a row.",
        state.failures,
    );
}
