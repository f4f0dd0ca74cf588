//! `/v1/cluster/restore-points`: the schedule of restore points, and the record of the last one.

use crate::api::backup_schedule::{choose_destination, format_named_fields, invalid_schedule};
use crate::api::controller::{self, MapChangeOptions, map_change_doc};
use crate::api::parameters::TIMEOUT;
use crate::http::context::RequestContext;
use crate::http::json::json_response;
use crate::http::response::Response;
use crate::http::route::{DELETE, GET_AND_HEAD, POST, PUT, Route, limited_handler, unlimited_handler};
use crate::json_integer::{deserialize_integer, deserialize_optional_integer};
use crate::service::{RestorePointScheduleJson, RestorePointStatusJson};
use http_routes::RoutePermission::{Anything, Cluster};
use http_routes::{BodyContentDoc, CONFIRM, Problem, ResponseDoc, RouteDoc};
use proto::Right;
use schemars::JsonSchema;
use serde::Deserialize;
use shardctrler::{
    BackupRecord, BackupState, ClusterChange, PointRetention, RestorePointChange, RestorePointSchedule,
    RestorePointState,
};
use std::time::Duration;
use tokio::time::Instant;

/// Short, because operators need the destination most when the controller is down.
const FETCH_TIMEOUT: Duration = Duration::from_millis(500);

const INTERVAL_MS_DEFAULT: u64 = 60_000;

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
            map_change_doc("setRestorePointSchedule", "Create or change the schedule of restore points")
                .with_details("A retention rule that may keep less than the present one needs `confirm`.")
                .with_parameters(&[CONFIRM])
                .with_required_body(BodyContentDoc::json_request_body::<PointScheduleRequestJson>()),
        ),
        Route::new(DELETE, schedule, Cluster(Right::Admin), limited_handler(remove_schedule))
            .with_doc(map_change_doc("removeRestorePointSchedule", "Remove the schedule of restore points")),
    ]
}

/// The fields to change. One that is omitted or null stays as it is, or has its default in a new schedule.
#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(rename = "RestorePointScheduleRequest")]
struct PointScheduleRequestJson {
    /// An absolute path or an `s3://` address; a new schedule needs it. The points go to a subfolder named after the cluster's id.
    #[schemars(length(max = BackupState::TEXT_CHARS_MAX), regex(pattern = "^(/|s3://)"))]
    destination: Option<String>,
    /// The time between two points; default a minute.
    #[serde(default, deserialize_with = "deserialize_optional_integer")]
    #[schemars(range(min = *RestorePointSchedule::INTERVAL_MS.start(), max = *RestorePointSchedule::INTERVAL_MS.end()))]
    interval_ms: Option<u64>,
    /// The retention rule, as for `--keep`; by default the folder's last rule.
    #[schemars(length(max = BackupState::TEXT_CHARS_MAX))]
    keep: Option<String>,
    /// Whether the points leave out files, topics, logs and metrics; default false.
    without_files: Option<bool>,
}

impl PointScheduleRequestJson {
    fn apply_to(&self, current: Option<&RestorePointSchedule>) -> Result<RestorePointSchedule, Problem> {
        let mut schedule = current.cloned().unwrap_or_default();
        schedule.destination =
            choose_destination(self.destination.as_ref(), current.map(|it| &it.destination))?;
        schedule.interval_ms =
            self.interval_ms.or(current.map(|it| it.interval_ms)).unwrap_or(INTERVAL_MS_DEFAULT);
        schedule.keep = self.keep.clone().or(schedule.keep);
        schedule.without_files = self.without_files.unwrap_or(schedule.without_files);
        schedule.validate().map_err(invalid_schedule)?;
        Ok(schedule)
    }
}

/// The points in `destination` that the rule `new` may remove sooner than the present one would.
fn describe_loss(state: &RestorePointState, destination: &str, new: &PointRetention) -> Option<String> {
    let old =
        state.schedule.as_ref().and_then(|schedule| schedule.keep.as_ref()?.parse::<PointRetention>().ok());
    let reason = match old {
        Some(old) if new.keeps_all_of(&old) => return None,
        Some(old) => format!("the schedule keeps {old}"),
        None if state.is_unused() => return None,
        // Only a recorder reads the folder.
        None => "the folder's own rule may keep more".to_owned(),
    };
    Some(format!("this deletes the restore points in {destination} that {new} does not keep; {reason}"))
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
    let request: PointScheduleRequestJson = controller::parse_body(&mut context).await?;
    let rule = request
        .keep
        .as_deref()
        .map(str::parse::<PointRetention>)
        .transpose()
        .map_err(Problem::bad_request)?;
    context.add_audit_detail(&format_named_fields(
        request.interval_ms,
        request.keep.clone(),
        request.destination.as_ref(),
    ));
    let now_ms = context.server.service.majority_time_ms();
    changing
        .update_attributes(&|attributes, confirmation| {
            let state = &attributes.restore_points;
            let schedule = request.apply_to(state.schedule.as_ref())?;
            confirmation
                .check(rule.as_ref().and_then(|rule| describe_loss(state, &schedule.destination, rule)))?;
            Ok(ClusterChange::RestorePoints(RestorePointChange::Schedule {
                schedule: Some(schedule),
                now_ms,
            }))
        })
        .await
}

async fn remove_schedule(context: RequestContext<'_>) -> Result<Response, Problem> {
    let change =
        RestorePointChange::Schedule { schedule: None, now_ms: context.server.service.majority_time_ms() };
    MapChangeOptions::from_context(&context)?.send_cluster_change(ClusterChange::RestorePoints(change)).await
}
