//! Cuts a response short so that its client notices: the body fails, and the connection closes without the last chunk.

use axum::body::{Body, Bytes, HttpBody};
use hyper::body::{Frame, SizeHint};
use std::pin::Pin;
use std::task::{Context, Poll};
use tokio::task::coop::unconstrained;

/// `body`, which fails with `reason` as soon as `signal` completes.
pub fn interrupt_body(
    body: Body,
    signal: impl Future<Output = ()> + Send + 'static,
    reason: &'static str,
) -> Body {
    // Otherwise a body that uses up its task's turn would hide the signal.
    Body::new(InterruptedBody { body, signal: Some(Box::pin(unconstrained(signal))), reason })
}

struct InterruptedBody {
    body: Body,
    /// `None` once it has completed.
    signal: Option<Pin<Box<dyn Future<Output = ()> + Send>>>,
    reason: &'static str,
}

impl HttpBody for InterruptedBody {
    type Data = Bytes;
    type Error = axum::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, axum::Error>>> {
        // The signal comes second, because the same event may have made the body end.
        let frame = Pin::new(&mut self.body).poll_frame(context);
        if self.signal.as_mut().is_some_and(|signal| signal.as_mut().poll(context).is_pending()) {
            return frame;
        }
        self.signal = None;
        Poll::Ready(Some(Err(axum::Error::new(self.reason))))
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}
