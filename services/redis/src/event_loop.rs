//! Serves the simple commands of many connections in one task, turn by turn.
//!
//! ```text
//!   read every ready connection ──▶ one shared batch for each group's reads, and one for its writes ──▶ write the replies
//! ```
//! A turn never waits: not for a socket, for memory or for another batch. Whatever would have to wait, and any other kind of
//! command, sends the connection back to its own task. That task also keeps the host's guards: when it ends, because of a revoked
//! token for example, the loop drops the connection.
//!
//! A connection is in at most one batch, and is not read meanwhile, so its commands keep their order.

mod batches;
mod ready_queue;

use crate::connection::RedisConnection;
use batches::{BatchMembership, BatchScheduler, FinishedBatch};
use parking_lot::Mutex;
use ready_queue::ReadyQueue;
use service_host::BudgetHolder;
use service_keyspace::{ReplyMemory, SharedCommandOutcome, ValidatedCommand};
use std::collections::BTreeMap;
use std::future::poll_fn;
use std::io;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};
use tokio::runtime::Handle;
use tokio::sync::{mpsc, oneshot};
use tokio::task::coop::unconstrained;
use tokio::task::yield_now;
use tokio::time::Instant;

/// A turn reads at most this many connections, and takes no further replies once it has answered as many. Raft shares the thread.
const TURN_CONNECTIONS_MAX: usize = 128;

/// A connection leaves after this many batches in a row without company; its own task has the shorter path. As many with company
/// repay its moves.
const STAY_BATCHES_MIN: u32 = 8;

/// The loops of a node, one for two worker threads. Each runs while it has connections.
#[derive(Default)]
pub(crate) struct EventLoops(Mutex<BTreeMap<u64, mpsc::UnboundedSender<Member>>>);

/// A connection that a loop hands back. It may have commands to execute, and output to flush first.
pub(crate) struct Departure {
    pub(crate) connection: Box<RedisConnection>,
    /// Whether enough of its commands had company.
    pub(crate) was_worthwhile: bool,
}

/// A connection in a loop.
struct Member {
    connection: Box<RedisConnection>,
    /// Closed once the connection's own task has ended.
    owner: oneshot::Sender<io::Result<Departure>>,
    /// Its batches with company, and those without since the last of them.
    shared_batches: u32,
    lone_batches: u32,
}

/// A place for a member. It is reused once it is empty and no batch refers to it.
struct Slot {
    waker: Waker,
    member: Option<Member>,
    batch: Option<BatchMembership>,
}

struct EventLoop {
    /// Bounded by the listener's connections.
    arrivals: mpsc::UnboundedReceiver<Member>,
    slots: Vec<Slot>,
    free_slots: Vec<usize>,
    members: usize,
    ready: Arc<ReadyQueue>,
    batches: BatchScheduler,
    /// Buffers that are empty between uses.
    ready_slots: Vec<usize>,
    taken_commands: Vec<ValidatedCommand>,
}

impl EventLoops {
    /// Lets a loop serve a connection that waits for a command, until it sends one that needs its own task.
    ///
    /// # Errors
    /// If the connection fails.
    pub(crate) async fn serve(&self, connection: Box<RedisConnection>) -> io::Result<Departure> {
        let (owner, departure) = oneshot::channel();
        self.admit(Member { connection, owner, shared_batches: 0, lone_batches: 0 });
        departure.await.unwrap_or_else(|_| Err(io::Error::other("the connection's event loop has stopped")))
    }

    fn admit(&self, mut member: Member) {
        let number =
            member.connection.client.id % Handle::current().metrics().num_workers().div_ceil(2) as u64;
        let mut loops = self.0.lock();
        if let Some(arrivals) = loops.get(&number) {
            let Err(refused) = arrivals.send(member) else { return };
            member = refused.0;
        }
        let (sender, arrivals) = mpsc::unbounded_channel();
        let node = &member.connection.session.caller.node;
        let event_loop =
            EventLoop::new(BatchScheduler::new(node.host.clone(), node.engine.clone()), arrivals);
        loops.insert(number, sender);
        drop(loops);
        let memory = ReplyMemory::new(node.host.memory(), &BudgetHolder::default());
        common::task::spawn(memory.scope(event_loop.run(member)));
    }
}

impl EventLoop {
    fn new(batches: BatchScheduler, arrivals: mpsc::UnboundedReceiver<Member>) -> Self {
        Self {
            arrivals,
            slots: Vec::new(),
            free_slots: Vec::new(),
            members: 0,
            ready: Arc::default(),
            batches,
            ready_slots: Vec::new(),
            taken_commands: Vec::new(),
        }
    }

    /// Runs until no member is left. The batches of dropped connections are then abandoned.
    async fn run(mut self, first: Member) {
        self.add_member(first);
        while self.members > 0 {
            // Turns bound their own work. With tokio's budget used up, every socket would seem full.
            unconstrained(poll_fn(|context| self.poll_turn(context))).await;
            yield_now().await;
        }
        self.arrivals.close();
        while let Some(member) = self.arrivals.recv().await {
            member.leave(Ok(()));
        }
    }

    /// Ready if the turn has left work undone, or no member.
    fn poll_turn(&mut self, context: &mut Context<'_>) -> Poll<()> {
        while let Poll::Ready(Some(member)) = self.arrivals.poll_recv(context) {
            self.add_member(member);
        }
        let mut ready = std::mem::take(&mut self.ready_slots);
        let has_more = self.ready.take(TURN_CONNECTIONS_MAX, context.waker(), &mut ready);
        ready.drain(..).for_each(|index| self.read_commands(index));
        self.ready_slots = ready;
        self.batches.start_due();
        let mut answered = 0;
        while answered < TURN_CONNECTIONS_MAX
            && let Some(batch) = self.batches.poll_finished(context)
        {
            answered += batch.slots.len();
            self.finish_batch(batch);
        }
        let is_idle =
            !has_more && answered < TURN_CONNECTIONS_MAX && self.batches.poll_due(context).is_pending();
        if is_idle && self.members > 0 { Poll::Pending } else { Poll::Ready(()) }
    }

    fn add_member(&mut self, member: Member) {
        let index = self.free_slots.pop().unwrap_or_else(|| {
            let index = self.slots.len();
            self.slots.push(Slot { waker: self.ready.waker_for(index), member: None, batch: None });
            index
        });
        self.members += 1;
        self.slots[index].member = Some(member);
        self.slots[index].waker.wake_by_ref();
    }

    /// Hands a connection back to its own task, or else the error that ends it.
    fn remove_member(&mut self, index: usize, result: io::Result<()>) {
        let slot = &mut self.slots[index];
        match &slot.batch {
            Some(batch) => batch.withdraw(),
            None => self.free_slots.push(index),
        }
        // Last: another thread may close the socket at once, and no write may be sent after the client has seen that.
        slot.member.take().expect("a slot is emptied once").leave(result);
        self.members -= 1;
    }

    /// Adds a connection's new commands to their batch.
    fn read_commands(&mut self, index: usize) {
        let Slot { waker, member: Some(member), batch } = &mut self.slots[index] else { return };
        let (context, connection) = (&mut Context::from_waker(waker), &mut *member.connection);
        if member.owner.poll_closed(context).is_ready() {
            return self.remove_member(index, Ok(()));
        }
        if batch.is_some() {
            return;
        }
        let key = match connection.poll_commands(context) {
            Poll::Pending => return,
            Poll::Ready(Ok(true)) if connection.commands.is_empty() => return waker.wake_by_ref(),
            Poll::Ready(Ok(true)) => {
                connection.session.take_shareable(&mut connection.commands, &mut self.taken_commands)
            }
            Poll::Ready(Ok(false)) => None,
            Poll::Ready(Err(error)) => return self.remove_member(index, Err(error)),
        };
        let Some(key) = key else { return self.remove_member(index, Ok(())) };
        *batch = Some(self.batches.add_commands(key, index, &mut self.taken_commands));
    }

    /// Sends each connection its replies, retries its write, or hands it back with its commands.
    fn finish_batch(&mut self, mut batch: FinishedBatch) {
        let (mut start, times) = (0, batch.began..Instant::now());
        for (index, count) in batch.slots {
            let (commands, outcomes) =
                (&batch.commands[start..][..count], &mut batch.outcomes[start..][..count]);
            start += count;
            let Slot { waker, member, batch: membership } = &mut self.slots[index];
            *membership = None;
            let Some(member) = member else {
                self.free_slots.push(index);
                continue;
            };
            if let [outcome @ SharedCommandOutcome::Unsettled(..)] = outcomes {
                let write =
                    (commands[0].clone(), std::mem::replace(outcome, SharedCommandOutcome::NotExecuted));
                *membership = Some(self.batches.settle((batch.key, batch.began), index, write));
                continue;
            }
            let connection = &mut *member.connection;
            if !connection.session.write_shared_replies(
                (batch.key, commands),
                outcomes,
                &times,
                &mut connection.out,
            ) {
                connection.commands.extend(commands.iter().map(|command| command.words.clone()));
                self.remove_member(index, Ok(()));
                continue;
            }
            member.shared_batches = member.shared_batches.saturating_add((!batch.was_lone).into());
            member.lone_batches = if batch.was_lone { member.lone_batches + 1 } else { 0 };
            match connection.try_flush(&mut Context::from_waker(waker)) {
                Ok(true) if member.lone_batches < STAY_BATCHES_MIN => self.read_commands(index),
                flushed => self.remove_member(index, flushed.map(drop)),
            }
        }
    }
}

impl Member {
    fn leave(self, result: io::Result<()>) {
        let departure = Departure {
            connection: self.connection,
            was_worthwhile: self.shared_batches >= STAY_BATCHES_MIN,
        };
        // If its task has ended, the connection closes here.
        drop(self.owner.send(result.map(|()| departure)));
    }
}
