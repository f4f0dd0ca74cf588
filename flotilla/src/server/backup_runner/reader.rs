//! Lists restore points and previews restores for the console, in children of the node.
//!
//! A preview reads the cluster with the admin's own token, never with the node's. The token travels in the child's environment,
//! which, unlike its arguments, other users of the machine cannot read.

use super::process::{BackupLauncher, add_file_flag};
use super::reader_process::ChildSlot;
use super::supervisor::CONTROLLER_TIMEOUT;
use common::units::format_bytes;
use futures_util::future::BoxFuture;
use kvserver::NodeApi;
use proto::NodeId;
use serde::Deserialize;
use service_cli::escape::shell_quote;
use service_host::backup_reader::{
    BackupReader, RestoreChangeSummary, RestorePointSummary, RestorePreviewRequest,
};
use shardctrler::BackupScheduleKind;
use std::convert::Infallible;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use tokio::process::Command;
use tokio::time::{Instant, sleep};

const MEASURE_INTERVAL: Duration = Duration::from_millis(50);

/// See the module.
pub(crate) struct ChildBackupReader {
    id: NodeId,
    node: Arc<dyn NodeApi>,
    launcher: BackupLauncher,
    listings: ChildSlot,
    previews: ChildSlot,
}

#[derive(Deserialize)]
struct PointListJson {
    points: Vec<RestorePointSummary>,
}

impl ChildBackupReader {
    pub(crate) fn new(id: NodeId, node: Arc<dyn NodeApi>, launcher: BackupLauncher) -> Self {
        Self { id, node, launcher, listings: ChildSlot::new("listing"), previews: ChildSlot::new("preview") }
    }

    /// A command without any token, for the destination of restore points, or else that of backups.
    async fn build_command(&self, subcommand: &str) -> Result<Command, String> {
        if !self.is_enabled() {
            return Err("this node has backup.enabled = false".to_owned());
        }
        let points = self
            .node
            .fetch_schedule_state(BackupScheduleKind::RestorePoints, Instant::now() + CONTROLLER_TIMEOUT)
            .await;
        let points = points.map_err(|error| format!("cannot read the schedule: {error}"))?;
        let schedule =
            points.schedule.or_else(|| self.node.known_schedule_state(BackupScheduleKind::Backups).schedule);
        let destination = schedule
            .ok_or("the cluster has no schedule; `flotilla restore --dry-run` reads other points")?
            .destination;
        let (mut command, _) = self.launcher.build_base_command(
            &["restore-point", subcommand],
            &destination,
            self.id,
            &*self.node,
        )?;
        command.env_remove("FLOTILLA_TOKEN").env_remove("FLOTILLA_TOKEN_FILE");
        Ok(command)
    }
}

impl BackupReader for ChildBackupReader {
    fn is_enabled(&self) -> bool {
        self.launcher.settings.enabled
    }

    fn list_points(&self) -> BoxFuture<'_, Result<Vec<RestorePointSummary>, String>> {
        Box::pin(async move {
            let output = self.listings.run_child(self.build_command("list").await?).await?;
            Ok(output.parse_json::<PointListJson>()?.points)
        })
    }

    fn preview_restore<'a>(
        &'a self,
        request: &'a RestorePreviewRequest,
        token: Option<&'a str>,
    ) -> BoxFuture<'a, Result<RestoreChangeSummary, String>> {
        Box::pin(async move {
            let mut command = self.build_command("preview").await?;
            let passphrase_file = &self.launcher.settings.passphrase_file;
            add_file_flag(&mut command, "--passphrase-file", passphrase_file);
            command.arg(format!("--at={}", request.at)).args(request.to_flags());
            // The console shows all times in UTC.
            command.env("TZ", "UTC0").envs(token.map(|token| ("FLOTILLA_TOKEN", token)));
            let disk =
                watch_disk(self.launcher.temporary_folder()?, self.launcher.free_bytes_min(&*self.node)?);
            let output = tokio::select! {
                output = self.previews.run_child(command) => output?,
                Err(why) = disk => return Err(why),
            };
            let preview: RestoreChangeSummary = output.parse_json()?;
            let command = format_restore_command(&preview.folder, request, passphrase_file);
            Ok(RestoreChangeSummary { command, messages: output.stderr, ..preview })
        })
    }
}

/// It names the point's folder, because "10 minutes ago" is another point by the time that the command runs.
fn format_restore_command(folder: &str, request: &RestorePreviewRequest, passphrase_file: &Path) -> String {
    let mut words = vec![folder.to_owned()];
    words.extend(request.to_flags());
    if !passphrase_file.as_os_str().is_empty() {
        words.push(format!("--passphrase-file={}", passphrase_file.display()));
    }
    format!("flotilla restore {}", Vec::from_iter(words.iter().map(|word| shell_quote(word))).join(" "))
}

/// Fails once half of the space that `folder` had above `reserve_bytes` is gone. The other half is for the node and its recorder.
async fn watch_disk(folder: PathBuf, reserve_bytes: u64) -> Result<Infallible, String> {
    let free_bytes_min = reserve_bytes + measure_free_bytes(&folder).await?.saturating_sub(reserve_bytes) / 2;
    while measure_free_bytes(&folder).await? >= free_bytes_min {
        sleep(MEASURE_INTERVAL).await;
    }
    Err(format!(
        "the preview was cancelled to leave {} free in {}: select less, or run `flotilla restore --dry-run` on another machine",
        format_bytes(free_bytes_min),
        folder.display()
    ))
}

async fn measure_free_bytes(folder: &Path) -> Result<u64, String> {
    let path = folder.to_owned();
    let disk = common::task::spawn_blocking(move || rustix::fs::statvfs(&path))
        .await
        .map_err(|error| error.to_string())?;
    let disk =
        disk.map_err(|error| format!("cannot measure the free space in {}: {error}", folder.display()))?;
    Ok(disk.f_bavail.saturating_mul(disk.f_frsize))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The command names the point instead of the time, and quotes each value.
    #[test]
    fn the_command_is_pinned_and_quoted() {
        let selection = vec![("prefix", "it's $HOME".into()), ("as", "--yes".into())];
        let request = RestorePreviewRequest { at: "1m ago".into(), selection, mode: Some("replace") };
        assert_eq!(
            format_restore_command("/my points/p", &request, Path::new("")),
            r"flotilla restore '/my points/p' '--prefix=it'\''s $HOME' --as=--yes --replace"
        );
    }

    /// A preview does not use the node's reserve.
    #[tokio::test]
    async fn a_short_disk_ends_the_preview() {
        let folder = tempfile::tempdir().unwrap();
        assert!(watch_disk(folder.path().to_owned(), u64::MAX).await.unwrap_err().contains("cancelled"));
    }
}
