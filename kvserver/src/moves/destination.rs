//! The destination's side of a move: the group's leader imports the shard, from whatever state it finds.
//!
//! Keeps no durable state: a new leader reads the move's progress from the machine. Must never report a move as done before
//! the shard is served and verified, because the source then drops it, nor as aborted before the abort is committed.

use super::failpoint::{Failpoint, forward_controller_failpoints, hit_failpoint};
use super::message::{MoveSourceReply, MoveSourceRequest};
use super::progress::{FreezeInterval, MovePhase, MoveProgressGuard, MoveProgressTracker};
use super::proposal::{propose_step, propose_steps_in_term};
use super::source::{MoveSourceServer, end_stale_exports, resolve_frozen_shards};
use super::source_client::{MoveSourceClient, REQUEST_TIMEOUT};
use crate::reconcile::space_driver::lacks_user_spaces;
use crate::replica::Replica;
use crate::replica::local::LocalReplicas;
use crate::verification::{DiscardGuard, DiscardPrecondition, DiscardRefusal, Survivors};
use common::backoff::Backoff;
use common::task::SpawnBoxed;
use proto::{
    ControllerChange, Epoch, MoveCancellationState, MoveCommand, MoveStep, MoveStepError, MoveView, NodeId,
    ShardCopyId, ShardId, ShardLifecycleResult, ShardState,
};
use raftstore::{Host, ProposeError, sleep_aligned};
use shardctrler::{ControllerHandle, ExecuteError};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::task::{AbortHandle, JoinSet};
use tokio::time::{Instant, sleep, timeout_at};

/// How often the map is polled without a change notification.
pub(super) const MAP_POLL_INTERVAL: Duration = Duration::from_millis(500);

/// The delay after a failure.
const RETRY_DELAY: Duration = Duration::from_millis(100);

/// The limit of the backoff, which doubles with each failed move of a shard. The cause may last for hours, such as a source
/// of another build, and each attempt costs two map versions.
const RETRY_BACKOFF_MAX: Duration = Duration::from_secs(30);

fn retry_backoff(setbacks: u32) -> Duration {
    match setbacks {
        0 => Duration::ZERO,
        _ => Backoff::new(RETRY_DELAY, RETRY_BACKOFF_MAX).delay_after(setbacks),
    }
}

/// How many records of a dropped shard are freed at once, and the delay between batches: about 0.1 ms of work, and ten
/// seconds for a gigabyte of small records.
const FREED_RECORDS: usize = 1_024;
const FREE_INTERVAL: Duration = Duration::from_millis(1);

/// How long the destination may take to commit the start of a verification.
const VERIFICATION_START_TIMEOUT: Duration = Duration::from_secs(10);

/// How long a frozen shard waits for the verification of its source. The move then aborts, so that the shard is served again.
const FROZEN_VERIFICATION_TIMEOUT: Duration = Duration::from_secs(3);

/// Why a move aborts whose shard would stay frozen for long.
pub(super) const FROZEN_COPY_LOST: &str = "the copy was lost after the shard was frozen";

/// The most consecutive failed attempts without an imported chunk before the move aborts.
const FAILURES_MAX: u32 = 15;

/// The task that imports shards into the groups this node leads, and finishes moves out of them.
pub(crate) struct ShardMoveSupervisor {
    pub(crate) host: Arc<Host>,
    pub(crate) controller: Arc<ControllerHandle>,
    pub(crate) replicas: Arc<LocalReplicas>,
    pub(crate) discards: Arc<DiscardGuard>,
    /// Serves the copy directly if this node also leads the source group.
    pub(crate) source: Arc<MoveSourceServer>,
    /// The status of the moves that this node drives.
    pub(crate) progress: Arc<MoveProgressTracker>,
}

impl ShardMoveSupervisor {
    /// Runs until it is dropped, which also stops its moves.
    pub(crate) async fn supervise_moves(self) {
        forward_controller_failpoints();
        let mut map = self.controller.map();
        let mut driven: BTreeMap<(ShardId, Epoch), AbortHandle> = BTreeMap::new();
        let mut tasks = JoinSet::new();
        loop {
            let known = map.borrow_and_update().clone();
            self.source.end_idle_copies();
            self.replicas.end_idle_backups();
            if let Some(map) = known {
                end_stale_exports(&self.replicas, &map);
                resolve_frozen_shards(&self.replicas, &map).await;
                driven.retain(|_, task| !task.is_finished());
                for moving in &map.moves {
                    let key = (moving.shard, moving.id);
                    let Some(replica) = self.replicas.get(moving.to) else { continue };
                    if driven.contains_key(&key) || !replica.group.leads() {
                        continue;
                    }
                    let setbacks = map.setbacks.iter().find(|setback| setback.shard == moving.shard);
                    let link = MoveSourceClient {
                        host: self.host.clone(),
                        controller: self.controller.clone(),
                        replicas: self.replicas.clone(),
                        source: self.source.clone(),
                        from: moving.from,
                        unreadable: Arc::default(),
                    };
                    let drive = IncomingMoveDriver {
                        link,
                        replica,
                        discards: self.discards.clone(),
                        moving: moving.clone(),
                        failed_moves: setbacks.map_or(0, |setback| setback.count),
                        tracked: self.progress.track_move(moving),
                        verified_source: None,
                        token: None,
                        holder: None,
                        lost: None,
                        freezing_since: None,
                        freeze: None,
                        copies: 0,
                        failures: 0,
                    };
                    driven.insert(key, tasks.spawn_boxed(drive.run()));
                }
            }
            while tasks.try_join_next().is_some() {}
            self.free_dropped_data(&mut tasks);
            tokio::select! {
                biased;
                changed = map.changed() => if changed.is_err() {
                    return;
                },
                () = sleep_aligned(MAP_POLL_INTERVAL) => {}
            }
        }
    }

    /// Frees dropped data gradually, so that no request is delayed.
    fn free_dropped_data(&self, tasks: &mut JoinSet<()>) {
        for replica in self.replicas.all() {
            let mut garbage = replica.group.read_stale(kvserver_machine::KvMachine::take_garbage);
            if !garbage.is_empty() {
                tasks.spawn_boxed(async move {
                    while !garbage.is_empty() {
                        garbage.free(FREED_RECORDS);
                        sleep(FREE_INTERVAL).await;
                    }
                });
            }
        }
    }
}

/// How a move ends here.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum IncomingMoveOutcome {
    /// The shard is served here.
    Active,
    /// The abort is committed.
    Aborted(String),
    /// Another node leads, or the move is obsolete: nothing to report.
    Left,
}

/// Why a copy attempt ended.
pub(super) enum CopyAttemptError {
    End(IncomingMoveOutcome),
    /// It failed and may be retried.
    Retry(String),
    /// The driver should abort the move.
    Abort(String),
}

/// Drives one move at its destination.
pub(super) struct IncomingMoveDriver {
    pub(super) link: MoveSourceClient,
    pub(super) replica: Arc<Replica>,
    discards: Arc<DiscardGuard>,
    pub(super) moving: MoveView,
    failed_moves: u32,
    pub(super) tracked: MoveProgressGuard,
    /// The last source node whose state the other replicas have confirmed.
    verified_source: Option<NodeId>,
    /// The copy being imported.
    pub(super) token: Option<ShardCopyId>,
    /// The node that serves the copy.
    pub(super) holder: Option<NodeId>,
    /// A copy that no source node knows any more.
    pub(super) lost: Option<ShardCopyId>,
    /// When the driver first sent a freeze request to the source.
    pub(super) freezing_since: Option<Instant>,
    /// When the shard was unavailable.
    pub(super) freeze: Option<FreezeInterval>,
    /// How many copies were begun.
    pub(super) copies: u32,
    /// The failed attempts since the last imported chunk.
    pub(super) failures: u32,
}

impl IncomingMoveDriver {
    async fn run(mut self) {
        let MoveView { shard, from, to, id, .. } = self.moving;
        self.hit_failpoint(Failpoint::Started).await;
        self.wait_for_backoff().await;
        self.wait_for_user_spaces().await;
        let end = self.import_shard().await;
        let (change, aborted, failpoint) = match end {
            IncomingMoveOutcome::Active => {
                // The source drops its copy after this report, and thaws after the other.
                debug_assert_ne!(
                    self.shard_state(),
                    ShardState::Aborted { epoch: id },
                    "an aborted move of {shard} is not reported as done"
                );
                tracing::info!(
                    step = "active", %shard, %from, %to, %id,
                    pause = self.freeze.map(|freeze| tracing::field::debug(freeze.pause())),
                    "shard has arrived"
                );
                self.hit_failpoint(Failpoint::Activated).await;
                (ControllerChange::MoveDone { shard, from, to, id }, None, Failpoint::DoneTold)
            }
            IncomingMoveOutcome::Aborted(why) => {
                debug_assert!(
                    !self.shard_state().arrived_with(id),
                    "a move that brought {shard} here is not reported as aborted"
                );
                tracing::info!(step = "aborted", %shard, %from, %to, %id, why, "move aborted");
                self.hit_failpoint(Failpoint::Aborted).await;
                let change = ControllerChange::MoveAborted { shard, id, why: why.clone() };
                (change, Some(why), Failpoint::AbortTold)
            }
            IncomingMoveOutcome::Left => return,
        };
        if let (Some(copy), Some(holder)) = (self.token, self.holder) {
            self.link.end_copy(holder, copy).await;
        }
        self.tracked.set_phase(MovePhase::Reporting);
        let may_report = aborted.is_some() || self.verify_destination().await;
        // Retry until the map shows it; the next leader will also report it.
        while may_report && self.is_on_map() && self.is_leader() {
            match self.link.controller.execute(None, change.clone(), REQUEST_TIMEOUT).await {
                Ok(_) | Err(ExecuteError::Refused(_)) => {
                    tracing::info!(
                        step = "reported", %shard, %from, %to, %id,
                        "reported the end of a move to the controller"
                    );
                    break;
                }
                Err(error) => tracing::debug!(%shard, %id, %error, "cannot report the end of a move yet"),
            }
            sleep(RETRY_DELAY).await;
        }
        self.tracked.record_result(aborted, self.freeze);
        self.hit_failpoint(failpoint).await;
        // This node's map lags behind the controller: if the driver exited earlier, another would start.
        while may_report && self.is_on_map() && self.is_leader() {
            sleep(RETRY_DELAY).await;
        }
    }

    /// Returns the source's leader, once its replicas have confirmed its state of the shard. That is all that the move keeps, so no
    /// other node may begin or resume a copy.
    pub(super) async fn verify_source(&mut self) -> Result<NodeId, CopyAttemptError> {
        let MoveView { shard, from, .. } = self.moving;
        let (question, mut deadline) = (MoveSourceRequest::State { group: from, shard }, None);
        loop {
            let (leader, state) = self.link.call_leader(&question).await.map_err(CopyAttemptError::Retry)?;
            if self.verified_source == Some(leader) {
                return Ok(leader);
            }
            let discard = DiscardPrecondition {
                group: from,
                shard: Some(shard),
                survivors: Survivors::StateOf(leader),
            };
            let is_frozen =
                matches!(state, MoveSourceReply::State { frozen: Some(epoch) } if epoch == self.moving.id);
            let checked = if is_frozen {
                let until = *deadline.get_or_insert_with(|| Instant::now() + FROZEN_VERIFICATION_TIMEOUT);
                let checked = timeout_at(until, self.discards.check(discard, REQUEST_TIMEOUT)).await;
                checked.map_err(|_| CopyAttemptError::Abort(FROZEN_COPY_LOST.to_owned()))?
            } else {
                self.discards.check(discard, REQUEST_TIMEOUT).await
            };
            match checked {
                Ok(()) => self.verified_source = Some(leader),
                Err(DiscardRefusal::Pending)
                    if self.is_on_map() && self.is_leader() && !self.is_cancelled() =>
                {
                    sleep(RETRY_DELAY).await
                }
                Err(refusal @ DiscardRefusal::Damaged(_)) => {
                    return Err(CopyAttemptError::Abort(refusal.to_string()));
                }
                Err(refusal) => return Err(CopyAttemptError::Retry(refusal.to_string())),
            }
        }
    }

    /// Waits until this group's replicas have read the shard back; false if the move is left to another leader.
    async fn verify_destination(&self) -> bool {
        let MoveView { shard, to, .. } = self.moving;
        let discard = DiscardPrecondition { group: to, shard: Some(shard), survivors: Survivors::Voters };
        while self.is_on_map() && self.is_leader() {
            if self.discards.check(discard.clone(), VERIFICATION_START_TIMEOUT).await.is_ok() {
                return true;
            }
            sleep(RETRY_DELAY).await;
        }
        false
    }

    /// Waits out the shard's backoff, unless the move is cancelled or leadership changes.
    async fn wait_for_backoff(&self) {
        let until = Instant::now() + retry_backoff(self.failed_moves);
        while Instant::now() < until && self.is_on_map() && self.is_leader() && !self.is_cancelled() {
            sleep(MAP_POLL_INTERVAL.min(until.saturating_duration_since(Instant::now()))).await;
        }
    }

    /// A new group must not serve a shard before it knows where versions may not repeat.
    async fn wait_for_user_spaces(&self) {
        let level = *self.link.controller.level().borrow();
        while lacks_user_spaces(&self.replica, level)
            && self.is_on_map()
            && self.is_leader()
            && !self.is_cancelled()
        {
            sleep(RETRY_DELAY).await;
        }
    }

    pub(super) async fn hit_failpoint(&self, point: Failpoint) {
        hit_failpoint(self.link.host.node(), self.moving.shard, point).await;
    }

    fn move_on_map(&self) -> Option<MoveView> {
        let map = self.link.cluster_map()?;
        let listed =
            map.moves.iter().find(|moving| moving.shard == self.moving.shard && moving.id == self.moving.id);
        listed.cloned()
    }

    fn is_on_map(&self) -> bool {
        self.move_on_map().is_some()
    }

    pub(super) fn is_cancelled(&self) -> bool {
        self.move_on_map().is_some_and(|moving| moving.state == MoveCancellationState::Cancelling)
    }

    pub(super) fn is_leader(&self) -> bool {
        self.replica.group.leads()
    }

    fn shard_state(&self) -> ShardState {
        self.replica.group.read_stale(|machine| machine.lifecycle(self.moving.shard))
    }

    /// Why the driver should abort the move at once, if it should.
    fn abort_reason(&self) -> Option<String> {
        if self.is_cancelled() {
            return Some("it was cancelled".to_owned());
        }
        if let Some(why) = self.replica.group.shortage() {
            return Some(format!("the group takes no new data: {why}"));
        }
        let unreadable = self.link.unreadable.get();
        let unreadable = unreadable.map(|why| format!("the source runs another build: {why}"));
        unreadable.or_else(|| (self.failures >= FAILURES_MAX).then(|| "no more chunks arrived".to_owned()))
    }

    async fn import_shard(&mut self) -> IncomingMoveOutcome {
        loop {
            if !self.is_on_map() || !self.is_leader() {
                return IncomingMoveOutcome::Left;
            }
            let state = self.shard_state();
            if state.arrived_with(self.moving.id) {
                return IncomingMoveOutcome::Active;
            }
            if state == (ShardState::Aborted { epoch: self.moving.id }) {
                return IncomingMoveOutcome::Aborted("a previous leader aborted it".to_owned());
            }
            let tried = match self.abort_reason() {
                Some(why) => CopyAttemptError::Abort(why),
                None => match self.copy_shard().await {
                    Ok(()) if self.shard_state().arrived_with(self.moving.id) => {
                        CopyAttemptError::End(IncomingMoveOutcome::Active)
                    }
                    // The source drops the shard after the report, so only the machine's state counts as an arrival.
                    Ok(()) => CopyAttemptError::Retry("the last chunk did not activate the shard".to_owned()),
                    Err(tried) => tried,
                },
            };
            match tried {
                CopyAttemptError::End(end) => return end,
                CopyAttemptError::Abort(why) => {
                    self.tracked.set_phase(MovePhase::GivingUp);
                    if let Some(end) = self.abort_move(why).await {
                        return end;
                    }
                }
                CopyAttemptError::Retry(why) => {
                    self.failures += 1;
                    self.tracked.set_phase(MovePhase::Waiting);
                    let MoveView { shard, id, .. } = self.moving;
                    tracing::info!(
                        %shard, %id, failures = self.failures, %why,
                        "shard copy was interrupted"
                    );
                }
            }
            sleep(RETRY_DELAY).await;
        }
    }

    /// Commits a copy attempt's steps in one log entry of its `term`.
    pub(super) async fn commit_steps(
        &self,
        term: u64,
        steps: Vec<MoveStep<'_>>,
    ) -> Result<(), CopyAttemptError> {
        let (shard, epoch) = (self.moving.shard, self.moving.id);
        let commands = steps.into_iter().map(|step| MoveCommand { shard, epoch, step }).collect();
        check_step_reply(propose_steps_in_term(&self.replica, term, commands).await)
    }

    /// Aborts the move; `None` if that has not succeeded yet.
    async fn abort_move(&self, why: String) -> Option<IncomingMoveOutcome> {
        // Safe in any term: the machine refuses to abort a move whose shard has arrived.
        let abort = MoveCommand { shard: self.moving.shard, epoch: self.moving.id, step: MoveStep::Abort };
        match check_step_reply(propose_step(&self.replica, abort).await) {
            Ok(()) => Some(IncomingMoveOutcome::Aborted(why)),
            Err(CopyAttemptError::End(end)) => Some(end),
            Err(CopyAttemptError::Retry(_) | CopyAttemptError::Abort(_)) => None,
        }
    }
}

/// Converts a step's reply to the result of the attempt.
pub(super) fn check_step_reply(
    answer: Result<ShardLifecycleResult, ProposeError>,
) -> Result<(), CopyAttemptError> {
    match answer {
        Ok(Ok(())) => Ok(()),
        Ok(Err(MoveStepError::Active)) => Err(CopyAttemptError::End(IncomingMoveOutcome::Active)),
        Ok(Err(MoveStepError::Stale { .. })) => Err(CopyAttemptError::End(IncomingMoveOutcome::Left)),
        Ok(Err(refused)) => Err(CopyAttemptError::Retry(refused.to_string())),
        Err(error) => Err(CopyAttemptError::Retry(error.to_string())),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A failing move is retried at once, then with backoff up to twice a minute.
    #[test]
    fn failed_moves_back_off() {
        assert_eq!([0, 1, 3].map(retry_backoff).map(|pause| pause.as_millis()), [0, 200, 800]);
        assert_eq!([9, 10, u32::MAX].map(retry_backoff), [RETRY_BACKOFF_MAX; 3]);
    }
}
