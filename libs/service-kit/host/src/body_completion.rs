//! Tells whether a handler has received all of a request's body.

use axum::body::{Body, Bytes, HttpBody};
use axum::extract::Request;
use axum::http::header::CONTENT_LENGTH;
use hyper::body::{Frame, SizeHint};
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll, ready};

/// See the module.
pub(crate) struct BodyCompletion(Arc<AtomicBool>);

impl BodyCompletion {
    /// Follows the body of `request`; `None` if it has none.
    pub(crate) fn track(request: &mut Request) -> Option<Self> {
        if request.body().is_end_stream() {
            return None;
        }
        let remaining_bytes =
            request.headers().get(CONTENT_LENGTH).and_then(|it| it.to_str().ok()?.parse().ok());
        let is_complete = Arc::new(AtomicBool::new(remaining_bytes == Some(0)));
        let body = std::mem::take(request.body_mut());
        *request.body_mut() =
            Body::new(TrackedBody { body, remaining_bytes, is_complete: is_complete.clone() });
        Some(Self(is_complete))
    }

    pub(crate) fn is_complete(&self) -> bool {
        self.0.load(Ordering::Acquire)
    }
}

struct TrackedBody {
    body: Body,
    /// By `Content-Length`. A handler that knows it need not read on to the end of the stream.
    remaining_bytes: Option<u64>,
    is_complete: Arc<AtomicBool>,
}

impl HttpBody for TrackedBody {
    type Data = Bytes;
    type Error = axum::Error;

    fn poll_frame(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, axum::Error>>> {
        let this = self.get_mut();
        let frame = ready!(Pin::new(&mut this.body).poll_frame(context));
        if let Some(Ok(frame)) = &frame {
            let bytes = frame.data_ref().map_or(0, Bytes::len) as u64;
            this.remaining_bytes = this.remaining_bytes.map(|remaining| remaining.saturating_sub(bytes));
        }
        if frame.is_none() || this.remaining_bytes == Some(0) || this.body.is_end_stream() {
            this.is_complete.store(true, Ordering::Release);
        }
        Poll::Ready(frame)
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use http_body_util::BodyExt;

    /// A body is complete with its last announced byte, or else with the end of its stream.
    #[tokio::test]
    async fn a_body_is_complete_once_its_reader_can_know() {
        for (length, expected) in [(Some(4_u64), [false, true, true]), (None, [false, false, true])] {
            let pieces = futures_util::stream::iter(["ab", "cd"].map(Ok::<_, std::io::Error>));
            let mut request = Request::new(Body::from_stream(pieces));
            request.headers_mut().extend(length.map(|length| (CONTENT_LENGTH, length.into())));
            let completion = BodyCompletion::track(&mut request).unwrap();
            for is_complete in expected {
                request.body_mut().frame().await.transpose().unwrap();
                assert_eq!(completion.is_complete(), is_complete, "{length:?}");
            }
        }
    }
}
