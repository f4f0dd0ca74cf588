//! `/v1/cluster/backups`: the backup schedule, and the record of the last good backup.

use crate::api::controller::{self, MapChangeOptions, map_change_doc};
use crate::api::parameters::TIMEOUT;
use crate::http::context::RequestContext;
use crate::http::json::json_response;
use crate::http::response::Response;
use crate::http::route::{DELETE, GET_AND_HEAD, POST, PUT, Route, limited_handler, unlimited_handler};
use crate::json_integer::deserialize_integer;
use crate::service::{BackupScheduleJson, BackupStatusJson};
use http_routes::RoutePermission::{Anything, Cluster};
use http_routes::{BodyContentDoc, Problem, ResponseDoc, RouteDoc};
use proto::Right;
use schemars::JsonSchema;
use serde::Deserialize;
use shardctrler::{BackupChange, BackupRecord, BackupSchedule, BackupState, ClusterChange};

pub(super) fn routes() -> Vec<Route> {
    let (status, schedule) = (BackupStatusJson::PATH, BackupScheduleJson::PATH);
    vec![
        Route::new(GET_AND_HEAD, status, Cluster(Right::Read), unlimited_handler(get_status)).with_doc(
            RouteDoc::new("getBackups", "Show the backup schedule and the last good backup")
                .with_parameters(&[TIMEOUT])
                .with_responses(&[ResponseDoc::json::<BackupStatusJson>(200, "As far as this node knows.")]),
        ),
        // The handler checks more.
        Route::new(POST, status, Anything(Right::Read), limited_handler(record_backup)).with_doc(
            map_change_doc("recordBackup", "Record a good backup")
                .with_details("`flotilla backup` sends it. It needs the role `backup` or `admin`.")
                .with_required_body(BodyContentDoc::json_request_body::<BackupRecordJson>()),
        ),
        Route::new(PUT, schedule, Cluster(Right::Admin), limited_handler(set_schedule)).with_doc(
            map_change_doc("setBackupSchedule", "Set the backup schedule")
                .with_details("A new or changed schedule takes its first backup at once.")
                .with_required_body(BodyContentDoc::json_request_body::<BackupScheduleRequestJson>()),
        ),
        Route::new(DELETE, schedule, Cluster(Right::Admin), limited_handler(remove_schedule))
            .with_doc(map_change_doc("removeBackupSchedule", "Remove the backup schedule")),
    ]
}

/// The schedule to set.
#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(rename = "BackupScheduleRequest")]
struct BackupScheduleRequestJson {
    /// An absolute path or an `s3://` address. The backups go to a subfolder named after the cluster's id.
    #[schemars(length(max = BackupState::TEXT_CHARS_MAX), regex(pattern = "^(/|s3://)"))]
    destination: String,
    /// The time between two backups.
    #[serde(deserialize_with = "deserialize_integer")]
    #[schemars(range(min = *BackupSchedule::INTERVAL_MS.start(), max = *BackupSchedule::INTERVAL_MS.end()))]
    interval_ms: u64,
    /// Backups are due this long after each multiple of the interval since 1970.
    #[serde(default, deserialize_with = "deserialize_integer")]
    #[schemars(range(max = u64::MAX))]
    offset_ms: u64,
    /// How many backups stay, besides those that they build on.
    #[serde(deserialize_with = "deserialize_integer")]
    #[schemars(range(min = 1, max = u32::MAX))]
    keep: u32,
    /// Whether the backups leave out files, topics, logs and metrics.
    #[serde(default)]
    without_files: bool,
}

impl BackupScheduleRequestJson {
    fn into_schedule(self) -> BackupSchedule {
        let mut schedule = BackupSchedule::default();
        (schedule.destination, schedule.keep, schedule.without_files) =
            (self.destination, self.keep, self.without_files);
        (schedule.interval_ms, schedule.offset_ms) = (self.interval_ms, self.offset_ms);
        schedule
    }
}

/// A backup that lacks nothing.
#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(rename = "BackupRecord")]
struct BackupRecordJson {
    /// The time of its snapshot, in milliseconds since 1970. A future time counts as the present.
    #[serde(deserialize_with = "deserialize_integer")]
    #[schemars(range(max = u64::MAX))]
    taken_ms: u64,
    /// Its folder or address.
    location: String,
}

async fn get_status(context: RequestContext<'_>) -> Result<Response, Problem> {
    context.server.request_deadline(&context.parse_query()?)?;
    let node = &context.server.service;
    Ok(json_response(&BackupStatusJson::new(&node.attributes().backups, node.majority_time_ms())))
}

async fn record_backup(mut context: RequestContext<'_>) -> Result<Response, Problem> {
    context.caller.check_may_back_up()?;
    let changing = MapChangeOptions::from_context(&context)?;
    let BackupRecordJson { taken_ms, location } = controller::parse_body(&mut context).await?;
    let record = BackupRecord::new(taken_ms.min(context.server.service.majority_time_ms()), &location);
    changing.send_cluster_change(ClusterChange::Backup(BackupChange::Record(record))).await
}

async fn set_schedule(mut context: RequestContext<'_>) -> Result<Response, Problem> {
    let changing = MapChangeOptions::from_context(&context)?;
    let schedule: BackupScheduleRequestJson = controller::parse_body(&mut context).await?;
    let BackupScheduleRequestJson { destination, interval_ms, keep, .. } = &schedule;
    context.add_audit_detail(&format!(" every {interval_ms} ms, keep {keep}, to {destination}"));
    changing.send_cluster_change(schedule_change(&context, Some(schedule))).await
}

async fn remove_schedule(context: RequestContext<'_>) -> Result<Response, Problem> {
    MapChangeOptions::from_context(&context)?.send_cluster_change(schedule_change(&context, None)).await
}

fn schedule_change(
    context: &RequestContext<'_>,
    schedule: Option<BackupScheduleRequestJson>,
) -> ClusterChange {
    let (schedule, now_ms) =
        (schedule.map(BackupScheduleRequestJson::into_schedule), context.server.service.majority_time_ms());
    ClusterChange::Backup(BackupChange::Schedule { schedule, now_ms })
}
