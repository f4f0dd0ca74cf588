//! Batches waiting commands into log entries: while entries are in flight, commands queue up and form the next entry. A lone
//! command is proposed at once; there is no timer.
//!
//! Owns the queue of a group's proposals. Relies on openraft calling back for every entry
//! it took, or dropping the callback. Must never answer a proposal that may be in the log with "no effect".

use super::state_machine::adapter::Raft;
use crate::capacity::flow_control::LogFlowControl;
use crate::config::RaftConfig;
use crate::consensus::commands::{self, COMMAND_OVERHEAD};
use crate::consensus::quiescence::ReplicaQuiescence;
use crate::consensus::state_machine::SharedStateMachine;
use crate::error::ProposeError;
use crate::types::{
    CommittedLeaderId, EntryReplies, LogEntryPayload, ProposalCallback, ServerMetricsReceiver, TypeConfig,
};
use bytes::Bytes;
use common::batching::yield_while_queue_grows;
use futures_util::stream::{self, FuturesUnordered};
use futures_util::{Stream, StreamExt};
use openraft::ServerState;
use openraft::async_runtime::WatchReceiver;
use openraft::errors::{ClientWriteError, ForwardToLeader};
use openraft::raft::ClientWriteResult;
use proto::{GroupId, NodeId};
use std::mem;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc, oneshot};
use tokio::time::Instant;

type Reply = oneshot::Sender<Result<(Vec<Bytes>, ProposalStageDurations), ProposeError>>;

/// How long a command spent in each stage before its reply.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ProposalStageDurations {
    /// Queued behind entries in flight, until its entry was proposed.
    pub waiting: Duration,
    /// Until a quorum had the entry on disk.
    pub committing: Duration,
    /// Until the machine had applied it and the answer was here.
    pub applying: Duration,
}

/// Commands waiting to be proposed in one entry, and the channel for their replies.
struct QueuedProposal {
    commands: CommandBatch,
    /// One queue permit per command.
    permits: OwnedSemaphorePermit,
    since: Instant,
    reply: Reply,
}

/// A caller waiting for the replies to some of an entry's commands.
struct ProposalWaiter {
    commands: usize,
    since: Instant,
    reply: Reply,
}

/// Commands that one entry can carry.
#[derive(Default)]
struct CommandBatch {
    commands: Vec<Bytes>,
    /// Their size in an entry.
    bytes: usize,
    /// The only term in which they may enter the log; `None` for any.
    term: Option<u64>,
}

/// How much one entry may carry.
#[derive(Clone, Copy)]
struct BatchLimits {
    commands_max: usize,
    bytes_max: usize,
}

impl BatchLimits {
    /// Whether `more` fits into a non-empty batch of `commands`.
    fn fits_in_batch(&self, (commands, bytes): (usize, usize), more: (usize, usize)) -> bool {
        commands + more.0 <= self.commands_max && bytes + more.1 <= self.bytes_max
    }
}

impl CommandBatch {
    fn count_and_bytes(&self) -> (usize, usize) {
        (self.commands.len(), self.bytes)
    }

    fn is_fenced_out(&self, term: u64) -> bool {
        self.term.is_some_and(|required| required != term)
    }

    fn push_command(&mut self, command: Bytes) {
        self.bytes += command_count_and_bytes(&command).1;
        self.commands.push(command);
    }
}

/// One command's count and bytes towards an entry's limits.
fn command_count_and_bytes(command: &Bytes) -> (usize, usize) {
    (1, command.len() + COMMAND_OVERHEAD)
}

/// The handle through which commands are proposed; cheap to clone.
#[derive(Clone)]
pub(crate) struct ProposerHandle {
    group: GroupId,
    queue: mpsc::UnboundedSender<QueuedProposal>,
    /// A permit for each command that may wait: what bounds the queue.
    permits: Arc<Semaphore>,
    room: BatchLimits,
    command_bytes_max: usize,
}

impl ProposerHandle {
    /// Starts the gathering task of a group. It ends when the last handle is dropped or the group stops.
    pub(crate) fn spawn_batcher(
        group: GroupId,
        raft: Raft,
        config: &RaftConfig,
        machine: Arc<SharedStateMachine>,
        flow: Arc<LogFlowControl>,
        quiescence: Arc<ReplicaQuiescence>,
    ) -> Self {
        let (queue, proposals) = mpsc::unbounded_channel();
        let room = BatchLimits { commands_max: config.entry_commands_max, bytes_max: config.entry_bytes_max };
        let gatherer = ProposalBatcher {
            group,
            server: raft.server_metrics(),
            raft,
            machine,
            settled_term: 0,
            flow,
            quiescence,
            in_flight: Arc::new(Semaphore::new(config.entries_in_flight_max)),
            room,
            carried: None,
            proposals,
        };
        common::task::spawn(gatherer.run_batching_loop());
        let permits = Arc::new(Semaphore::new(config.proposals_waiting_max));
        Self { group, queue, permits, room, command_bytes_max: config.command_bytes_max }
    }

    /// Proposes `command` and waits for its answer.
    pub(crate) async fn propose(&self, command: Bytes) -> Result<Bytes, ProposeError> {
        self.check_command_size(command.len())?;
        let mut commands = CommandBatch::default();
        commands.push_command(command);
        let (mut answers, _) = self.propose_command_batch(commands).await?;
        Ok(answers.pop().expect("a machine answers every command"))
    }

    /// Proposes `commands` in one entry of `term`, and waits for their answers.
    pub(crate) async fn propose_in_term(
        &self,
        term: u64,
        commands: Vec<Bytes>,
    ) -> Result<Vec<Bytes>, ProposeError> {
        if commands.is_empty() {
            return Ok(Vec::new());
        }
        let mut batch = CommandBatch { term: Some(term), ..CommandBatch::default() };
        commands.into_iter().for_each(|command| batch.push_command(command));
        // The batch is never split, so its entry must be no larger than that of the largest command.
        self.check_command_size(batch.bytes - COMMAND_OVERHEAD)?;
        Ok(self.propose_command_batch(batch).await?.0)
    }

    /// Proposes `commands`, batching as many as fit in one entry, and yields each reply with its command's index as it
    /// arrives. Calls `noted` with the timings of each batch.
    pub(crate) fn propose_all<'a>(
        &'a self,
        commands: impl IntoIterator<Item = Bytes>,
        noted: impl Fn(ProposalStageDurations) + Copy + 'a,
    ) -> impl Stream<Item = (usize, Result<Bytes, ProposeError>)> {
        // Batch no more than the queue can take now: a batch is rejected as a whole.
        let commands_max = self.room.commands_max.min(self.permits.available_permits());
        let room = BatchLimits { commands_max, ..self.room };
        let (mut refused, in_flight) = (Vec::new(), FuturesUnordered::new());
        let (mut together, mut places) = (CommandBatch::default(), Vec::new());
        for (place, command) in commands.into_iter().enumerate() {
            if let Err(error) = self.check_command_size(command.len()) {
                refused.push((place, Err(error)));
                continue;
            }
            if !places.is_empty()
                && !room.fits_in_batch(together.count_and_bytes(), command_count_and_bytes(&command))
            {
                in_flight.push(self.submit_with_log_indexes(
                    mem::take(&mut places),
                    mem::take(&mut together),
                    noted,
                ));
            }
            together.push_command(command);
            places.push(place);
        }
        if !places.is_empty() {
            in_flight.push(self.submit_with_log_indexes(places, together, noted));
        }
        stream::iter(refused).chain(in_flight.flat_map(stream::iter))
    }

    fn check_command_size(&self, bytes: usize) -> Result<(), ProposeError> {
        let bytes_max = self.command_bytes_max;
        if bytes > bytes_max { Err(ProposeError::TooLarge { bytes, bytes_max }) } else { Ok(()) }
    }

    /// Submits a batch and pairs each reply with its command's index.
    async fn submit_with_log_indexes(
        &self,
        places: Vec<usize>,
        commands: CommandBatch,
        noted: impl Fn(ProposalStageDurations),
    ) -> Vec<(usize, Result<Bytes, ProposeError>)> {
        match self.propose_command_batch(commands).await {
            Ok((answers, took)) => {
                noted(took);
                places.into_iter().zip(answers.into_iter().map(Ok)).collect()
            }
            Err(error) => places.into_iter().map(|place| (place, Err(error.clone()))).collect(),
        }
    }

    async fn propose_command_batch(
        &self,
        commands: CommandBatch,
    ) -> Result<(Vec<Bytes>, ProposalStageDurations), ProposeError> {
        let group = self.group;
        let count = u32::try_from(commands.commands.len()).unwrap_or(u32::MAX);
        let Ok(permits) = self.permits.clone().try_acquire_many_owned(count) else {
            return Err(ProposeError::Overloaded(group));
        };
        let (reply, answers) = oneshot::channel();
        if self.queue.send(QueuedProposal { commands, permits, since: Instant::now(), reply }).is_err() {
            return Err(ProposeError::NotLeader { group, leader: None });
        }
        answers.await.unwrap_or(Err(ProposeError::Unknown { group, why: "the group stopped" }))
    }
}

/// The task behind a [`ProposerHandle`].
struct ProposalBatcher {
    group: GroupId,
    raft: Raft,
    server: ServerMetricsReceiver,
    machine: Arc<SharedStateMachine>,
    /// The latest term that this replica has led with all earlier entries applied.
    settled_term: u64,
    flow: Arc<LogFlowControl>,
    quiescence: Arc<ReplicaQuiescence>,
    /// One permit per entry in flight.
    in_flight: Arc<Semaphore>,
    room: BatchLimits,
    /// A proposal that did not fit the entry before, by size or by term; goes first into the next.
    carried: Option<QueuedProposal>,
    proposals: mpsc::UnboundedReceiver<QueuedProposal>,
}

impl ProposalBatcher {
    async fn run_batching_loop(mut self) {
        loop {
            // Wait for the first command before the in-flight permit, so that an idle group holds none. Commands that arrive
            // meanwhile join the batch.
            let Some(first) = self.next_proposal().await else { return };
            let Ok(permit) = self.in_flight.clone().acquire_owned().await else { return };
            self.flow.wait_for_log_capacity().await;
            self.machine.verification.wait_for_room(0).await;
            self.machine.values.store.memory.wait_for_room().await;
            self.quiescence.leader.wake_for_write().await;
            let term = match self.wait_for_earlier_terms().await {
                Ok(term) => term,
                Err(leader) => {
                    send_proposal_result(
                        first.reply,
                        Err(ProposeError::NotLeader { group: self.group, leader }),
                    );
                    continue;
                }
            };
            // The term may still change after this check: `with_leader` below then makes openraft reject the entry.
            if first.commands.is_fenced_out(term) {
                send_proposal_result(
                    first.reply,
                    Err(ProposeError::NotLeader { group: self.group, leader: None }),
                );
                continue;
            }
            // Under overload most queued proposals may have been cancelled: they must not displace live ones.
            if first.reply.is_closed() {
                continue;
            }
            yield_while_queue_grows(|| self.proposals.len()).await;
            let proposals = self.collect_batch(first, term);
            let commands =
                proposals.iter().flat_map(|proposal| &proposal.commands.commands).map(|command| &command[..]);
            let data =
                commands::encode_commands(self.machine.next_entry_time_ms(), &commands.collect::<Vec<_>>());
            let leave = |QueuedProposal { commands, permits, since, reply }| {
                drop(permits);
                ProposalWaiter { commands: commands.commands.len(), since, reply }
            };
            let waiting: Vec<ProposalWaiter> = proposals.into_iter().map(leave).collect();
            let (group, left) = (self.group, Instant::now());
            let callback = ProposalCallback::new(move |result| {
                drop(permit);
                reply_to_proposers(group, left, result, waiting);
            });
            // An error means that the group stopped and dropped the callback, which answers all as unknown.
            let write = self.raft.write(LogEntryPayload(data)).with_leader(CommittedLeaderId::new(term));
            if let Err(fatal) = write.responder(callback).await {
                tracing::debug!(%group, %fatal, "proposals end with the group");
                return;
            }
        }
    }

    /// Returns the term that this replica leads, once it has applied its predecessors' entries; or else the leader. Only those
    /// entries correct its [clock](crate::consensus::replicated_time), and an entry with a time from before would make the
    /// group's time jump.
    async fn wait_for_earlier_terms(&mut self) -> Result<u64, Option<NodeId>> {
        loop {
            let term = {
                let server = self.server.borrow_and_update();
                if server.state != ServerState::Leader {
                    return Err(server.current_leader.filter(|leader| *leader != server.id).map(NodeId));
                }
                server.vote.leader_id().term
            };
            if term == self.settled_term {
                return Ok(term);
            }
            let mut applied = self.machine.watch_applied_index();
            // A leader begins its term with a blank entry.
            if self.machine.applied_term() >= term {
                self.settled_term = term;
                return Ok(term);
            }
            tokio::select! {
                biased;
                changed = self.server.changed() => changed.map_err(|_| None)?,
                Ok(()) = applied.changed() => {}
            }
        }
    }

    async fn next_proposal(&mut self) -> Option<QueuedProposal> {
        match self.carried.take() {
            Some(proposal) => Some(proposal),
            None => self.proposals.recv().await,
        }
    }

    fn collect_batch(&mut self, first: QueuedProposal, term: u64) -> Vec<QueuedProposal> {
        let (mut count, mut bytes) = first.commands.count_and_bytes();
        let mut gathered = vec![first];
        while let Ok(next) = self.proposals.try_recv() {
            if next.reply.is_closed() {
                continue;
            }
            let more = next.commands.count_and_bytes();
            if !self.room.fits_in_batch((count, bytes), more) || next.commands.is_fenced_out(term) {
                self.carried = Some(next);
                break;
            }
            count += more.0;
            bytes += more.1;
            gathered.push(next);
        }
        gathered
    }
}

/// The leader that a rejection names.
pub(crate) fn leader_from_rejection(forward: &ForwardToLeader<TypeConfig>) -> Option<NodeId> {
    forward.leader_id.map(NodeId)
}

/// Sends each waiter the results of its commands, for an entry that was proposed at `left`.
fn reply_to_proposers(
    group: GroupId,
    left: Instant,
    result: ClientWriteResult<TypeConfig>,
    waiting: Vec<ProposalWaiter>,
) {
    let error = match result {
        Ok(response) => {
            let EntryReplies { answers, committed } = response.data;
            let mut answers = answers.into_iter();
            let commands = waiting.iter().map(|waiting| waiting.commands).sum();
            assert_eq!(answers.len(), commands, "a machine answers every command of an entry");
            let (now, committed) = (Instant::now(), committed.unwrap_or(left));
            for ProposalWaiter { commands, since, reply } in waiting {
                let took = ProposalStageDurations {
                    waiting: left - since,
                    committing: committed - left,
                    applying: now - committed,
                };
                send_proposal_result(reply, Ok((answers.by_ref().take(commands).collect(), took)));
            }
            return;
        }
        Err(ClientWriteError::ForwardToLeader(forward)) => {
            ProposeError::NotLeader { group, leader: leader_from_rejection(&forward) }
        }
        Err(ClientWriteError::LogEntryDiscarded(_)) => {
            ProposeError::Unknown { group, why: "leadership changed while it was in the log" }
        }
        Err(ClientWriteError::ChangeMembershipError(_) | ClientWriteError::PreconditionFailed(_)) => {
            unreachable!("a proposal of commands changes no members and has no precondition")
        }
    };
    waiting.into_iter().for_each(|waiting| send_proposal_result(waiting.reply, Err(error.clone())));
}

fn send_proposal_result(reply: Reply, answers: Result<(Vec<Bytes>, ProposalStageDurations), ProposeError>) {
    if reply.send(answers).is_err() {
        tracing::trace!("a proposer left before its answers came");
    }
}
