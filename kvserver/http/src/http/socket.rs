//! A connection's socket, with byte counters, activity tracking and a lingering close.
//!
//! Closing with unread bytes makes the kernel reset the connection, and the peer would lose the error response. So this side
//! first drains incoming bytes, for a bounded time.

use crate::http::activity::{ConnectionActivity, SocketDropNotifier};
use crate::http::state::HttpServerState;
use crate::http::traffic::HttpCounterKind;
use http_routes::ReadBufferShare;
use raftstore::Stream;
use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, ReadBuf};
use tokio::time::{Instant, Sleep, sleep_until, timeout};

/// How long a closing connection keeps draining its peer's bytes.
pub(crate) const LINGER_TIMEOUT: Duration = Duration::from_secs(1);

/// The most bytes that it drains.
const LINGER_BYTES_MAX: usize = 16 << 20;

/// The most bytes of later requests that are read during a stream. Beyond that, only a write detects a disconnect.
const AHEAD_BYTES_MAX: usize = 16 << 10;

/// How long a read stays queued for a client that may only have half-closed, as `nc` does.
const HALF_CLOSE_GRACE: Duration = Duration::from_secs(10);

/// See the [module](self).
pub(crate) struct ActivityTrackingSocket {
    pub(crate) stream: Box<dyn Stream>,
    server: Arc<HttpServerState>,
    activity: SocketDropNotifier,
    read_buffer: ReadBufferShare,
    /// What the client of a stream sent meanwhile: the beginning of its next request.
    ahead: Vec<u8>,
    /// Runs from a request's first wait in a queue until its response.
    half_close_grace: Option<Pin<Box<Sleep>>>,
    /// Set once this side has shut down and only drains incoming bytes.
    closing: Option<LingeringCloseState>,
}

struct LingeringCloseState {
    timer: Pin<Box<Sleep>>,
    read: usize,
}

impl ActivityTrackingSocket {
    pub(crate) fn new(
        stream: Box<dyn Stream>,
        server: Arc<HttpServerState>,
        activity: Arc<ConnectionActivity>,
    ) -> Self {
        let read_buffer = server.read_buffers.share();
        Self {
            stream,
            server,
            read_buffer,
            activity: SocketDropNotifier(activity),
            ahead: Vec::new(),
            half_close_grace: None,
            closing: None,
        }
    }

    /// Returns bytes that were read but not used; they are read again first.
    pub(crate) fn unread(&mut self, bytes: &[u8]) {
        self.ahead.splice(..0, bytes.iter().copied());
    }

    fn record_write(&self, written: usize, offered: usize) {
        self.server.traffic.increment_counter(HttpCounterKind::ByteSent, written);
        self.activity.record_socket_write(written, offered);
    }

    /// Calls `write`, which offers `offered` bytes, and records the result.
    fn poll_write_with(
        &mut self,
        cx: &mut Context<'_>,
        offered: usize,
        write: impl FnOnce(Pin<&mut Box<dyn Stream>>, &mut Context<'_>) -> Poll<io::Result<usize>>,
    ) -> Poll<io::Result<usize>> {
        if self.activity.is_upgraded() && self.activity.poll_write_cut_off(cx).is_ready() {
            return Poll::Ready(Err(io::ErrorKind::BrokenPipe.into()));
        }
        match write(Pin::new(&mut self.stream), cx) {
            Poll::Ready(Ok(written)) => {
                self.half_close_grace = None;
                self.record_write(written, offered);
                Poll::Ready(Ok(written))
            }
            Poll::Ready(Err(error)) => Poll::Ready(Err(error)),
            Poll::Pending => {
                self.activity.record_write_blocked();
                Poll::Pending
            }
        }
    }

    /// Fails if the client of a stream or a queued read has disconnected. hyper reads nothing until the response is complete. A
    /// half-close counts as a disconnect, because the two look alike until something is sent.
    fn check_disconnect(&mut self, cx: &mut Context<'_>) -> io::Result<()> {
        let mut scratch = [0; 1 << 10];
        while self.ahead.len() < AHEAD_BYTES_MAX {
            let mut into = ReadBuf::new(&mut scratch);
            if Pin::new(&mut self.stream).poll_read(cx, &mut into)?.is_pending() {
                break;
            }
            if into.filled().is_empty() {
                return Err(io::Error::new(io::ErrorKind::ConnectionAborted, "the client left its stream"));
            }
            self.ahead.extend_from_slice(into.filled());
        }
        Ok(())
    }

    /// Reads and discards until the peer also closes.
    fn poll_linger(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let timer = || Box::pin(sleep_until(Instant::now() + LINGER_TIMEOUT));
        let closing = self.closing.get_or_insert_with(|| LingeringCloseState { timer: timer(), read: 0 });
        let mut scratch = [0; 4 << 10];
        while closing.timer.as_mut().poll(cx).is_pending() && closing.read < LINGER_BYTES_MAX {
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

impl AsyncRead for ActivityTrackingSocket {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        into: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        if self.activity.is_upgraded() && self.activity.poll_read_cut_off(cx).is_ready() {
            return Poll::Ready(Ok(()));
        }
        let before = into.filled().len();
        if self.ahead.is_empty() {
            let Self { read_buffer, stream, .. } = &mut *self;
            ready!(read_buffer.poll_read(stream, cx, into))?;
        } else {
            let fits = self.ahead.len().min(into.remaining());
            into.put_slice(&self.ahead[..fits]);
            self.ahead.drain(..fits);
        }
        let read = into.filled().len() - before;
        self.server.traffic.increment_counter(HttpCounterKind::ByteReceived, read);
        if read > 0 {
            self.activity.record_read();
        }
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for ActivityTrackingSocket {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, from: &[u8]) -> Poll<io::Result<usize>> {
        self.poll_write_with(cx, from.len(), |stream, cx| stream.poll_write(cx, from))
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        from: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let offered = from.iter().map(|slice| slice.len()).sum();
        self.poll_write_with(cx, offered, |stream, cx| stream.poll_write_vectored(cx, from))
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        // hyper flushes the socket once it has written all that it holds.
        self.activity.record_flush();
        if self.activity.is_stream() && !self.activity.is_upgraded() {
            self.activity.resume_stream(cx);
            self.check_disconnect(cx)?;
        } else if self.activity.holder.is_queued() && !self.activity.is_upgraded() {
            let timer = || Box::pin(sleep_until(Instant::now() + HALF_CLOSE_GRACE));
            if self.half_close_grace.get_or_insert_with(timer).as_mut().poll(cx).is_ready() {
                self.check_disconnect(cx)?;
            }
        }
        Pin::new(&mut self.stream).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        if self.closing.is_none() {
            ready!(Pin::new(&mut self.stream).poll_shutdown(cx))?;
        }
        if self.activity.needs_lingering_close() { self.poll_linger(cx) } else { Poll::Ready(Ok(())) }
    }
}

/// Sends a last message, then drains incoming bytes so that the peer receives it.
pub(crate) async fn send_and_close(mut stream: Box<dyn Stream>, message: &[u8]) {
    let parting = async {
        stream.write_all(message).await?;
        stream.shutdown().await?;
        // On the heap, so that it does not enlarge every idle connection's future.
        let mut scratch = vec![0; 4 << 10];
        let mut read = 0;
        while read < LINGER_BYTES_MAX {
            match stream.read(&mut scratch).await? {
                0 => break,
                bytes => read += bytes,
            }
        }
        io::Result::Ok(())
    };
    match timeout(LINGER_TIMEOUT, parting).await {
        Ok(Ok(())) => {}
        Ok(Err(error)) => tracing::debug!("peer disconnected before the final response: {error}"),
        Err(_) => tracing::debug!("peer is still sending, closing"),
    }
}
