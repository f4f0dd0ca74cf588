//! Finds the backup that `--at` means. A relative time means another one each minute, so an unfinished restore pins its own.

use super::checkpoint::read_checkpoint;
use super::options::RestoreOptions;
use crate::cluster::admin::{AdminClient, DEFAULT_TIMEOUT, fetch_cluster_id};
use crate::cluster::connector::Context;
use crate::cluster::connector::connect_unlimited;
use crate::datasets::cluster_view::peek_time;
use crate::error::Error;
use crate::points::lookup::{find_backup_at, find_backup_by_id};
use crate::points::supervision::fetch_point_folder;
use crate::points::time::parse_point_time;
use crate::store::path::BackupPath;
use shardctrler::BackupScheduleKind;
use std::path::PathBuf;

/// Where the cluster records its restore points, or else its scheduled backups.
pub async fn fetch_scheduled_destination(context: &Context) -> Result<PathBuf, Error> {
    let no_points = match fetch_point_folder(context).await {
        Err(error @ Error::Invalid(_)) => error,
        found => return found,
    };
    let admin = AdminClient::new(context, DEFAULT_TIMEOUT);
    let schedule = admin.fetch_schedule(BackupScheduleKind::Backups).await?.ok_or(no_points)?;
    Ok(PathBuf::from(schedule.destination).join(fetch_cluster_id(context).await?.unwrap_or_default()))
}

/// The folder of the backup to restore. It tells the operator which one `--at` has chosen.
pub(super) async fn find_source(context: &Context, options: &RestoreOptions) -> Result<BackupPath, Error> {
    let Some(at) = &options.at else { return Ok(options.folder.clone()) };
    let (client, observer) = (connect_unlimited(context, options.timeout).await?, &*context.observer);
    let checkpoint = read_checkpoint(&client, context).await?;
    let (verb, found) = match checkpoint.filter(|stored| stored.intent.at == options.at) {
        Some(stored) => {
            ("Resuming with", find_backup_by_id(&options.folder, stored.progress.backup_id(), observer)?)
        }
        None => {
            let time = parse_point_time(at, peek_time(&client).await?.unix_ms, observer)?;
            (
                "Using",
                find_backup_at(&options.folder, time, fetch_cluster_id(context).await?.as_deref(), observer)?,
            )
        }
    };
    observer.note(&format!("{verb} the point of {} in {}\n", found.taken, found.path.display()));
    Ok(found.path)
}
