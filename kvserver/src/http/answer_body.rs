//! An answer's body: whole in memory for the node's own paths, or as a service makes it.

use crate::http::activity::Activity;
use crate::http::permit::Share;
use access::StreamPermit;
use axum::body::Body;
use bytes::Bytes;
use http_body_util::Full;
use hyper::body::{Body as HttpBody, Frame, SizeHint};
use hyper::header::HeaderValue;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

/// See the [module](self).
pub(crate) enum AnswerBody {
    /// Bounded by what handlers ask the service for.
    Whole(Full<Bytes>),
    /// Of a known length, with its share of the memory for answers.
    Sized { body: Body, _share: Option<Share> },
    /// Made as it goes.
    Stream(Streaming),
}

impl AnswerBody {
    pub(crate) fn sized(body: Body, share: Option<Share>) -> Self {
        Self::Sized { body, _share: share }
    }

    /// One that is made as it goes, on a connection that has its `share` of the streams.
    pub(crate) fn stream(
        body: Body,
        connection: &Arc<Activity>,
        share: StreamPermit,
        is_events: bool,
    ) -> Self {
        connection.stream(share);
        Self::Stream(Streaming { body, activity: Arc::clone(connection), is_events })
    }
}

/// Tells a reverse proxy to pass a stream on at once: by default nginx holds it back until a buffer is full.
pub(crate) fn disable_proxy_buffering(response: &mut hyper::Response<AnswerBody>) {
    if matches!(response.body(), AnswerBody::Stream(_)) {
        response.headers_mut().insert("x-accel-buffering", HeaderValue::from_static("no"));
    }
}

/// A body that is made as it goes.
pub(crate) struct Streaming {
    body: Body,
    activity: Arc<Activity>,
    /// Server-sent events: their client comes back for more, so that the stream may end anywhere between two of them. Of
    /// any other stream a part would pass for the whole.
    is_events: bool,
}

impl Drop for Streaming {
    fn drop(&mut self) {
        self.activity.stream_ended();
    }
}

impl HttpBody for AnswerBody {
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
