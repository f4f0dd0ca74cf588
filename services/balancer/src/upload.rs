//! The body of an HTTP/1 request on its way to an HTTP/2 backend.
//!
//! The backend sees the body end only after the client's last byte; in every other case the stream is reset. Nothing is read from
//! the client until the backend has the request, so a request that could not be sent is still whole for the next backend.

use crate::senders::Body;
use bytes::Bytes;
use futures_util::{StreamExt, stream};
use http_body_util::{BodyExt, StreamBody};
use hyper::body::Frame;
use service_http1::Wire;
use std::io;
use tokio::io::AsyncRead;
use tokio::sync::{mpsc, oneshot};

/// The most pieces of a body that wait for the backend.
const PIECES_MAX: usize = 4;

/// The client's end of a body.
pub(crate) struct Upload {
    /// `None` marks the end.
    pieces: mpsc::Sender<Option<Bytes>>,
    started: oneshot::Receiver<()>,
}

impl Upload {
    /// Returns the upload and the body to send, which begins with `first`.
    pub(crate) fn new(first: Bytes) -> (Self, Body) {
        let (pieces, receiver) = mpsc::channel::<Option<Bytes>>(PIECES_MAX);
        let (start, started) = oneshot::channel();
        let first = stream::once(async move {
            start.send(()).map_err(|()| "the client's body is incomplete")?;
            Ok(Frame::data(first))
        });
        let rest = stream::try_unfold(receiver, async |mut receiver| match receiver.recv().await {
            Some(piece) => Ok(piece.map(|data| (Frame::data(data), receiver))),
            None => Err("the client's body is incomplete".into()),
        });
        (Self { pieces, started }, StreamBody::new(first.chain(rest)).boxed_unsync())
    }

    /// Reads the rest of `body` from the client. Ends early if the backend takes no more of it.
    pub(crate) async fn run<S: AsyncRead + Unpin>(
        self,
        client: &mut Wire<S>,
        body: &mut service_http1::Body,
    ) -> io::Result<()> {
        if self.started.await.is_err() {
            return Ok(());
        }
        while let Ok(slot) = self.pieces.reserve().await {
            if body.is_done() {
                slot.send(None);
                break;
            }
            if client.arrived().is_empty() && !client.read().await? {
                return Err(io::ErrorKind::UnexpectedEof.into());
            }
            let mut data = Vec::new();
            let count = body.take_data(client.arrived(), &mut data).map_err(io::Error::other)?;
            client.take(count);
            if !data.is_empty() {
                slot.send(Some(data.into()));
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use service_http1::Framing;

    /// The backend receives a complete body whole, and an error in place of the end of a truncated or broken one.
    #[tokio::test]
    async fn only_a_complete_body_ends() {
        for (wire, expected) in
            [("2\r\nbc\r\n0\r\n\r\n", Some(&b"abc"[..])), ("2\r\nbc\r\n", None), ("2\r\nbc\r\nx\r\n", None)]
        {
            let (upload, sent) = Upload::new(Bytes::from_static(b"a"));
            let (mut client, mut body) =
                (Wire::new(wire.as_bytes()), service_http1::Body::new(Framing::Chunked));
            let (read, received) = tokio::join!(upload.run(&mut client, &mut body), sent.collect());
            assert_eq!(read.is_ok(), expected.is_some(), "{wire:?}");
            assert_eq!(received.ok().map(|body| body.to_bytes()).as_deref(), expected, "{wire:?}");
        }
    }

    /// A request that never reached a backend has consumed nothing of the client's body.
    #[tokio::test]
    async fn an_unsent_request_keeps_its_body() {
        let (upload, sent) = Upload::new(Bytes::new());
        let (mut client, mut body) = (Wire::new(&b"abc"[..]), service_http1::Body::new(Framing::Length(3)));
        let refused = async {
            tokio::task::yield_now().await;
            drop(sent);
        };
        tokio::join!(upload.run(&mut client, &mut body), refused).0.unwrap();
        assert_eq!((client.stream, body), (&b"abc"[..], service_http1::Body::new(Framing::Length(3))));
    }
}
