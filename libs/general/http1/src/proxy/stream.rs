//! The parts in which bodies pass through a proxy, and the two ends between which they pass.
//!
//! HTTP/1 and HTTP/2 each implement these traits, so one code path serves every pair of a client's and an upstream's protocol.

use crate::head::{Framing, Response};
use bytes::Bytes;
use http::HeaderMap;
use std::io;
use std::task::{Context, Poll};

/// Data of a body, without framing.
#[derive(Debug, Default)]
pub struct BodyPart {
    /// May be empty.
    pub data: Bytes,
    /// Whether the body ends with this part.
    pub is_last: bool,
    /// Only the last part has any.
    pub trailers: Option<HeaderMap>,
}

/// The receiving end of a body. The proxy does not call it again after the last part.
pub trait BodySource: Send {
    /// The part that has arrived already, which may be empty.
    fn take_buffered(&mut self) -> io::Result<BodyPart>;

    /// Waits for the next part. Dropping the future loses nothing.
    fn next(&mut self) -> impl Future<Output = io::Result<BodyPart>> + Send;
}

/// The sending end of a message. A sink that is dropped before the last part never makes the message look complete, unless
/// only the connection's end delimits it.
pub trait BodySink: Send {
    /// Sends `part` at once, after the head if that is still unsent. Waits while the peer takes no more.
    fn send(&mut self, part: BodyPart) -> impl Future<Output = io::Result<()>> + Send;
}

/// Sends responses to a client.
pub trait Responder: BodySink {
    /// Sets the head that the next [`BodySink::send`] writes, in place of an unsent one. An interim head takes an empty part.
    fn stage_head(&mut self, response: &Response<'_, '_>) -> io::Result<()>;

    /// Ready once the client has cancelled the request. An HTTP/1 client cannot: after it has shut down its sending side it may
    /// still read, so only a failed write shows that it is gone.
    fn poll_cancelled(&mut self, _context: &mut Context<'_>) -> Poll<io::Error> {
        Poll::Pending
    }

    /// Sends the proxy's own 100, to a client that waits for one.
    fn send_continue(&mut self) -> impl Future<Output = io::Result<()>> + Send {
        async {
            let (headers, framing) = (&[][..], Framing::Empty);
            self.stage_head(&Response {
                status: 100,
                reason: "Continue",
                headers,
                framing,
                keeps_alive: true,
            })?;
            self.send(BodyPart::default()).await
        }
    }
}
