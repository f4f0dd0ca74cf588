//! What surrounds a recorder: the check before it starts, and the cluster's record of its last point.

use super::folder::PointFolder;
use super::recorder::options::{NO_RECOVERY_KEY_WARNING, RecordedPoint, RecorderOptions};
use crate::cluster::admin::{AdminClient, DEFAULT_TIMEOUT, fetch_cluster_id};
use crate::cluster::connector::{AdminCall, Context};
use crate::cluster::space_list::{check_online, fetch_latest_spaces};
use crate::error::Error;
use crate::format::draft::check_writable;
use crate::store::path::BackupPath;
use crate::store::point_name::group_generations;
use kvserver::service::BackupStatusJson;
use serde_json::json;
use shardctrler::{BackupRecord, BackupScheduleKind};
use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

const REPORT_TIMEOUT: Duration = Duration::from_secs(5);

/// The subfolder that a schedule has given this cluster in `destination`, if no other points are there; or else `destination`.
/// A point beside that subfolder would begin a second chain, which a restore without a folder does not search.
pub async fn find_recording_folder(context: &Context, destination: BackupPath) -> Result<BackupPath, Error> {
    let names = match destination.entry_names() {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(destination),
        names => names.map_err(|error| destination.io_failure("list", error))?,
    };
    let subfolder = fetch_cluster_id(context).await?.filter(|id| names.contains(id));
    Ok(match subfolder {
        Some(id) if group_generations(&names).is_empty() => destination.join(id),
        _ => destination,
    })
}

/// Checks, without copying anything, that the cluster is online, the passphrase fits, and the folder takes a file.
pub async fn probe_recorder(context: &Context, options: &RecorderOptions) -> Result<(), Error> {
    let client = context.connector.connect(DEFAULT_TIMEOUT).await?;
    check_online(context, &fetch_latest_spaces(&client, context).await?).await?;
    let (cluster_id, folder) = (fetch_cluster_id(context).await?, &options.folder);
    PointFolder::open(
        folder,
        cluster_id.as_deref(),
        options.retention.clone(),
        options.interval,
        context.observer.clone(),
    )?;
    options.run_while_room(async { check_writable(folder) }).await
}

/// Warns if the cluster has a signing key that its points cannot include.
pub async fn warn_of_missing_recovery_key(context: &Context) -> Result<(), Error> {
    let client = context.connector.connect(REPORT_TIMEOUT).await?;
    let spaces = fetch_latest_spaces(&client, context).await?;
    if spaces.iter().any(|space| space.name == access::SIGNING_SPACE)
        && client.space(access::SPACE).get(kvserver::SEALED_SIGNING_KEY).await?.is_none()
    {
        context.observer.warn(NO_RECOVERY_KEY_WARNING);
    }
    Ok(())
}

/// The record of `point`, or why it does not count as the cluster's last one.
pub fn good_point_record(options: &RecorderOptions, point: &RecordedPoint) -> Result<BackupRecord, String> {
    let location = options.folder.with_address(&point.folder).absolute_address();
    if !point.manifest.is_complete() {
        return Err(format!("the point lacks data, which `flotilla backup check` names: {location}"));
    }
    Ok(BackupRecord::new(point.taken_ms, &location))
}

/// Tells the cluster of a point or a failure, and whether to expect more points. Below level 5 this does nothing.
pub async fn report_point_attempt(
    context: &Context,
    options: &RecorderOptions,
    attempt: &Result<BackupRecord, String>,
    continues: bool,
) -> Result<(), Error> {
    let (taken_ms, location) =
        attempt.as_ref().map_or((0, ""), |point| (point.taken_ms, point.location.as_str()));
    let interval_ms =
        if continues { u64::try_from(options.interval.as_millis()).unwrap_or(u64::MAX) } else { 0 };
    let body = json!({
        "taken_ms": taken_ms, "location": location, "error": attempt.as_ref().err(), "interval_ms": interval_ms,
        "has_count": options.count.is_some(), "without_files": options.without_files,
    });
    let call = AdminCall::post(BackupStatusJson::path(BackupScheduleKind::RestorePoints), body);
    AdminClient::new(context, REPORT_TIMEOUT).send_if_supported(&call).await.map(drop)
}

/// The folder of the cluster's scheduled points, or else that of its last point.
pub async fn fetch_point_folder(context: &Context) -> Result<PathBuf, Error> {
    let admin = AdminClient::new(context, DEFAULT_TIMEOUT);
    let status = admin.fetch_schedule_status(BackupScheduleKind::RestorePoints).await?;
    if let Some(schedule) = status.as_ref().and_then(|status| status.schedule.as_ref()) {
        return Ok(
            Path::new(&schedule.destination).join(fetch_cluster_id(context).await?.unwrap_or_default())
        );
    }
    let folder = status.as_ref().and_then(|status| Path::new(status.last_good()?).parent());
    folder
        .map(Path::to_owned)
        .ok_or_else(|| Error::Invalid("the cluster knows of no restore points: name their folder".to_owned()))
}
