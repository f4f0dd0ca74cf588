//! Connects the schedule of restore points to the real node and its child processes.

use super::point_process::run_child;
use super::point_schedule::RecorderNode;
use super::process::BackupLauncher;
use super::turns::{CONTROLLER_TIMEOUT, POLL_INTERVAL, is_whole, live_nodes};
use futures_util::future::BoxFuture;
use kvserver::NodeApi;
use proto::NodeId;
use shardctrler::{ClusterChange, RecorderReport, RestorePointChange, RestorePointState};
use std::time::Duration;
use tokio::process::Command;
use tokio::sync::watch;
use tokio::time::{Instant, sleep};

/// A probe may take this long, and a recorder may be silent for this and two intervals.
const STALL_MARGIN: Duration = Duration::from_secs(60);

/// That time doubles with each recorder that has not succeeded, so that a very slow one still completes.
const STALL_DOUBLINGS_MAX: u32 = 8;

const GIVE_UP: &str = "a give-up is under way, or was interrupted";

/// See the module.
pub(super) struct LocalRecorderNode<'a> {
    pub(super) id: NodeId,
    pub(super) node: &'a dyn NodeApi,
    pub(super) launcher: &'a BackupLauncher,
}

impl LocalRecorderNode<'_> {
    fn build_command(&self, state: &RestorePointState) -> Result<Command, String> {
        let schedule = state.schedule.as_ref().ok_or("the schedule has been removed")?;
        if !is_whole(self.node) {
            return Err(GIVE_UP.to_owned());
        }
        let (mut command, _) = self.launcher.build_command(
            &["restore-point", "record"],
            &schedule.destination,
            self.id,
            self.node,
        )?;
        command.arg(format!("--every={}ms", schedule.interval_ms));
        command.args(schedule.keep.as_ref().map(|rule| format!("--keep={rule}")));
        command.args(schedule.without_files.then_some("--without-files"));
        command.args(state.has_used_destination.then_some("--expect-folder"));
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
            if !is_whole(self.node) {
                return;
            }
            changed.await;
        }
    }
}

impl RecorderNode for LocalRecorderNode<'_> {
    fn is_enabled(&self) -> bool {
        self.launcher.settings.enabled
    }

    fn live_nodes(&self) -> Vec<NodeId> {
        live_nodes(self.node)
    }

    fn wait_for_news(&self, term: u64) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            sleep(POLL_INTERVAL).await;
            while self.node.known_restore_points().term == term {
                sleep(POLL_INTERVAL).await;
            }
        })
    }

    fn fetch_state(&self) -> BoxFuture<'_, Option<RestorePointState>> {
        Box::pin(async move {
            let state = self.node.fetch_restore_points(Instant::now() + CONTROLLER_TIMEOUT).await;
            state.inspect_err(|error| tracing::debug!(%error, "cannot read the state of restore points")).ok()
        })
    }

    fn send_change(&self, change: RestorePointChange) -> BoxFuture<'_, bool> {
        Box::pin(async move {
            let (change, deadline) =
                (ClusterChange::RestorePoints(change), Instant::now() + CONTROLLER_TIMEOUT);
            let reply = self.node.change_cluster(None, change, deadline).await;
            reply
                .inspect_err(|error| tracing::debug!(%error, "cannot change the state of restore points"))
                .is_ok()
        })
    }

    fn probe<'a>(&'a self, state: &'a RestorePointState) -> BoxFuture<'a, Result<(), String>> {
        Box::pin(async move {
            self.check_leaders()?;
            let mut command = self.build_command(state)?;
            command.arg("--probe");
            run_child(command, [STALL_MARGIN; 2], &watch::Sender::default()).await
        })
    }

    fn record<'a>(
        &'a self,
        state: &'a RestorePointState,
        report: &'a watch::Sender<RecorderReport>,
    ) -> BoxFuture<'a, Result<(), String>> {
        Box::pin(async move {
            let command = self.build_command(state)?;
            let interval = Duration::from_millis(state.schedule.as_ref().map_or(0, |it| it.interval_ms));
            let factor = 2_u32.pow(state.unproven_claims.saturating_sub(1).min(STALL_DOUBLINGS_MAX));
            let stall_timeout = interval * 2 + STALL_MARGIN;
            tokio::select! {
                ended = run_child(command, [stall_timeout * factor, stall_timeout], report) => ended,
                () = self.wait_for_give_up() => Err(GIVE_UP.to_owned()),
            }
        })
    }
}
