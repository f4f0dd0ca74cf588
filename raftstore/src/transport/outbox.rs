//! The replies that one connection still has to write.

use super::batch::{CapacityPermit, FrameBatch, OutgoingFrame};
use super::call::encode_rejection;
use super::frame::{FrameKind, encode_frame, encode_frame_head};
use super::inbound::CallRejection;
use crate::locks::lock_mutex;
use bytes::Bytes;
use proto::GroupId;
use std::collections::VecDeque;
use std::fmt::Display;
use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, Ordering};
use tokio::sync::Notify;

/// Replies waiting to be written. A reply holds the capacity that its request took, so the request budget bounds their
/// number. Frames that hold none are small: one pong, one end for each stream and transfer, a progress frame at each tick of
/// a transfer that is being stored, and rejections of calls, up to twice the calls that may be in progress.
#[derive(Default)]
pub(crate) struct ReplyOutbox {
    state: Mutex<OutboxState>,
    /// Notified when there is something to write.
    pub(super) wake: Notify,
    /// Frames ever handed to the writer.
    pub(super) taken: AtomicU64,
}

#[derive(Default)]
struct OutboxState {
    frames: VecDeque<OutgoingFrame>,
    pong: bool,
}

impl ReplyOutbox {
    pub(crate) fn push_reply_frame(
        &self,
        kind: FrameKind,
        group: GroupId,
        id: u64,
        hold: Option<CapacityPermit>,
        put: impl FnOnce(&mut Vec<u8>),
    ) {
        let bytes = encode_frame(kind, group, id, 64, put);
        lock_mutex(&self.state).frames.push_back(OutgoingFrame::new(kind, bytes, hold));
        self.wake.notify_one();
    }

    /// Queues the reply to a call, without copying `body`.
    pub(super) fn push_uncopied_reply(
        &self,
        group: GroupId,
        id: u64,
        hold: Option<CapacityPermit>,
        body: Bytes,
    ) {
        let kind = FrameKind::Reply;
        let bytes = encode_frame_head(kind, group, id, 0, |_| (), &body);
        lock_mutex(&self.state).frames.push_back(OutgoingFrame { kind, bytes, tail: body, hold });
        self.wake.notify_one();
    }

    /// The number of queued replies.
    pub(super) fn len(&self) -> usize {
        lock_mutex(&self.state).frames.len()
    }

    /// Queues a frame that reports a failure or the end of a stream.
    pub(crate) fn push_failure(
        &self,
        kind: FrameKind,
        group: GroupId,
        id: u64,
        hold: Option<CapacityPermit>,
        why: impl Display,
    ) {
        self.push_reply_frame(kind, group, id, hold, |into| {
            encode_rejection(into, &CallRejection::Unavailable(why.to_string()))
        });
    }

    /// Answers a ping.
    pub(super) fn queue_pong(&self) {
        lock_mutex(&self.state).pong = true;
        self.wake.notify_one();
    }

    /// Moves waiting frames into `batch`.
    pub(super) fn fill_batch(&self, batch: &mut FrameBatch) {
        let mut state = lock_mutex(&self.state);
        let mut taken = 0;
        if std::mem::take(&mut state.pong) {
            batch.push(OutgoingFrame::new(
                FrameKind::Pong,
                encode_frame(FrameKind::Pong, GroupId(0), 0, 0, |_| ()),
                None,
            ));
            taken += 1;
        }
        while !batch.is_full()
            && let Some(frame) = state.frames.pop_front()
        {
            batch.push(frame);
            taken += 1;
        }
        self.taken.fetch_add(taken, Ordering::Relaxed);
    }
}
