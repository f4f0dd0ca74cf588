//! Batches queued frames into one write. There is no timer: whatever is queued when the writer is free is sent together, so
//! a lone frame is sent at once and many cost one system call.

use super::frame::FrameKind;
use super::stats::{LaneCounters, add_to_counter};
use bytes::{Buf, Bytes, BytesMut};
use common::batching::YIELDS_MAX;
use std::collections::VecDeque;
use std::io::{self, IoSlice};
use std::sync::Arc;
use tokio::io::{AsyncWrite, AsyncWriteExt};
use tokio::sync::{Notify, OwnedSemaphorePermit};

/// Frames below this are copied next to each other; larger ones are written from where they are.
const COPIED_BYTES_MAX: usize = 4 << 10;

/// The fewest appends that make a burst: more than one group has in flight.
const BURST_APPENDS_MIN: u64 = 3;

/// Capacity in a bounded budget, released when the last holder drops it.
pub(crate) type CapacityPermit = Arc<OwnedSemaphorePermit>;

/// A frame waiting to be sent.
pub(crate) struct OutgoingFrame {
    pub(crate) kind: FrameKind,
    pub(crate) bytes: Bytes,
    /// The rest of the frame, where its sender avoids copying a large body.
    pub(crate) tail: Bytes,
    /// Kept until the bytes are written.
    pub(crate) hold: Option<CapacityPermit>,
}

impl OutgoingFrame {
    /// A frame that is whole in `bytes`.
    pub(crate) fn new(kind: FrameKind, bytes: Bytes, hold: Option<CapacityPermit>) -> Self {
        Self { kind, bytes, tail: Bytes::new(), hold }
    }

    pub(crate) fn len(&self) -> usize {
        self.bytes.len() + self.tail.len()
    }
}

/// Frames that are sent in one write.
pub(crate) struct FrameBatch {
    /// In order; ends with what `small` collects.
    segments: VecDeque<Bytes>,
    small: BytesMut,
    holds: Vec<CapacityPermit>,
    bytes: usize,
    frames: u64,
    /// The appends and their replies among the frames.
    appends: u64,
    bytes_max: usize,
}

impl FrameBatch {
    pub(crate) fn new(bytes_max: usize) -> Self {
        Self {
            segments: VecDeque::new(),
            small: BytesMut::new(),
            holds: Vec::new(),
            bytes: 0,
            frames: 0,
            appends: 0,
            bytes_max,
        }
    }

    /// Whether nothing more should join. A first frame always fits.
    pub(crate) fn is_full(&self) -> bool {
        self.bytes >= self.bytes_max
    }

    pub(crate) fn push(&mut self, frame: OutgoingFrame) {
        self.bytes += frame.len();
        self.frames += 1;
        self.appends += u64::from(matches!(frame.kind, FrameKind::Append | FrameKind::Appended));
        self.holds.extend(frame.hold);
        self.push_segment(frame.bytes);
        if !frame.tail.is_empty() {
            self.push_segment(frame.tail);
        }
    }

    /// Releases the capacity of a batch that was written. Only a small one keeps its buffers for the next, so that an idle
    /// connection holds little memory.
    fn reset(&mut self) {
        if self.bytes < COPIED_BYTES_MAX {
            self.holds.clear();
            (self.bytes, self.frames, self.appends) = (0, 0, 0);
        } else {
            *self = Self::new(self.bytes_max);
        }
    }

    fn push_segment(&mut self, bytes: Bytes) {
        if bytes.len() < COPIED_BYTES_MAX {
            self.small.extend_from_slice(&bytes);
        } else {
            self.end_small_segment();
            self.segments.push_back(bytes);
        }
    }

    fn end_small_segment(&mut self) {
        if !self.small.is_empty() {
            self.segments.push_back(self.small.split().freeze());
        }
    }
}

impl Buf for FrameBatch {
    fn remaining(&self) -> usize {
        self.segments.iter().map(Bytes::len).sum()
    }

    fn chunk(&self) -> &[u8] {
        self.segments.front().map_or(&[], |segment| segment)
    }

    fn chunks_vectored<'a>(&'a self, into: &mut [IoSlice<'a>]) -> usize {
        let count = into.len().min(self.segments.len());
        for (slice, segment) in into.iter_mut().zip(&self.segments) {
            *slice = IoSlice::new(segment);
        }
        count
    }

    fn advance(&mut self, mut by: usize) {
        while by > 0 {
            let segment = self.segments.front_mut().expect("a writer never advances past what it was given");
            let taken = by.min(segment.len());
            segment.advance(taken);
            by -= taken;
            if segment.is_empty() {
                self.segments.pop_front();
            }
        }
    }
}

/// Writes the batches that `take` fills until the connection fails; `wake` signals queued frames.
pub(crate) async fn write_batches<W>(
    writer: &mut W,
    wake: &Notify,
    counters: &LaneCounters,
    bytes_max: usize,
    mut take: impl FnMut(&mut FrameBatch),
) -> io::Error
where
    W: AsyncWrite + Unpin,
{
    let mut batch = FrameBatch::new(bytes_max);
    loop {
        take(&mut batch);
        if batch.frames == 0 {
            wake.notified().await;
            // Yield so that other tasks that are about to send join this write rather than the next.
            tokio::task::yield_now().await;
            continue;
        }
        gather_appends(&mut batch, &mut take).await;
        batch.end_small_segment();
        let (frames, bytes) = (batch.frames, batch.bytes as u64);
        if let Err(error) = write_and_flush(writer, &mut batch).await {
            return error;
        }
        batch.reset();
        add_to_counter(&counters.frames_sent, frames);
        add_to_counter(&counters.bytes_sent, bytes);
        add_to_counter(&counters.writes, 1);
    }
}

/// Lets a burst of appends, or of their replies, grow for as long as it does. A client's batch reaches many groups at once, but
/// one yield lets only some of them run, and each further write costs the follower another sync.
async fn gather_appends(batch: &mut FrameBatch, take: &mut impl FnMut(&mut FrameBatch)) {
    let mut before = BURST_APPENDS_MIN - 1;
    for _ in 0..YIELDS_MAX {
        if batch.appends <= before || batch.is_full() {
            return;
        }
        before = batch.appends;
        tokio::task::yield_now().await;
        take(batch);
    }
}

async fn write_and_flush<W: AsyncWrite + Unpin>(writer: &mut W, batch: &mut FrameBatch) -> io::Result<()> {
    writer.write_all_buf(batch).await?;
    writer.flush().await
}

#[cfg(test)]
mod tests {
    use super::*;

    fn frame(bytes: Vec<u8>) -> OutgoingFrame {
        OutgoingFrame::new(FrameKind::Reply, Bytes::from(bytes), None)
    }

    /// Small and large frames leave in the order in which they came, whatever the writer takes at a time.
    #[tokio::test]
    async fn order_is_kept() {
        let frames = [vec![1; 10], vec![2; 20], vec![3; 5_000], vec![4; 7], vec![5; 4_096], vec![6; 1]];
        let mut batch = FrameBatch::new(usize::MAX);
        frames.iter().for_each(|bytes| batch.push(frame(bytes.clone())));
        batch.end_small_segment();
        assert_eq!(batch.segments.len(), 5, "neighbours below the bound are one segment");
        let (mut near, mut far) = tokio::io::duplex(100);
        let written = async {
            write_and_flush(&mut near, &mut batch).await.unwrap();
            drop(near);
        };
        let mut read = Vec::new();
        let (_, count) = tokio::join!(written, tokio::io::AsyncReadExt::read_to_end(&mut far, &mut read));
        assert_eq!(count.unwrap(), frames.concat().len());
        assert_eq!(read, frames.concat());
    }

    /// Appends that keep coming join a burst's write; a lone append leaves without them.
    #[tokio::test]
    async fn a_burst_of_appends_is_gathered() {
        let append = || OutgoingFrame::new(FrameKind::Append, Bytes::from_static(b"entry"), None);
        for (first, coming, gathered) in [(1, 4, 1), (3, 4, 7), (3, 100, 3 + YIELDS_MAX as u64)] {
            let mut batch = FrameBatch::new(usize::MAX);
            (0..first).for_each(|_| batch.push(append()));
            let mut coming = std::iter::repeat_with(append).take(coming);
            let mut take = |batch: &mut FrameBatch| coming.next().into_iter().for_each(|one| batch.push(one));
            gather_appends(&mut batch, &mut take).await;
            assert_eq!(batch.frames, gathered);
        }
    }

    /// A batch takes what comes until it holds its bound, and its first frame whatever the size.
    #[test]
    fn a_batch_is_bounded() {
        let mut batch = FrameBatch::new(100);
        assert!(!batch.is_full());
        batch.push(frame(vec![0; 60]));
        assert!(!batch.is_full());
        batch.push(frame(vec![0; 60]));
        assert!(batch.is_full());
    }
}
