//! Batches waiting commands into log entries: while entries are in flight, commands queue up and form the next entry. A lone
//! command is proposed at once; there is no timer.
//!
//! Owns the queue of a group's proposals. Relies on openraft calling back for every entry
//! it took, or dropping the callback. Must never answer a proposal that may be in the log with "no effect".

use crate::capacity::flow_control::FlowControl;
use crate::config::RaftConfig;
use crate::consensus::batching::let_others_come;
use crate::consensus::commands::{self, COMMAND_OVERHEAD};
use crate::consensus::replicated_time::ReplicatedTime;
use crate::consensus::state_machine::Raft;
use crate::error::ProposeError;
use crate::types::{Answers, Callback, Data, TypeConfig};
use bytes::Bytes;
use futures_util::stream::{self, FuturesUnordered};
use futures_util::{Stream, StreamExt};
use openraft::errors::{ClientWriteError, ForwardToLeader};
use openraft::raft::ClientWriteResult;
use proto::{GroupId, NodeId};
use std::mem;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc, oneshot};
use tokio::time::Instant;

type Reply = oneshot::Sender<Result<(Vec<Bytes>, Took), ProposeError>>;

/// How long a command spent in each stage before its reply.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Took {
    /// Queued behind entries in flight, until its entry was proposed.
    pub waiting: Duration,
    /// Until a quorum had the entry on disk.
    pub committing: Duration,
    /// Until the machine had applied it and the answer was here.
    pub applying: Duration,
}

/// Commands waiting to be proposed in one entry, and the channel for their replies.
struct Proposal {
    commands: Commands,
    /// One queue permit per command.
    permits: OwnedSemaphorePermit,
    since: Instant,
    reply: Reply,
}

/// A caller waiting for the replies to some of an entry's commands.
struct Waiting {
    commands: usize,
    since: Instant,
    reply: Reply,
}

/// Commands that one entry can carry.
#[derive(Default)]
struct Commands {
    commands: Vec<Bytes>,
    /// What they take in an entry.
    bytes: usize,
}

/// How much one entry may carry.
#[derive(Clone, Copy)]
struct Room {
    commands_max: usize,
    bytes_max: usize,
}

impl Room {
    /// Whether `more` fits into a non-empty batch of `commands`.
    fn takes(&self, (commands, bytes): (usize, usize), more: (usize, usize)) -> bool {
        commands + more.0 <= self.commands_max && bytes + more.1 <= self.bytes_max
    }
}

impl Commands {
    fn size(&self) -> (usize, usize) {
        (self.commands.len(), self.bytes)
    }

    fn push(&mut self, command: Bytes) {
        self.bytes += size(&command).1;
        self.commands.push(command);
    }
}

/// One command's count and bytes towards an entry's limits.
fn size(command: &Bytes) -> (usize, usize) {
    (1, command.len() + COMMAND_OVERHEAD)
}

/// The handle through which commands are proposed; cheap to clone.
#[derive(Clone)]
pub(crate) struct Proposer {
    group: GroupId,
    queue: mpsc::UnboundedSender<Proposal>,
    /// A permit for each command that may wait: what bounds the queue.
    permits: Arc<Semaphore>,
    room: Room,
    command_bytes_max: usize,
}

impl Proposer {
    /// Starts the gathering task of a group. It ends when the last handle is dropped or the group stops.
    pub(crate) fn start(
        group: GroupId,
        raft: Raft,
        config: &RaftConfig,
        time: Arc<ReplicatedTime>,
        flow: Arc<FlowControl>,
    ) -> Self {
        let (queue, proposals) = mpsc::unbounded_channel();
        let room = Room { commands_max: config.entry_commands_max, bytes_max: config.entry_bytes_max };
        let gatherer = Gatherer {
            group,
            raft,
            time,
            flow,
            in_flight: Arc::new(Semaphore::new(config.entries_in_flight_max)),
            room,
            carried: None,
            proposals,
        };
        tokio::spawn(gatherer.run());
        let permits = Arc::new(Semaphore::new(config.proposals_waiting_max));
        Self { group, queue, permits, room, command_bytes_max: config.command_bytes_max }
    }

    /// Proposes `command` and waits for its answer.
    pub(crate) async fn propose(&self, command: Bytes) -> Result<Bytes, ProposeError> {
        self.check(&command)?;
        let mut commands = Commands::default();
        commands.push(command);
        let (mut answers, _) = self.submit(commands).await?;
        Ok(answers.pop().expect("a machine answers every command"))
    }

    /// Proposes `commands`, batching as many as fit in one entry, and yields each reply with its command's index as it
    /// arrives. Calls `noted` with the timings of each batch.
    pub(crate) fn propose_all<'a>(
        &'a self,
        commands: impl IntoIterator<Item = Bytes>,
        noted: impl Fn(Took) + Copy + 'a,
    ) -> impl Stream<Item = (usize, Result<Bytes, ProposeError>)> {
        // Batch no more than the queue can take now: a batch is rejected as a whole.
        let commands_max = self.room.commands_max.min(self.permits.available_permits());
        let room = Room { commands_max, ..self.room };
        let (mut refused, under_way) = (Vec::new(), FuturesUnordered::new());
        let (mut together, mut places) = (Commands::default(), Vec::new());
        for (place, command) in commands.into_iter().enumerate() {
            if let Err(error) = self.check(&command) {
                refused.push((place, Err(error)));
                continue;
            }
            if !places.is_empty() && !room.takes(together.size(), size(&command)) {
                under_way.push(self.submit_at(mem::take(&mut places), mem::take(&mut together), noted));
            }
            together.push(command);
            places.push(place);
        }
        if !places.is_empty() {
            under_way.push(self.submit_at(places, together, noted));
        }
        stream::iter(refused).chain(under_way.flat_map(stream::iter))
    }

    fn check(&self, command: &Bytes) -> Result<(), ProposeError> {
        let (bytes, bytes_max) = (command.len(), self.command_bytes_max);
        if bytes > bytes_max { Err(ProposeError::TooLarge { bytes, bytes_max }) } else { Ok(()) }
    }

    /// Submits a batch and pairs each reply with its command's index.
    async fn submit_at(
        &self,
        places: Vec<usize>,
        commands: Commands,
        noted: impl Fn(Took),
    ) -> Vec<(usize, Result<Bytes, ProposeError>)> {
        match self.submit(commands).await {
            Ok((answers, took)) => {
                noted(took);
                places.into_iter().zip(answers.into_iter().map(Ok)).collect()
            }
            Err(error) => places.into_iter().map(|place| (place, Err(error.clone()))).collect(),
        }
    }

    async fn submit(&self, commands: Commands) -> Result<(Vec<Bytes>, Took), ProposeError> {
        let group = self.group;
        let count = u32::try_from(commands.commands.len()).unwrap_or(u32::MAX);
        let Ok(permits) = self.permits.clone().try_acquire_many_owned(count) else {
            return Err(ProposeError::Overloaded(group));
        };
        let (reply, answers) = oneshot::channel();
        if self.queue.send(Proposal { commands, permits, since: Instant::now(), reply }).is_err() {
            return Err(ProposeError::NotLeader { group, leader: None });
        }
        answers.await.unwrap_or(Err(ProposeError::Unknown { group, why: "the group stopped" }))
    }
}

/// The task behind a [`Proposer`].
struct Gatherer {
    group: GroupId,
    raft: Raft,
    time: Arc<ReplicatedTime>,
    flow: Arc<FlowControl>,
    /// One permit per entry in flight.
    in_flight: Arc<Semaphore>,
    room: Room,
    /// A proposal that did not fit the entry before; goes first into the next.
    carried: Option<Proposal>,
    proposals: mpsc::UnboundedReceiver<Proposal>,
}

impl Gatherer {
    async fn run(mut self) {
        loop {
            // Wait for the first command before the in-flight permit, so that an idle group holds none. Commands that arrive
            // meanwhile join the batch.
            let Some(first) = self.first().await else { return };
            let Ok(permit) = self.in_flight.clone().acquire_owned().await else { return };
            self.flow.admit().await;
            // Under overload most queued proposals may have been cancelled: they must not displace live ones.
            if first.reply.is_closed() {
                continue;
            }
            let_others_come(|| self.proposals.len()).await;
            let proposals = self.gather(first);
            let commands =
                proposals.iter().flat_map(|proposal| &proposal.commands.commands).map(|command| &command[..]);
            let data = commands::pack(self.time.now_ms(), &commands.collect::<Vec<_>>());
            let leave = |Proposal { commands, permits, since, reply }| {
                drop(permits);
                Waiting { commands: commands.commands.len(), since, reply }
            };
            let waiting: Vec<Waiting> = proposals.into_iter().map(leave).collect();
            let (group, left) = (self.group, Instant::now());
            let callback = Callback::new(move |result| {
                drop(permit);
                answer(group, left, result, waiting);
            });
            // An error means that the group stopped and dropped the callback, which answers all as unknown.
            if let Err(fatal) = self.raft.write(Data(data)).responder(callback).await {
                tracing::debug!(%group, %fatal, "proposals end with the group");
                return;
            }
        }
    }

    async fn first(&mut self) -> Option<Proposal> {
        match self.carried.take() {
            Some(proposal) => Some(proposal),
            None => self.proposals.recv().await,
        }
    }

    fn gather(&mut self, first: Proposal) -> Vec<Proposal> {
        let (mut count, mut bytes) = first.commands.size();
        let mut gathered = vec![first];
        while let Ok(next) = self.proposals.try_recv() {
            if next.reply.is_closed() {
                continue;
            }
            let more = next.commands.size();
            if !self.room.takes((count, bytes), more) {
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
pub(crate) fn leader_of(forward: &ForwardToLeader<TypeConfig>) -> Option<NodeId> {
    forward.leader_id.map(NodeId)
}

/// Sends each waiter the results of its commands, for an entry that was proposed at `left`.
fn answer(group: GroupId, left: Instant, result: ClientWriteResult<TypeConfig>, waiting: Vec<Waiting>) {
    let error = match result {
        Ok(response) => {
            let Answers { answers, committed } = response.data;
            let mut answers = answers.into_iter();
            let commands = waiting.iter().map(|waiting| waiting.commands).sum();
            assert_eq!(answers.len(), commands, "a machine answers every command of an entry");
            let (now, committed) = (Instant::now(), committed.unwrap_or(left));
            for Waiting { commands, since, reply } in waiting {
                let took =
                    Took { waiting: left - since, committing: committed - left, applying: now - committed };
                send(reply, Ok((answers.by_ref().take(commands).collect(), took)));
            }
            return;
        }
        Err(ClientWriteError::ForwardToLeader(forward)) => {
            ProposeError::NotLeader { group, leader: leader_of(&forward) }
        }
        Err(ClientWriteError::LogEntryDiscarded(_)) => {
            ProposeError::Unknown { group, why: "leadership changed while it was in the log" }
        }
        Err(ClientWriteError::ChangeMembershipError(_) | ClientWriteError::PreconditionFailed(_)) => {
            unreachable!("a proposal of commands changes no members and has no precondition")
        }
    };
    waiting.into_iter().for_each(|waiting| send(waiting.reply, Err(error.clone())));
}

fn send(reply: Reply, answers: Result<(Vec<Bytes>, Took), ProposeError>) {
    if reply.send(answers).is_err() {
        tracing::trace!("a proposer left before its answers came");
    }
}
