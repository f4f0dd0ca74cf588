//! The commands that a node runs as its children: at a lower priority, and with memory and failures of their own.

use crate::server::config::{BackupConfig, Config};
use crate::server::reexec::own_program;
use flotilla_backup::{PASSPHRASE_FILE_VARIABLE, PASSPHRASE_VARIABLE, node_free_bytes_min};
use kvserver::NodeApi;
use proto::NodeId;
use service_cli::ConnectionAdvice;
use shardctrler::TEXT_CHARS_MAX;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::sync::Arc;
use tls::Tls;
use tokio::process::Command;

/// The exit code for a backup that restores, but with damaged items or missing shards.
pub(crate) const DAMAGED_EXIT_CODE: u8 = 3;

/// What a node passes to its backups.
#[derive(Clone)]
pub(crate) struct BackupLauncher {
    pub(super) settings: BackupConfig,
    data: PathBuf,
    chunk_reserve_bytes: u64,
    tls: Arc<Tls>,
}

impl BackupLauncher {
    pub(crate) fn new(config: &Config, tls: Arc<Tls>) -> Self {
        Self {
            settings: config.backup.clone(),
            data: config.data.clone(),
            chunk_reserve_bytes: config.chunks.reserve_bytes,
            tls,
        }
    }

    /// The command with these `arguments` and this node's settings, and the folder in `destination` that it writes to.
    pub(super) fn build_command(
        &self,
        arguments: &[&str],
        destination: &str,
        node: NodeId,
        api: &dyn NodeApi,
    ) -> Result<(Command, PathBuf), String> {
        let (mut command, folder) = self.build_base_command(arguments, destination, node, api)?;
        let free_bytes_min = self.free_bytes_min(api)?;
        command.arg("--node-data").arg(&self.data).arg(format!("--node-free-bytes-min={free_bytes_min}"));
        add_file_flag(&mut command, "--token-file", &self.settings.token_file);
        add_file_flag(&mut command, "--passphrase-file", &self.settings.passphrase_file);
        Ok((command, folder))
    }

    /// Whether a child gets a passphrase, from the settings or from a variable.
    pub(crate) fn has_passphrase(&self) -> bool {
        // With an unreadable file, every backup fails and says so.
        let variables = self.settings.read_variables().unwrap_or_default();
        let is_set = |name: &&str| variables.contains_key(*name) || std::env::var_os(name).is_some();
        !self.settings.passphrase_file.as_os_str().is_empty()
            || [PASSPHRASE_FILE_VARIABLE, PASSPHRASE_VARIABLE].iter().any(is_set)
    }

    /// The space that a child must leave on the node's disk.
    pub(super) fn free_bytes_min(&self, api: &dyn NodeApi) -> Result<u64, String> {
        let key_reserve_bytes = api.status().disk_room.map_or(0, |room| room.needed_bytes);
        node_free_bytes_min(&self.data, key_reserve_bytes, self.chunk_reserve_bytes)
            .map_err(|error| format!("cannot measure the free space in {}: {error}", self.data.display()))
    }

    /// Where a child keeps its temporary files.
    pub(super) fn temporary_folder(&self) -> Result<PathBuf, String> {
        Ok(self.settings.read_variables()?.remove("TMPDIR").map_or_else(|| self.data.clone(), PathBuf::from))
    }

    /// As [`Self::build_command`], without the flags for the token, the passphrase and the node's disk.
    pub(super) fn build_base_command(
        &self,
        arguments: &[&str],
        destination: &str,
        node: NodeId,
        api: &dyn NodeApi,
    ) -> Result<(Command, PathBuf), String> {
        let map = api.cluster_map().map_err(|_| "the node does not know the cluster's map")?;
        // With a folder of its own, a restored cluster never touches the backups of its predecessor.
        let folder =
            Path::new(destination).join(map.cluster_id().ok_or("the cluster has no id")?.to_string());
        let own = map.nodes.iter().find(|it| it.node == node).ok_or("the node has been removed")?;
        let mut command = Command::new(own_program());
        command.args(arguments).arg(&folder).args(["--nodes", &own.spec.http]);
        command.args(["--scheduled", "--output=json", "--log=warn", "--profile=none"]);
        add_file_flag(&mut command, "--ca-file", &self.tls.authority_file().unwrap_or_default());
        command
            .env_remove("FLOTILLA_CA_FILE")
            .env("TMPDIR", &self.data)
            .envs(self.settings.read_variables()?);
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
        Ok((command, folder))
    }
}

/// An empty path is a setting that is not set.
pub(super) fn add_file_flag(command: &mut Command, flag: &str, file: &Path) {
    if !file.as_os_str().is_empty() {
        command.arg(flag).arg(file);
    }
}

/// The error with which a child has ended.
pub(super) fn find_error(stderr: &str) -> Option<String> {
    let why =
        stderr.lines().find_map(|line| line.strip_prefix("flotilla: ").or(line.strip_prefix("error: ")))?;
    Some(why.chars().take(TEXT_CHARS_MAX).collect())
}

/// The child advises its own flag, which an operator can set only through the node's setting.
pub(super) fn reword_for_node(stderr: &[u8]) -> String {
    let advice = "set backup.token_file on each node to a file with a token of the role backup";
    String::from_utf8_lossy(stderr).replace(ConnectionAdvice::Token.advice(), advice)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A refused token leads the operator to the node's setting.
    #[test]
    fn a_refusal_names_the_setting() {
        let refusal =
            client::Error::Rejected { code: client::Code::Unauthorized, message: "no token".into() };
        let stderr = format!("flotilla: {}\n", service_cli::Failure::from(refusal)).into_bytes();
        let error = find_error(&reword_for_node(&stderr)).unwrap();
        assert!(error.contains("backup.token_file") && !error.contains("--token-file"), "{error}");
    }
}
