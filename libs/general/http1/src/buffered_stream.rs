//! A connection with a read buffer.

use bytes::{Buf, BufMut, Bytes, BytesMut};
use std::future::poll_fn;
use std::io;
use std::pin::pin;
use std::task::Poll;
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncReadExt};
use tokio::time::{Instant, timeout_at};

/// The capacity reserved for one read, in bytes.
const READ_BYTES: usize = 16 << 10;

/// The most bytes of a [bulk read](BufferedStream::try_read_bulk).
const BULK_READ_BYTES: usize = 64 << 10;

/// The timeout from a head's first byte to its last, so that a slow client cannot hold a connection forever.
pub const HEAD_TIME: Duration = Duration::from_secs(30);

/// A stream and its unconsumed input.
#[derive(Debug)]
pub struct BufferedStream<S> {
    /// The connection.
    pub stream: S,
    arrived: BytesMut,
}

impl<S: AsyncRead + Unpin> BufferedStream<S> {
    /// Wraps `stream` with an empty buffer.
    pub fn new(stream: S) -> Self {
        Self { stream, arrived: BytesMut::new() }
    }

    /// The buffered bytes that have not been [taken](Self::take).
    pub fn arrived(&self) -> &[u8] {
        &self.arrived
    }

    /// Consumes `count` bytes.
    pub fn take(&mut self, count: usize) {
        self.arrived.advance(count);
    }

    /// Removes the first `count` bytes that have arrived and returns them, without a copy.
    pub(crate) fn take_bytes(&mut self, count: usize) -> Bytes {
        // Even an empty share of the buffer would make the next read allocate a new one.
        if count == 0 { Bytes::new() } else { self.arrived.split_to(count).freeze() }
    }

    /// Reads more bytes; false at end of file.
    ///
    /// # Errors
    /// The connection's I/O error.
    pub async fn read(&mut self) -> io::Result<bool> {
        self.arrived.reserve(READ_BYTES);
        Ok(self.stream.read_buf(&mut self.arrived).await? > 0)
    }

    /// Reads up to `bytes_max` past the buffer, if that is empty and too small for them, and the connection has some now. A large body
    /// thus takes fewer system calls, and a connection that waits no more memory. The result pins at most twice its length.
    pub(crate) async fn try_read_bulk(&mut self, bytes_max: u64) -> io::Result<Option<Bytes>> {
        let room = usize::try_from(bytes_max).unwrap_or(usize::MAX).min(BULK_READ_BYTES);
        if room <= READ_BYTES || !self.arrived.is_empty() {
            return Ok(None);
        }
        let mut bulk = Vec::with_capacity(room).limit(room);
        let read =
            poll_fn(|context| Poll::Ready(pin!(self.stream.read_buf(&mut bulk)).poll(context))).await?;
        Ok(match read {
            Poll::Pending | Poll::Ready(0) => None,
            Poll::Ready(count) if 2 * count < room => Some(Bytes::copy_from_slice(bulk.get_ref())),
            Poll::Ready(_) => Some(bulk.into_inner().into()),
        })
    }

    /// Waits for more of a head: the rest of one that has begun must come within [`HEAD_TIME`] of `since`, which is set here.
    ///
    /// # Errors
    /// An I/O error, or a timeout.
    pub async fn read_head(&mut self, since: &mut Option<Instant>) -> io::Result<bool> {
        if self.arrived.is_empty() {
            *since = None;
            return self.read().await;
        }
        let until = *since.get_or_insert_with(Instant::now) + HEAD_TIME;
        timeout_at(until, self.read()).await.map_err(|_| io::ErrorKind::TimedOut)?
    }

    /// The connection and its buffered input.
    pub fn into_parts(self) -> (S, BytesMut) {
        (self.stream, self.arrived)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::io::{AsyncWriteExt, duplex};
    use tokio::time::sleep;

    /// A bulk read never waits, stops at its limit, and overtakes no buffered byte.
    #[tokio::test]
    async fn bulk_reads_take_what_is_there() {
        let (mut client, server) = duplex(1 << 20);
        let mut wire = BufferedStream::new(server);
        assert_eq!(wire.try_read_bulk(u64::MAX).await.unwrap(), None);
        let sent: Vec<u8> = (0..200_000_u32).map(|n| (n % 251) as u8).collect();
        client.write_all(&sent).await.unwrap();
        let mut received = Vec::new();
        for (bytes_max, length) in [(100, 0), (20_000, 20_000), (u64::MAX, BULK_READ_BYTES)] {
            let bulk = wire.try_read_bulk(bytes_max).await.unwrap().unwrap_or_default();
            assert_eq!(bulk.len(), length);
            received.extend(bulk);
        }
        assert!(wire.read().await.unwrap());
        assert_eq!(wire.try_read_bulk(u64::MAX).await.unwrap(), None);
        received.extend(wire.take_bytes(wire.arrived().len()));
        while let Some(bulk) = wire.try_read_bulk(u64::MAX).await.unwrap() {
            received.extend(bulk);
        }
        assert_eq!(received, sent);
    }

    /// The head timeout starts only with the head's first byte.
    #[tokio::test(start_paused = true)]
    async fn slow_heads_end() {
        let (mut client, server) = duplex(64);
        let mut wire = BufferedStream::new(server);
        let drip = async {
            sleep(10 * HEAD_TIME).await;
            loop {
                client.write_all(b"G").await.unwrap();
                sleep(HEAD_TIME / 4 + Duration::from_secs(1)).await;
            }
        };
        let read = async {
            let mut since = None;
            loop {
                if let Err(error) = wire.read_head(&mut since).await {
                    return (error.kind(), wire.arrived().len());
                }
            }
        };
        tokio::select! {
            () = drip => {}
            ended = read => assert_eq!(ended, (io::ErrorKind::TimedOut, 4)),
        }
    }
}
