//! Why an exchange failed, and whether its request may be sent again.

use std::io;

/// Which side of an exchange failed.
#[derive(Debug)]
pub enum ExchangeError {
    /// The client is gone, too slow (`TimedOut`), or sent a malformed request (`InvalidData`).
    Client(io::Error),
    /// The upstream failed.
    Upstream(io::Error, RequestDeliveryState),
}

impl ExchangeError {
    /// A failure of an upstream that may have started the request.
    pub fn maybe_delivered(cause: io::Error) -> Self {
        Self::Upstream(cause, RequestDeliveryState::MayHaveStarted)
    }

    /// A failure of an upstream that certainly has not started the request.
    pub fn not_started(cause: io::Error) -> Self {
        Self::Upstream(cause, RequestDeliveryState::NotStarted)
    }
}

/// What the proxy knows about a request that the upstream did not answer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RequestDeliveryState {
    /// No byte of it was written, or an HTTP/2 upstream declared that it had not processed it.
    NotStarted,
    /// It is safe, and the upstream reset the connection before any byte of a response. A kernel does that when a socket is
    /// closed with the request unread. A server can also force a reset after reading, so other requests never get this verdict.
    Discarded,
    /// It must not be sent again.
    MayHaveStarted,
}

/// An error for bytes that break the protocol.
pub fn protocol_error(cause: impl Into<Box<dyn std::error::Error + Send + Sync>>) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, cause)
}
