//! Frames, which are a 32-bit length and that many bytes, and the memory that request frames may take.
//!
//! A frame's body is read only once its memory is reserved. Until then it stays in the socket, and TCP slows the client down.

use crate::oversized_produce::{FIELD_BYTES_MAX, FrameInput, read_trimmed};
use crate::request::{FrameError, RequestError};
use bytes::{BufMut, Bytes};
use service_host::{
    BudgetHolder, Failure, MemoryAccount, MemoryClass, OversizedMessageRecorder, RequestMemory, Reservation,
    TransferPace,
};
use std::io::{self, IoSlice};
use std::sync::Arc;
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, BufReader};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::timeout;

/// The size of one connection's unanswered requests. It exceeds the largest frame that settings allow.
const CONNECTION_BYTES_MAX: usize = 32 << 20;

/// A longer frame is not even trimmed. It is the default of Kafka's `socket.request.max.bytes`.
const CLAIMED_BYTES_MAX: usize = 100 << 20;

/// Each connection may hold one frame of this size outside the node's budget, so that producers cannot starve heartbeats. A
/// client that has not authenticated gets no more.
const SMALL_FRAME_BYTES_MAX: usize = 16 << 10;

/// What a request costs in memory besides its frame.
const REQUEST_OVERHEAD_BYTES: usize = 1 << 10;

/// The log copies a producer's batches once. Other requests grow more when they are decoded, until the decoder's limits apply.
const PRODUCE_KEY: [u8; 2] = [0, 0];
const DECODED_RATIO: usize = 16;
const DECODED_BYTES_MAX: usize = 32 << 20;

/// How long a client may take to fill what it has reserved.
const READ_TIMEOUT: Duration = Duration::from_secs(30);

/// A response that takes longer closes the connection, even if no other client needs its memory.
const WRITE_TIMEOUT: Duration = Duration::from_secs(60);

/// So does a request that makes no progress for this long. A response gets longer: some consumers read only while they poll.
const STALL_TIMEOUT: Duration = Duration::from_secs(10);

/// The node's memory for requests. Consumers' requests never take that of producers.
#[derive(Clone)]
pub(crate) struct RequestBudget {
    produce: MemoryAccount,
    other: MemoryAccount,
}

impl RequestBudget {
    pub(crate) fn new(memory: &RequestMemory) -> Self {
        Self {
            produce: memory.account("kafka produce requests", MemoryClass::Write),
            other: memory.account("kafka requests", MemoryClass::Read),
        }
    }
}

/// A request's bytes, without the length.
pub(super) struct Frame {
    pub(super) bytes: Bytes,
    /// Hold it for as long as the request takes memory.
    pub(super) memory: FrameMemory,
    /// Whether it is a Produce request with null in place of the batches that exceeded the limit.
    pub(super) is_trimmed: bool,
}

/// A frame's place in its connection's memory and, unless it has the slot for a small frame, in the node's.
pub(super) type FrameMemory = (OwnedSemaphorePermit, Option<Reservation>);

pub(super) struct FrameReader<R> {
    input: BufReader<R>,
    frame_bytes_max: usize,
    pub(super) oversized: OversizedMessageRecorder,
    node_budget: RequestBudget,
    holder: BudgetHolder,
    connection_budget: Arc<Semaphore>,
    small_frame_slot: Arc<Semaphore>,
}

impl<R: AsyncRead + Unpin> FrameReader<R> {
    pub(super) fn new(
        input: R,
        (node_budget, holder): (RequestBudget, BudgetHolder),
        frame_bytes_max: usize,
    ) -> Self {
        Self {
            input: BufReader::new(input),
            frame_bytes_max,
            oversized: OversizedMessageRecorder::default(),
            node_budget,
            holder,
            connection_budget: Arc::new(Semaphore::new(CONNECTION_BYTES_MAX)),
            small_frame_slot: Arc::new(Semaphore::new(1)),
        }
    }

    /// The next frame; `None` at the end of the input. The first bytes of HTTP and of TLS read as a length above any limit.
    pub(super) async fn read_frame(
        &mut self,
        is_authenticated: impl Fn() -> bool,
    ) -> Result<Option<Frame>, FrameError> {
        let claimed = match self.input.read_i32().await {
            Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => return Ok(None),
            claimed => claimed?,
        };
        let length = usize::try_from(claimed).ok().filter(|length| *length <= CLAIMED_BYTES_MAX);
        let (length, limit) = (length.ok_or(RequestError::ImplausibleLength(claimed))?, self.frame_bytes_max);
        let kept_bytes_max = length.min(PRODUCE_KEY.len() + FIELD_BYTES_MAX + limit);
        let (memory, key) =
            self.reserve(kept_bytes_max, is_authenticated).await.map_err(FrameError::NotAdmitted)?;
        let (is_trimmed, too_long) = (length > limit, RequestError::TooLong { length, limit });
        if is_trimmed {
            self.oversized.record();
        }
        if is_trimmed && key != Some(PRODUCE_KEY) {
            return Err(too_long.into());
        }
        let mut bytes = Vec::with_capacity(kept_bytes_max);
        bytes.extend(key.into_iter().flatten());
        let unread = length - bytes.len();
        self.holder.upload().restart();
        if is_trimmed {
            let read = timeout(READ_TIMEOUT, Box::pin(read_trimmed(self, &mut bytes, unread, limit))).await?;
            read.map_err(|error| match error {
                FrameError::Refused(_) => FrameError::Refused(too_long),
                error => error,
            })?;
        } else {
            timeout(READ_TIMEOUT, self.append_to(&mut bytes, unread)).await??;
        }
        Ok(Some(Frame { bytes: bytes.into(), memory, is_trimmed }))
    }

    /// Also returns the API's key, if it had to read that.
    async fn reserve(
        &mut self,
        length: usize,
        is_authenticated: impl Fn() -> bool,
    ) -> Result<(FrameMemory, Option<[u8; 2]>), Failure> {
        let is_small = length <= SMALL_FRAME_BYTES_MAX;
        if !is_authenticated() || length < PRODUCE_KEY.len() {
            // Once the slot is free, the previous frame has been handled, and it may have held the credentials.
            let slot = self.small_frame_slot.clone().acquire_owned().await?;
            if is_small {
                return Ok(((slot, None), None));
            }
            if !is_authenticated() {
                return Err(
                    format!("request is too long for a client that has not authenticated: {length}").into()
                );
            }
        }
        let cost = length + REQUEST_OVERHEAD_BYTES;
        let key = timeout(STALL_TIMEOUT, self.input.read_u16()).await??.to_be_bytes();
        let (account, bytes) = match key {
            PRODUCE_KEY => (&self.node_budget.produce, cost + length),
            _ => (&self.node_budget.other, cost + DECODED_BYTES_MAX.min(DECODED_RATIO * length)),
        };
        let (connection, holder) = (self.connection_budget.clone(), &self.holder);
        let budgeted = async {
            let own = connection.acquire_many_owned(u32::try_from(cost)?).await?;
            Ok((
                (own, Some(account.with_holder(holder).reserve_without_deadline(bytes..=bytes).await)),
                Some(key),
            ))
        };
        tokio::select! {
            biased;
            slot = self.small_frame_slot.clone().acquire_owned(), if is_small => Ok(((slot?, None), Some(key))),
            memory = budgeted => memory,
        }
    }
}

impl<R: AsyncRead + Unpin> FrameInput for FrameReader<R> {
    async fn append_to(&mut self, output: &mut Vec<u8>, count: usize) -> Result<(), FrameError> {
        let (end, pace) = (output.len() + count, self.holder.upload());
        while let missing @ 1.. = end - output.len() {
            let mut room = (&mut *output).limit(missing);
            if timeout(STALL_TIMEOUT, pace.measure(self.input.read_buf(&mut room))).await?? == 0 {
                return Err(io::Error::from(io::ErrorKind::UnexpectedEof).into());
            }
        }
        Ok(())
    }
}

/// Writes the concatenation of `batches`, which has `length` bytes, as one frame.
pub(super) async fn write_frame(
    output: &mut (impl AsyncWrite + Unpin),
    length: usize,
    batches: Box<dyn Iterator<Item = Vec<Bytes>> + Send>,
    pace: &TransferPace,
) -> Result<(), Failure> {
    pace.restart();
    let length = i32::try_from(length)?.to_be_bytes();
    let write = async {
        let mut prefix = Some(IoSlice::new(&length));
        for segments in batches {
            let mut slices = Vec::from_iter(prefix.take());
            slices.extend(
                segments.iter().filter(|segment| !segment.is_empty()).map(|segment| IoSlice::new(segment)),
            );
            let mut unwritten = &mut slices[..];
            while !unwritten.is_empty() {
                match output.write_vectored(unwritten).await? {
                    0 => return Err(io::ErrorKind::WriteZero.into()),
                    written => IoSlice::advance_slices(&mut unwritten, written),
                }
            }
        }
        output.flush().await
    };
    Ok(timeout(WRITE_TIMEOUT, write).await??)
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures_util::FutureExt;
    use std::io::Cursor;

    fn reader(budget: &RequestBudget, lengths: &[usize]) -> FrameReader<Cursor<Vec<u8>>> {
        let frame = |length: &usize| [&(*length as u32).to_be_bytes()[..], &vec![7; *length]].concat();
        let input = lengths.iter().map(frame).collect::<Vec<_>>().concat();
        FrameReader::new(Cursor::new(input), (budget.clone(), BudgetHolder::default()), 1 << 20)
    }

    /// While other connections hold the node's memory, a large frame waits and a small one does not.
    #[tokio::test]
    async fn only_large_frames_wait_for_memory() {
        let budget = RequestBudget::new(&RequestMemory::with_capacity(3_200_000));
        let held = reader(&budget, &[100_000]).read_frame(|| true).await.unwrap();
        let mut second = reader(&budget, &[100_000]);
        let mut waiting = Box::pin(second.read_frame(|| true));
        assert!((&mut waiting).now_or_never().is_none());
        assert_eq!(reader(&budget, &[100]).read_frame(|| true).await.unwrap().unwrap().bytes.len(), 100);
        drop(held);
        assert_eq!(waiting.await.unwrap().unwrap().bytes, vec![7; 100_000]);
    }

    /// A client without credentials cannot reserve any of the node's memory.
    #[tokio::test]
    async fn large_frames_need_authentication() {
        assert!(
            reader(&RequestBudget::new(&RequestMemory::default()), &[100_000])
                .read_frame(|| false)
                .await
                .is_err()
        );
    }

    /// A frame arrives whole through a socket that takes a few bytes at a time.
    #[tokio::test]
    async fn partial_writes_are_continued() {
        let (mut output, input) = tokio::io::duplex(3);
        let segments = ["abcd", "", "efg", ""].map(Bytes::from).to_vec();
        let mut reader = FrameReader::new(
            input,
            (RequestBudget::new(&RequestMemory::default()), BudgetHolder::default()),
            100,
        );
        let pace = TransferPace::default();
        let (written, read) = tokio::join!(
            write_frame(
                &mut output,
                segments.concat().len(),
                Box::new([segments, vec![Bytes::new()]].into_iter()),
                &pace
            ),
            reader.read_frame(|| true)
        );
        written.unwrap();
        assert_eq!(read.unwrap().unwrap().bytes, "abcdefg");
    }
}
