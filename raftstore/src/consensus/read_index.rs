//! Confirms leadership once for all waiting reads (ReadIndex, Raft §6.4): while a round is in flight, reads queue up and
//! share the next one. A read never joins a round that began before it.
//!
//! Owns the queue of waiting reads. Must never hand out an index for a read that came after the round began.

use crate::batching::yield_while_queue_grows;
use crate::config::RaftConfig;
use crate::consensus::proposer::leader_from_rejection;
use crate::consensus::quiescence::ReplicaQuiescence;
use crate::consensus::state_machine::Raft;
use crate::error::ReadError;
use crate::mutation::{self, Mutation};
use openraft::ReadPolicy;
use openraft::errors::{LinearizableReadError, RaftError};
use openraft::raft::linearizable_read::LinearizerOption;
use proto::GroupId;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{mpsc, oneshot};

type ReadIndexSender = oneshot::Sender<Result<u64, ReadError>>;

/// The handle through which reads are confirmed; cheap to clone.
#[derive(Clone)]
pub(crate) struct ReadIndexHandle {
    group: GroupId,
    queue: mpsc::Sender<ReadIndexSender>,
}

impl ReadIndexHandle {
    /// Starts a group's confirming task. It ends when the last handle is dropped.
    pub(crate) fn spawn_read_index_task(
        group: GroupId,
        raft: Raft,
        config: &RaftConfig,
        quiescence: Arc<ReplicaQuiescence>,
    ) -> Self {
        let (queue, waiting) = mpsc::channel(config.reads_waiting_max);
        tokio::spawn(run_read_confirmer(
            group,
            raft,
            config.quorum_timeout(),
            config.reads_waiting_max,
            waiting,
            quiescence,
        ));
        Self { group, queue }
    }

    /// The index that a machine must have applied for a read that begins now. Works only on the leader.
    pub(crate) async fn read_index(&self) -> Result<u64, ReadError> {
        if mutation::is_on(Mutation::ReadWithoutReadIndex) {
            return Ok(0);
        }
        let (reply, index) = oneshot::channel();
        self.queue.try_send(reply).map_err(|error| match error {
            mpsc::error::TrySendError::Full(_) => ReadError::Overloaded(self.group),
            mpsc::error::TrySendError::Closed(_) => ReadError::Stopped(self.group),
        })?;
        index.await.unwrap_or(Err(ReadError::Stopped(self.group)))
    }
}

async fn run_read_confirmer(
    group: GroupId,
    raft: Raft,
    timeout: Duration,
    reads_max: usize,
    mut waiting: mpsc::Receiver<ReadIndexSender>,
    quiescence: Arc<ReplicaQuiescence>,
) {
    let option = || LinearizerOption::from(ReadPolicy::ReadIndex).with_wait_timeout(timeout);
    let mut round = Vec::new();
    while let Some(first) = waiting.recv().await {
        round.push(first);
        yield_while_queue_grows(|| waiting.len()).await;
        while round.len() < reads_max
            && let Ok(next) = waiting.try_recv()
        {
            round.push(next);
        }
        quiescence.leader.set_read_in_flight(true);
        let result = match raft.get_read_linearizer(option()).await {
            Ok(linearizer) => Ok(linearizer.read_log_id().index()),
            Err(RaftError::APIError(LinearizableReadError::ForwardToLeader(forward))) => {
                Err(ReadError::NotLeader { group, leader: leader_from_rejection(&forward) })
            }
            Err(RaftError::APIError(LinearizableReadError::QuorumNotEnough(_))) => {
                Err(ReadError::NoQuorum(group))
            }
            Err(RaftError::Fatal(_)) => Err(ReadError::Stopped(group)),
        };
        quiescence.leader.set_read_in_flight(false);
        for reply in round.drain(..) {
            if reply.send(result.clone()).is_err() {
                tracing::trace!(%group, "a reader left before its index came");
            }
        }
    }
}
