//! The schedules of backups and restore points, on their way from a cluster to its successor.
//!
//! The controller has them, so they are not among a backup's keys: its manifest records them. A restore into a new cluster stores
//! them in one key, where nothing runs them. The take-over gives them to the controller.

use crate::cluster::connector::Context;
use crate::error::{Error, Result};
use client::Client;
use common::units::format_duration_ms;
use futures_util::future::join_all;
use kvserver::service::BackupScheduleJson;
use serde::{Deserialize, Serialize};
use serde_json::json;
use service_host::{Automation, RestoreTarget};
use service_recipes::{from_json, missing_space_as_empty, to_json};
use shardctrler::{BackupScheduleKind, ClusterAttributes};
use std::time::Duration;

const KEY: &str = "waiting-schedules";

const CREATE_YOURSELF: &str = "create the schedules yourself with `flotilla backup schedule create` and `flotilla restore-point schedule create`";

const NODE_TIMEOUT: Duration = Duration::from_secs(5);

/// The schedules that wait in a restored cluster.
pub(crate) const BACKUP_SCHEDULES: Automation = Automation::new("backup-schedules", access::SPACE, KEY)
    .described_by(|_, value| from_json::<WaitingBackupSchedules>(value)?.describe());

/// See the module.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct WaitingBackupSchedules {
    backups: Option<BackupScheduleJson>,
    restore_points: Option<BackupScheduleJson>,
    /// Whether the nodes had a passphrase for them; `None` if that is unknown.
    is_encrypted: Option<bool>,
}

impl WaitingBackupSchedules {
    /// Those of a running cluster.
    pub(crate) async fn fetch(admin: &Context) -> Result<Self> {
        let backups = admin.fetch_status(BackupScheduleKind::Backups).await?;
        let restore_points = admin.fetch_status(BackupScheduleKind::RestorePoints).await?.schedule;
        Ok(Self { backups: backups.schedule, restore_points, is_encrypted: backups.is_encrypted })
    }

    /// Those in the map of a stopped cluster.
    pub(crate) fn from_attributes(attributes: &ClusterAttributes) -> Self {
        let [backups, restore_points] = BackupScheduleKind::ALL
            .map(|kind| BackupScheduleJson::from_state(&attributes.schedule_state(kind)));
        Self { backups, restore_points, is_encrypted: None }
    }

    /// `None` without any schedule.
    pub(crate) fn into_nonempty(self) -> Option<Self> {
        (self.backups.is_some() || self.restore_points.is_some()).then_some(self)
    }

    fn by_kind(&self) -> impl Iterator<Item = (BackupScheduleKind, &BackupScheduleJson)> {
        let both = BackupScheduleKind::ALL.into_iter().zip([&self.backups, &self.restore_points]);
        both.filter_map(|(kind, schedule)| Some((kind, schedule.as_ref()?)))
    }

    /// One line; `None` without any schedule.
    pub(crate) fn describe(&self) -> Option<String> {
        let parts = self.by_kind().map(|(kind, it)| {
            format!("{}s every {} to {}", kind.noun(), format_duration_ms(it.interval_ms), it.destination)
        });
        parts.reduce(|first, second| format!("{first}, and {second}"))
    }

    /// Stores them for [`start_waiting_schedules`]. The space of tokens must exist.
    pub(crate) async fn store_waiting(&self, target: &RestoreTarget) -> Result<()> {
        let put = target.client.space(access::SPACE).transaction().put(KEY, to_json(self));
        match target.fenced(put).commit().await?.held {
            true => Ok(()),
            false => Err(Error::Failed("another command has taken the restore over".to_owned())),
        }
    }
}

/// Gives the controller the waiting schedules, except where it has its own by now. It can be repeated.
///
/// They write to a subfolder named after this cluster's id, and so delete none of the original's backups.
///
/// # Errors
/// Also if they would write in the clear what the original may have encrypted.
pub(super) async fn start_waiting_schedules(admin: &Context, client: &Client) -> Result<()> {
    let client = client.space(access::SPACE);
    let Some(stored) = missing_space_as_empty(client.get(KEY).await)? else { return Ok(()) };
    let waiting: WaitingBackupSchedules = from_json(&stored.bytes).ok_or_else(|| {
        Error::Failed(format!("the key {KEY} in the space {} is unreadable", access::SPACE))
    })?;
    let own = WaitingBackupSchedules::fetch(admin).await?;
    let lacking = waiting.by_kind().filter(|(kind, _)| own.by_kind().all(|(own, _)| own != *kind));
    let lacking = Vec::from_iter(lacking);
    if !lacking.is_empty()
        && waiting.is_encrypted != Some(false)
        && (own.is_encrypted != Some(true) || has_plain_node(admin, &client).await?)
    {
        return Err(Error::Failed(format!(
            "the original may have encrypted its backups, and some of these nodes have no passphrase: give all \
             backup.passphrase_file, or {CREATE_YOURSELF}"
        )));
    }
    // Unconfirmed, because the operator was not told what their rules would delete where this cluster has had schedules.
    for (kind, schedule) in lacking {
        let started = admin.put(BackupScheduleJson::path(kind), json!(schedule)).await;
        started.map_err(|why| Error::Failed(format!("{why}; try again, or {CREATE_YOURSELF}")))?;
    }
    client.transaction().delete(KEY).commit().await?;
    Ok(())
}

/// Whether a node that answers lacks a passphrase. Any node may write the first backup, which decides for the folder.
async fn has_plain_node(admin: &Context, client: &Client) -> Result<bool> {
    let answers = client.cluster().await?.nodes.into_iter().map(|node| async {
        let asking = admin.with_timeout(NODE_TIMEOUT, Some(vec![node.http]));
        asking.fetch_status(BackupScheduleKind::Backups).await.ok()?.is_encrypted
    });
    Ok(join_all(answers).await.contains(&Some(false)))
}
