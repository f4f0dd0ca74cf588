//! The sending side of a replication stream: requests are pipelined, and replies are matched in order.
//!
//! openraft does not bound what it has in flight, so this module does: a request is sent only when it fits the window that
//! all groups share towards the peer, the stream's own share of it, and the stream's request limit. The rest stays unread in
//! the log: at most one request is held back outside the window.
//!
//! Replies are awaited inside the returned stream and never before it is returned, because only there does openraft notice
//! that replication was cancelled.
//!
//! openraft purges nothing that a stream may still have to read, and streams do not end by themselves: a slow but responsive
//! follower would pin its leader's log for ever. So the stream of a follower that falls below the group's [`ReplicationLogFloor`] ends
//! with an error; openraft then purges, and continues with the snapshot.
//!
//! A request without entries, a **notice**, carries only the leader's commit index. It waits briefly for the next request,
//! which carries that too; see [`CommitNoticePacer`].

use super::batch::CapacityPermit;
use super::commit_notice::{CommitNoticePacer, PeerAppendCounter};
use super::config::TransportConfig;
use super::frame::{FrameKind, ReceivedFrame, encode_frame};
use super::message::{APPEND_OVERHEAD, AppendHeader, decode_append_reply, encode_append};
use super::progress::ProgressTimer;
use super::queue::{LaneCallQueue, ReplyResult, StreamCallHandle};
use super::rpc_error::{decode_failure_reason, rpc_error, rpc_rejected_error};
use super::snapshot_holds::SnapshotHolds;
use super::window::PeerAppendWindow;
use crate::codec::ENTRY_OVERHEAD;
use crate::runtime::poll_on_wake::PollOnWake;
use crate::types::{AppendEntriesRequest, Entry, Payload, StreamAppendResult, TypeConfig};
use bytes::Bytes;
use futures_util::future::BoxFuture;
use futures_util::{Stream, StreamExt};
use openraft::errors::{NetworkError, RPCError};
use proto::GroupId;
use std::collections::VecDeque;
use std::iter::Peekable;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::{Instant, Sleep};

pub(crate) type AppendItem = Result<StreamAppendResult, RPCError<TypeConfig>>;

/// A stream's dependencies other than its requests.
#[derive(Clone)]
pub(crate) struct AppendStreamContext {
    pub(crate) queue: Arc<LaneCallQueue>,
    pub(crate) group: GroupId,
    pub(crate) config: Arc<TransportConfig>,
    pub(crate) window: PeerAppendWindow,
    pub(crate) requests: PeerAppendCounter,
    pub(crate) floor: ReplicationLogFloor,
}

/// The index below which followers of one group are no longer served from this node's log.
#[derive(Clone, Debug, Default)]
pub(crate) struct ReplicationLogFloor {
    index: Arc<watch::Sender<u64>>,
    /// What the floor should not pass.
    pub(crate) snapshot_holds: SnapshotHolds,
}

impl ReplicationLogFloor {
    /// Closes the open streams to followers below `index`. Streams opened later are not rejected: openraft knows by then
    /// what was purged.
    pub(crate) fn raise_log_floor(&self, index: u64) {
        self.index.send_replace(index);
    }
}

/// Splits an outgoing request into frames of bounded size.
struct AppendRequestSplitter {
    head: AppendHeader,
    entries: Peekable<std::vec::IntoIter<Entry>>,
    /// Whether the first part is still to be sent: it goes even where there are no entries.
    first: bool,
}

impl AppendRequestSplitter {
    fn new(request: AppendEntriesRequest) -> Self {
        Self {
            head: AppendHeader::from_request(&request),
            entries: request.entries.into_iter().peekable(),
            first: true,
        }
    }

    /// The next part's head and entries: as many as stay within `bytes_max`, at least one.
    fn next(&mut self, bytes_max: usize) -> Option<(AppendHeader, Vec<Entry>, usize)> {
        if !std::mem::take(&mut self.first) && self.entries.peek().is_none() {
            return None;
        }
        let head = self.head.clone();
        let mut taken = Vec::new();
        let mut bytes = APPEND_OVERHEAD;
        while let Some(entry) =
            self.entries.next_if(|entry| taken.is_empty() || bytes + estimate_entry_bytes(entry) <= bytes_max)
        {
            bytes += estimate_entry_bytes(&entry);
            self.head.prev_log_id = Some(entry.log_id);
            taken.push(entry);
        }
        Some((head, taken, bytes))
    }
}

/// About the bytes of an entry; exact for data, which is all that is ever large.
fn estimate_entry_bytes(entry: &Entry) -> usize {
    ENTRY_OVERHEAD
        + match &entry.payload {
            Payload::Blank => 0,
            Payload::Normal(data) => data.0.len(),
            Payload::Membership(membership) => membership
                .nodes()
                .map(|(_, node)| 56 + node.address.peer.len() + node.address.http.len())
                .sum(),
        }
}

/// A frame that waits for capacity in the window.
struct PendingAppendFrame {
    bytes: Bytes,
    is_notice: bool,
    room: BoxFuture<'static, CapacityPermit>,
}

/// A request in flight.
struct InflightAppend {
    bytes: usize,
    /// When openraft created it.
    made: Instant,
    /// A notice has waited before it was sent, so its reply does not measure a round trip.
    is_notice: bool,
    /// Released when the reply arrives or the stream ends.
    _hold: CapacityPermit,
}

/// The state of one stream. Sequences count its frames from 0.
struct OutboundAppendStream<S> {
    appender: AppendStreamContext,
    call: StreamCallHandle,
    /// `None` once it has ended.
    input: Option<S>,
    parts: Option<AppendRequestSplitter>,
    /// When openraft created the request that is being split.
    made: Instant,
    /// A delayed notice that the next request may replace; while it is set there are no parts.
    waiting: Option<AppendEntriesRequest>,
    /// Fires when the notice's delay is over.
    waited: Pin<Box<Sleep>>,
    pacer: CommitNoticePacer,
    ready: Option<PendingAppendFrame>,
    in_flight: VecDeque<InflightAppend>,
    in_flight_bytes: usize,
    next_sequence: u64,
    next_answer: u64,
    floor_change: PollOnWake<'static, watch::Receiver<u64>>,
    /// The last index that the follower is known to have; `None` before the first request.
    matched: Option<u64>,
    progress: ProgressTimer,
}

/// Returns the replies to `input`'s requests. Ends after an unsuccessful reply, an error, or the input's end.
pub(crate) fn start_append_stream<'s, S>(
    appender: AppendStreamContext,
    input: S,
    timeout: Duration,
) -> Result<Pin<Box<dyn Stream<Item = AppendItem> + Send + 's>>, RPCError<TypeConfig>>
where
    S: Stream<Item = AppendEntriesRequest> + Send + Unpin + 'static,
{
    let call = appender.queue.open_stream(appender.group).map_err(|failure| rpc_error(&failure))?;
    let timeout = timeout.max(appender.config.progress_timeout());
    // Boxed, because each reply moves it.
    let state = Box::new(OutboundAppendStream {
        floor_change: wait_for_floor_change(appender.floor.index.subscribe()),
        matched: None,
        progress: ProgressTimer::new(appender.queue.clone(), timeout),
        pacer: CommitNoticePacer::new(appender.requests.clone()),
        appender,
        call,
        input: Some(input),
        parts: None,
        made: Instant::now(),
        waiting: None,
        waited: Box::pin(tokio::time::sleep(Duration::ZERO)),
        ready: None,
        in_flight: VecDeque::new(),
        in_flight_bytes: 0,
        next_sequence: 0,
        next_answer: 0,
    });
    let answers = futures_util::stream::unfold(Some(state), |state| async move {
        let mut state = state?;
        let item = state.next().await?;
        let goes_on = matches!(item, Ok(Ok(_)));
        Some((item, goes_on.then_some(state)))
    });
    Ok(Box::pin(answers))
}

impl<S: Stream<Item = AppendEntriesRequest> + Send + Unpin> OutboundAppendStream<S> {
    /// Sends as much as allowed until a reply arrives; `None` when everything is sent and answered.
    async fn next(&mut self) -> Option<AppendItem> {
        loop {
            if self.input.is_none() {
                self.flush_commit_notice();
            }
            if let Err(error) = self.prepare_next_frame() {
                return Some(Err(error));
            }
            let reads = self.input.is_some() && self.ready.is_none() && self.may_send();
            let due = !self.in_flight.is_empty();
            if self.input.is_none() && self.ready.is_none() && !due {
                return None;
            }
            tokio::select! {
                biased;
                answer = self.call.next_reply(), if due => return Some(self.handle_reply(answer)),
                hold = wait_for_window(&mut self.ready), if self.ready.is_some() => {
                    if let Err(error) = self.send_pending_frame(hold) {
                        return Some(Err(error));
                    }
                }
                request = next_request(&mut self.input), if reads => {
                    request.into_iter().for_each(|request| self.stage_outgoing_request(request));
                }
                () = &mut self.waited, if self.waiting.is_some() => self.flush_commit_notice(),
                floors = &mut self.floor_change => {
                    if let Some(end) = self.check_log_floor(floors) {
                        return Some(end);
                    }
                }
                waited = self.progress.wait_for_stall(), if due => {
                    return Some(Err(rpc_error(&self.call.abort_on_timeout(waited))));
                }
            }
        }
    }

    fn stage_outgoing_request(&mut self, request: AppendEntriesRequest) {
        self.matched.get_or_insert(request.prev_log_id.map_or(0, |prev| prev.index()));
        self.made = Instant::now();
        if !request.entries.is_empty() {
            self.pacer.record_request(self.made);
            self.waiting = None;
            self.parts = Some(AppendRequestSplitter::new(request));
        } else if self.waiting.replace(request).is_none() {
            self.waited.as_mut().reset(self.made + self.pacer.notice_delay());
        }
    }

    fn flush_commit_notice(&mut self) {
        if let Some(notice) = self.waiting.take() {
            self.parts = Some(AppendRequestSplitter::new(notice));
        }
    }

    /// The error that ends the stream if the log floor was raised above the follower's match index.
    fn check_log_floor(&mut self, mut floors: watch::Receiver<u64>) -> Option<AppendItem> {
        let floor = *floors.borrow_and_update();
        self.floor_change = wait_for_floor_change(floors);
        let matched = self.matched.filter(|&matched| matched < floor)?;
        let group = self.appender.group;
        tracing::info!(%group, matched, floor, "a follower is too slow for the log: the leader sends it a snapshot");
        Some(Err(rpc_rejected_error(format!(
            "the log is purged up to {floor}, the follower has it up to {matched}"
        ))))
    }

    fn may_send(&self) -> bool {
        self.in_flight.len() < self.appender.config.stream_requests_max
            && self.in_flight_bytes < self.appender.config.stream_window_bytes
    }

    /// Encodes the next part, if there is one and the stream has capacity for it. Sends it at once if no reply is due and
    /// the window has capacity too.
    fn prepare_next_frame(&mut self) -> Result<(), RPCError<TypeConfig>> {
        if self.ready.is_some() || !self.may_send() {
            return Ok(());
        }
        let config = &self.appender.config;
        let Some((head, entries, capacity)) =
            self.parts.as_mut().and_then(|parts| parts.next(config.append_bytes))
        else {
            self.parts = None;
            return Ok(());
        };
        let put = |into: &mut Vec<u8>| encode_append(into, self.next_sequence, &head, &entries);
        let bytes = encode_frame(FrameKind::Append, self.appender.group, self.call.id(), capacity, put);
        if bytes.len() > config.frame_bytes_max {
            let (group, size, max) = (self.appender.group, bytes.len(), config.frame_bytes_max);
            tracing::error!(%group, "an entry is too large for a frame: {size} bytes, at most {max}");
            return Err(rpc_rejected_error(format!(
                "entry is too large for a frame: {size} bytes, at most {max}"
            )));
        }
        if self.in_flight.is_empty()
            && let Some(hold) = self.appender.window.try_acquire_capacity(bytes.len())
        {
            self.send_frame(bytes, entries.is_empty(), hold)?;
            return self.prepare_next_frame();
        }
        let room = self.appender.window.acquire_capacity(bytes.len());
        self.ready = Some(PendingAppendFrame { bytes, is_notice: entries.is_empty(), room });
        self.allow_reserved_window();
        Ok(())
    }

    /// With nothing in flight, the next frame may use the window's reserved share.
    fn allow_reserved_window(&mut self) {
        if self.in_flight.is_empty()
            && let Some(PendingAppendFrame { bytes, is_notice, room }) = self.ready.take()
        {
            let room = self.appender.window.acquire_shared_or_reserved(bytes.len(), room);
            self.ready = Some(PendingAppendFrame { bytes, is_notice, room });
        }
    }

    fn send_pending_frame(&mut self, hold: CapacityPermit) -> Result<(), RPCError<TypeConfig>> {
        let Some(PendingAppendFrame { bytes, is_notice, .. }) = self.ready.take() else { return Ok(()) };
        self.send_frame(bytes, is_notice, hold)
    }

    fn send_frame(
        &mut self,
        bytes: Bytes,
        is_notice: bool,
        hold: CapacityPermit,
    ) -> Result<(), RPCError<TypeConfig>> {
        if self.in_flight.is_empty() {
            self.progress.restart(Instant::now());
        }
        let length = bytes.len();
        self.call
            .send_frame(FrameKind::Append, bytes, Some(hold.clone()))
            .map_err(|failure| rpc_error(&failure))?;
        self.in_flight.push_back(InflightAppend { bytes: length, made: self.made, is_notice, _hold: hold });
        self.in_flight_bytes += length;
        self.next_sequence += 1;
        Ok(())
    }

    fn handle_reply(&mut self, answer: ReplyResult) -> AppendItem {
        let frame = answer.map_err(|failure| rpc_error(&failure))?;
        let outcome = self.decode_reply(frame)?;
        if let Ok(Some(matched)) = &outcome {
            self.matched = self.matched.max(Some(matched.index()));
        }
        let now = Instant::now();
        self.progress.restart(now);
        if let Some(sent) = self.in_flight.pop_front() {
            if !sent.is_notice {
                self.pacer.record_round_trip(now - sent.made);
            }
            self.in_flight_bytes -= sent.bytes;
        }
        self.allow_reserved_window();
        self.next_answer += 1;
        Ok(outcome)
    }

    fn decode_reply(&self, ReceivedFrame { kind, payload, .. }: ReceivedFrame) -> AppendItem {
        if kind != FrameKind::Appended {
            return Err(rpc_rejected_error(decode_failure_reason(payload)));
        }
        let wrong = |why: String| RPCError::Network(NetworkError::from_string(why));
        let (sequence, outcome) = decode_append_reply(payload).map_err(|error| wrong(error.to_string()))?;
        if sequence != self.next_answer {
            return Err(wrong(format!("answer {sequence} came where {} was due", self.next_answer)));
        }
        Ok(outcome)
    }
}

/// Returns the receiver once it has a new floor.
fn wait_for_floor_change(mut floors: watch::Receiver<u64>) -> PollOnWake<'static, watch::Receiver<u64>> {
    PollOnWake::new(async move {
        floors.changed().await.expect("the stream's context holds the sender");
        floors
    })
}

async fn wait_for_window(ready: &mut Option<PendingAppendFrame>) -> CapacityPermit {
    match ready {
        Some(ready) => (&mut ready.room).await,
        None => std::future::pending().await,
    }
}

/// The next request; closes the input at its end.
async fn next_request<S>(input: &mut Option<S>) -> Option<AppendEntriesRequest>
where
    S: Stream<Item = AppendEntriesRequest> + Unpin,
{
    let request = match input {
        Some(stream) => stream.next().await,
        None => std::future::pending().await,
    };
    if request.is_none() {
        *input = None;
    }
    request
}
