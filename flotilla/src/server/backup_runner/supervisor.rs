//! Decides which node runs a schedule.
//!
//! The controller gives each *term* to one node. Any node ends it when the runner falls silent; no wall clock is involved. A node
//! that is cut off may go on for a while, which is harmless: concurrent runs neither overwrite nor prune each other.
//!
//! Each run copies the whole cluster, so nodes take turns, and wait longer after each run that has not succeeded. A backup's run
//! begins when it is due, and ends with it. A recorder's goes on, so a node claims it only after a cheap *probe* of the cluster and
//! the destination, and displaces a recorder only if that fails while probes succeed.

use common::backoff::Backoff;
use futures_util::future::BoxFuture;
use proto::NodeId;
use shardctrler::{BackupScheduleKind, BackupScheduleState, ClusterChange, RecorderReport};
use std::convert::Infallible;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout};

/// How often the node looks at its own copy of the state.
pub(super) const POLL_INTERVAL: Duration = Duration::from_millis(500);

pub(super) const CONTROLLER_TIMEOUT: Duration = Duration::from_secs(10);

/// How long a node leaves a run to the node before it.
const TURN_DELAY: Duration = Duration::from_secs(2);

const BACKUP_RETRY_DELAYS: Backoff = Backoff::new(Duration::from_secs(1), Duration::from_secs(900));

const HEARTBEAT_INTERVAL_MAX: Duration = Duration::from_secs(15);
const CLAIM_DELAY_MAX: Duration = Duration::from_secs(3_600);
const PROBE_DELAY_MAX: Duration = Duration::from_secs(60);

/// The failures in a row after which nodes begin to probe.
const FAILURES_MIN: u32 = 2;

/// The controller and the child processes, as one node reaches them.
pub(super) trait ScheduleNode: Sync {
    /// Whether the node's settings let it run schedules.
    fn is_enabled(&self) -> bool;

    /// Whether all shards are whole. Until a give-up ends, some may serve data that is not repaired yet.
    fn is_cluster_whole(&self) -> bool;

    /// The time of day by most nodes' clocks.
    fn now_ms(&self) -> u64;

    /// Sorted.
    fn live_nodes(&self) -> Vec<NodeId>;

    /// Completes if the node learns of another term without asking, as from a new map.
    fn wait_for_news(&self, term: u64) -> BoxFuture<'_, ()>;

    /// `None` if the controller is out of reach.
    fn fetch_state(&self) -> BoxFuture<'_, Option<BackupScheduleState>>;

    /// Returns whether the controller has confirmed the change.
    fn send_change(&self, change: ClusterChange) -> BoxFuture<'_, bool>;

    /// Checks that a recorder could start here.
    fn probe<'a>(&'a self, state: &'a BackupScheduleState) -> BoxFuture<'a, Result<(), String>>;

    /// Runs the child until it exits or hangs, or the future is dropped.
    fn run<'a>(
        &'a self,
        state: &'a BackupScheduleState,
        report: &'a watch::Sender<RecorderReport>,
    ) -> BoxFuture<'a, Result<(), String>>;
}

/// Also keeps the node's copy of the state current, which its metrics show.
pub(super) async fn follow_schedule(id: NodeId, node: &dyn ScheduleNode) -> Infallible {
    let claimed_term = &AtomicU64::new(0);
    loop {
        let Some(state) = node.fetch_state().await else {
            sleep(TURN_DELAY).await;
            continue;
        };
        let term =
            ScheduleTerm { id, node, claimed_term, failures: watch::Sender::new(state.failures), state };
        let may_run = node.is_enabled() && term.state.schedule.is_some();
        tokio::select! {
            () = term.watch_runner() => {}
            () = node.wait_for_news(term.state.term) => {}
            () = term.run_schedule(), if term.state.runner == Some(id) => {}
            // The recorder's own node takes part: a new child reads a replaced token or passphrase.
            () = term.claim_when_useful(), if may_run => {}
        }
        // A confirmed change may reach the node's own copy later, and the same term must not run again.
        if term.state.heartbeats.is_none() {
            node.wait_for_news(term.state.term).await;
        }
    }
}

/// One node's part in a term. Each activity returns when the term is over.
struct ScheduleTerm<'a> {
    id: NodeId,
    node: &'a dyn ScheduleNode,
    /// The term that this process has last asked for. The state shows whether it got it, even if the reply was lost.
    claimed_term: &'a AtomicU64,
    /// As this node first saw it.
    state: BackupScheduleState,
    /// The runner's current failures in a row.
    failures: watch::Sender<u32>,
}

impl ScheduleTerm<'_> {
    fn heartbeat_interval(&self) -> Duration {
        let interval_ms = self.state.schedule.as_ref().map_or(u64::MAX, |it| it.interval_ms);
        Duration::from_millis(interval_ms).min(HEARTBEAT_INTERVAL_MAX)
    }

    fn heartbeat_timeout(&self) -> Duration {
        self.heartbeat_interval() * 3 + CONTROLLER_TIMEOUT
    }

    async fn watch_runner(&self) {
        let mut heartbeats = self.state.heartbeats;
        let mut heard_at = Instant::now();
        loop {
            sleep(self.heartbeat_interval()).await;
            let silence = heard_at.elapsed();
            let Some(current) = self.node.fetch_state().await else {
                // The recorder may not reach the controller either.
                heard_at = Instant::now();
                continue;
            };
            if current.term != self.state.term {
                return;
            }
            self.failures.send_replace(current.failures);
            if current.heartbeats != heartbeats {
                (heartbeats, heard_at) = (current.heartbeats, Instant::now());
            } else if let Some(runner) = current.runner
                && match heartbeats {
                    Some(_) => silence > self.heartbeat_timeout(),
                    None => !self.node.live_nodes().contains(&runner),
                }
                && self.report_failure(runner, "the node stopped responding").await
            {
                return;
            }
        }
    }

    async fn run_schedule(&self) {
        let schedule = self.state.kind.noun();
        let report = watch::Sender::default();
        tracing::info!(node = %self.id, schedule, "this node runs the schedule");
        let is_inherited = self.state.kind == BackupScheduleKind::Backups
            && self.claimed_term.load(Ordering::Relaxed) != self.state.term;
        let error = tokio::select! {
            // A child's last point is sent before its end.
            biased;
            // The backup may have caused the restart, so the next node tries.
            () = std::future::ready(()), if is_inherited => Some("the node restarted during the backup".to_owned()),
            () = self.send_heartbeats(report.subscribe()) => Some("the node lost contact with the controller".to_owned()),
            ended = async { self.node.run(&self.state, &report).await } => ended.err(),
        };
        let report = report.borrow().clone();
        let location = report.new_point.as_ref().map(|point| point.location.as_str());
        match &error {
            Some(error) => tracing::error!(node = %self.id, schedule, location, error, "the run has failed"),
            None => tracing::info!(node = %self.id, schedule, location, "the run is complete"),
        }
        let end = self.state.end_run(self.id, &report, error);
        while !self.node.send_change(end.clone()).await {
            sleep(TURN_DELAY).await;
        }
    }

    /// Returns when other nodes may have ended the term, and points fail. One that succeeds goes on: the controller may be down for all
    /// nodes, and a second recorder does no harm.
    async fn send_heartbeats(&self, mut reports: watch::Receiver<RecorderReport>) {
        let mut confirmed_at = Instant::now();
        let mut confirmed_point = None;
        let mut was_failing = false;
        while confirmed_at.elapsed() <= self.heartbeat_timeout() || reports.borrow().failures < FAILURES_MIN {
            let mut report = reports.borrow_and_update().clone();
            let point = report.new_point.clone();
            let error = report.error.clone();
            if point == confirmed_point {
                report.new_point = None;
            }
            let Some(heartbeat) = self.state.heartbeat(report) else { return std::future::pending().await };
            match (&error, std::mem::replace(&mut was_failing, error.is_some())) {
                (Some(error), false) => tracing::error!(node = %self.id, error, "restore points fail"),
                (None, true) => tracing::info!(node = %self.id, "restore points succeed again"),
                _ => {}
            }
            if self.node.send_change(heartbeat).await {
                (confirmed_at, confirmed_point) = (Instant::now(), point);
            }
            if let Ok(Err(_)) = timeout(self.heartbeat_interval(), reports.changed()).await {
                return;
            }
        }
    }

    async fn claim_when_useful(&self) {
        let is_recorder = self.state.kind == BackupScheduleKind::RestorePoints;
        if self.state.runner.is_none() {
            // The last run may have failed only in part. Its backoff must not delay the next period's backup.
            let delay =
                if self.is_due() { self.claim_delay(&self.state) } else { self.turn_delay(&self.state) };
            self.wait_until_due().await;
            sleep(delay).await;
        }
        let mut delays =
            Backoff::new(if is_recorder { self.heartbeat_interval() } else { TURN_DELAY }, PROBE_DELAY_MAX);
        loop {
            let is_useful = match (is_recorder, self.state.runner) {
                (true, Some(_)) => self.should_displace_recorder().await,
                (true, None) => self.probe().await,
                (false, runner) => runner.is_none() && self.is_due(),
            };
            if is_useful {
                self.claimed_term.store(self.state.term.wrapping_add(1), Ordering::Relaxed);
                if self.node.send_change(self.state.claim(self.id, self.node.now_ms())).await {
                    return;
                }
            }
            sleep(delays.next_delay()).await;
        }
    }

    async fn wait_until_due(&self) {
        while !self.is_due() {
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Restore points always are, and their probe reports a give-up.
    fn is_due(&self) -> bool {
        self.state.due_in_ms(self.node.now_ms()).is_none_or(|ms| ms == 0 && self.node.is_cluster_whole())
    }

    /// Whether a whole attempt of the recorder fails between two good probes. So it keeps its role at the end of an outage.
    async fn should_displace_recorder(&self) -> bool {
        self.wait_for_failures(|count| count >= FAILURES_MIN).await;
        let Some(current) = self.node.fetch_state().await else { return false };
        // The recorder retries within seconds at first, and a short fault is not worth a new copy.
        let interval = Duration::from_millis(current.schedule.as_ref().map_or(0, |it| it.interval_ms));
        sleep(interval + self.claim_delay(&current)).await;
        if !self.probe().await {
            return false;
        }
        let before = self.node.fetch_state().await.map_or(0, |state| state.failures);
        let is_decided = |count: u32| count < FAILURES_MIN || count > before.saturating_add(1);
        if before < FAILURES_MIN || self.wait_for_failures(is_decided).await < FAILURES_MIN {
            return false;
        }
        sleep(self.turn_delay(&current)).await;
        self.probe().await
    }

    async fn wait_for_failures(&self, is_awaited: impl Fn(u32) -> bool) -> u32 {
        self.failures.subscribe().wait_for(|count| is_awaited(*count)).await.map_or(0, |count| *count)
    }

    async fn probe(&self) -> bool {
        let Some(current) = self.node.fetch_state().await else { return false };
        let Err(error) = self.node.probe(&current).await else { return true };
        tracing::debug!(node = %self.id, error, "this node cannot record restore points");
        // A recorder's own error says more.
        if self.state.runner.is_none() {
            self.report_failure(self.id, &error).await;
        }
        false
    }

    fn claim_delay(&self, state: &BackupScheduleState) -> Duration {
        let backoff = match state.kind {
            BackupScheduleKind::Backups => BACKUP_RETRY_DELAYS,
            BackupScheduleKind::RestorePoints => Backoff::new(self.heartbeat_interval(), CLAIM_DELAY_MAX),
        };
        let backoff = state.unproven_runs.checked_sub(1).map(|earlier| backoff.delay_after(earlier));
        backoff.unwrap_or_default() + self.turn_delay(state)
    }

    /// The node that has failed goes last, and otherwise the one that wrote the last backup goes first.
    fn turn_delay(&self, state: &BackupScheduleState) -> Duration {
        let failed = state.runner.or_else(|| state.last_error.as_ref()?.0);
        let live = self.node.live_nodes();
        let Ok(own) = live.binary_search(&self.id) else { return PROBE_DELAY_MAX };
        let first = match failed {
            Some(failed) => live.partition_point(|node| *node <= failed),
            None => live.partition_point(|node| Some(*node) < state.completed.map(|run| run.node)),
        };
        // The others may learn of its failure one heartbeat later.
        let is_ahead = failed == Some(self.id) && state.heartbeats.is_some();
        let lead = if is_ahead { self.heartbeat_interval() } else { Duration::ZERO };
        lead + TURN_DELAY * ((own + live.len() - first) % live.len()) as u32
    }

    async fn report_failure(&self, node: NodeId, error: &str) -> bool {
        self.node
            .send_change(self.state.end_run(node, &RecorderReport::default(), Some(error.to_owned())))
            .await
    }
}

#[cfg(test)]
mod tests;
