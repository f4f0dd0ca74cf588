//! What handlers return, and the body that hyper sends.

use crate::http::activity::ConnectionActivity;
use crate::http::json;
use crate::http::keep_alive::KeepAliveLongPoll;
use crate::http::response::{Response, with_content_type};
use access::{Caller, StreamPermit};
use axum::body::Body;
use bytes::Bytes;
use http_body_util::Full;
use hyper::body::{Body as HttpBody, Frame, SizeHint};
use hyper::header::{CONNECTION, CONTENT_LENGTH, CONTENT_TYPE, HeaderValue};
use hyper::http::request::Parts;
use hyper::{Method, StatusCode, Version};
use std::pin::Pin;
use std::sync::{Arc, Mutex, PoisonError};
use std::task::{Context, Poll, ready};

/// The content type of server-sent events.
pub(crate) const EVENTS_TYPE: &str = "text/event-stream";

/// A stream yields no further frame while this many bytes are unsent. hyper would queue 400 KiB for each stalled client.
const UNFLUSHED_BYTES_MAX: usize = 32 << 10;

/// The body that hyper sends.
pub(crate) enum ResponseBody {
    /// In memory; handlers bound its size through their requests to the service.
    Whole(Full<Bytes>),
    /// Has a known length.
    Sized(Body),
    /// Produced incrementally.
    Stream(StreamingBody),
    /// A stream that has moved to its [`DetachedBodySlot`]. It never yields anything.
    Detached,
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
    Sized(axum::response::Response),
    Stream(axum::response::Response, StreamPermit),
    /// JSON behind keep-alives.
    LongPoll(KeepAliveLongPoll, StreamPermit),
    /// A switch to another protocol, which lasts while the caller's token is valid.
    Upgrade(axum::response::Response, StreamPermit, Caller),
}

impl HandlerOutput for ResponseWithPermit {
    fn into_response(self, connection: &Arc<ConnectionActivity>) -> hyper::Response<ResponseBody> {
        let (mut response, permit) = match self {
            Self::Sized(response) => return response.map(ResponseBody::Sized),
            Self::Upgrade(response, permit, caller) => {
                connection.mark_upgraded(permit, caller);
                return response.map(ResponseBody::Sized);
            }
            Self::Stream(response, permit) => (response, permit),
            Self::LongPoll(poll, permit) => {
                (with_content_type(json::TYPE, poll.into_body(Arc::clone(connection))), permit)
            }
        };
        connection.begin_stream(permit);
        // Stands for the head.
        connection.record_queued(1);
        // By default nginx holds a response back until its buffer is full.
        response.headers_mut().insert("x-accel-buffering", HeaderValue::from_static("no"));
        let content_type = response.headers().get(CONTENT_TYPE);
        let is_events =
            content_type.is_some_and(|value| value.as_bytes().starts_with(EVENTS_TYPE.as_bytes()));
        response.map(|body| {
            ResponseBody::Stream(StreamingBody {
                body,
                activity: Arc::clone(connection),
                is_events,
                failure: None,
                slot: None,
            })
        })
    }
}

/// A body that is produced incrementally.
pub(crate) struct StreamingBody {
    body: Body,
    activity: Arc<ConnectionActivity>,
    /// Server-sent events never end, so a shutdown does not wait for them.
    is_events: bool,
    /// Held back until all before it is sent, which hyper would discard.
    failure: Option<axum::Error>,
    /// Where the body moves when it first has nothing to send; `None` if it stays with hyper.
    slot: Option<DetachedBodySlot>,
}

impl StreamingBody {
    pub(crate) fn poll_next_frame(
        &mut self,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, axum::Error>>> {
        if self.is_events && self.activity.is_stopping() {
            self.failure.get_or_insert_with(|| axum::Error::new("the node stops"));
        }
        if self.failure.is_none() {
            ready!(self.activity.poll_unflushed_below(UNFLUSHED_BYTES_MAX));
            match ready!(Pin::new(&mut self.body).poll_frame(cx)) {
                Some(Ok(frame)) => {
                    self.activity.record_queued(frame.data_ref().map_or(0, Bytes::len));
                    return Poll::Ready(Some(Ok(frame)));
                }
                Some(Err(error)) => self.failure = Some(error),
                None => return Poll::Ready(None),
            }
        }
        self.activity.poll_unflushed_below(1).map(|()| self.failure.take().map(Err))
    }
}

/// Passes an idle stream from hyper to its connection, which sends the rest without hyper's buffers.
#[derive(Clone, Default)]
pub(crate) struct DetachedBodySlot(Arc<Mutex<Option<StreamingBody>>>);

impl DetachedBodySlot {
    /// Lets the response's body move here if it is a stream that hyper sends in chunks, on a connection that stays open.
    pub(crate) fn offer_to(&self, request: &Parts, response: &mut hyper::Response<ResponseBody>) {
        let is_plain = request.version == Version::HTTP_11
            && request.method == Method::GET
            && request.headers.get_all(CONNECTION).iter().all(|value| value == "keep-alive")
            && response.status() == StatusCode::OK
            && response.version() == Version::HTTP_11
            && !response.headers().contains_key(CONNECTION)
            && !response.headers().contains_key(CONTENT_LENGTH);
        if let ResponseBody::Stream(stream) = response.body_mut()
            && is_plain
            && stream.body.size_hint().exact().is_none()
        {
            stream.slot = Some(self.clone());
        }
    }

    pub(crate) fn take_body(&self) -> Option<StreamingBody> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).take()
    }

    fn put_body(&self, body: StreamingBody) {
        *self.0.lock().unwrap_or_else(PoisonError::into_inner) = Some(body);
    }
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
        let this = self.get_mut();
        match this {
            Self::Whole(body) => {
                Pin::new(body).poll_frame(cx).map_err(|never: std::convert::Infallible| match never {})
            }
            Self::Sized(body) => Pin::new(body).poll_frame(cx),
            Self::Stream(stream) => {
                let frame = stream.poll_next_frame(cx);
                if let Some(slot) = stream.slot.take_if(|_| frame.is_pending())
                    && let Self::Stream(stream) = std::mem::replace(this, Self::Detached)
                {
                    slot.put_body(stream);
                }
                frame
            }
            Self::Detached => Poll::Pending,
        }
    }

    fn is_end_stream(&self) -> bool {
        match self {
            Self::Whole(body) => body.is_end_stream(),
            Self::Sized(body) => body.is_end_stream(),
            Self::Stream(stream) => stream.failure.is_none() && stream.body.is_end_stream(),
            Self::Detached => false,
        }
    }

    fn size_hint(&self) -> SizeHint {
        match self {
            Self::Whole(body) => body.size_hint(),
            Self::Sized(body) => body.size_hint(),
            Self::Stream(stream) => stream.body.size_hint(),
            Self::Detached => SizeHint::default(),
        }
    }
}
