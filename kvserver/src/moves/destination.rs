//! The destination's side of a move: the group's leader imports the shard, from whatever state it finds.
//!
//! Keeps no durable state: a new leader reads the move's progress from the machine. Must never report a move as done before
//! the shard is served, nor as aborted before the abort is committed.

use super::failpoint::{Failpoint, follow_controller, reach};
use super::progress::{Freeze, MovePhase, Progress, Tracked};
use super::source::{Source, settle_exports, settle_frozen};
use super::source_link::{ASK_TIME, SourceLink};
use super::{take, take_all};
use crate::replica::{LocalReplicas, Replica};
use proto::{
    ControllerChange, Epoch, MoveCommand, MoveState, MoveStep, MoveView, NodeId, ShardCopyId, ShardId,
    ShardLifecycleError, ShardLifecycleResult, ShardState,
};
use raftstore::{Host, ProposeError};
use shardctrler::{ControllerHandle, ExecuteError};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::task::{AbortHandle, JoinSet};
use tokio::time::{Instant, sleep};

/// How often the map is polled without a change notification.
pub(super) const PACE: Duration = Duration::from_millis(500);

/// The delay after a failure.
const SETBACK_PACE: Duration = Duration::from_millis(100);

/// The limit of the backoff, which doubles with each failed move of a shard. The cause may last for hours, such as a source
/// of another build, and each attempt costs two map versions.
const SETBACK_PAUSE_MAX: Duration = Duration::from_secs(30);

fn setback_pause(setbacks: u32) -> Duration {
    match setbacks {
        0 => Duration::ZERO,
        _ => SETBACK_PACE.saturating_mul(1 << setbacks.min(10)).min(SETBACK_PAUSE_MAX),
    }
}

/// How many records of a dropped shard are freed at once, and the delay between batches: about 0.1 ms of work, and ten
/// seconds for a gigabyte of small records.
const FREED_RECORDS: usize = 1_024;
const FREE_PACE: Duration = Duration::from_millis(1);

/// The most consecutive failed attempts without an imported chunk before the move aborts.
const FAILURES_MAX: u32 = 15;

/// The task that imports shards into the groups this node leads, and finishes moves out of them.
pub(crate) struct Moves {
    pub(crate) host: Arc<Host>,
    pub(crate) controller: Arc<ControllerHandle>,
    pub(crate) replicas: Arc<LocalReplicas>,
    /// For shards that come from a group that this node leads as well.
    pub(crate) source: Arc<Source>,
    /// The status of the moves that this node drives.
    pub(crate) progress: Arc<Progress>,
}

impl Moves {
    /// Runs until it is dropped, which also stops its moves.
    pub(crate) async fn run(self) {
        follow_controller();
        let mut map = self.controller.map();
        let mut driven: BTreeMap<(ShardId, Epoch), AbortHandle> = BTreeMap::new();
        let mut tasks = JoinSet::new();
        loop {
            let known = map.borrow_and_update().clone();
            self.source.end_idle();
            self.replicas.end_idle_backups();
            if let Some(map) = known {
                settle_exports(&self.replicas, &map);
                settle_frozen(&self.replicas, &map).await;
                driven.retain(|_, task| !task.is_finished());
                for moving in &map.moves {
                    let key = (moving.shard, moving.id);
                    let Some(replica) = self.replicas.get(moving.to) else { continue };
                    if driven.contains_key(&key) || !replica.group.leads() {
                        continue;
                    }
                    let setbacks = map.setbacks.iter().find(|setback| setback.shard == moving.shard);
                    let link = SourceLink {
                        host: self.host.clone(),
                        controller: self.controller.clone(),
                        replicas: self.replicas.clone(),
                        source: self.source.clone(),
                        from: moving.from,
                        unreadable: Arc::default(),
                    };
                    let drive = Drive {
                        link,
                        replica,
                        moving: moving.clone(),
                        setbacks: setbacks.map_or(0, |setback| setback.count),
                        tracked: self.progress.begin(moving),
                        token: None,
                        holder: None,
                        lost: None,
                        freezing_since: None,
                        freeze: None,
                        copies: 0,
                        failures: 0,
                    };
                    driven.insert(key, tasks.spawn(drive.run()));
                }
            }
            while tasks.try_join_next().is_some() {}
            self.free_garbage(&mut tasks);
            if tokio::time::timeout(PACE, map.changed()).await.is_ok_and(|changed| changed.is_err()) {
                return;
            }
        }
    }

    /// Frees dropped data gradually, so that no request is delayed.
    fn free_garbage(&self, tasks: &mut JoinSet<()>) {
        for replica in self.replicas.all() {
            let mut garbage = replica.group.read_stale(crate::machine::KvMachine::take_garbage);
            if !garbage.is_empty() {
                tasks.spawn(async move {
                    while !garbage.is_empty() {
                        garbage.free(FREED_RECORDS);
                        sleep(FREE_PACE).await;
                    }
                });
            }
        }
    }
}

/// How a move ends here.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum End {
    /// The shard is served here.
    Active,
    /// The abort is committed.
    Aborted(String),
    /// Another node leads, or the move is obsolete: nothing to report.
    Left,
}

/// Why a copy attempt ended.
pub(super) enum Try {
    End(End),
    /// It failed and may be retried.
    Again(String),
    /// The driver should abort the move.
    GiveUp(String),
}

/// Drives one move at its destination.
pub(super) struct Drive {
    pub(super) link: SourceLink,
    pub(super) replica: Arc<Replica>,
    pub(super) moving: MoveView,
    setbacks: u32,
    pub(super) tracked: Tracked,
    /// The copy being imported.
    pub(super) token: Option<ShardCopyId>,
    /// The node that serves the copy.
    pub(super) holder: Option<NodeId>,
    /// A copy that no source node knows any more.
    pub(super) lost: Option<ShardCopyId>,
    /// When the source was first asked to freeze.
    pub(super) freezing_since: Option<Instant>,
    /// When the shard was unavailable.
    pub(super) freeze: Option<Freeze>,
    /// How many copies were begun.
    pub(super) copies: u32,
    /// The failed attempts since the last imported chunk.
    pub(super) failures: u32,
}

impl Drive {
    async fn run(mut self) {
        let MoveView { shard, from, to, id, .. } = self.moving;
        self.reach(Failpoint::Started).await;
        self.wait_out_setbacks().await;
        let end = self.bring_in().await;
        let (change, aborted, told) = match end {
            End::Active => {
                tracing::info!(
                    step = "active", %shard, %from, %to, %id,
                    pause = self.freeze.map(|freeze| tracing::field::debug(freeze.pause())),
                    "shard has arrived"
                );
                self.reach(Failpoint::Activated).await;
                (ControllerChange::MoveDone { shard, from, to, id }, None, Failpoint::DoneTold)
            }
            End::Aborted(why) => {
                tracing::info!(step = "aborted", %shard, %from, %to, %id, why, "move aborted");
                self.reach(Failpoint::Aborted).await;
                let change = ControllerChange::MoveAborted { shard, id, why: why.clone() };
                (change, Some(why), Failpoint::AbortTold)
            }
            End::Left => return,
        };
        if let (Some(copy), Some(holder)) = (self.token, self.holder) {
            self.link.end_copy(holder, copy).await;
        }
        self.tracked.enter(MovePhase::Reporting);
        // Retry until the map shows it; the next leader will also report it.
        while self.is_listed() && self.leads() {
            match self.link.controller.execute(None, change.clone(), ASK_TIME).await {
                Ok(_) | Err(ExecuteError::Refused(_)) => {
                    tracing::info!(
                        step = "reported", %shard, %from, %to, %id,
                        "controller knows of a move's end"
                    );
                    break;
                }
                Err(error) => tracing::debug!(%shard, %id, %error, "cannot report the end of a move yet"),
            }
            sleep(SETBACK_PACE).await;
        }
        self.tracked.end(aborted, self.freeze);
        self.reach(told).await;
        // This node's map lags behind the controller: if the driver exited earlier, another would start.
        while self.is_listed() && self.leads() {
            sleep(SETBACK_PACE).await;
        }
    }

    /// Waits out the shard's backoff, unless the move is cancelled or leadership changes.
    async fn wait_out_setbacks(&self) {
        let until = Instant::now() + setback_pause(self.setbacks);
        while Instant::now() < until && self.is_listed() && self.leads() && !self.is_cancelled() {
            sleep(PACE.min(until.saturating_duration_since(Instant::now()))).await;
        }
    }

    pub(super) async fn reach(&self, point: Failpoint) {
        reach(self.link.host.node(), self.moving.shard, point).await;
    }

    fn listed(&self) -> Option<MoveView> {
        let map = self.link.map()?;
        let listed =
            map.moves.iter().find(|moving| moving.shard == self.moving.shard && moving.id == self.moving.id);
        listed.cloned()
    }

    fn is_listed(&self) -> bool {
        self.listed().is_some()
    }

    pub(super) fn is_cancelled(&self) -> bool {
        self.listed().is_some_and(|moving| moving.state == MoveState::Cancelling)
    }

    pub(super) fn leads(&self) -> bool {
        self.replica.group.leads()
    }

    fn state(&self) -> ShardState {
        self.replica.group.read_stale(|machine| machine.lifecycle(self.moving.shard))
    }

    /// Why the driver should abort the move at once, if it should.
    fn hopeless(&self) -> Option<String> {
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

    async fn bring_in(&mut self) -> End {
        loop {
            if !self.is_listed() || !self.leads() {
                return End::Left;
            }
            let state = self.state();
            if state.arrived_with(self.moving.id) {
                return End::Active;
            }
            if state == (ShardState::Aborted { epoch: self.moving.id }) {
                return End::Aborted("a previous leader aborted it".to_owned());
            }
            let tried = match self.hopeless() {
                Some(why) => Try::GiveUp(why),
                None => match self.copy().await {
                    Ok(()) => Try::End(End::Active),
                    Err(tried) => tried,
                },
            };
            match tried {
                Try::End(end) => return end,
                Try::GiveUp(why) => {
                    self.tracked.enter(MovePhase::GivingUp);
                    if let Some(end) = self.give_up(why).await {
                        return end;
                    }
                }
                Try::Again(why) => {
                    self.failures += 1;
                    self.tracked.enter(MovePhase::Waiting);
                    let MoveView { shard, id, .. } = self.moving;
                    tracing::info!(
                        %shard, %id, failures = self.failures, %why,
                        "shard copy was interrupted"
                    );
                }
            }
            sleep(SETBACK_PACE).await;
        }
    }

    pub(super) async fn step(&self, step: MoveStep<'_>) -> Result<(), Try> {
        let command = MoveCommand { shard: self.moving.shard, epoch: self.moving.id, step };
        judge(take(&self.replica, command).await)
    }

    /// Proposes several steps in one log entry.
    pub(super) async fn steps(&self, steps: impl Iterator<Item = MoveStep<'_>>) -> Result<(), Try> {
        let (shard, epoch) = (self.moving.shard, self.moving.id);
        take_all(&self.replica, steps.map(|step| MoveCommand { shard, epoch, step }))
            .await
            .into_iter()
            .try_for_each(judge)
    }

    /// Aborts the move; `None` if that has not succeeded yet.
    async fn give_up(&self, why: String) -> Option<End> {
        match self.step(MoveStep::Abort).await {
            Ok(()) => Some(End::Aborted(why)),
            Err(Try::End(end)) => Some(end),
            Err(Try::Again(_) | Try::GiveUp(_)) => None,
        }
    }
}

/// Converts a step's reply to the result of the attempt.
pub(super) fn judge(answer: Result<ShardLifecycleResult, ProposeError>) -> Result<(), Try> {
    match answer {
        Ok(Ok(())) => Ok(()),
        Ok(Err(ShardLifecycleError::Active)) => Err(Try::End(End::Active)),
        Ok(Err(ShardLifecycleError::Stale { .. })) => Err(Try::End(End::Left)),
        Ok(Err(refused)) => Err(Try::Again(refused.to_string())),
        Err(error) => Err(Try::Again(error.to_string())),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A failing move is retried at once, then with backoff up to twice a minute.
    #[test]
    fn setbacks_make_moves_wait() {
        assert_eq!([0, 1, 3].map(setback_pause).map(|pause| pause.as_millis()), [0, 200, 800]);
        assert_eq!([9, 10, u32::MAX].map(setback_pause), [SETBACK_PAUSE_MAX; 3]);
    }
}
