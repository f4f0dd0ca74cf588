//! The border to the network: one request out, one response or a failure back. The client relies on one thing
//! alone: a failure says truthfully whether the request may have reached the node.

use crate::Misfit;
use bytes::Bytes;
use futures_util::future::BoxFuture;
use futures_util::stream::BoxStream;
use proto::request;
use std::fmt;
use std::time::Duration;
use traces::Context as TraceContext;

/// The content type of batches, both ways.
pub const BATCH_CONTENT_TYPE: &str = "application/vnd.flotilla.batch";

/// The header that carries a request's id, 32 hexadecimal digits.
pub const REQUEST_ID_HEADER: &str = "flotilla-request-id";

/// What is sent to a node.
#[derive(Clone, Debug)]
pub struct Request<'a> {
    /// The node, as `host:port`.
    pub address: &'a str,
    /// The path, from its slash.
    pub path: &'a str,
    /// A batch to `POST`; `None` makes it a `GET`.
    pub body: Option<Bytes>,
    /// Goes into [`REQUEST_ID_HEADER`].
    pub request_id: u128,
    /// The time for everything, from connecting to the last byte of the response.
    pub timeout: Duration,
}

/// The header by which a node tells the version of the map that it knows.
pub const EPOCH_HEADER: &str = "flotilla-epoch";

/// The header by which a node tells how many of a batch's operations it sent on to the nodes that lead their
/// groups.
pub const FORWARDED_HEADER: &str = "flotilla-forwarded";

/// What a node sent back, whatever its status.
#[derive(Clone, Debug, Default)]
pub struct Response {
    /// The HTTP status.
    pub status: u16,
    /// The header `Retry-After`, where it was given in seconds.
    pub retry_after: Option<Duration>,
    /// What stands in [`EPOCH_HEADER`], where it was given.
    pub epoch: Option<u64>,
    /// What stands in [`FORWARDED_HEADER`]; 0 where it was not given.
    pub forwarded: u32,
    /// The whole body.
    pub body: Bytes,
}

/// Why there is no response.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum TransportError {
    /// No byte of the request reached the node: it was refused, or had no connection to travel on.
    #[error("not sent: {0}")]
    NotSent(String),
    /// No byte of it reached a node either: the address refuses connections.
    #[error("not sent: {0}")]
    Refused(String),
    /// Nor here: the node and this client do not encrypt alike, or the client does not trust the node.
    #[error("{0}")]
    Misfit(Misfit),
    /// It may have reached the node.
    #[error("no answer: {0}")]
    NoAnswer(String),
    /// The node answered more than the transport is willing to hold.
    #[error("answer is too large, at most {bytes_max} bytes are read")]
    TooLarge {
        /// The bound.
        bytes_max: usize,
    },
}

/// Carries requests: reqwest in the world, a simulated network in tests.
///
/// The returned future must tolerate being dropped, at any time; it is once [`Request::timeout`] has passed.
pub trait Transport: fmt::Debug + Send + Sync + 'static {
    /// Sends one request and waits for its response.
    fn send<'a>(&'a self, request: Request<'a>) -> BoxFuture<'a, Result<Response, TransportError>>;

    /// Sends a request that is a part of a trace, which goes into the headers [`TRACEPARENT`](traces::TRACEPARENT) and
    /// [`TRACESTATE`](traces::TRACESTATE). A transport that has no place for it sends the request alone.
    fn send_traced<'a>(
        &'a self,
        request: Request<'a>,
        _trace: TraceContext,
    ) -> BoxFuture<'a, Result<Response, TransportError>> {
        self.send(request)
    }

    /// Sends a long poll, and calls `on_keep_alive` whenever a piece of the response's body arrives. A transport that cannot
    /// tell sends a plain request; the client then probes the node while it waits.
    fn long_poll<'a>(
        &'a self,
        request: Request<'a>,
        _on_keep_alive: &'a (dyn Fn() + Sync),
    ) -> BoxFuture<'a, Result<Response, TransportError>> {
        self.send(request)
    }

    /// Asks the node at `address` for something that goes on as long as somebody listens: the status of its answer, and the pieces of
    /// the body as they arrive. A transport that has no such thing says so.
    fn listen<'a>(
        &'a self,
        address: &'a str,
        path: &'a str,
    ) -> BoxFuture<'a, Result<Listening, TransportError>> {
        let why = format!("this transport does not listen: {address}{path}");
        Box::pin(async move { Err(TransportError::NotSent(why)) })
    }
}

/// An answer that goes on: its status, and its pieces.
pub type Listening = (u16, BoxStream<'static, Result<Bytes, TransportError>>);

/// Carries requests to the node that the client is a part of, without HTTP. The client sends it all batches and transactions, and
/// tries it first for other operations; if the node cannot serve those, they go to other nodes by the [`Transport`].
pub trait LocalTransport: fmt::Debug + Send + Sync + 'static {
    /// The node's address, which is one of the client's seeds.
    fn address(&self) -> &str;

    /// Executes a request. During a long poll it calls `on_keep_alive` each second, as long as the node is up to date.
    fn send<'a>(
        &'a self,
        request: request::Request<'a>,
        on_keep_alive: &'a (dyn Fn() + Sync),
    ) -> BoxFuture<'a, Result<request::Reply, proto::Error>>;
}
