//! Connects the supervisor of a schedule to the real node and its child processes.

use super::child::run_child;
use super::process::BackupLauncher;
use super::supervisor::{CONTROLLER_TIMEOUT, POLL_INTERVAL, ScheduleNode};
use futures_util::future::BoxFuture;
use kvserver::NodeApi;
use proto::{NodeId, NodeState};
use shardctrler::{BackupScheduleKind, BackupScheduleState, ClusterChange, RecorderReport};
use std::path::Path;
use std::time::Duration;
use tokio::process::Command;
use tokio::sync::watch;
use tokio::time::{Instant, sleep};

/// A probe may take this long, and a recorder may be silent for this and two intervals.
const STALL_MARGIN: Duration = Duration::from_secs(60);

/// How long a backup may be silent, as while it waits for a tree.
const BACKUP_STALL_TIMEOUT: Duration = Duration::from_secs(3_600);

/// These times double with each run that has not succeeded, so that a very slow one still completes.
const STALL_DOUBLINGS_MAX: u32 = 8;

/// A backup with a gap counts as that of its period. So this many attempts, about 20 minutes, wait for the nodes that have a chunk.
const CHUNK_ATTEMPTS_MAX: u32 = 10;

const GIVE_UP: &str = "a give-up is under way, or was interrupted";

/// See the module.
pub(super) struct LocalScheduleNode<'a> {
    pub(super) id: NodeId,
    pub(super) kind: BackupScheduleKind,
    pub(super) node: &'a dyn NodeApi,
    pub(super) launcher: &'a BackupLauncher,
}

impl LocalScheduleNode<'_> {
    fn build_command(&self, state: &BackupScheduleState) -> Result<Command, String> {
        let schedule = state.schedule.as_ref().ok_or("the schedule has been removed")?;
        if !self.is_enabled() {
            return Err("backup.enabled is off on this node".to_owned());
        } else if !self.is_cluster_whole() {
            return Err(GIVE_UP.to_owned());
        }
        let every = format!("--every={}ms", schedule.interval_ms);
        let arguments = match self.kind {
            BackupScheduleKind::Backups => ["backup", "--dated", "--since=last"],
            BackupScheduleKind::RestorePoints => ["restore-point", "record", &every],
        };
        let (mut command, folder) =
            self.launcher.build_command(&arguments, &schedule.destination, self.id, self.node)?;
        command.args(schedule.keep.as_ref().map(|rule| format!("--keep={rule}")));
        command.args(schedule.without_files.then_some("--without-files"));
        let mut has_used_folder = state.has_used_destination;
        if self.kind == BackupScheduleKind::Backups {
            command.args((state.failures < CHUNK_ATTEMPTS_MAX).then_some("--needs-all-chunks"));
            has_used_folder |=
                state.last_good.as_ref().is_some_and(|good| Path::new(&good.location).starts_with(&folder));
        }
        command.args(has_used_folder.then_some("--expect-folder"));
        Ok(command)
    }

    /// No recorder succeeds without a group. The node is sure only of those in which it votes.
    fn check_leaders(&self) -> Result<(), String> {
        let groups = self.node.cluster_map().map(|map| map.groups).unwrap_or_default();
        let leaderless = groups.iter().find(|it| it.leader.is_none() && it.voters.contains_key(&self.id));
        leaderless.map_or(Ok(()), |it| Err(format!("{} has no leader", it.group)))
    }

    async fn wait_for_give_up(&self) {
        loop {
            let changed = self.node.attributes_changed();
            if !self.is_cluster_whole() {
                return;
            }
            changed.await;
        }
    }
}

impl ScheduleNode for LocalScheduleNode<'_> {
    fn is_enabled(&self) -> bool {
        self.launcher.settings.enabled
    }

    fn is_cluster_whole(&self) -> bool {
        self.node.attributes().given_up.values().all(|group| group.is_finished)
    }

    fn now_ms(&self) -> u64 {
        self.node.majority_time_ms()
    }

    fn live_nodes(&self) -> Vec<NodeId> {
        let nodes = self.node.cluster_map().map(|map| map.nodes).unwrap_or_default();
        nodes.iter().filter(|node| node.state != NodeState::Dead).map(|node| node.node).collect()
    }

    fn wait_for_news(&self, term: u64) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            // The map's copy of a recorder's term may be older than the one that was fetched.
            if self.kind == BackupScheduleKind::RestorePoints {
                sleep(POLL_INTERVAL).await;
            }
            while self.node.known_schedule_state(self.kind).term == term {
                sleep(POLL_INTERVAL).await;
            }
        })
    }

    fn fetch_state(&self) -> BoxFuture<'_, Option<BackupScheduleState>> {
        Box::pin(async move {
            let state = self.node.fetch_schedule_state(self.kind, Instant::now() + CONTROLLER_TIMEOUT).await;
            state.inspect_err(|error| tracing::debug!(%error, "cannot read the state of a schedule")).ok()
        })
    }

    fn send_change(&self, change: ClusterChange) -> BoxFuture<'_, bool> {
        Box::pin(async move {
            let reply = self.node.change_cluster(None, change, Instant::now() + CONTROLLER_TIMEOUT).await;
            reply
                .inspect_err(|error| tracing::debug!(%error, "cannot change the state of a schedule"))
                .is_ok()
        })
    }

    fn probe<'a>(&'a self, state: &'a BackupScheduleState) -> BoxFuture<'a, Result<(), String>> {
        Box::pin(async move {
            self.check_leaders()?;
            let mut command = self.build_command(state)?;
            command.arg("--probe");
            run_child(command, [STALL_MARGIN; 2], &watch::Sender::default()).await
        })
    }

    fn run<'a>(
        &'a self,
        state: &'a BackupScheduleState,
        report: &'a watch::Sender<RecorderReport>,
    ) -> BoxFuture<'a, Result<(), String>> {
        Box::pin(async move {
            let command = self.build_command(state)?;
            let interval = Duration::from_millis(state.schedule.as_ref().map_or(0, |it| it.interval_ms));
            let stall_timeout = match self.kind {
                BackupScheduleKind::Backups => BACKUP_STALL_TIMEOUT,
                BackupScheduleKind::RestorePoints => interval * 2 + STALL_MARGIN,
            };
            let factor = 2_u32.pow(state.unproven_runs.saturating_sub(1).min(STALL_DOUBLINGS_MAX));
            tokio::select! {
                ended = run_child(command, [stall_timeout * factor, stall_timeout], report) => ended,
                () = self.wait_for_give_up() => Err(GIVE_UP.to_owned()),
            }
        })
    }
}
