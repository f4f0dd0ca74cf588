//! The JSON of `/v1/cluster/restore-points`, and the metrics of restore points.

use super::metrics::{MetricKind, MetricsText};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use shardctrler::{RestorePointSchedule, RestorePointState};

/// The schedule of restore points, and the last point.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "RestorePointStatus")]
#[non_exhaustive]
pub struct RestorePointStatusJson {
    /// The folder or address to which the last point was written, scheduled or not.
    pub last_point: Option<String>,
    /// Its age. Without one, the age of the schedule.
    pub age_ms: Option<u64>,
    /// Whether a point is expected, and that age exceeds three intervals and five minutes.
    pub is_overdue: bool,
    /// The schedule.
    pub schedule: Option<RestorePointScheduleJson>,
    /// The node that records.
    pub running_on: Option<u64>,
    /// Why no point has followed the last one.
    pub last_error: Option<String>,
}

/// Where and how often the nodes record restore points.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "RestorePointSchedule")]
#[non_exhaustive]
pub struct RestorePointScheduleJson {
    /// An absolute path or an `s3://` address. The points go to a subfolder named after the cluster's id.
    pub destination: String,
    /// The time between two points.
    pub interval_ms: u64,
    /// The retention rule; null for the folder's.
    pub keep: Option<String>,
    /// Whether the points leave out files, topics, logs and metrics.
    pub without_files: bool,
}

impl From<RestorePointSchedule> for RestorePointScheduleJson {
    fn from(schedule: RestorePointSchedule) -> Self {
        let RestorePointSchedule { destination, interval_ms, keep, without_files, .. } = schedule;
        Self { destination, interval_ms, keep, without_files }
    }
}

impl RestorePointStatusJson {
    /// The route that serves it.
    pub const PATH: &str = "/v1/cluster/restore-points";

    pub(crate) fn new(state: RestorePointState, now_ms: u64) -> Self {
        let age_ms = state.age_ms(now_ms);
        Self {
            age_ms,
            is_overdue: state.age_limit_ms().is_some_and(|limit_ms| age_ms > Some(limit_ms)),
            last_point: state.last_point.map(|point| point.location),
            schedule: state.schedule.map(RestorePointScheduleJson::from),
            running_on: state.recorder.map(|node| node.0),
            last_error: state.last_error.map(|(node, error)| match node {
                Some(node) => format!("{node}: {error}"),
                None => error,
            }),
        }
    }
}

impl RestorePointScheduleJson {
    /// The route that sets and removes it.
    pub const PATH: &str = "/v1/cluster/restore-points/schedule";
}

/// Appends the gauges of restore points.
pub fn write_restore_point_metrics(state: &RestorePointState, now_ms: u64, into: &mut MetricsText) {
    let seconds = |ms: Option<u64>| ms.map_or(-1.0, |ms| ms as f64 / 1e3);
    let help = "Age of the last restore point, or else of the schedule; -1 without either.";
    into.single("flotilla_restore_point_age_seconds", MetricKind::Gauge, help, seconds(state.age_ms(now_ms)));
    let help = "The age at which a restore point is overdue; -1 if none is expected.";
    into.single(
        "flotilla_restore_point_age_limit_seconds",
        MetricKind::Gauge,
        help,
        seconds(state.age_limit_ms()),
    );
}
