//! A connection's socket, with byte counters, activity tracking and a lingering close.
//!
//! Closing with unread bytes makes the kernel reset the connection, and the peer would lose the error response. So this side
//! first drains incoming bytes, for a bounded time.

use crate::http::activity::{Activity, OfSocket};
use crate::http::state::ServerState;
use crate::http::traffic::Event;
use raftstore::Stream;
use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, ReadBuf};
use tokio::time::{Instant, Sleep, sleep_until, timeout};

/// How long a closing connection goes on reading what its peer still sends.
pub(crate) const PARTING_TIMEOUT: Duration = Duration::from_secs(1);

/// How much of it is read at most, in bytes.
const PARTING_BYTES_MAX: usize = 16 << 20;

/// See the [module](self).
pub(crate) struct Socket {
    pub(crate) stream: Box<dyn Stream>,
    server: Arc<ServerState>,
    activity: OfSocket,
    /// What the client of a stream sent meanwhile: the beginning of its next request.
    ahead: Vec<u8>,
    /// Set once this side has shut down and only reads what still comes.
    closing: Option<Closing>,
}

struct Closing {
    timer: Pin<Box<Sleep>>,
    read: usize,
}

impl Socket {
    pub(crate) fn new(stream: Box<dyn Stream>, server: Arc<ServerState>, activity: Arc<Activity>) -> Self {
        Self { stream, server, activity: OfSocket(activity), ahead: Vec::new(), closing: None }
    }

    fn wrote(&self, written: usize, offered: usize) {
        self.server.traffic.count(Event::ByteSent, written);
        self.activity.wrote(written, offered);
    }

    /// Calls `write`, which offers `offered` bytes, and records the result.
    fn offer(
        &mut self,
        cx: &mut Context<'_>,
        offered: usize,
        write: impl FnOnce(Pin<&mut Box<dyn Stream>>, &mut Context<'_>) -> Poll<io::Result<usize>>,
    ) -> Poll<io::Result<usize>> {
        if self.activity.is_switched() && self.activity.poll_write_cut_off(cx).is_ready() {
            return Poll::Ready(Err(io::ErrorKind::BrokenPipe.into()));
        }
        match write(Pin::new(&mut self.stream), cx) {
            Poll::Ready(Ok(written)) => {
                self.wrote(written, offered);
                Poll::Ready(Ok(written))
            }
            Poll::Ready(Err(error)) => Poll::Ready(Err(error)),
            Poll::Pending => {
                self.activity.blocked();
                Poll::Pending
            }
        }
    }

    /// Fails if a stream's client has disconnected. hyper does not check: it reads nothing until the response is complete. A
    /// half-close counts as a disconnect, because the two look alike until something is sent.
    fn look_ahead(&mut self, cx: &mut Context<'_>) -> io::Result<()> {
        let mut scratch = [0; 1 << 10];
        let mut into = ReadBuf::new(&mut scratch);
        if self.ahead.is_empty() && Pin::new(&mut self.stream).poll_read(cx, &mut into)?.is_ready() {
            if into.filled().is_empty() {
                return Err(io::Error::new(io::ErrorKind::ConnectionAborted, "the client left its stream"));
            }
            self.ahead.extend_from_slice(into.filled());
        }
        Ok(())
    }

    /// Reads and discards until the peer also closes.
    fn poll_part(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let timer = || Box::pin(sleep_until(Instant::now() + PARTING_TIMEOUT));
        let closing = self.closing.get_or_insert_with(|| Closing { timer: timer(), read: 0 });
        let mut scratch = [0; 4 << 10];
        while closing.timer.as_mut().poll(cx).is_pending() && closing.read < PARTING_BYTES_MAX {
            let mut into = ReadBuf::new(&mut scratch);
            ready!(Pin::new(&mut self.stream).poll_read(cx, &mut into))?;
            match into.filled().len() {
                0 => break,
                read => closing.read += read,
            }
        }
        Poll::Ready(Ok(()))
    }
}

impl AsyncRead for Socket {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        into: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        if self.activity.is_switched() && self.activity.poll_read_cut_off(cx).is_ready() {
            return Poll::Ready(Ok(()));
        }
        let before = into.filled().len();
        if self.ahead.is_empty() {
            ready!(Pin::new(&mut self.stream).poll_read(cx, into))?;
        } else {
            let fits = self.ahead.len().min(into.remaining());
            into.put_slice(&self.ahead[..fits]);
            self.ahead.drain(..fits);
        }
        let read = into.filled().len() - before;
        self.server.traffic.count(Event::ByteReceived, read);
        if read > 0 {
            self.activity.read();
        }
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for Socket {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, from: &[u8]) -> Poll<io::Result<usize>> {
        self.offer(cx, from.len(), |stream, cx| stream.poll_write(cx, from))
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        from: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let offered = from.iter().map(|slice| slice.len()).sum();
        self.offer(cx, offered, |stream, cx| stream.poll_write_vectored(cx, from))
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        // hyper flushes the socket once it has written all that it holds.
        self.activity.sent();
        if self.activity.is_stream() && !self.activity.is_switched() {
            self.look_ahead(cx)?;
        }
        Pin::new(&mut self.stream).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        if self.closing.is_none() {
            ready!(Pin::new(&mut self.stream).poll_shutdown(cx))?;
        }
        if self.activity.is_parting() { self.poll_part(cx) } else { Poll::Ready(Ok(())) }
    }
}

/// Sends a last message, then drains incoming bytes so that the peer receives it.
pub(crate) async fn part(mut stream: Box<dyn Stream>, message: &[u8]) {
    let parting = async {
        stream.write_all(message).await?;
        stream.shutdown().await?;
        // On the heap, so that it does not enlarge every idle connection's future.
        let mut scratch = vec![0; 4 << 10];
        let mut read = 0;
        while read < PARTING_BYTES_MAX {
            match stream.read(&mut scratch).await? {
                0 => break,
                bytes => read += bytes,
            }
        }
        io::Result::Ok(())
    };
    match timeout(PARTING_TIMEOUT, parting).await {
        Ok(Ok(())) => {}
        Ok(Err(error)) => tracing::debug!("peer disconnected before the final response: {error}"),
        Err(_) => tracing::debug!("peer is still sending, closing"),
    }
}
