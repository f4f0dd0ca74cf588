//! The receiving side of one append stream: requests go to the replica in order, and its replies come back in order.
//!
//! After an unsuccessful reply the stream ends here; requests that its sender had already sent are dropped.

use super::batch::CapacityPermit;
use super::config::STREAM_REQUESTS_MAX;
use super::frame::FrameKind;
use super::inbound::RaftMessageHandler;
use super::message::encode_append_reply;
use super::outbox::ReplyOutbox;
use crate::codec::DecodeError;
use crate::locks::lock_mutex;
use crate::types::AppendEntriesRequest;
use common::task::SpawnBoxed;
use futures_util::StreamExt;
use proto::GroupId;
use std::collections::VecDeque;
use std::sync::{Arc, Mutex};
use tokio::sync::mpsc::{self, error::TrySendError};
use tokio::task::{AbortHandle, JoinSet};

/// A stream whose task runs.
pub(crate) struct InboundAppendStreamHandle {
    /// The sequence that the next request must have.
    next: u64,
    requests: mpsc::Sender<(AppendEntriesRequest, CapacityPermit)>,
    task: AbortHandle,
}

/// Starts the task of a stream; it returns `id` when the stream is over.
pub(crate) fn spawn_append_stream(
    tasks: &mut JoinSet<u64>,
    replica: Arc<dyn RaftMessageHandler>,
    group: GroupId,
    id: u64,
    outbox: Arc<ReplyOutbox>,
) -> InboundAppendStreamHandle {
    let (requests, receiver) = mpsc::channel(STREAM_REQUESTS_MAX);
    let task = tasks.spawn_boxed(serve_append_stream(replica, group, id, receiver, outbox));
    InboundAppendStreamHandle { next: 0, requests, task }
}

impl InboundAppendStreamHandle {
    /// Forwards a request to the replica; returns `Some` with the reason if the stream has ended instead.
    pub(crate) fn forward_to_replica(
        &mut self,
        sequence: u64,
        request: AppendEntriesRequest,
        hold: CapacityPermit,
    ) -> Result<Option<&'static str>, DecodeError> {
        if sequence != self.next {
            return Err(DecodeError { what: "append", why: "out of the stream's order" });
        }
        self.next += 1;
        match self.requests.try_send((request, hold)) {
            Ok(()) => Ok(None),
            // If the task already sent its own end, the sender has left the stream and drops this one.
            Err(TrySendError::Closed(_)) => Ok(Some("the stream is over")),
            Err(TrySendError::Full(_)) => Ok(Some("too many requests are in flight")),
        }
    }

    /// Aborts the remaining work: the sender has left.
    pub(crate) fn abort_stream(self) {
        self.task.abort();
    }
}

/// State shared by both directions of a stream.
#[derive(Default)]
struct InboundStreamState {
    /// The capacity that unanswered requests hold, oldest first.
    holds: VecDeque<CapacityPermit>,
    /// Whether the sender has ended the stream.
    ended: bool,
}

async fn serve_append_stream(
    replica: Arc<dyn RaftMessageHandler>,
    group: GroupId,
    id: u64,
    requests: mpsc::Receiver<(AppendEntriesRequest, CapacityPermit)>,
    outbox: Arc<ReplyOutbox>,
) -> u64 {
    let progress = Arc::new(Mutex::new(InboundStreamState::default()));
    let shared = progress.clone();
    let input = futures_util::stream::unfold((requests, shared), |(mut requests, shared)| async move {
        let next = requests.recv().await;
        let mut progress = lock_mutex(&shared);
        let Some((request, hold)) = next else {
            progress.ended = true;
            return None;
        };
        progress.holds.push_back(hold);
        drop(progress);
        Some((request, (requests, shared)))
    });
    let mut outcomes = replica.handle_append_stream(input.boxed());
    let mut sequence = 0;
    while let Some(outcome) = outcomes.next().await {
        let hold = lock_mutex(&progress).holds.pop_front();
        match outcome {
            Ok(outcome) => {
                outbox.push_reply_frame(FrameKind::Appended, group, id, hold, |into| {
                    encode_append_reply(into, sequence, &outcome)
                });
                if outcome.is_err() {
                    return id;
                }
            }
            Err(stopped) => {
                outbox.push_failure(FrameKind::End, group, id, hold, stopped);
                return id;
            }
        }
        sequence += 1;
    }
    if !lock_mutex(&progress).ended {
        outbox.push_failure(FrameKind::End, group, id, None, "the replica ended the stream");
    }
    id
}
