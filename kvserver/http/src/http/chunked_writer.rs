//! Writes the rest of a chunked response to its socket, without hyper.
//!
//! hyper keeps two 8 KiB buffers and its parser's state for as long as it has a connection, which is more than all else that
//! an idle watcher needs. This writer holds no buffer while the body has nothing to send. It relies on the head and all
//! earlier chunks having been written.

use crate::http::response_body::StreamingBody;
use crate::http::socket::ActivityTrackingSocket;
use bytes::{Buf, Bytes};
use std::collections::VecDeque;
use std::io::{self, IoSlice};
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use tokio::io::AsyncWrite;

/// The most chunks that are written together.
const CHUNKS_MAX: usize = 16;

/// A chunk is its size, its data and a line break.
const SLICES_MAX: usize = 3 * CHUNKS_MAX;

const LINE_BREAK: Bytes = Bytes::from_static(b"\r\n");
const LAST_CHUNK: Bytes = Bytes::from_static(b"0\r\n\r\n");

/// See the [module](self).
pub(crate) struct ChunkedBodyWriter {
    /// `None` once it has ended or failed.
    body: Option<StreamingBody>,
    /// The body's error. The response then gets no last chunk, so that it does not look complete.
    failure: Option<axum::Error>,
    /// None of them is empty. The data is not copied: it may hold a share of the limit on responses in memory.
    unsent: VecDeque<Bytes>,
}

impl ChunkedBodyWriter {
    pub(crate) fn new(body: StreamingBody) -> Self {
        Self { body: Some(body), failure: None, unsent: VecDeque::new() }
    }

    /// Ready once the whole response is flushed.
    ///
    /// # Errors
    /// The body or the socket failed, or the client left. The connection must then close.
    pub(crate) fn poll_send(
        &mut self,
        cx: &mut Context<'_>,
        socket: &mut ActivityTrackingSocket,
    ) -> Poll<io::Result<()>> {
        loop {
            ready!(self.poll_write_unsent(cx, socket))?;
            // Flushing an idle stream also detects that its client has left.
            let flushed = Pin::new(&mut *socket).poll_flush(cx)?;
            // Only the end waits for a flush of TLS's buffer: it takes a blocked write to start a slow client's deadline.
            if self.body.is_none() {
                ready!(flushed);
                return Poll::Ready(self.failure.take().map_or(Ok(()), |error| Err(io::Error::other(error))));
            }
            self.queue_ready_chunks(cx);
            if self.unsent.is_empty() && self.body.is_some() {
                self.unsent = VecDeque::new();
                return Poll::Pending;
            }
        }
    }

    fn queue_ready_chunks(&mut self, cx: &mut Context<'_>) {
        while self.unsent.len() < SLICES_MAX
            && let Some(body) = &mut self.body
            && let Poll::Ready(frame) = body.poll_next_frame(cx)
        {
            match frame {
                Some(Ok(frame)) => {
                    // An empty chunk would end the response. No trailers were announced.
                    let Some(data) = frame.into_data().ok().filter(|data| !data.is_empty()) else { continue };
                    self.unsent.extend([format!("{:X}\r\n", data.len()).into(), data, LINE_BREAK]);
                }
                Some(Err(error)) => (self.body, self.failure) = (None, Some(error)),
                None => {
                    self.body = None;
                    self.unsent.push_back(LAST_CHUNK);
                }
            }
        }
    }

    fn poll_write_unsent(
        &mut self,
        cx: &mut Context<'_>,
        socket: &mut ActivityTrackingSocket,
    ) -> Poll<io::Result<()>> {
        while !self.unsent.is_empty() {
            let mut slices = [IoSlice::new(&[]); SLICES_MAX];
            slices.iter_mut().zip(&self.unsent).for_each(|(slice, bytes)| *slice = IoSlice::new(bytes));
            let slices = &slices[..self.unsent.len().min(SLICES_MAX)];
            let mut written = ready!(Pin::new(&mut *socket).poll_write_vectored(cx, slices))?;
            if written == 0 {
                return Poll::Ready(Err(io::ErrorKind::WriteZero.into()));
            }
            while let Some(sent) = self.unsent.pop_front_if(|bytes| bytes.len() <= written) {
                written -= sent.len();
            }
            if let Some(first) = self.unsent.front_mut() {
                first.advance(written);
            }
        }
        Poll::Ready(Ok(()))
    }
}
