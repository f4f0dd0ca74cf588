//! Decides which node records restore points.
//!
//! The recorder's node sends heartbeats through the controller. Any node ends its term when they stop; no wall clock is involved. A
//! new recorder copies the whole cluster, so a node claims the role only after a cheap *probe* of the cluster and the destination,
//! and waits longer with each claim that has not led to points. It displaces a recorder only if that fails while probes succeed.

use super::turns::{CONTROLLER_TIMEOUT, TURN_DELAY, turn_delay};
use common::backoff::Backoff;
use futures_util::future::BoxFuture;
use proto::NodeId;
use shardctrler::{RecorderReport, RestorePointChange, RestorePointState};
use std::convert::Infallible;
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout};

const HEARTBEAT_INTERVAL_MAX: Duration = Duration::from_secs(15);
const CLAIM_DELAY_MAX: Duration = Duration::from_secs(3_600);
const PROBE_DELAY_MAX: Duration = Duration::from_secs(60);

/// The failures in a row after which nodes begin to probe.
const FAILURES_MIN: u32 = 2;

/// The controller and the child processes, as one node reaches them.
pub(super) trait RecorderNode: Sync {
    /// Whether the node's settings let it record.
    fn is_enabled(&self) -> bool;

    fn live_nodes(&self) -> Vec<NodeId>;

    /// Completes if the node learns of another term without asking, as from a new map.
    fn wait_for_news(&self, term: u64) -> BoxFuture<'_, ()>;

    /// `None` if the controller is out of reach.
    fn fetch_state(&self) -> BoxFuture<'_, Option<RestorePointState>>;

    /// Returns whether the controller has confirmed the change.
    fn send_change(&self, change: RestorePointChange) -> BoxFuture<'_, bool>;

    /// Checks that a recorder could start here.
    fn probe<'a>(&'a self, state: &'a RestorePointState) -> BoxFuture<'a, Result<(), String>>;

    /// Runs a recorder until it exits or hangs, or the future is dropped.
    fn record<'a>(
        &'a self,
        state: &'a RestorePointState,
        report: &'a watch::Sender<RecorderReport>,
    ) -> BoxFuture<'a, Result<(), String>>;
}

/// Also keeps the node's copy of the state current, which its metrics show.
pub(super) async fn follow_schedule(id: NodeId, node: &dyn RecorderNode) -> Infallible {
    loop {
        let Some(state) = node.fetch_state().await else {
            sleep(TURN_DELAY).await;
            continue;
        };
        let term = RecorderTerm { id, node, failures: watch::Sender::new(state.failures), state };
        let may_record = node.is_enabled() && term.state.schedule.is_some();
        tokio::select! {
            () = term.watch_recorder() => {}
            () = node.wait_for_news(term.state.term) => {}
            () = term.record_points(), if may_record && term.state.recorder == Some(id) => {}
            // The recorder's own node takes part: a new child reads a replaced token or passphrase.
            () = term.claim_when_useful(), if may_record => {}
        }
    }
}

/// One node's part in a term. Each activity returns when the term is over.
struct RecorderTerm<'a> {
    id: NodeId,
    node: &'a dyn RecorderNode,
    /// As this node first saw it.
    state: RestorePointState,
    /// The recorder's current failures in a row.
    failures: watch::Sender<u32>,
}

impl RecorderTerm<'_> {
    fn heartbeat_interval(&self) -> Duration {
        let interval_ms = self.state.schedule.as_ref().map_or(u64::MAX, |it| it.interval_ms);
        Duration::from_millis(interval_ms).min(HEARTBEAT_INTERVAL_MAX)
    }

    fn heartbeat_timeout(&self) -> Duration {
        self.heartbeat_interval() * 3 + CONTROLLER_TIMEOUT
    }

    async fn watch_recorder(&self) {
        let (mut heartbeats, mut heard_at) = (self.state.heartbeats, Instant::now());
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
            } else if let Some(recorder) = current.recorder
                && silence > self.heartbeat_timeout()
                && self.report_failure(recorder, "the node stopped responding").await
            {
                return;
            }
        }
    }

    async fn record_points(&self) {
        tracing::info!(node = %self.id, "this node records restore points");
        let report = watch::Sender::default();
        let error = tokio::select! {
            // A child's last point is sent before its end.
            biased;
            () = self.send_heartbeats(report.subscribe()) => "the node lost contact with the controller".to_owned(),
            ended = self.node.record(&self.state, &report) => ended.err().unwrap_or_else(|| "the recorder ended".to_owned()),
        };
        tracing::error!(node = %self.id, error, "this node has stopped recording restore points");
        while !self.report_failure(self.id, &error).await {
            sleep(TURN_DELAY).await;
        }
    }

    /// Returns when other nodes may have ended the term, and points fail. One that succeeds goes on: the controller may be down for all
    /// nodes, and a second recorder does no harm.
    async fn send_heartbeats(&self, mut reports: watch::Receiver<RecorderReport>) {
        let (mut confirmed_at, mut confirmed_point, mut was_failing) = (Instant::now(), None, false);
        while confirmed_at.elapsed() <= self.heartbeat_timeout() || reports.borrow().failures < FAILURES_MIN {
            let mut report = reports.borrow_and_update().clone();
            match (&report.error, std::mem::replace(&mut was_failing, report.error.is_some())) {
                (Some(error), false) => tracing::error!(node = %self.id, error, "restore points fail"),
                (None, true) => tracing::info!(node = %self.id, "restore points succeed again"),
                _ => {}
            }
            let point = report.new_point.clone();
            if point == confirmed_point {
                report.new_point = None;
            }
            if self.node.send_change(RestorePointChange::Report { term: self.state.term, report }).await {
                (confirmed_at, confirmed_point) = (Instant::now(), point);
            }
            if let Ok(Err(_)) = timeout(self.heartbeat_interval(), reports.changed()).await {
                return;
            }
        }
    }

    async fn claim_when_useful(&self) {
        let mut delays = Backoff::new(self.heartbeat_interval(), PROBE_DELAY_MAX);
        let has_recorder = self.state.recorder.is_some();
        if !has_recorder {
            sleep(self.claim_delay(&self.state)).await;
        }
        loop {
            let is_useful =
                if has_recorder { self.should_displace_recorder().await } else { self.probe().await };
            if is_useful
                && self
                    .node
                    .send_change(RestorePointChange::Claim { term: self.state.term, node: self.id })
                    .await
            {
                return;
            }
            sleep(delays.next_delay()).await;
        }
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
        if self.state.recorder.is_none() {
            self.report_failure(self.id, &error).await;
        }
        false
    }

    fn claim_delay(&self, state: &RestorePointState) -> Duration {
        let backoff = Backoff::new(self.heartbeat_interval(), CLAIM_DELAY_MAX);
        let backoff = state.unproven_claims.checked_sub(1).map(|earlier| backoff.delay_after(earlier));
        backoff.unwrap_or_default() + self.turn_delay(state)
    }

    /// The node that has failed goes last. The others may learn of its failure one poll later.
    fn turn_delay(&self, state: &RestorePointState) -> Duration {
        let failed = state.recorder.or_else(|| state.last_error.as_ref()?.0);
        let live = self.node.live_nodes();
        let first = live.partition_point(|node| Some(*node) <= failed);
        let lead = if failed == Some(self.id) { self.heartbeat_interval() } else { Duration::ZERO };
        lead + turn_delay(self.id, &live, first).unwrap_or(PROBE_DELAY_MAX)
    }

    async fn report_failure(&self, node: NodeId, error: &str) -> bool {
        self.node
            .send_change(RestorePointChange::Fail { term: self.state.term, node, error: error.to_owned() })
            .await
    }
}

#[cfg(test)]
mod tests;
