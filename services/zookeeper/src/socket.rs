//! A connection's frames, within the node's memory for requests.

use crate::statistics::ConnectionStatistics;
use access::{MemoryAccount, Reservation};
use bytes::{BufMut, Bytes, BytesMut};
use futures_util::future::BoxFuture;
use http_routes::UNCOUNTED_BYTES_MAX;
use service_host::{Connection, Failure};
use std::io;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::time::{Instant, timeout_at};
use zookeeper_wire::{MalformedMessage, REQUEST_BYTES_MAX, take_frame};

/// The longest frame of a client that has shown no token yet.
const ANONYMOUS_FRAME_BYTES_MAX: usize = 4 << 10;

/// The xid and the opcode.
const HEADER_BYTES: u32 = 8;

/// A read takes more while the client keeps it full, so that idle connections stay small and pipelines form large batches.
const READ_BYTES_MIN: usize = 512;
const READ_BYTES_MAX: usize = 64 << 10;

/// A write exists as received, as a command, and in a batch.
const REQUEST_COPIES: usize = 3;

pub(crate) struct FramedSocket<'a> {
    connection: Connection,
    input: BytesMut,
    output: BytesMut,
    read_bytes: usize,
    /// Covers the input, and the frames taken from it, until the next read.
    pub(crate) memory: Reservation,
    account: MemoryAccount,
    /// Nothing is sent after this: any frame would make the client believe in a session that may have ended.
    pub(crate) send_deadline: Option<Instant>,
    pub(crate) statistics: &'a ConnectionStatistics,
}

impl<'a> FramedSocket<'a> {
    pub(crate) fn new(
        connection: Connection,
        account: &MemoryAccount,
        statistics: &'a ConnectionStatistics,
    ) -> Self {
        let account = account.with_holder(connection.holder());
        Self {
            connection,
            input: BytesMut::new(),
            output: BytesMut::new(),
            read_bytes: READ_BYTES_MIN,
            memory: account.empty(),
            account,
            send_deadline: None,
            statistics,
        }
    }

    /// The next frame that has arrived whole. An error consumes nothing.
    pub(crate) fn take_frame(&mut self, is_admitted: bool) -> Result<Option<Bytes>, MalformedMessage> {
        let bytes_max = if is_admitted {
            self.connection.message_bytes_max().min(REQUEST_BYTES_MAX)
        } else {
            ANONYMOUS_FRAME_BYTES_MAX
        };
        if self.input.first_chunk().is_some_and(|length| u32::from_be_bytes(*length) < HEADER_BYTES) {
            return Err(MalformedMessage);
        }
        let frame = take_frame(&mut self.input, bytes_max).inspect_err(|_| {
            if is_admitted {
                self.connection.record_oversized_message();
            }
        })?;
        if frame.is_some() {
            self.statistics.count_received();
        }
        Ok(frame)
    }

    /// Releases the memory of answered requests. If the next read needs more, this returns the wait for a new [`memory`](Self::memory).
    /// It holds none meanwhile, so connections with half a frame never wait for each other.
    pub(crate) fn fit_memory(&mut self) -> Option<BoxFuture<'static, Reservation>> {
        let size = self.next_input_bytes();
        let bytes = if size > UNCOUNTED_BYTES_MAX { REQUEST_COPIES * size } else { 0 };
        if self.memory.units() > 0 && (bytes == 0 || bytes > self.memory.units()) {
            self.input = BytesMut::from(&self.input[..]);
            self.memory.shrink_to(0);
        }
        if bytes <= self.memory.units() {
            return None;
        }
        let account = self.account.clone();
        Some(Box::pin(async move { account.reserve_without_deadline(bytes..=bytes).await }))
    }

    /// How long the next read may make the input. That stays the same throughout a large frame.
    fn next_input_bytes(&self) -> usize {
        match self.input.first_chunk().map(|length| u32::from_be_bytes(*length) as usize) {
            // An idle connection holds no reservation, so the first read of a burst is small.
            _ if self.input.is_empty() => self.read_bytes.min(UNCOUNTED_BYTES_MAX),
            Some(length) if length > UNCOUNTED_BYTES_MAX => {
                size_of::<u32>() + length.clamp(READ_BYTES_MAX, REQUEST_BYTES_MAX)
            }
            _ => self.input.len() + self.read_bytes,
        }
    }

    /// Reads more, as far as its memory covers that; false at the end. Cancel-safe.
    pub(crate) async fn fill(&mut self) -> Result<bool, Failure> {
        let (holder, is_within_frame) = (self.connection.holder().clone(), !self.input.is_empty());
        let covered = UNCOUNTED_BYTES_MAX.max(self.memory.units() / REQUEST_COPIES);
        let size = self.next_input_bytes();
        let room = size.clamp(UNCOUNTED_BYTES_MAX, covered).saturating_sub(self.input.len()).max(1);
        self.input.reserve(room.min(size.saturating_sub(self.input.len())));
        let mut input = (&mut self.input).limit(room);
        let reading = self.connection.read_buf(&mut input);
        let read = if is_within_frame {
            holder.upload().measure(reading).await?
        } else {
            reading.await.inspect(|_| holder.upload().restart())?
        };
        self.read_bytes = (2 * read).clamp(READ_BYTES_MIN, READ_BYTES_MAX);
        Ok(read > 0)
    }

    /// Queues the frame that `encode` appends, and sends the queue if that is long.
    pub(crate) async fn send(&mut self, encode: impl FnOnce(&mut BytesMut)) -> io::Result<()> {
        encode(&mut self.output);
        self.statistics.count_sent();
        if self.output.len() > UNCOUNTED_BYTES_MAX { self.flush().await } else { Ok(()) }
    }

    /// The same for a part of a frame, which the caller counts.
    pub(crate) async fn send_part(&mut self, part: &[u8]) -> io::Result<()> {
        for piece in part.chunks(UNCOUNTED_BYTES_MAX) {
            self.output.extend_from_slice(piece);
            if self.output.len() >= UNCOUNTED_BYTES_MAX {
                self.flush().await?;
            }
        }
        Ok(())
    }

    pub(crate) async fn flush(&mut self) -> io::Result<()> {
        if !self.output.is_empty() {
            let writing = async {
                self.connection.write_all(&self.output).await?;
                self.connection.flush().await
            };
            match self.send_deadline {
                Some(deadline) if deadline <= Instant::now() => return Err(io::ErrorKind::TimedOut.into()),
                Some(deadline) => timeout_at(deadline, writing).await??,
                None => writing.await?,
            }
            self.output.clear();
        }
        if self.output.capacity() > 2 * UNCOUNTED_BYTES_MAX {
            self.output = BytesMut::new();
        }
        Ok(())
    }
}
