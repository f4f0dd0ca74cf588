//! The replies that one connection still has to write.

use super::batch::{Batch, Hold, Outgoing};
use super::call::put_refusal;
use super::frame::{Kind, encode};
use super::inbound::Refusal;
use crate::locks::lock;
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
pub(crate) struct Outbox {
    state: Mutex<Outgoings>,
    /// Notified when there is something to write.
    pub(super) wake: Notify,
    /// Frames ever handed to the writer.
    pub(super) taken: AtomicU64,
}

#[derive(Default)]
struct Outgoings {
    frames: VecDeque<Outgoing>,
    pong: bool,
}

impl Outbox {
    pub(crate) fn push(
        &self,
        kind: Kind,
        group: GroupId,
        id: u64,
        hold: Option<Hold>,
        put: impl FnOnce(&mut Vec<u8>),
    ) {
        let bytes = encode(kind, group, id, 64, put);
        lock(&self.state).frames.push_back(Outgoing { kind, bytes, hold });
        self.wake.notify_one();
    }

    /// How many answers wait.
    pub(super) fn len(&self) -> usize {
        lock(&self.state).frames.len()
    }

    /// Queues a frame that reports a failure or the end of a stream.
    pub(crate) fn fail(&self, kind: Kind, group: GroupId, id: u64, hold: Option<Hold>, why: impl Display) {
        self.push(kind, group, id, hold, |into| put_refusal(into, &Refusal::Unavailable(why.to_string())));
    }

    /// Answers a ping.
    pub(super) fn pong(&self) {
        lock(&self.state).pong = true;
        self.wake.notify_one();
    }

    /// Moves waiting frames into `batch`.
    pub(super) fn take(&self, batch: &mut Batch) {
        let mut state = lock(&self.state);
        let mut taken = 0;
        if std::mem::take(&mut state.pong) {
            batch.push(Outgoing {
                kind: Kind::Pong,
                bytes: encode(Kind::Pong, GroupId(0), 0, 0, |_| ()),
                hold: None,
            });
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
