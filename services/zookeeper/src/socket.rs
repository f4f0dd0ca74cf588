//! A connection's frames, within the node's memory for requests.

mod lookahead;

use crate::statistics::ConnectionStatistics;
use access::{MemoryAccount, Reservation};
use bytes::{BufMut, Bytes, BytesMut};
use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use http_routes::UNCOUNTED_BYTES_MAX;
use service_host::{Connection, Failure};
use std::io;
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::time::{Instant, timeout_at};
use zookeeper_wire::{MalformedMessage, REQUEST_BYTES_MAX, Response, take_frame};

/// The longest frame of a client that has shown no token yet.
const ANONYMOUS_FRAME_BYTES_MAX: usize = 4 << 10;

/// The xid and the opcode.
const HEADER_BYTES: u32 = 8;

const PING_XID: i32 = -2;
const PING_FRAME: [u8; 12] = [0, 0, 0, 8, 0xff, 0xff, 0xff, 0xfe, 0, 0, 0, 11];

/// A read takes more while the client keeps it full, so that idle connections stay small and pipelines form large batches.
const READ_BYTES_MIN: usize = 512;
const READ_BYTES_MAX: usize = 64 << 10;

/// The step of a read that does not wait.
const READ_AHEAD_BYTES: usize = 2 << 10;

/// For so long after a client has closed its socket, its requests still run.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(5);

/// A write exists as received, as a command, and in a batch.
const REQUEST_COPIES: usize = 3;

pub(crate) struct FramedSocket<'a> {
    connection: Connection,
    input: BytesMut,
    output: BytesMut,
    /// The offsets in `output` at which a further TLS record begins. Each frame begins one, as in ZooKeeper: after a frame kazoo waits
    /// for its TCP socket, and so misses what OpenSSL has already decrypted.
    record_starts: Vec<usize>,
    read_bytes: usize,
    /// Covers the input, and the frames taken from it, until the next read.
    pub(crate) memory: Reservation,
    account: MemoryAccount,
    /// Nothing is sent after this: any frame would make the client believe in a session that may have ended.
    pub(crate) send_deadline: Option<Instant>,
    pub(crate) sent_at: Instant,
    /// When the client last showed life during a step: it sent bytes, or took so many that no buffer would for long.
    pub(crate) alive_at: Instant,
    /// When a read or a write showed that the client has closed its socket.
    gone_at: Option<Instant>,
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
            record_starts: Vec::new(),
            read_bytes: READ_BYTES_MIN,
            memory: account.empty(),
            account,
            send_deadline: None,
            sent_at: Instant::now(),
            alive_at: Instant::now(),
            gone_at: None,
            statistics,
        }
    }

    /// The next frame that has arrived whole. An error consumes nothing.
    pub(crate) fn take_frame(&mut self, is_admitted: bool) -> Result<Option<Bytes>, MalformedMessage> {
        let bytes_max = if is_admitted { self.request_bytes_max() } else { ANONYMOUS_FRAME_BYTES_MAX };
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

    /// The setting, as far as one reservation covers it. On the smallest node, that is 4 bytes less than the highest setting.
    fn request_bytes_max(&self) -> usize {
        let covered = (self.account.bytes_max() / REQUEST_COPIES).saturating_sub(size_of::<u32>());
        self.connection.message_bytes_max().min(covered.max(REQUEST_BYTES_MAX))
    }

    /// How long the next read may make the input. That stays the same throughout a large frame.
    fn next_input_bytes(&self) -> usize {
        match self.input.first_chunk().map(|length| u32::from_be_bytes(*length) as usize) {
            // An idle connection holds no reservation, so the first read of a burst is small.
            _ if self.input.is_empty() => self.read_bytes.min(UNCOUNTED_BYTES_MAX),
            Some(length) if length > UNCOUNTED_BYTES_MAX => {
                size_of::<u32>() + length.min(self.request_bytes_max()).max(READ_BYTES_MAX)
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

    /// Reads what has arrived, without waiting or reserving; false if there is no room for all of it.
    pub(crate) fn read_ahead(&mut self) -> io::Result<bool> {
        self.read_arrived(UNCOUNTED_BYTES_MAX)
    }

    /// Reads what has arrived behind frames of `taken_bytes`, with more memory if that is free. Returns the number of new bytes.
    pub(crate) fn read_burst(&mut self, taken_bytes: usize) -> io::Result<usize> {
        let (before, bytes) = (self.input.len(), REQUEST_COPIES * READ_BYTES_MAX);
        if !self.read_arrived(UNCOUNTED_BYTES_MAX.saturating_sub(taken_bytes))? {
            if self.memory.units() < bytes
                && let Some(memory) = self.account.reserve_without_deadline(bytes..=bytes).now_or_never()
            {
                self.memory = memory;
            }
            let covered = READ_BYTES_MAX.min(self.memory.units() / REQUEST_COPIES);
            self.read_arrived(covered.saturating_sub(taken_bytes))?;
        }
        Ok(self.input.len() - before)
    }

    /// False if it has stopped at `input_bytes_max`.
    fn read_arrived(&mut self, input_bytes_max: usize) -> io::Result<bool> {
        let mut buffer = [0; READ_AHEAD_BYTES];
        while self.input.len() < input_bytes_max {
            let room = READ_AHEAD_BYTES.min(input_bytes_max - self.input.len());
            let outcome = self.connection.read(&mut buffer[..room]).now_or_never();
            match outcome {
                None | Some(Ok(0)) => return Ok(true),
                Some(Ok(read)) => self.input.extend_from_slice(&buffer[..read]),
                Some(Err(error)) => return self.tolerate_disconnect(error).map(|()| true),
            }
            self.alive_at = Instant::now();
        }
        Ok(false)
    }

    /// Whether the client has closed its socket. Its remaining writes and its `closeSession` still run, without replies.
    pub(crate) fn is_client_gone(&self) -> bool {
        self.gone_at.is_some()
    }

    fn tolerate_disconnect(&mut self, error: io::Error) -> io::Result<()> {
        use io::ErrorKind::{BrokenPipe, ConnectionReset, UnexpectedEof};
        if !matches!(error.kind(), BrokenPipe | ConnectionReset | UnexpectedEof) {
            return Err(error);
        }
        self.gone_at.get_or_insert_with(Instant::now);
        Ok(())
    }

    pub(crate) fn has_frame(&self) -> bool {
        first_frame(&self.input).is_some()
    }

    /// Answers the pings of the input ahead of their turn; false if it has none. A zxid would overtake events, so they have none.
    pub(crate) async fn answer_pings(&mut self) -> io::Result<bool> {
        let pings = remove_pings(&mut self.input);
        for _ in 0..pings {
            self.statistics.count_received();
            self.send(|output| Response::encode(PING_XID, 0, &Ok(Response::Empty), output)).await?;
        }
        Ok(pings > 0)
    }

    /// Queues the frame that `encode` appends, and sends the queue if that is long.
    pub(crate) async fn send(&mut self, encode: impl FnOnce(&mut BytesMut)) -> io::Result<()> {
        self.begin_frame();
        encode(&mut self.output);
        if self.output.len() > UNCOUNTED_BYTES_MAX { self.flush().await } else { Ok(()) }
    }

    pub(crate) fn begin_frame(&mut self) {
        self.statistics.count_sent();
        if !self.output.is_empty() && self.connection.is_secure() {
            self.record_starts.push(self.output.len());
        }
    }

    /// Like [`send`](Self::send), for a part of a frame. [`begin_frame`](Self::begin_frame) precedes the first.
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
        let record_starts = std::mem::take(&mut self.record_starts);
        if let Some(gone_at) = self.gone_at {
            self.output.clear();
            if gone_at.elapsed() >= DRAIN_TIMEOUT {
                return Err(io::ErrorKind::BrokenPipe.into());
            }
        }
        if !self.output.is_empty() {
            let writing = async {
                let mut start = 0;
                for end in record_starts.into_iter().chain([self.output.len()]) {
                    self.connection.write_all(&self.output[start..end]).await?;
                    start = end;
                }
                self.connection.flush().await
            };
            let written = match self.send_deadline {
                Some(deadline) if deadline <= Instant::now() => return Err(io::ErrorKind::TimedOut.into()),
                Some(deadline) => timeout_at(deadline, writing).await?,
                None => writing.await,
            };
            written.or_else(|error| self.tolerate_disconnect(error))?;
            self.sent_at = Instant::now();
            if self.output.len() >= UNCOUNTED_BYTES_MAX {
                self.alive_at = self.sent_at;
            }
            self.output.clear();
        }
        if self.output.capacity() > 2 * UNCOUNTED_BYTES_MAX {
            self.output = BytesMut::new();
        }
        Ok(())
    }
}

/// With its length, if it is whole.
fn first_frame(input: &[u8]) -> Option<&[u8]> {
    input.get(..size_of::<u32>() + u32::from_be_bytes(*input.first_chunk()?) as usize)
}

/// Returns their number.
fn remove_pings(input: &mut BytesMut) -> usize {
    let (mut read, mut kept) = (0, 0);
    while let Some(frame) = first_frame(&input[read..]) {
        let length = frame.len();
        if frame != PING_FRAME {
            input.copy_within(read..read + length, kept);
            kept += length;
        }
        read += length;
    }
    input.copy_within(read.., kept);
    input.truncate(input.len() - (read - kept));
    (read - kept) / PING_FRAME.len()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Other frames stay, also one that contains a ping's bytes and one that is incomplete.
    #[test]
    fn only_pings_leave_the_input() {
        let other = [&[0, 0, 0, 12][..], &PING_FRAME].concat();
        let mut input =
            BytesMut::from(&[&PING_FRAME[..], &other, &PING_FRAME, &PING_FRAME[..9]].concat()[..]);
        assert_eq!(remove_pings(&mut input), 2);
        assert_eq!(input, [&other[..], &PING_FRAME[..9]].concat());
    }
}
