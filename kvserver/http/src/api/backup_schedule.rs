//! `/v1/cluster/backups`: the backup schedule, and the record of the last good backup.

use crate::api::controller::{self, MapChangeOptions, map_change_doc};
use crate::api::parameters::TIMEOUT;
use crate::http::context::RequestContext;
use crate::http::json::json_response;
use crate::http::problem::from_controller_error;
use crate::http::response::Response;
use crate::http::route::{DELETE, GET_AND_HEAD, POST, PUT, Route, limited_handler, unlimited_handler};
use crate::json_integer::{deserialize_integer, deserialize_optional_integer};
use crate::service::{BackupScheduleJson, BackupStatusJson};
use common::units::format_duration_ms;
use http_routes::RoutePermission::{Anything, Cluster};
use http_routes::{BodyContentDoc, CONFIRM, Problem, ResponseDoc, RouteDoc};
use proto::{ControllerError, Right};
use schemars::JsonSchema;
use serde::Deserialize;
use shardctrler::{BackupChange, BackupRecord, BackupSchedule, BackupState, ClusterChange};

const HOUR_MS: u64 = 3_600_000;

const INTERVAL_MS_DEFAULT: u64 = 24 * HOUR_MS;
const OFFSET_MS_DEFAULT: u64 = 3 * HOUR_MS;
const KEEP_DEFAULT: u32 = 7;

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
            map_change_doc("setBackupSchedule", "Create or change the backup schedule")
                .with_details(
                    "A new or changed schedule takes its first backup at once. A change that keeps fewer backups, or \
                     keeps them for less time, needs `confirm`.",
                )
                .with_parameters(&[CONFIRM])
                .with_required_body(BodyContentDoc::json_request_body::<BackupScheduleRequestJson>()),
        ),
        Route::new(DELETE, schedule, Cluster(Right::Admin), limited_handler(remove_schedule))
            .with_doc(map_change_doc("removeBackupSchedule", "Remove the backup schedule")),
    ]
}

/// The fields to change. One that is omitted stays as it is, or has its default in a new schedule.
#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(rename = "BackupScheduleRequest")]
struct BackupScheduleRequestJson {
    /// An absolute path or an `s3://` address; a new schedule needs it. The backups go to a subfolder named after the cluster's id.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(with = "String", length(max = BackupState::TEXT_CHARS_MAX), regex(pattern = "^(/|s3://)"))]
    destination: Option<String>,
    /// The time between two backups; default a day.
    #[serde(
        default,
        deserialize_with = "deserialize_optional_integer",
        skip_serializing_if = "Option::is_none"
    )]
    #[schemars(with = "u64", range(min = *BackupSchedule::INTERVAL_MS.start(), max = *BackupSchedule::INTERVAL_MS.end()))]
    interval_ms: Option<u64>,
    /// Backups are due this long after each multiple of the interval since 1970; default three hours.
    #[serde(
        default,
        deserialize_with = "deserialize_optional_integer",
        skip_serializing_if = "Option::is_none"
    )]
    #[schemars(with = "u64", range(max = u64::MAX))]
    offset_ms: Option<u64>,
    /// How many backups stay, besides those that they build on; default 7.
    #[serde(
        default,
        deserialize_with = "deserialize_optional_integer",
        skip_serializing_if = "Option::is_none"
    )]
    #[schemars(with = "u32", range(min = 1, max = u32::MAX))]
    keep: Option<u32>,
    /// Whether the backups leave out files, topics, logs and metrics; default false.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(with = "bool")]
    without_files: Option<bool>,
}

impl BackupScheduleRequestJson {
    fn apply_to(&self, current: Option<&BackupSchedule>) -> Result<BackupSchedule, Problem> {
        let mut schedule = current.cloned().unwrap_or_else(default_schedule);
        schedule.destination =
            choose_destination(self.destination.as_ref(), current.map(|it| &it.destination))?;
        schedule.interval_ms = self.interval_ms.unwrap_or(schedule.interval_ms);
        schedule.offset_ms = self.offset_ms.unwrap_or(schedule.offset_ms);
        schedule.keep = self.keep.unwrap_or(schedule.keep);
        schedule.without_files = self.without_files.unwrap_or(schedule.without_files);
        schedule.validate().map_err(invalid_schedule)?;
        Ok(schedule)
    }
}

fn default_schedule() -> BackupSchedule {
    let mut schedule = BackupSchedule::default();
    schedule.interval_ms = INTERVAL_MS_DEFAULT;
    schedule.offset_ms = OFFSET_MS_DEFAULT;
    schedule.keep = KEEP_DEFAULT;
    schedule
}

/// The backups that `new` deletes sooner than the cluster's schedule would. Destinations are not compared, because two names may
/// lead to one folder.
fn describe_loss(state: &BackupState, new: &BackupSchedule) -> Option<String> {
    let span_ms = |schedule: &BackupSchedule| schedule.interval_ms.saturating_mul(schedule.keep.into());
    let BackupSchedule { destination, keep, .. } = new;
    match &state.schedule {
        Some(old) if *keep < old.keep => Some(format!(
            "this deletes all but the latest {keep} backups in {destination}; the schedule keeps {}",
            old.keep
        )),
        Some(old) if span_ms(new) < span_ms(old) => Some(format!(
            "this deletes the backups in {destination} once they are {} old; the schedule keeps them for {}",
            format_duration_ms(span_ms(new)),
            format_duration_ms(span_ms(old))
        )),
        Some(_) => None,
        // The cluster does not remember where a deleted schedule wrote, or how many backups it kept.
        None => (state.version > 0 && state.last_good.is_some()).then(|| {
            format!("this deletes all but the latest {keep} backups that an earlier schedule may have left in {destination}")
        }),
    }
}

/// The destination that a request names, or else that of the current schedule.
pub(super) fn choose_destination(
    named: Option<&String>,
    current: Option<&String>,
) -> Result<String, Problem> {
    named.or(current).cloned().ok_or_else(|| invalid_schedule("a new schedule needs a destination"))
}

/// As the controller would refuse it, so that nobody is asked to confirm an invalid schedule.
pub(super) fn invalid_schedule(why: &str) -> Problem {
    from_controller_error(&ControllerError::Invalid { why: why.to_owned() })
}

/// The fields that a request names, for the audit log.
pub(super) fn format_named_fields(
    interval_ms: Option<u64>,
    keep: Option<String>,
    destination: Option<&String>,
) -> String {
    let fields = [
        interval_ms.map(|ms| format!(" every {ms} ms")),
        keep.map(|keep| format!(" keep {keep}")),
        destination.map(|destination| format!(" to {destination}")),
    ];
    Vec::from_iter(fields.into_iter().flatten()).join(",")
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
    Ok(json_response(&BackupStatusJson::new(
        &node.attributes().backups,
        node.encrypts_backups(),
        node.majority_time_ms(),
    )))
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
    let request: BackupScheduleRequestJson = controller::parse_body(&mut context).await?;
    let keep = request.keep.map(|count| count.to_string());
    context.add_audit_detail(&format_named_fields(request.interval_ms, keep, request.destination.as_ref()));
    let now_ms = context.server.service.majority_time_ms();
    changing
        .update_attributes(&|attributes, confirmation| {
            let schedule = request.apply_to(attributes.backups.schedule.as_ref())?;
            confirmation.check(describe_loss(&attributes.backups, &schedule))?;
            Ok(ClusterChange::Backup(BackupChange::Schedule { schedule: Some(schedule), now_ms }))
        })
        .await
}

async fn remove_schedule(context: RequestContext<'_>) -> Result<Response, Problem> {
    let change = BackupChange::Schedule { schedule: None, now_ms: context.server.service.majority_time_ms() };
    MapChangeOptions::from_context(&context)?.send_cluster_change(ClusterChange::Backup(change)).await
}
