//! A lane's queue: frames to be written, and calls and streams that await replies.
//!
//! Owns the matching of replies to requests. A process never reuses an id, and everything written to a connection fails when
//! that connection ends: so a reply can reach only the call or stream that it was meant for. Must never hold its lock across
//! an await.

use super::batch::{CapacityPermit, FrameBatch, OutgoingFrame};

use super::chunk_limits::{CHUNK_BYTES_IN_PROGRESS_MAX, CHUNK_CALLS_IN_PROGRESS_MAX};
use super::config::{STREAM_REQUESTS_MAX, TransportConfig};
use super::frame::{FrameKind, ReceivedFrame, encode_frame, encode_frame_head};
use super::lane_kind::LaneKind;
use super::message::{REQUEST_OVERHEAD, encode_service_request};
use super::stats::{LaneCounters, TransportCounters, add_to_counter};
use crate::locks::lock_mutex;
use bytes::Bytes;
use proto::GroupId;
use std::collections::{BTreeMap, VecDeque};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::sync::{Notify, mpsc, oneshot};

/// The most buffered replies of one stream: one for each request in flight, plus its end.
const REPLIES_MAX: usize = STREAM_REQUESTS_MAX + 16;

/// The most queued frames that belong to no call (stream ends, pings).
const CONTROLS_MAX: usize = 8_192;

/// Why a call or stream got no reply.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{reason}")]
pub(crate) struct LaneCallError {
    /// Whether any of it was handed to a connection: it may then have been executed.
    pub(crate) sent: bool,
    /// Whether it timed out.
    pub(crate) timed_out: bool,
    /// A readable reason.
    pub(crate) reason: String,
}

/// A reply, or why there will be none.
pub(crate) type ReplyResult = Result<ReceivedFrame, LaneCallError>;

enum ReplySender {
    Call(oneshot::Sender<ReplyResult>),
    Stream(mpsc::Sender<ReplyResult>),
}

struct PendingCall {
    /// Whether a frame of it was handed to the present connection.
    sent: bool,
    waiting: ReplySender,
}

struct QueuedFrame {
    /// The call or stream whose frame it is, which is then in `pending`; 0 where it belongs to none.
    owner: u64,
    frame: OutgoingFrame,
}

#[derive(Default)]
struct LaneQueueState {
    frames: VecDeque<QueuedFrame>,
    /// The sum of the frames' bytes.
    bytes: usize,
    /// Frames without an owner.
    controls: usize,
    pending: BTreeMap<u64, PendingCall>,
    /// Why the last connection attempt failed; cleared on connect.
    unreachable: Option<String>,
    is_connected: bool,
    /// Whether the queue rejects new calls.
    closed: bool,
}

/// The windows of appends, snapshots and chunks bound what they queue; their lanes have capacity for all of it.
fn lane_queue_bytes_max(kind: LaneKind, config: &TransportConfig) -> usize {
    match kind {
        LaneKind::Entries => config.queue_bytes_max + config.window_bytes,
        LaneKind::Bulk => {
            config.queue_bytes_max
                + config.snapshots_max * (config.snapshot_window_bytes + config.frame_bytes_max)
        }
        LaneKind::Heartbeat | LaneKind::Request => config.queue_bytes_max,
        LaneKind::Chunks => CHUNK_BYTES_IN_PROGRESS_MAX,
    }
}

/// One lane's queue, shared by callers and the connection's task.
pub(crate) struct LaneCallQueue {
    pub(crate) kind: LaneKind,
    /// For logs and errors: `n2 entries`.
    pub(crate) name: String,
    pub(crate) counters: Arc<TransportCounters>,
    /// The source of ids, shared by all lanes of the process.
    ids: Arc<AtomicU64>,
    pending_max: usize,
    bytes_max: usize,
    state: Mutex<LaneQueueState>,
    /// Notified when there is something to write.
    pub(crate) wake: Notify,
}

impl LaneCallQueue {
    pub(crate) fn new(
        kind: LaneKind,
        name: String,
        config: &TransportConfig,
        counters: Arc<TransportCounters>,
        ids: Arc<AtomicU64>,
    ) -> Self {
        Self {
            kind,
            name,
            counters,
            ids,
            pending_max: if kind == LaneKind::Chunks {
                CHUNK_CALLS_IN_PROGRESS_MAX
            } else {
                config.calls_max
            },
            bytes_max: lane_queue_bytes_max(kind, config),
            state: Mutex::default(),
            wake: Notify::new(),
        }
    }

    pub(crate) fn lane_counters(&self) -> &LaneCounters {
        self.counters.lane_counters(self.kind)
    }

    /// Starts a call. Await its reply with [`UnaryCallHandle::wait_for_reply`]; dropping the call cancels it.
    ///
    /// # Errors
    /// [`LaneCallError`] if a bound is reached or the lane is closed; nothing was sent.
    pub(crate) fn start_call(
        self: &Arc<Self>,
        kind: FrameKind,
        group: GroupId,
        capacity: usize,
        put: impl FnOnce(&mut Vec<u8>),
    ) -> Result<UnaryCallHandle, LaneCallError> {
        self.start_call_with(|id| {
            OutgoingFrame::new(kind, encode_frame(kind, group, id, capacity, put), None)
        })
    }

    /// Starts a call to a service, without copying `body`.
    ///
    /// # Errors
    /// As [`start_call`](Self::start_call).
    pub(super) fn start_uncopied_request(
        self: &Arc<Self>,
        service: u8,
        deadline: Duration,
        body: Bytes,
    ) -> Result<UnaryCallHandle, LaneCallError> {
        let (kind, deadline_ms) =
            (FrameKind::Request, u32::try_from(deadline.as_millis()).unwrap_or(u32::MAX));
        let put = |into: &mut Vec<u8>| encode_service_request(into, service, deadline_ms, &Bytes::new());
        self.start_call_with(|id| {
            let bytes = encode_frame_head(kind, GroupId(0), id, REQUEST_OVERHEAD, put, &body);
            OutgoingFrame { kind, bytes, tail: body, hold: None }
        })
    }

    fn start_call_with(
        self: &Arc<Self>,
        frame_for_id: impl FnOnce(u64) -> OutgoingFrame,
    ) -> Result<UnaryCallHandle, LaneCallError> {
        let (reply, answer) = oneshot::channel();
        let id = self.register_call(ReplySender::Call(reply))?;
        let call = UnaryCallHandle { id, queue: self.clone(), wait_for_reply: answer };
        self.enqueue_stream_frame(id, frame_for_id(id))?;
        Ok(call)
    }

    /// Opens a stream; nothing is sent yet. Dropping it ends it at the receiver too.
    ///
    /// # Errors
    /// As [`start_call`](Self::start_call).
    pub(crate) fn open_stream(self: &Arc<Self>, group: GroupId) -> Result<StreamCallHandle, LaneCallError> {
        let (reply, answers) = mpsc::channel(REPLIES_MAX);
        let id = self.register_call(ReplySender::Stream(reply))?;
        Ok(StreamCallHandle { id, group, queue: self.clone(), answers })
    }

    fn record_unsent_error(&self, why: &str) -> LaneCallError {
        add_to_counter(&self.lane_counters().refused, 1);
        LaneCallError { sent: false, timed_out: false, reason: format!("{why}: {}", self.name) }
    }

    fn register_call(&self, waiting: ReplySender) -> Result<u64, LaneCallError> {
        let id = self.ids.fetch_add(1, Ordering::Relaxed);
        let mut state = lock_mutex(&self.state);
        if state.closed {
            return Err(self.record_unsent_error("transport is shut down"));
        }
        if state.pending.len() >= self.pending_max {
            return Err(self.record_unsent_error("too many calls are in flight"));
        }
        state.pending.insert(id, PendingCall { sent: false, waiting });
        add_to_counter(&self.lane_counters().in_flight, 1);
        Ok(id)
    }

    fn enqueue_stream_frame(&self, owner: u64, frame: OutgoingFrame) -> Result<(), LaneCallError> {
        {
            let mut state = lock_mutex(&self.state);
            if !state.pending.contains_key(&owner) {
                let reason = format!("stream is over: {}", self.name);
                return Err(LaneCallError { sent: true, timed_out: false, reason });
            }
            if state.bytes + frame.len() > self.bytes_max {
                return Err(self.record_unsent_error("too many bytes wait to be written"));
            }
            state.bytes += frame.len();
            state.frames.push_back(QueuedFrame { owner, frame });
        }
        self.wake.notify_one();
        Ok(())
    }

    /// Queues a frame that has no reply. If too many are queued, it is dropped: pings and stream ends only save time and
    /// memory.
    pub(crate) fn send_control_frame(&self, kind: FrameKind, group: GroupId, id: u64) {
        {
            let mut state = lock_mutex(&self.state);
            if state.controls >= CONTROLS_MAX || state.closed {
                return;
            }
            state.push_control_frame(kind, group, id);
        }
        self.wake.notify_one();
    }

    /// Moves waiting frames into `batch`; from now on their owners count as sent.
    pub(crate) fn fill_batch(&self, batch: &mut FrameBatch) {
        let state = &mut *lock_mutex(&self.state);
        while !batch.is_full() {
            let Some(QueuedFrame { owner, frame }) = state.frames.pop_front() else { return };
            state.bytes -= frame.len();
            match state.pending.get_mut(&owner) {
                Some(pending) => pending.sent = true,
                None => state.controls -= 1,
            }
            self.counters.count_sent_frame(frame.kind);
            batch.push(frame);
        }
    }

    /// Delivers a reply to its call or stream; a reply whose caller has gone is dropped.
    ///
    /// # Errors
    /// A description of the peer's protocol violation; the connection must end.
    pub(crate) fn deliver_reply(&self, frame: ReceivedFrame) -> Result<(), &'static str> {
        let last = match frame.kind {
            FrameKind::Reply | FrameKind::Failed | FrameKind::End => true,
            FrameKind::Appended | FrameKind::SnapshotProgress => false,
            _ => return Err("peer sent a frame that answers nothing"),
        };
        let mut state = lock_mutex(&self.state);
        if last {
            let pending = state.pending.remove(&frame.id);
            // A peer may end a stream of which something still waits to be written.
            state.drop_frames_of(frame.id);
            drop(state);
            if let Some(pending) = pending {
                self.complete_call(pending, Ok(frame));
            }
            return Ok(());
        }
        match state.pending.get(&frame.id).map(|pending| &pending.waiting) {
            None => Ok(()),
            Some(ReplySender::Call(_)) => Err("peer answered a call as a stream"),
            Some(ReplySender::Stream(answers)) => match answers.try_send(Ok(frame)) {
                Err(mpsc::error::TrySendError::Full(_)) => Err("peer answered more than it was asked"),
                Ok(()) | Err(mpsc::error::TrySendError::Closed(_)) => Ok(()),
            },
        }
    }

    fn complete_call(&self, pending: PendingCall, answer: ReplyResult) {
        self.lane_counters().in_flight.fetch_sub(1, Ordering::Relaxed);
        // If the receiver is gone or full, it sees the closed channel instead.
        let gone = match pending.waiting {
            ReplySender::Call(reply) => reply.send(answer).is_err(),
            ReplySender::Stream(answers) => answers.try_send(answer).is_err(),
        };
        if gone {
            tracing::trace!(lane = %self.name, "an answer came too late");
        }
    }

    /// Records that a connection was made.
    pub(crate) fn on_connected(&self) {
        let mut state = lock_mutex(&self.state);
        (state.unreachable, state.is_connected) = (None, true);
    }

    pub(crate) fn is_connected(&self) -> bool {
        lock_mutex(&self.state).is_connected
    }

    /// Whether the last connection attempt has failed.
    pub(crate) fn is_unreachable(&self) -> bool {
        lock_mutex(&self.state).unreachable.is_some()
    }

    /// Fails the calls sent on a connection that has ended. Unsent ones wait for the next connection.
    pub(crate) fn fail_sent_calls(&self, reason: &str) {
        lock_mutex(&self.state).is_connected = false;
        self.fail_pending(reason, |pending| pending.sent);
    }

    /// Records that the peer could not be reached. Front-end and chunk calls fail at once, because another node may serve them; Raft's
    /// calls wait for the next attempt until their deadline.
    pub(crate) fn fail_frontend_calls(&self, reason: &str) {
        lock_mutex(&self.state).unreachable = Some(reason.to_owned());
        if matches!(self.kind, LaneKind::Request | LaneKind::Chunks) {
            self.fail_pending(reason, |_| true);
        }
    }

    /// Fails everything, now and from now on.
    pub(crate) fn close_and_fail_calls(&self) {
        lock_mutex(&self.state).closed = true;
        self.fail_pending("transport is shut down", |_| true);
    }

    fn fail_pending(&self, reason: &str, which: impl Fn(&PendingCall) -> bool) {
        let failed: Vec<PendingCall> = {
            let state = &mut *lock_mutex(&self.state);
            let failed: Vec<_> = state.pending.extract_if(.., |_, pending| which(pending)).collect();
            state.drop_orphaned_frames();
            failed.into_iter().map(|(_, pending)| pending).collect()
        };
        for pending in failed {
            let failure = LaneCallError { sent: pending.sent, timed_out: false, reason: reason.to_owned() };
            self.complete_call(pending, Err(failure));
        }
    }

    /// Removes a call or stream with its queued frames. `None` if it was answered or failed meanwhile; otherwise whether any
    /// of it was sent.
    fn cancel_call(&self, id: u64, end_of: Option<GroupId>) -> Option<bool> {
        let sent = {
            let state = &mut *lock_mutex(&self.state);
            let pending = state.pending.remove(&id)?;
            state.drop_frames_of(id);
            if let Some(group) = end_of.filter(|_| pending.sent && state.controls < CONTROLS_MAX) {
                state.push_control_frame(FrameKind::End, group, id);
            }
            pending.sent
        };
        self.lane_counters().in_flight.fetch_sub(1, Ordering::Relaxed);
        self.wake.notify_one();
        Some(sent)
    }

    /// Whether anything waits to be written.
    pub(crate) fn has_frames(&self) -> bool {
        !lock_mutex(&self.state).frames.is_empty()
    }

    /// Whether anything that was sent waits for an answer.
    pub(crate) fn is_awaiting_reply(&self) -> bool {
        lock_mutex(&self.state).pending.values().any(|pending| pending.sent)
    }

    fn timeout_failure(&self, sent: bool, after: Duration) -> LaneCallError {
        add_to_counter(&self.lane_counters().timeouts, 1);
        let cause = match (&lock_mutex(&self.state).unreachable, sent) {
            (Some(why), _) => why.clone(),
            (None, true) => "no answer".to_owned(),
            (None, false) => "no connection".to_owned(),
        };
        LaneCallError {
            sent,
            timed_out: true,
            reason: format!("{cause} within {} ms: {}", after.as_millis(), self.name),
        }
    }
}

impl LaneQueueState {
    fn push_control_frame(&mut self, kind: FrameKind, group: GroupId, id: u64) {
        let bytes = encode_frame(kind, group, id, 0, |_| ());
        self.bytes += bytes.len();
        self.controls += 1;
        self.frames.push_back(QueuedFrame { owner: 0, frame: OutgoingFrame::new(kind, bytes, None) });
    }

    /// Drops frames of `id`, which is no longer pending.
    fn drop_frames_of(&mut self, id: u64) {
        let bytes = &mut self.bytes;
        self.frames.retain(|queued| {
            let keep = queued.owner != id;
            *bytes -= if keep { 0 } else { queued.frame.len() };
            keep
        });
    }

    /// Drops all frames whose owner is no longer pending, and all control frames: they referred to a connection that is
    /// gone.
    fn drop_orphaned_frames(&mut self) {
        let pending = &self.pending;
        self.frames.retain(|queued| pending.contains_key(&queued.owner));
        self.bytes = self.frames.iter().map(|queued| queued.frame.len()).sum();
        self.controls = 0;
    }
}

/// A call in flight.
pub(crate) struct UnaryCallHandle {
    id: u64,
    queue: Arc<LaneCallQueue>,
    wait_for_reply: oneshot::Receiver<ReplyResult>,
}

impl UnaryCallHandle {
    /// Waits up to `timeout` for the reply.
    ///
    /// # Errors
    /// [`LaneCallError`], which says whether the call was sent.
    pub(crate) async fn wait_for_reply(mut self, timeout: Duration) -> ReplyResult {
        if let Ok(answer) = tokio::time::timeout(timeout, &mut self.wait_for_reply).await {
            // No call is dropped unanswered; if one is, it may have been executed.
            return answer.unwrap_or_else(|_| Err(self.queue.timeout_failure(true, timeout)));
        }
        match self.queue.cancel_call(self.id, None) {
            Some(sent) => Err(self.queue.timeout_failure(sent, timeout)),
            // It was answered in the last moment.
            None => self
                .wait_for_reply
                .try_recv()
                .unwrap_or_else(|_| Err(self.queue.timeout_failure(true, timeout))),
        }
    }
}

impl Drop for UnaryCallHandle {
    fn drop(&mut self) {
        self.queue.cancel_call(self.id, None);
    }
}

/// A stream in flight.
pub(crate) struct StreamCallHandle {
    id: u64,
    group: GroupId,
    queue: Arc<LaneCallQueue>,
    answers: mpsc::Receiver<ReplyResult>,
}

impl StreamCallHandle {
    /// Sends the next frame of the stream.
    ///
    /// # Errors
    /// [`LaneCallError`] if the stream is over or a bound is reached.
    pub(crate) fn send_frame(
        &self,
        kind: FrameKind,
        bytes: Bytes,
        hold: Option<CapacityPermit>,
    ) -> Result<(), LaneCallError> {
        self.queue.enqueue_stream_frame(self.id, OutgoingFrame::new(kind, bytes, hold))
    }

    /// The id that the stream's frames carry.
    pub(crate) fn id(&self) -> u64 {
        self.id
    }

    /// The next answer. Dropping the future loses none.
    pub(crate) async fn next_reply(&mut self) -> ReplyResult {
        let closed = || LaneCallError {
            sent: true,
            timed_out: false,
            reason: format!("stream is over: {}", self.queue.name),
        };
        self.answers.recv().await.unwrap_or_else(|| Err(closed()))
    }

    /// Aborts the stream for lack of progress, and returns the failure.
    pub(crate) fn abort_on_timeout(&self, after: Duration) -> LaneCallError {
        let sent = self.queue.cancel_call(self.id, Some(self.group)).unwrap_or(true);
        self.queue.timeout_failure(sent, after)
    }
}

impl Drop for StreamCallHandle {
    fn drop(&mut self) {
        self.queue.cancel_call(self.id, Some(self.group));
    }
}
