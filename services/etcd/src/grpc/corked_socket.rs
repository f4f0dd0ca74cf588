//! Joins what `h2` writes during one poll into one write to the socket.
//!
//! `h2` flushes after each `DATA` frame of 256 bytes or more. Without this, each such response of a turn would cost a system call,
//! a TCP segment and a TLS record.

use bytes::{Buf, BytesMut};
use parking_lot::Mutex;
use std::io::{self, IoSlice};
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

/// One TLS record. No budget counts these bytes. A full frame is longer, so a large response is not copied.
const HELD_BYTES_MAX: usize = 16 << 10;

/// A socket whose writer cannot flush it. `h2` gets a reference, and [`flush_after`](Self::flush_after) must follow each of its polls.
pub(super) struct CorkedSocket<S>(Mutex<CorkState<S>>);

struct CorkState<S> {
    socket: S,
    /// Has no capacity while it is empty, so an idle connection costs nothing.
    held: BytesMut,
    is_flush_requested: bool,
}

impl<S: AsyncWrite + Unpin> CorkedSocket<S> {
    pub(super) fn new(socket: S) -> Self {
        Self(Mutex::new(CorkState { socket, held: BytesMut::new(), is_flush_requested: false }))
    }

    /// Performs the flush that the writer has requested, and returns the result of its `poll`. A full socket wakes the task once
    /// it has room, and the next call goes on.
    pub(super) fn flush_after<T>(&self, poll: Poll<T>, context: &mut Context<'_>) -> Poll<io::Result<T>> {
        match self.0.lock().poll_requested_flush(context) {
            Poll::Ready(Err(error)) => Poll::Ready(Err(error)),
            Poll::Ready(Ok(())) | Poll::Pending => poll.map(Ok),
        }
    }
}

impl<S: AsyncWrite + Unpin> CorkState<S> {
    fn poll_write_held(&mut self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        while !self.held.is_empty() {
            match ready!(Pin::new(&mut self.socket).poll_write(context, &self.held))? {
                0 => return Poll::Ready(Err(io::ErrorKind::WriteZero.into())),
                written if written < self.held.len() => self.held.advance(written),
                _ => self.held = BytesMut::new(),
            }
        }
        Poll::Ready(Ok(()))
    }

    fn poll_requested_flush(&mut self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        if self.is_flush_requested {
            ready!(self.poll_write_held(context))?;
            ready!(Pin::new(&mut self.socket).poll_flush(context))?;
            self.is_flush_requested = false;
        }
        Poll::Ready(Ok(()))
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for &CorkedSocket<S> {
    fn poll_read(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0.lock().socket).poll_read(context, buffer)
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for &CorkedSocket<S> {
    fn poll_write(self: Pin<&mut Self>, context: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        self.poll_write_vectored(context, &[IoSlice::new(bytes)])
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let (state, length) = (&mut *self.0.lock(), slices.iter().map(|slice| slice.len()).sum());
        if state.held.len() + length > HELD_BYTES_MAX {
            ready!(state.poll_write_held(context))?;
        }
        if length > HELD_BYTES_MAX {
            return Pin::new(&mut state.socket).poll_write_vectored(context, slices);
        }
        state.held.reserve(length);
        slices.iter().for_each(|slice| state.held.extend_from_slice(slice));
        Poll::Ready(Ok(length))
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.0.lock().is_flush_requested = true;
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        let state = &mut *self.0.lock();
        state.is_flush_requested |= !state.held.is_empty();
        ready!(state.poll_requested_flush(context))?;
        Pin::new(&mut state.socket).poll_shutdown(context)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures_util::FutureExt;
    use std::future::{pending, poll_fn};
    use std::pin::pin;
    use tokio::io::{AsyncReadExt, AsyncWriteExt, DuplexStream, duplex};

    async fn drive<T>(socket: &CorkedSocket<DuplexStream>, writer: impl Future<Output = T>) -> io::Result<T> {
        let mut writer = pin!(writer);
        poll_fn(|context| socket.flush_after(writer.poll_unpin(context), context)).await
    }

    async fn send(mut socket: &CorkedSocket<DuplexStream>, bytes: &[u8]) {
        socket.write_all(bytes).await.unwrap();
        socket.flush().await.unwrap();
    }

    /// Nothing leaves before the writer's poll ends, however often it flushes. Then all does, or the socket's error is returned.
    #[tokio::test]
    async fn writes_of_one_poll_leave_together() {
        let (near, mut far) = duplex(1 << 20);
        let (socket, mut received) = (CorkedSocket::new(near), [0; 1_000]);
        let writer = async {
            for _ in 0..3 {
                send(&socket, &[7; 300]).await;
                assert!(far.read_u8().now_or_never().is_none());
            }
        };
        drive(&socket, writer).await.unwrap();
        assert_eq!(far.read(&mut received).await.unwrap(), 900);
        assert_eq!(socket.0.lock().held.capacity(), 0);
        drop(far);
        assert_eq!(drive(&socket, send(&socket, b"x")).await.unwrap_err().kind(), io::ErrorKind::BrokenPipe);
    }

    /// A slow reader gets small and large writes in order, whether the writer then idles or closes, and what is held stays bounded.
    #[tokio::test(start_paused = true)]
    async fn a_full_socket_loses_nothing() {
        let lengths = [1, 9_000, 9_000, HELD_BYTES_MAX, 5, HELD_BYTES_MAX + 1, 3 * HELD_BYTES_MAX, 700];
        let pieces = Vec::from_iter(lengths.into_iter().zip(0..).map(|(length, byte)| vec![byte; length]));
        for closes in [false, true] {
            let (near, mut far) = duplex(100);
            let (socket, sent) = (CorkedSocket::new(near), pieces.clone());
            common::task::spawn(async move {
                let writer = async {
                    for piece in sent {
                        send(&socket, &piece).await;
                        assert!(socket.0.lock().held.len() <= HELD_BYTES_MAX);
                    }
                    if closes { (&socket).shutdown().await.unwrap() } else { pending().await }
                };
                drive(&socket, writer).await.unwrap();
            });
            let mut received = vec![0; lengths.iter().sum()];
            test_support::in_time(far.read_exact(&mut received)).await.unwrap();
            assert!(received == pieces.concat());
        }
    }
}
