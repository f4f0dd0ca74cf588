//! A request body as a handler reads it from its client.
//!
//! Extractors and handlers report a failed read as a malformed request, after which a sender drops its data. The body therefore
//! records why it failed, and the server answers with that.

use crate::problem::Problem;
use access::BudgetHolder;
use axum::response::Response;
use common::error::io_error_kinds;
use hyper::body::{Body, Bytes, Frame, Incoming, SizeHint};
use proto::FailureOutcome;
use std::io;
use std::pin::Pin;
use std::sync::{Arc, OnceLock};
use std::task::{Context, Poll, ready};
use std::time::Duration;
use tokio::time::{Sleep, sleep};

const STALLED: &str = "the rest of the body did not arrive in time";

/// A body of any length and duration that records its sender's pace, and fails with [`io::ErrorKind::TimedOut`] when the sender
/// stalls. Time in which the handler does not read is not counted.
#[derive(Debug)]
pub struct ClientBody {
    incoming: Incoming,
    holder: BudgetHolder,
    timeout: Duration,
    /// Runs while the handler waits for more.
    timer: Option<Pin<Box<Sleep>>>,
    progress: BodyProgress,
}

/// How a [`ClientBody`] has ended, if it has.
#[derive(Clone, Debug, Default)]
pub struct BodyProgress(Arc<OnceLock<Result<(), Problem>>>);

impl ClientBody {
    /// It fails if nothing arrives for `timeout`.
    pub fn new(incoming: Incoming, holder: BudgetHolder, timeout: Duration) -> Self {
        Self { incoming, holder, timeout, timer: None, progress: BodyProgress::default() }
    }

    /// A handle that outlives the body.
    pub fn progress(&self) -> BodyProgress {
        self.progress.clone()
    }
}

impl BodyProgress {
    /// Whether the body was read to its end, so that the next request can follow.
    pub fn has_ended(&self) -> bool {
        matches!(self.0.get(), Some(Ok(())))
    }

    /// The problem that replaces `response`, if that is an error and the body has failed. It keeps the handler's words if
    /// the handler has stored a part.
    pub fn failure_behind(&self, response: &Response) -> Option<Problem> {
        let mut failure = self.0.get().filter(|_| response.status().as_u16() >= 400)?.clone().err()?;
        if let Some(reported) = response.extensions().get::<Problem>()
            && reported.outcome == FailureOutcome::Unknown
        {
            (failure.outcome, failure.detail) = (reported.outcome, reported.detail.clone());
        }
        Some(failure)
    }

    fn finish(&self, result: Result<(), Problem>) {
        self.0.get_or_init(|| result);
    }
}

impl Body for ClientBody {
    type Data = Bytes;
    type Error = io::Error;

    fn poll_frame(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<io::Result<Frame<Bytes>>>> {
        let Self { incoming, holder, timeout, timer, progress } = self.get_mut();
        let Poll::Ready(frame) = poll_client_frame(incoming, holder, context) else {
            ready!(timer.get_or_insert_with(|| Box::pin(sleep(*timeout))).as_mut().poll(context));
            progress.finish(Err(Problem::request_timeout(STALLED)));
            return Poll::Ready(Some(Err(io::Error::new(io::ErrorKind::TimedOut, STALLED))));
        };
        *timer = None;
        match &frame {
            Some(Err(error)) => progress.finish(Err(broken_body_problem(error))),
            Some(Ok(_)) if !incoming.is_end_stream() => {}
            _ => progress.finish(Ok(())),
        }
        Poll::Ready(frame.map(|frame| frame.map_err(io::Error::other)))
    }

    fn is_end_stream(&self) -> bool {
        self.incoming.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.incoming.size_hint()
    }
}

impl Drop for ClientBody {
    fn drop(&mut self) {
        // Nobody waits for the sender any more.
        self.holder.upload().restart();
    }
}

/// Polls for the next frame, and records the client's pace.
pub fn poll_client_frame(
    incoming: &mut Incoming,
    holder: &BudgetHolder,
    context: &mut Context<'_>,
) -> Poll<Option<Result<Frame<Bytes>, hyper::Error>>> {
    let frame = Pin::new(incoming).poll_frame(context);
    match &frame {
        Poll::Pending => holder.upload().record_blocked(),
        Poll::Ready(Some(Ok(frame))) => {
            holder.upload().record_progress(frame.data_ref().map_or(0, Bytes::len))
        }
        Poll::Ready(_) => holder.upload().restart(),
    }
    frame
}

/// 400 for malformed chunks, and a retryable 408 for a body that broke off.
pub fn broken_body_problem(error: &hyper::Error) -> Problem {
    let detail = format!("body did not arrive whole: {error}");
    match io_error_kinds(error).next() {
        Some(io::ErrorKind::InvalidInput | io::ErrorKind::InvalidData) => Problem::bad_request(detail),
        _ => Problem::request_timeout(detail),
    }
}
