//! Notices that a slow client reads. Linux reports a socket as writable only once a third of its send buffer is free, which can
//! be megabytes. A smaller buffer would deadlock clients that send a whole pipeline before they read.

use socket2::SockRef;
use std::io::{self, IoSlice};
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;
use tokio::time::{Sleep, sleep};

const RETRY_INTERVAL: Duration = Duration::from_secs(2);

/// A TCP stream that also retries a blocked write without being woken.
pub(super) struct RetryingStream {
    pub(super) stream: TcpStream,
    /// Set while writes are blocked. It stays elapsed while retries succeed.
    next_retry: Option<Pin<Box<Sleep>>>,
}

impl RetryingStream {
    pub(super) fn new(stream: TcpStream) -> Self {
        Self { stream, next_retry: None }
    }

    fn retry_if_blocked(
        &mut self,
        context: &mut Context<'_>,
        written: Poll<io::Result<usize>>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        if written.is_ready() {
            self.next_retry = None;
            return written;
        }
        loop {
            ready!(
                self.next_retry.get_or_insert_with(|| Box::pin(sleep(RETRY_INTERVAL))).as_mut().poll(context)
            );
            match SockRef::from(&self.stream).send_vectored(slices) {
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => self.next_retry = None,
                written => return Poll::Ready(written),
            }
        }
    }
}

impl AsyncRead for RetryingStream {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_read(context, buffer)
    }
}

impl AsyncWrite for RetryingStream {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        let written = Pin::new(&mut self.stream).poll_write(context, bytes);
        self.retry_if_blocked(context, written, &[IoSlice::new(bytes)])
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let written = Pin::new(&mut self.stream).poll_write_vectored(context, slices);
        self.retry_if_blocked(context, written, slices)
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(context)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio::net::TcpListener;
    use tokio::time::timeout;

    /// A write goes on once the client has read an eighth of what the kernel holds.
    #[tokio::test]
    async fn a_little_room_is_noticed() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let mut client = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
        // Otherwise reading enlarges the client's buffer, which then takes half of the server's.
        SockRef::from(&client).set_recv_buffer_size(1 << 16).unwrap();
        let (mut server, mut sent) = (RetryingStream::new(listener.accept().await.unwrap().0), 0);
        while let Ok(written) = timeout(RETRY_INTERVAL / 4, server.write(&[7; 1 << 16])).await {
            sent += written.unwrap();
        }
        client.read_exact(&mut vec![0; sent / 8]).await.unwrap();
        timeout(30 * RETRY_INTERVAL, server.write_all(b"more")).await.unwrap().unwrap();
    }
}
