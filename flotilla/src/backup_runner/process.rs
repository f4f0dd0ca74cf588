//! Runs `flotilla backup` as a child of the node: at a lower priority, and with memory and failures of its own.

use crate::backup::DAMAGED_EXIT_CODE;
use crate::config::{BackupConfig, Config};
use crate::reexec::own_program;
use proto::{ClusterMap, NodeId};
use serde_json::Value;
use shardctrler::{BackupSchedule, BackupState};
use std::path::{Path, PathBuf};
use std::process::{Output, Stdio};
use std::sync::Arc;
use tls::Tls;
use tokio::process::Command;

/// What a node passes to its backups.
#[derive(Clone)]
pub(crate) struct BackupLauncher {
    pub(super) settings: BackupConfig,
    data: PathBuf,
    tls: Arc<Tls>,
}

/// How a run ended. It may have both a backup and an error, as when old backups cannot be deleted.
pub(super) struct BackupOutcome {
    /// The backup that it wrote.
    pub(super) location: Option<String>,
    pub(super) is_damaged: bool,
    pub(super) error: Option<String>,
}

impl BackupLauncher {
    pub(crate) fn new(config: &Config, tls: Arc<Tls>) -> Self {
        Self { settings: config.backup.clone(), data: config.data.clone(), tls }
    }

    /// Takes one backup. If the future is dropped or the node dies, the child's standard input closes, and it cleans up and exits.
    pub(super) async fn run_backup_process(
        &self,
        schedule: &BackupSchedule,
        map: &ClusterMap,
        node: NodeId,
    ) -> Result<BackupOutcome, String> {
        let failed = |error| format!("cannot run `flotilla backup`: {error}");
        let mut child = self.build_command(schedule, map, node)?.spawn().map_err(failed)?;
        let _stdin = child.stdin.take();
        let output = child.wait_with_output().await.map_err(failed)?;
        for line in String::from_utf8_lossy(&output.stderr).lines() {
            tracing::warn!(%node, "scheduled backup: {line}");
        }
        Ok(BackupOutcome::from_output(&output))
    }

    fn build_command(
        &self,
        schedule: &BackupSchedule,
        map: &ClusterMap,
        node: NodeId,
    ) -> Result<Command, String> {
        // With a folder of its own, a restored cluster never touches the backups of its predecessor.
        let folder = Path::new(&schedule.destination)
            .join(map.cluster_id().ok_or("the cluster has no id")?.to_string());
        let own = map.nodes.iter().find(|it| it.node == node).ok_or("the node has been removed")?;
        let mut command = Command::new(own_program());
        command.arg("backup").arg(folder).args([
            "--dated",
            "--since=last",
            "--scheduled",
            "--output=json",
            "--log=warn",
        ]);
        command.args(["--keep", &schedule.keep.to_string(), "--nodes", &own.spec.http]);
        command.args(schedule.without_files.then_some("--without-files"));
        let authority = self.tls.authority_file().unwrap_or_default();
        let BackupConfig { token_file, passphrase_file, .. } = &self.settings;
        for (flag, file) in
            [("--ca-file", &authority), ("--token-file", token_file), ("--passphrase-file", passphrase_file)]
        {
            if !file.as_os_str().is_empty() {
                command.arg(flag).arg(file);
            }
        }
        command
            .env_remove("FLOTILLA_CA_FILE")
            .env("TMPDIR", &self.data)
            .envs(self.settings.read_variables()?);
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
        Ok(command)
    }
}

impl BackupOutcome {
    pub(super) fn failed(error: String) -> Self {
        Self { location: None, is_damaged: false, error: Some(error) }
    }

    fn from_output(Output { status, stdout, stderr }: &Output) -> Self {
        let (summary, stderr) =
            (serde_json::from_slice::<Value>(stdout).unwrap_or_default(), String::from_utf8_lossy(stderr));
        let location = summary["folder"].as_str().map(str::to_owned);
        let error = (!status.success() || location.is_none()).then(|| {
            match stderr.lines().find_map(|line| line.strip_prefix("flotilla: ")) {
                Some(why) => why.chars().take(BackupState::TEXT_CHARS_MAX).collect(),
                None => format!("`flotilla backup` ended with {status}"),
            }
        });
        Self { location, is_damaged: status.code() == Some(DAMAGED_EXIT_CODE.into()), error }
    }
}
