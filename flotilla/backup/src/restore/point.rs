//! Finds the backup that `--at` means. A relative time means another one each minute, so an unfinished restore pins its own.

use super::checkpoint::read_checkpoint;
use super::options::RestoreOptions;
use super::rate_limits::connect_unlimited;
use crate::cluster::admin::{AdminClient, DEFAULT_TIMEOUT, fetch_cluster_id};
use crate::cluster::connector::{AdminCall, Context};
use crate::cluster::space_list::fetch_latest_spaces;
use crate::datasets::cluster_view::peek_time;
use crate::error::Error;
use crate::points::lookup::{find_backup_at, find_backup_by_id};
use crate::points::time::parse_point_time;
use crate::store::path::BackupPath;
use kvserver::service::{BackupStatusJson, RestorePointStatusJson};

/// Where the cluster records its restore points, or else its scheduled backups.
pub async fn fetch_scheduled_destination(context: &Context) -> Result<String, Error> {
    let admin = AdminClient::new(context, DEFAULT_TIMEOUT);
    let points: Option<RestorePointStatusJson> =
        admin.fetch_if_served(AdminCall::get(RestorePointStatusJson::PATH)).await?;
    if let Some(schedule) = points.and_then(|status| status.schedule) {
        return Ok(schedule.destination);
    }
    let backups: Option<BackupStatusJson> =
        admin.fetch_if_served(AdminCall::get(BackupStatusJson::PATH)).await?;
    let why = "the cluster has no schedule of restore points or backups: name their folder";
    backups
        .and_then(|status| Some(status.schedule?.destination))
        .ok_or_else(|| Error::Invalid(why.to_owned()))
}

/// The folder of the backup to restore. It tells the operator which one `--at` has chosen.
pub(super) async fn find_source(context: &Context, options: &RestoreOptions) -> Result<BackupPath, Error> {
    let Some(at) = &options.at else { return Ok(options.folder.clone()) };
    let (client, observer) = (connect_unlimited(context, options.timeout).await?, &*context.observer);
    let checkpoint = read_checkpoint(&client, &fetch_latest_spaces(&client, context).await?).await?;
    let (verb, found) = match checkpoint.filter(|(_, before, _)| before.at == options.at) {
        Some((note, ..)) => {
            ("Resuming with", find_backup_by_id(&options.folder, note.backup_id(), observer)?)
        }
        None => {
            let time = parse_point_time(at, peek_time(&client).await?.unix_ms)?;
            (
                "Using",
                find_backup_at(&options.folder, time, fetch_cluster_id(context).await?.as_deref(), observer)?,
            )
        }
    };
    observer.note(&format!("{verb} the point of {} in {}\n", found.taken, found.path.display()));
    Ok(found.path)
}
