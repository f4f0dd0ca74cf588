//! Takes this node's turns at the cluster's backup schedule and, in `point_schedule`, at recording restore points.
//!
//! The controller gives each run to one node. Another takes over when the run fails or the node counts as dead. A node that is cut
//! off may go on for a while, which is harmless: concurrent backups neither overwrite nor prune each other.

mod point_node;
mod point_process;
mod point_schedule;
mod process;
mod reader;
mod reader_process;
mod turns;

pub(crate) use point_process::RecorderMessage;
pub(crate) use process::{BackupLauncher, DAMAGED_EXIT_CODE};
pub(crate) use reader::ChildBackupReader;

use common::backoff::Backoff;
use kvserver::NodeApi;
use point_node::LocalRecorderNode;
use process::BackupOutcome;
use proto::NodeId;
use shardctrler::{BackupChange, BackupRecord, BackupState, ClusterChange};
use std::convert::Infallible;
use std::time::Duration;
use tokio::time::{Instant, sleep, timeout};
use turns::{CONTROLLER_TIMEOUT, POLL_INTERVAL, TURN_DELAY, is_whole, live_nodes, turn_delay};

/// A run may hang, as on a dead network mount. Its time grows after failures, so that a very large backup still completes.
const RUN_TIMEOUTS: Backoff = Backoff::new(Duration::from_secs(86_400), Duration::from_secs(16 * 86_400));

const RETRY_DELAYS: Backoff = Backoff::new(Duration::from_secs(1), Duration::from_secs(900));

/// See the module.
pub(crate) struct BackupRunner<'a> {
    pub(crate) id: NodeId,
    pub(crate) node: &'a dyn NodeApi,
    pub(crate) launcher: &'a BackupLauncher,
}

impl BackupRunner<'_> {
    /// Dropping the future ends a backup in progress, and the recorder.
    pub(crate) async fn follow_schedules(self) -> Infallible {
        let recorder = LocalRecorderNode { id: self.id, node: self.node, launcher: self.launcher };
        tokio::select! {
            never = self.follow_backup_schedule() => never,
            never = point_schedule::follow_schedule(self.id, &recorder) => never,
        }
    }

    async fn follow_backup_schedule(&self) -> Infallible {
        // The version at which this process last asked for a run. The state shows whether it got it, even if the reply was lost.
        let mut claimed_version = None;
        loop {
            let state = self.node.attributes().backups.clone();
            let step = async {
                match state.running.filter(|run| run.node == self.id) {
                    Some(run) if claimed_version == state.version.checked_sub(1) => {
                        self.report_outcome(state.version, run.started_ms, self.take_backup(&state).await)
                            .await
                    }
                    Some(run) => {
                        let outcome = BackupOutcome::failed("the node restarted during the backup".into());
                        self.report_outcome(state.version, run.started_ms, outcome).await
                    }
                    None => self.claim_when_due(&state, &mut claimed_version).await,
                }
            };
            tokio::select! {
                never = step => match never {},
                () = self.wait_until_superseded(state.version) => {}
            }
        }
    }

    async fn wait_until_superseded(&self, version: u64) {
        while self.node.attributes().backups.version == version {
            sleep(POLL_INTERVAL).await;
        }
    }

    async fn claim_when_due(&self, state: &BackupState, claimed_version: &mut Option<u64>) -> Infallible {
        if state.schedule.is_none() || !self.launcher.settings.enabled {
            return std::future::pending().await;
        }
        let mut due_since = None;
        loop {
            let now_ms = self.node.majority_time_ms();
            let is_due = is_whole(self.node) && state.due_in_ms(now_ms) == Some(0);
            match is_due.then(|| claim_delay(state, self.id, &live_nodes(self.node))).flatten() {
                None => due_since = None,
                Some(delay) if due_since.get_or_insert_with(Instant::now).elapsed() < delay => {}
                Some(_) => {
                    *claimed_version = Some(state.version);
                    self.send_change(BackupChange::Begin { version: state.version, node: self.id, now_ms })
                        .await;
                }
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    async fn take_backup(&self, state: &BackupState) -> BackupOutcome {
        let Some(schedule) = &state.schedule else {
            return BackupOutcome::failed("the schedule has been removed".into());
        };
        tracing::info!(node = %self.id, destination = schedule.destination, "scheduled backup starts");
        let run = self.launcher.run_backup_process(state, schedule, self.id, self.node);
        run_with_timeout(state.failures, run).await
    }

    /// Repeats the report until the state moves on.
    async fn report_outcome(&self, version: u64, started_ms: u64, outcome: BackupOutcome) -> Infallible {
        let BackupOutcome { location, is_damaged, error } = outcome;
        match &error {
            Some(error) => tracing::error!(node = %self.id, location, error, "scheduled backup failed"),
            None => tracing::info!(node = %self.id, location, "scheduled backup is complete"),
        }
        let good =
            location.as_ref().filter(|_| !is_damaged).map(|location| BackupRecord::new(started_ms, location));
        let change = BackupChange::Finish { version, is_written: location.is_some(), good, error };
        loop {
            self.send_change(change.clone()).await;
            sleep(TURN_DELAY).await;
        }
    }

    async fn send_change(&self, change: BackupChange) {
        let deadline = Instant::now() + CONTROLLER_TIMEOUT;
        if let Err(error) = self.node.change_cluster(None, ClusterChange::Backup(change), deadline).await {
            tracing::debug!(node = %self.id, %error, "the controller did not confirm a step of the backup schedule");
        }
    }
}

async fn run_with_timeout(
    failures: u32,
    run: impl Future<Output = Result<BackupOutcome, String>>,
) -> BackupOutcome {
    let time = RUN_TIMEOUTS.delay_after(failures);
    let overdue = |_| Err(format!("the backup was cancelled after {} hours", time.as_secs() / 3_600));
    timeout(time, run).await.unwrap_or_else(overdue).unwrap_or_else(BackupOutcome::failed)
}

/// How long `node` waits before it claims a run that is due; `None` if it must not. `live` is sorted. The node that wrote the last
/// backup goes first, and after a failure the next one, so that every node gets its turn.
fn claim_delay(state: &BackupState, node: NodeId, live: &[NodeId]) -> Option<Duration> {
    if state.running.is_some_and(|run| live.contains(&run.node)) {
        return None;
    }
    let (first, backoff) = match &state.last_failure {
        Some((failed, _)) => (
            live.partition_point(|it| it <= failed),
            RETRY_DELAYS.delay_after(state.failures.saturating_sub(1)),
        ),
        None => (state.completed.map_or(0, |run| live.partition_point(|it| *it < run.node)), Duration::ZERO),
    };
    Some(backoff + turn_delay(node, live, first)?)
}

#[cfg(test)]
mod tests {
    use super::*;
    use shardctrler::BackupSchedule;

    /// A run that hangs fails, and the next one gets more time.
    #[tokio::test(start_paused = true)]
    async fn a_hanging_run_fails() {
        for (failures, time) in [(0, "24 hours"), (1, "48 hours")] {
            assert!(run_with_timeout(failures, std::future::pending()).await.error.unwrap().ends_with(time));
        }
    }

    /// A run stays with its live node, the next node follows a failure, and the node that succeeded goes first again.
    #[test]
    fn nodes_take_turns() {
        let (mut state, mut schedule, all) =
            (BackupState::default(), BackupSchedule::default(), [1, 2, 3].map(NodeId));
        (schedule.destination, schedule.interval_ms, schedule.keep) = ("/b".into(), 1_000, 1);
        let mut seconds_after = |change, live: &[NodeId]| {
            state.apply_change(&change).unwrap();
            all.map(|node| claim_delay(&state, node, live).map(|delay| delay.as_secs()))
        };
        let begin = |version, node| BackupChange::Begin { version, node: NodeId(node), now_ms: 0 };
        let finish = |version, error: Option<String>| BackupChange::Finish {
            version,
            is_written: error.is_none(),
            good: None,
            error,
        };
        assert_eq!(
            seconds_after(BackupChange::Schedule { schedule: Some(schedule), now_ms: 0 }, &all),
            [0, 2, 4].map(Some)
        );
        assert_eq!(seconds_after(begin(1, 1), &all[1..]), [None, Some(0), Some(2)]);
        assert_eq!(seconds_after(begin(2, 2), &all), [None; 3]);
        assert_eq!(seconds_after(finish(3, Some("full".into())), &all), [4, 6, 2].map(Some));
        assert_eq!(seconds_after(begin(4, 3), &all), [None; 3]);
        assert_eq!(seconds_after(finish(5, None), &all), [2, 4, 0].map(Some));
    }
}
