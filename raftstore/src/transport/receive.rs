//! The receiving side of one connection: reads frames, dispatches them, and sends the replies.
//!
//! Every frame takes capacity from the connection's budget until its reply is written (or it is known that there will be
//! none). When the budget is exhausted, reading stops and TCP applies backpressure; a sender that respects its windows never
//! gets there. Front-end calls are rejected instead, because their senders can go elsewhere.
//!
//! Must never await a replica's work: each stream, call and transfer is its own task, so a stalled replica delays no other.

use super::batch::{self, CapacityPermit};
use super::call::{encode_rejection, encode_reply_too_large};
use super::chunk_limits::{CHUNK_BYTES_IN_PROGRESS_MAX, CHUNK_CALLS_IN_PROGRESS_MAX};
use super::config::{STREAM_REQUESTS_MAX, TransportConfig};
use super::frame::{FrameKind, FrameReader, HEADER, ReceivedFrame};
use super::handshake::HelloMessage;
use super::inbound::{CallRejection, InboundHandler, RaftMessageHandler};
use super::lane_kind::LaneKind;
use super::local::LocalNodeContext;
use super::message::{
    decode_append, decode_heartbeat, decode_progress_counter, decode_request, decode_snapshot_begin,
    decode_snapshot_resume, decode_transfer_request, decode_vote_request, encode_append_result,
    encode_transfer_response, encode_vote_response,
};
use super::outbox::ReplyOutbox;
use super::receive_append::{self, InboundAppendStreamHandle};
use super::receive_snapshot::SnapshotReceiver;
use super::snapshot_stream::{SnapshotStream, SnapshotTransferFrame};
use super::stats::add_to_counter;
use crate::codec::DecodeError;
use crate::network::Stream;
use crate::runtime::poll_on_wake::PollOnWake;
use crate::runtime::timer_grid::sleep_to_nearest_line;
use bytes::BufMut;
use common::task::SpawnBoxed;
use proto::{GroupId, NodeId};
use std::collections::BTreeMap;
use std::fmt::Display;
use std::future::Future;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;
use tokio::io::{ReadHalf, WriteHalf};
use tokio::sync::{Semaphore, mpsc};
use tokio::task::{AbortHandle, JoinSet};

/// Append streams that one connection may have open: one for each group that the peer leads, and a few that are
/// being replaced.
const STREAMS_MAX: usize = 8_192;

/// A frame's budget cost in addition to its bytes: the task and the tables that it needs.
const FRAME_COST: usize = 256;

/// The receiver's idle timeout, as a multiple of the connecting side's.
pub(super) const IDLE_FACTOR: u32 = 3;

/// One connection's state.
pub(crate) struct InboundConnection {
    local: Arc<LocalNodeContext>,
    inbound: Arc<dyn InboundHandler>,
    from: NodeId,
    /// The peer's advertised address.
    at: String,
    lane: LaneKind,
    outbox: Arc<ReplyOutbox>,
    /// Bytes that may be in progress.
    budget: Arc<Semaphore>,
    budget_bytes: usize,
    /// Calls of front ends that may be in progress.
    calls: Arc<Semaphore>,
    /// Streams whose task runs, by id. Frames of any other stream are dropped: it has ended, and its sender was notified.
    streams: BTreeMap<u64, InboundAppendStreamHandle>,
    /// Transfers whose task runs, by id.
    transfers: BTreeMap<u64, (mpsc::UnboundedSender<SnapshotTransferFrame>, AbortHandle)>,
    /// Each returns the id of the stream or transfer that ended with it, 0 for others.
    tasks: JoinSet<u64>,
}

fn lane_receive_budget_bytes(lane: LaneKind, config: &TransportConfig) -> usize {
    let costs = STREAM_REQUESTS_MAX * FRAME_COST;
    costs
        + match lane {
            LaneKind::Entries => 2 * config.window_bytes + config.frame_bytes_max,
            LaneKind::Heartbeat => 64 * config.heartbeat_frame_bytes_max,
            LaneKind::Bulk => config.snapshots_max * (config.snapshot_window_bytes + config.frame_bytes_max),
            LaneKind::Request => config.queue_bytes_max + config.request_frame_bytes_max,
            LaneKind::Chunks => CHUNK_BYTES_IN_PROGRESS_MAX,
        }
}

fn lane_calls_max(lane: LaneKind, config: &TransportConfig) -> usize {
    if lane == LaneKind::Chunks { CHUNK_CALLS_IN_PROGRESS_MAX } else { config.calls_in_progress_max }
}

impl InboundConnection {
    pub(crate) fn new(
        local: Arc<LocalNodeContext>,
        inbound: Arc<dyn InboundHandler>,
        hello: HelloMessage,
    ) -> Self {
        let HelloMessage { from, at, lane, .. } = hello;
        let budget_bytes = lane_receive_budget_bytes(lane, &local.config);
        let calls = Arc::new(Semaphore::new(lane_calls_max(lane, &local.config)));
        Self {
            local,
            inbound,
            from,
            at,
            lane,
            outbox: Arc::default(),
            budget: Arc::new(Semaphore::new(budget_bytes)),
            budget_bytes,
            calls,
            streams: BTreeMap::new(),
            transfers: BTreeMap::new(),
            tasks: JoinSet::new(),
        }
    }

    /// Serves until the connection ends, and returns why. Work in progress is dropped then, except resumable transfers.
    pub(crate) async fn serve_connection(
        mut self,
        mut reader: FrameReader<ReadHalf<Box<dyn Stream>>>,
        mut writer: WriteHalf<Box<dyn Stream>>,
    ) -> String {
        let (outbox, local) = (self.outbox.clone(), self.local.clone());
        let (received, counters) = (reader.received_counter(), local.counters.lane_counters(self.lane));
        let write =
            batch::write_batches(&mut writer, &outbox.wake, counters, local.config.write_bytes, |b| {
                outbox.fill_batch(b)
            });
        // Biased, here and below, so that no order depends on the runtime's randomness in a simulation.
        tokio::select! {
            biased;
            error = write => format!("connection lost: {error}"),
            reason = self.read_frames(&mut reader) => reason,
            reason = PollOnWake::new(send_pongs_until_idle(&local.config, &outbox, &received)) => reason,
        }
    }

    async fn read_frames(&mut self, reader: &mut FrameReader<ReadHalf<Box<dyn Stream>>>) -> String {
        loop {
            let frame = tokio::select! {
                biased;
                Some(done) = self.tasks.join_next() => {
                    self.on_task_finished(done);
                    continue;
                }
                frame = reader.next() => frame,
            };
            let frame = match frame {
                Ok(Some(frame)) => frame,
                Ok(None) => return "closed by the peer".to_owned(),
                Err(error) => return error.to_string(),
            };
            let counters = self.local.counters.lane_counters(self.lane);
            add_to_counter(&counters.frames_received, 1);
            add_to_counter(&counters.bytes_received, (HEADER + frame.payload.len()) as u64);
            if let Err(error) = self.handle_frame(frame).await {
                tracing::warn!(node = %self.local.node, peer = %self.from, "peer sent a bad message: {error}");
                return error.to_string();
            }
        }
    }

    fn on_task_finished(&mut self, done: Result<u64, tokio::task::JoinError>) {
        match done {
            Ok(id) => {
                self.streams.remove(&id);
                self.transfers.remove(&id);
            }
            Err(error) if error.is_panic() => {
                tracing::error!(peer = %self.from, "a message's task panicked: {error}")
            }
            Err(_) => {}
        }
    }

    /// Dispatches a frame. Waits only for capacity in the budget.
    async fn handle_frame(&mut self, frame: ReceivedFrame) -> Result<(), DecodeError> {
        match frame.kind {
            FrameKind::Ping => self.outbox.queue_pong(),
            FrameKind::End => self.abort_stream(frame.id),
            FrameKind::Request => self.handle_request(frame)?,
            _ => {
                let cost = (frame.payload.len() + FRAME_COST).min(self.budget_bytes);
                let cost = u32::try_from(cost).expect("frames are bounded far below 4 GiB");
                let hold =
                    self.budget.clone().acquire_many_owned(cost).await.expect("the budget is never closed");
                self.handle_admitted_frame(frame, Arc::new(hold))?;
            }
        }
        Ok(())
    }

    fn handle_admitted_frame(
        &mut self,
        frame: ReceivedFrame,
        hold: CapacityPermit,
    ) -> Result<(), DecodeError> {
        match frame.kind {
            FrameKind::Append => return self.handle_append(frame, hold),
            FrameKind::SnapshotBegin | FrameKind::SnapshotResume => {
                return self.begin_receiving_snapshot(frame, hold);
            }
            FrameKind::SnapshotPiece => {
                self.forward_snapshot_part(frame.id, SnapshotTransferFrame::Piece(frame.payload, hold))
            }
            FrameKind::SnapshotEnd => self.forward_snapshot_part(
                frame.id,
                SnapshotTransferFrame::End(decode_progress_counter(frame.payload)?, hold),
            ),
            _ => return self.handle_raft_rpc(frame, hold),
        }
        Ok(())
    }

    /// This node's replica of a group; if it has none, or none that accepts the sender, replies with an error.
    fn find_replica(
        &self,
        frame: &ReceivedFrame,
        kind: FrameKind,
        hold: &CapacityPermit,
    ) -> Option<Arc<dyn RaftMessageHandler>> {
        let (node, group) = (self.local.node, frame.group);
        let why = match self.inbound.replica_handler(group) {
            Some(replica) if replica.accepts_messages_from(self.from, &self.at) => return Some(replica),
            Some(_) => format!("{node} does not know yet that {} belongs to {group}", self.from),
            None => format!("{node} has no replica of {group}"),
        };
        self.outbox.push_failure(kind, group, frame.id, Some(hold.clone()), why);
        None
    }

    fn handle_append(&mut self, frame: ReceivedFrame, hold: CapacityPermit) -> Result<(), DecodeError> {
        let (sequence, request) = decode_append(frame.payload.clone())?;
        if sequence == 0 {
            if self.streams.contains_key(&frame.id) {
                return Err(DecodeError { what: "append", why: "the stream is open already" });
            }
            if self.streams.len() >= STREAMS_MAX {
                self.outbox.push_failure(
                    FrameKind::End,
                    frame.group,
                    frame.id,
                    Some(hold),
                    "too many streams are open",
                );
                return Ok(());
            }
            let Some(replica) = self.find_replica(&frame, FrameKind::End, &hold) else { return Ok(()) };
            let stream = receive_append::spawn_append_stream(
                &mut self.tasks,
                replica,
                frame.group,
                frame.id,
                self.outbox.clone(),
            );
            self.streams.insert(frame.id, stream);
        }
        let Some(stream) = self.streams.get_mut(&frame.id) else { return Ok(()) };
        if let Some(why) = stream.forward_to_replica(sequence, request, hold.clone())? {
            self.streams.remove(&frame.id);
            self.outbox.push_failure(FrameKind::End, frame.group, frame.id, Some(hold), why);
        }
        Ok(())
    }

    fn abort_stream(&mut self, id: u64) {
        if let Some(stream) = self.streams.remove(&id) {
            stream.abort_stream();
        }
        if let Some((_, task)) = self.transfers.remove(&id) {
            task.abort();
        }
    }

    fn begin_receiving_snapshot(
        &mut self,
        frame: ReceivedFrame,
        hold: CapacityPermit,
    ) -> Result<(), DecodeError> {
        let payload = frame.payload.clone();
        let (point, vote, meta) = if frame.kind == FrameKind::SnapshotResume {
            decode_snapshot_resume(payload).map(|(point, vote, meta)| (Some(point), vote, meta))?
        } else {
            decode_snapshot_begin(payload).map(|(vote, meta)| (None, vote, meta))?
        };
        if self.transfers.len() >= self.local.config.snapshots_max {
            self.outbox.push_failure(
                FrameKind::Failed,
                frame.group,
                frame.id,
                Some(hold),
                "too many snapshots are on their way",
            );
            return Ok(());
        }
        if self.transfers.contains_key(&frame.id) {
            return Err(DecodeError { what: "snapshot", why: "the transfer has begun already" });
        }
        let Some(replica) = self.find_replica(&frame, FrameKind::Failed, &hold) else { return Ok(()) };
        let (parts, receiver) = mpsc::unbounded_channel();
        let (group, id) = (frame.group, frame.id);
        let (outbox, config) = (self.outbox.clone(), self.local.config.clone());
        let next_piece = point.map_or(0, |point| point.first_piece);
        let stream = SnapshotStream { group, id, outbox, parts: receiver, next_piece, taken_bytes: 0 };
        let task = if let Some(point) = point {
            let incoming = &self.local.incoming_snapshots;
            if next_piece > 0 {
                incoming.resume(self.from, point.transfer, stream, hold);
            } else {
                let later_streams = incoming.register(self.from, group, point.transfer);
                common::task::spawn(
                    SnapshotReceiver::new(stream, Some(later_streams), config).run(replica, vote, meta),
                );
            }
            let parts = parts.clone();
            self.tasks.spawn_boxed(async move {
                parts.closed().await;
                id
            })
        } else {
            self.tasks.spawn_boxed(async move {
                SnapshotReceiver::new(stream, None, config).run(replica, vote, meta).await;
                id
            })
        };
        self.transfers.insert(id, (parts, task));
        Ok(())
    }

    /// Parts of a transfer that has ended are dropped: its sender was notified.
    fn forward_snapshot_part(&mut self, id: u64, part: SnapshotTransferFrame) {
        if let Some((parts, _)) = self.transfers.get(&id)
            && parts.send(part).is_err()
        {
            tracing::trace!(peer = %self.from, "a part came after its transfer's end");
        }
    }

    /// Spawns a task that replies with one frame.
    fn spawn_reply<E, F>(&mut self, frame: &ReceivedFrame, hold: CapacityPermit, future: F)
    where
        E: Display,
        F: Future<Output = Result<Vec<u8>, E>> + Send + 'static,
    {
        let (group, id, outbox) = (frame.group, frame.id, self.outbox.clone());
        self.tasks.spawn_boxed(async move {
            match future.await {
                Ok(payload) => outbox.push_reply_frame(FrameKind::Reply, group, id, Some(hold), |into| {
                    into.put_slice(&payload)
                }),
                Err(why) => outbox.push_failure(FrameKind::Failed, group, id, Some(hold), why),
            }
            0
        });
    }

    fn handle_raft_rpc(&mut self, frame: ReceivedFrame, hold: CapacityPermit) -> Result<(), DecodeError> {
        let Some(replica) = self.find_replica(&frame, FrameKind::Failed, &hold) else { return Ok(()) };
        let payload = frame.payload.clone();
        match frame.kind {
            FrameKind::Heartbeat => {
                let outcome = replica.handle_heartbeat(decode_heartbeat(payload)?);
                self.spawn_reply(&frame, hold, async move {
                    outcome.await.map(|o| encode_to_vec(|into| encode_append_result(into, &o)))
                });
            }
            FrameKind::Vote | FrameKind::PreVote => {
                let request = decode_vote_request(payload)?;
                let vote = if frame.kind == FrameKind::Vote {
                    replica.handle_vote(request)
                } else {
                    replica.pre_vote(request)
                };
                self.spawn_reply(&frame, hold, async move {
                    vote.await.map(|v| encode_to_vec(|into| encode_vote_response(into, &v)))
                });
            }
            FrameKind::TransferLeader => {
                let done = replica.handle_transfer_leader(decode_transfer_request(payload)?);
                let done = async move {
                    done.await.map(|r| encode_to_vec(|into| encode_transfer_response(into, &r)))
                };
                self.spawn_reply(&frame, hold, done);
            }
            _ => return Err(DecodeError { what: "message", why: "this frame kind is not a request" }),
        }
        Ok(())
    }

    fn handle_request(&mut self, frame: ReceivedFrame) -> Result<(), DecodeError> {
        let ReceivedFrame { group, id, .. } = frame;
        let cost =
            u32::try_from(frame.payload.len() + FRAME_COST).expect("frames are bounded far below 4 GiB");
        let (service, deadline_ms, body) = decode_request(frame.payload)?;
        let room = self
            .budget
            .clone()
            .try_acquire_many_owned(cost)
            .ok()
            .zip(self.calls.clone().try_acquire_owned().ok());
        let Some((hold, slot)) = room else {
            // This reply takes no budget, so it is sent only while the outbox has space for it.
            self.reply_overloaded(id);
            return Ok(());
        };
        let deadline = Duration::from_millis(deadline_ms.into());
        let done = self.inbound.handle_service_call(self.from, service, body, deadline);
        let (outbox, bytes_max) = (self.outbox.clone(), self.lane.frame_bytes_max(&self.local.config));
        // A short request for a chunk has a long reply, so on that lane the reply keeps the call's slot until it is written.
        let (hold, until_done) = if self.lane == LaneKind::Chunks { (slot, hold) } else { (hold, slot) };
        let hold = Some(Arc::new(hold));
        self.tasks.spawn_boxed(async move {
            // After the deadline the caller no longer waits for a reply.
            if let Ok(result) = tokio::time::timeout(deadline, done).await {
                match result {
                    Ok(reply) if reply.len() + HEADER <= bytes_max => {
                        outbox.push_uncopied_reply(group, id, hold, reply);
                    }
                    Ok(reply) => outbox.push_reply_frame(FrameKind::Failed, group, id, hold, |into| {
                        encode_reply_too_large(into, reply.len())
                    }),
                    Err(refusal) => outbox.push_reply_frame(FrameKind::Failed, group, id, hold, |into| {
                        encode_rejection(into, &refusal)
                    }),
                }
            }
            drop(until_done);
            0
        });
        Ok(())
    }

    fn reply_overloaded(&self, id: u64) {
        let refusal =
            CallRejection::Overloaded(format!("{} has too many calls of yours in progress", self.local.node));
        if self.outbox.len() < 2 * lane_calls_max(self.lane, &self.local.config) {
            self.outbox.push_reply_frame(FrameKind::Failed, GroupId(0), id, None, |into| {
                encode_rejection(into, &refusal)
            });
        }
    }
}

fn encode_to_vec(put: impl FnOnce(&mut Vec<u8>)) -> Vec<u8> {
    let mut payload = Vec::with_capacity(64);
    put(&mut payload);
    payload
}

/// Sends pongs while data arrives and no reply goes out, and closes a connection that the peer does not use.
async fn send_pongs_until_idle(
    config: &TransportConfig,
    outbox: &ReplyOutbox,
    received: &AtomicU64,
) -> String {
    let tick = config.silence_timeout() / 4;
    let (mut received_count, mut sent_count, mut idle) = (0, 0, Duration::ZERO);
    loop {
        sleep_to_nearest_line(tick).await;
        let received_before = std::mem::replace(&mut received_count, received.load(Ordering::Relaxed));
        let sent_before = std::mem::replace(&mut sent_count, outbox.taken.load(Ordering::Relaxed));
        idle = if received_count == received_before { idle + tick } else { Duration::ZERO };
        if received_count != received_before && sent_count == sent_before {
            outbox.queue_pong();
        }
        if idle >= config.idle_timeout() * IDLE_FACTOR {
            return "connection was idle".to_owned();
        }
    }
}
