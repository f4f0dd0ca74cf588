//! Confirms leadership once for all waiting reads (ReadIndex, Raft §6.4): while a round is in flight, reads queue up and
//! share the next one. A read never joins a round that began before it. On slow links rounds overlap, so that a read
//! does not wait for two. A round is a [leadership query](super::leadership_query) if possible, and otherwise Raft heartbeats.
//!
//! Owns the queue of waiting reads. Must never hand out an index for a read that came after the round began.

use super::state_machine::adapter::Raft;
use crate::config::RaftConfig;
use crate::consensus::leadership_query::{LeadershipConfirmer, LeadershipQuerySender};
use crate::consensus::proposer::leader_from_rejection;
use crate::consensus::quiescence::ReplicaQuiescence;
use crate::error::ReadError;
use crate::mutation::{self, Mutation};
use common::batching::yield_while_queue_grows;
use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use openraft::ReadPolicy;
use openraft::errors::{LinearizableReadError, RaftError};
use openraft::raft::linearizable_read::LinearizerOption;
use proto::GroupId;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{mpsc, oneshot};
use tokio::time::{Instant, sleep};

/// A round that takes longer than this does not hold up the next.
const ROUND_OVERLAP_DELAY: Duration = Duration::from_millis(100);

/// A read that waits for its index.
struct WaitingRead {
    reply: oneshot::Sender<Result<u64, ReadError>>,
    needs_heartbeats: bool,
}

/// The handle through which reads are confirmed; cheap to clone.
#[derive(Clone)]
pub(crate) struct ReadIndexHandle {
    group: GroupId,
    queue: mpsc::Sender<WaitingRead>,
}

impl ReadIndexHandle {
    /// Starts a group's confirming task. It ends when the last handle is dropped.
    pub(crate) fn spawn_read_index_task(
        group: GroupId,
        raft: Raft,
        config: &RaftConfig,
        quiescence: Arc<ReplicaQuiescence>,
        queries: LeadershipQuerySender,
    ) -> Self {
        let confirmer = LeadershipConfirmer::new(group, &raft, queries);
        let (queue, waiting) = mpsc::channel(config.reads_waiting_max);
        common::task::spawn(run_read_confirmer(
            group,
            raft,
            confirmer,
            config.quorum_timeout(),
            config.reads_waiting_max,
            waiting,
            quiescence,
        ));
        Self { group, queue }
    }

    /// The index that a machine must have applied for a read that begins now. Works only on the leader.
    pub(crate) async fn read_index(&self) -> Result<u64, ReadError> {
        self.join_next_round(false).await
    }

    /// The same by a round of Raft heartbeats, which also tell the followers the commit index, and renew openraft's lease.
    pub(crate) async fn read_index_by_heartbeats(&self) -> Result<u64, ReadError> {
        self.join_next_round(true).await
    }

    async fn join_next_round(&self, needs_heartbeats: bool) -> Result<u64, ReadError> {
        if mutation::is_on(Mutation::ReadWithoutReadIndex) {
            return Ok(0);
        }
        let (reply, index) = oneshot::channel();
        self.queue.try_send(WaitingRead { reply, needs_heartbeats }).map_err(|error| match error {
            mpsc::error::TrySendError::Full(_) => ReadError::Overloaded(self.group),
            mpsc::error::TrySendError::Closed(_) => ReadError::Stopped(self.group),
        })?;
        index.await.unwrap_or(Err(ReadError::Stopped(self.group)))
    }
}

async fn run_read_confirmer(
    group: GroupId,
    raft: Raft,
    confirmer: LeadershipConfirmer,
    timeout: Duration,
    reads_max: usize,
    mut waiting: mpsc::Receiver<WaitingRead>,
    quiescence: Arc<ReplicaQuiescence>,
) {
    let (mut rounds, mut overlap) = (FuturesUnordered::new(), pin!(sleep(Duration::ZERO)));
    let (mut reads_in_flight, mut may_overlap) = (0, false);
    loop {
        tokio::select! {
            biased;
            Some(answered) = rounds.next() => {
                reads_in_flight -= answered;
                // The wait for an answer starts over, or constant reads would pass for one that is stuck.
                quiescence.leader.set_read_in_flight(!rounds.is_empty());
            }
            first = waiting.recv(), if rounds.is_empty() || (may_overlap && reads_in_flight < reads_max) => {
                let Some(first) = first else { return };
                yield_while_queue_grows(|| waiting.len()).await;
                let others = std::iter::from_fn(|| waiting.try_recv().ok());
                let reads = Vec::from_iter([first].into_iter().chain(others).take(reads_max - reads_in_flight));
                (reads_in_flight, may_overlap) = (reads_in_flight + reads.len(), false);
                overlap.as_mut().reset(Instant::now() + ROUND_OVERLAP_DELAY);
                if rounds.is_empty() {
                    quiescence.leader.set_read_in_flight(true);
                }
                rounds.push(run_round(group, &raft, &confirmer, timeout, reads));
            }
            () = &mut overlap, if !rounds.is_empty() && !may_overlap => may_overlap = true,
        }
    }
}

/// Answers `reads`, and returns their number.
async fn run_round(
    group: GroupId,
    raft: &Raft,
    confirmer: &LeadershipConfirmer,
    timeout: Duration,
    reads: Vec<WaitingRead>,
) -> usize {
    let queried = match reads.iter().any(|read| read.needs_heartbeats) {
        true => None,
        false => confirmer.try_read_index(raft).await,
    };
    let result = match queried {
        Some(index) => Ok(index),
        None => confirm_by_heartbeats(group, raft, timeout).await,
    };
    let count = reads.len();
    for read in reads {
        if read.reply.send(result.clone()).is_err() {
            tracing::trace!(%group, "a reader left before its index came");
        }
    }
    count
}

async fn confirm_by_heartbeats(group: GroupId, raft: &Raft, timeout: Duration) -> Result<u64, ReadError> {
    let option = LinearizerOption::from(ReadPolicy::ReadIndex).with_wait_timeout(timeout);
    match raft.get_read_linearizer(option).await {
        Ok(linearizer) => Ok(linearizer.read_log_id().index()),
        Err(RaftError::APIError(LinearizableReadError::ForwardToLeader(forward))) => {
            Err(ReadError::NotLeader { group, leader: leader_from_rejection(&forward) })
        }
        Err(RaftError::APIError(LinearizableReadError::QuorumNotEnough(_))) => {
            Err(ReadError::NoQuorum(group))
        }
        Err(RaftError::Fatal(_)) => Err(ReadError::Stopped(group)),
    }
}
