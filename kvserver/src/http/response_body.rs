//! What handlers return, and the body that hyper sends.

use crate::http::activity::ConnectionActivity;
use crate::http::json;
use crate::http::keep_alive::KeepAliveLongPoll;
use crate::http::permit::OwnedCapacityPermit;
use crate::http::response::{Response, with_content_type};
use access::{Caller, StreamPermit};
use axum::body::Body;
use bytes::Bytes;
use http_body_util::Full;
use hyper::body::{Body as HttpBody, Frame, SizeHint};
use hyper::header::{CONTENT_TYPE, HeaderValue};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

/// The content type of server-sent events.
pub(crate) const EVENTS_TYPE: &str = "text/event-stream";

/// The body that hyper sends.
pub(crate) enum ResponseBody {
    /// In memory; handlers bound its size through their requests to the service.
    Whole(Full<Bytes>),
    /// Has a known length, and counts against the response memory limit.
    Sized { body: Body, _share: Option<OwnedCapacityPermit> },
    /// Produced incrementally.
    Stream(StreamingBody),
}

/// What a handler returns.
pub(crate) trait HandlerOutput: Send + 'static {
    /// The response for hyper. Called once nothing can refuse the request any more.
    fn into_response(self, connection: &Arc<ConnectionActivity>) -> hyper::Response<ResponseBody>;
}

impl HandlerOutput for Response {
    fn into_response(self, _: &Arc<ConnectionActivity>) -> hyper::Response<ResponseBody> {
        self.map(ResponseBody::Whole)
    }
}

/// The response of a handler that may keep its connection, with the permit that it holds meanwhile.
pub(crate) enum ResponseWithPermit {
    /// The handler did not stream after all.
    Sized(axum::response::Response, Option<OwnedCapacityPermit>),
    Stream(axum::response::Response, StreamPermit),
    /// JSON behind keep-alives.
    LongPoll(KeepAliveLongPoll, StreamPermit),
    /// A switch to another protocol, which lasts while the caller's token is valid.
    Upgrade(axum::response::Response, StreamPermit, Caller),
}

impl HandlerOutput for ResponseWithPermit {
    fn into_response(self, connection: &Arc<ConnectionActivity>) -> hyper::Response<ResponseBody> {
        let (mut response, permit) = match self {
            Self::Sized(response, _share) => {
                return response.map(|body| ResponseBody::Sized { body, _share });
            }
            Self::Upgrade(response, permit, caller) => {
                connection.mark_upgraded(permit, caller);
                return response.map(|body| ResponseBody::Sized { body, _share: None });
            }
            Self::Stream(response, permit) => (response, permit),
            Self::LongPoll(poll, permit) => {
                (with_content_type(json::TYPE, poll.into_body(Arc::clone(connection))), permit)
            }
        };
        connection.begin_stream(permit);
        // By default nginx holds a response back until its buffer is full.
        response.headers_mut().insert("x-accel-buffering", HeaderValue::from_static("no"));
        let content_type = response.headers().get(CONTENT_TYPE);
        let is_events =
            content_type.is_some_and(|value| value.as_bytes().starts_with(EVENTS_TYPE.as_bytes()));
        response.map(|body| {
            ResponseBody::Stream(StreamingBody { body, activity: Arc::clone(connection), is_events })
        })
    }
}

/// A body that is produced incrementally.
pub(crate) struct StreamingBody {
    body: Body,
    activity: Arc<ConnectionActivity>,
    /// Server-sent events: the client reconnects, so the stream may end between any two events. For other streams, a
    /// truncated body would look complete.
    is_events: bool,
}

impl Drop for StreamingBody {
    fn drop(&mut self) {
        self.activity.end_stream();
    }
}

impl HttpBody for ResponseBody {
    type Data = Bytes;
    type Error = axum::Error;

    fn poll_frame(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, axum::Error>>> {
        match self.get_mut() {
            Self::Whole(body) => {
                Pin::new(body).poll_frame(cx).map_err(|never: std::convert::Infallible| match never {})
            }
            Self::Sized { body, .. } => Pin::new(body).poll_frame(cx),
            Self::Stream(stream) if stream.is_events && stream.activity.is_stopping() => Poll::Ready(None),
            Self::Stream(stream) => Pin::new(&mut stream.body).poll_frame(cx),
        }
    }

    fn is_end_stream(&self) -> bool {
        match self {
            Self::Whole(body) => body.is_end_stream(),
            Self::Sized { body, .. } => body.is_end_stream(),
            Self::Stream(stream) => stream.body.is_end_stream(),
        }
    }

    fn size_hint(&self) -> SizeHint {
        match self {
            Self::Whole(body) => body.size_hint(),
            Self::Sized { body, .. } => body.size_hint(),
            Self::Stream(stream) => stream.body.size_hint(),
        }
    }
}
