//! `/v1/cluster/restore-points`: the schedule of restore points, and the record of the last one.

use crate::api::controller::{self, MapChangeOptions, map_change_doc};
use crate::api::parameters::TIMEOUT;
use crate::http::context::RequestContext;
use crate::http::json::json_response;
use crate::http::response::Response;
use crate::http::route::{DELETE, GET_AND_HEAD, POST, PUT, Route, limited_handler, unlimited_handler};
use crate::json_integer::deserialize_integer;
use crate::service::{RestorePointScheduleJson, RestorePointStatusJson};
use http_routes::RoutePermission::{Anything, Cluster};
use http_routes::{BodyContentDoc, Problem, ResponseDoc, RouteDoc};
use proto::Right;
use schemars::JsonSchema;
use serde::Deserialize;
use shardctrler::{
    BackupRecord, BackupState, ClusterChange, PointRetention, RestorePointChange, RestorePointSchedule,
};
use std::time::Duration;
use tokio::time::Instant;

/// Short, because operators need the destination most when the controller is down.
const FETCH_TIMEOUT: Duration = Duration::from_millis(500);

pub(super) fn routes() -> Vec<Route> {
    let (status, schedule) = (RestorePointStatusJson::PATH, RestorePointScheduleJson::PATH);
    vec![
        Route::new(GET_AND_HEAD, status, Cluster(Right::Read), unlimited_handler(get_status)).with_doc(
            RouteDoc::new("getRestorePoints", "Show the schedule of restore points and the last point")
                .with_parameters(&[TIMEOUT])
                .with_responses(&[ResponseDoc::json::<RestorePointStatusJson>(
                    200,
                    "As far as this node knows.",
                )]),
        ),
        // The handler checks more. `Cluster(Right::Admin)` would put every point into the audit log.
        Route::new(POST, status, Anything(Right::Read), limited_handler(record_attempt)).with_doc(
            map_change_doc("recordRestorePoint", "Record a restore point, or a failed attempt")
                .with_details(
                    "`flotilla restore-point record` sends it. It needs the role `backup` or `admin`.",
                )
                .with_required_body(BodyContentDoc::json_request_body::<PointAttemptJson>()),
        ),
        Route::new(PUT, schedule, Cluster(Right::Admin), limited_handler(set_schedule)).with_doc(
            map_change_doc("setRestorePointSchedule", "Set the schedule of restore points")
                .with_required_body(BodyContentDoc::json_request_body::<PointScheduleRequestJson>()),
        ),
        Route::new(DELETE, schedule, Cluster(Right::Admin), limited_handler(remove_schedule))
            .with_doc(map_change_doc("removeRestorePointSchedule", "Remove the schedule of restore points")),
    ]
}

/// The schedule to set.
#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(rename = "RestorePointScheduleRequest")]
struct PointScheduleRequestJson {
    /// An absolute path or an `s3://` address. The points go to a subfolder named after the cluster's id.
    #[schemars(length(max = BackupState::TEXT_CHARS_MAX), regex(pattern = "^(/|s3://)"))]
    destination: String,
    /// The time between two points.
    #[serde(deserialize_with = "deserialize_integer")]
    #[schemars(range(min = *RestorePointSchedule::INTERVAL_MS.start(), max = *RestorePointSchedule::INTERVAL_MS.end()))]
    interval_ms: u64,
    /// The retention rule, as for `--keep`. Without one, the folder's last rule holds.
    #[schemars(length(max = BackupState::TEXT_CHARS_MAX))]
    keep: Option<String>,
    /// Whether the points leave out files, topics, logs and metrics.
    #[serde(default)]
    without_files: bool,
}

/// An attempt at a restore point.
#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(rename = "RestorePointAttempt")]
struct PointAttemptJson {
    /// The point's time, in milliseconds since 1970. A future time counts as the present.
    #[serde(deserialize_with = "deserialize_integer")]
    #[schemars(range(max = u64::MAX))]
    taken_ms: u64,
    /// Its folder or address.
    location: String,
    /// Why the attempt failed; the time and the location are then ignored.
    error: Option<String>,
    /// The time until the next point; 0 if none is to be expected.
    #[serde(default, deserialize_with = "deserialize_integer")]
    #[schemars(range(max = u64::MAX))]
    interval_ms: u64,
    /// Whether the run has a fixed count of points. The interval is then ignored, and the cluster expects what it did before.
    #[serde(default)]
    has_count: bool,
    /// Whether the point leaves out files, topics, logs and metrics.
    #[serde(default)]
    without_files: bool,
}

async fn get_status(context: RequestContext<'_>) -> Result<Response, Problem> {
    let deadline = context.server.request_deadline(&context.parse_query()?)?;
    let node = &context.server.service;
    let fetched = node.fetch_restore_points(deadline.min(Instant::now() + FETCH_TIMEOUT)).await;
    let state = fetched.unwrap_or_else(|_| node.known_restore_points());
    Ok(json_response(&RestorePointStatusJson::new(state, node.majority_time_ms())))
}

async fn record_attempt(mut context: RequestContext<'_>) -> Result<Response, Problem> {
    context.caller.check_may_back_up()?;
    let changing = MapChangeOptions::from_context(&context)?;
    let PointAttemptJson { taken_ms, location, error, interval_ms, has_count, without_files } =
        controller::parse_body(&mut context).await?;
    let point = BackupRecord::new(taken_ms.min(context.server.service.majority_time_ms()), &location);
    let (outcome, interval_ms) = (error.map_or(Ok(point), Err), (!has_count).then_some(interval_ms));
    let change = RestorePointChange::Record { outcome, interval_ms, without_files };
    changing.send_cluster_change(ClusterChange::RestorePoints(change)).await
}

async fn set_schedule(mut context: RequestContext<'_>) -> Result<Response, Problem> {
    let changing = MapChangeOptions::from_context(&context)?;
    let PointScheduleRequestJson { destination, interval_ms, keep, without_files } =
        controller::parse_body(&mut context).await?;
    if let Some(rule) = &keep {
        rule.parse::<PointRetention>().map_err(Problem::bad_request)?;
    }
    let rule = keep.as_deref().unwrap_or("as before");
    context.add_audit_detail(&format!(" every {interval_ms} ms, keep {rule}, to {destination}"));
    let mut schedule = RestorePointSchedule::default();
    (schedule.destination, schedule.interval_ms) = (destination, interval_ms);
    (schedule.keep, schedule.without_files) = (keep, without_files);
    changing.send_cluster_change(schedule_change(&context, Some(schedule))).await
}

async fn remove_schedule(context: RequestContext<'_>) -> Result<Response, Problem> {
    MapChangeOptions::from_context(&context)?.send_cluster_change(schedule_change(&context, None)).await
}

fn schedule_change(context: &RequestContext<'_>, schedule: Option<RestorePointSchedule>) -> ClusterChange {
    let now_ms = context.server.service.majority_time_ms();
    ClusterChange::RestorePoints(RestorePointChange::Schedule { schedule, now_ms })
}
