//! The parts in which bodies pass through the balancer, and the two ends between which they pass.
//!
//! HTTP/1 and HTTP/2 each implement these traits, so one code path serves every pair of a client's and a backend's protocol.

use axum::http::HeaderMap;
use bytes::Bytes;
use service_http1::Response;
use std::io;
use std::task::{Context, Poll};

/// Data of a body, without framing.
#[derive(Debug, Default)]
pub(crate) struct BodyPart {
    pub(crate) data: Bytes,
    pub(crate) is_last: bool,
    /// Only the last part has any.
    pub(crate) trailers: Option<HeaderMap>,
}

/// The receiving end of a body. It is not asked again after the last part.
pub(crate) trait Source: Send {
    /// The part that has arrived already, which may be empty.
    fn buffered(&mut self) -> io::Result<BodyPart>;

    /// Waits for the next part. Dropping the future loses nothing.
    fn next(&mut self) -> impl Future<Output = io::Result<BodyPart>> + Send;
}

/// The sending end of a message. A sink that is dropped before the last part never makes the message look complete, unless
/// only the connection's end delimits it.
pub(crate) trait Sink: Send {
    /// Sends `part` at once, after the head if that is still unsent. Waits while the peer takes no more.
    fn send(&mut self, part: BodyPart) -> impl Future<Output = io::Result<()>> + Send;
}

/// The way back to a client.
pub(crate) trait Responder: Sink {
    /// Sets the head that the next [`Sink::send`] writes, in place of an unsent one. An interim head takes an empty part.
    fn stage(&mut self, response: &Response<'_, '_>) -> io::Result<()>;

    /// Ready once the client has cancelled the request.
    fn poll_cancelled(&mut self, context: &mut Context<'_>) -> Poll<io::Error>;
}

/// An error for bytes that break the protocol.
pub(crate) fn malformed(why: impl Into<Box<dyn std::error::Error + Send + Sync>>) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, why)
}
