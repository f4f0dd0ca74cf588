//! Paths beside the node's own: an axum [`Router`] that the node is given, behind the same doors.
//!
//! A request for one of them passes the same check of host and origin, counts against bounds of the same size, and is
//! counted under the pattern of its path. What the router answers is sent as it is: whole, as a stream, or as the first
//! word of another protocol.

use crate::http::activity::Activity;
use crate::http::answer_body::{AnswerBody, Measured, disable_proxy_buffering};
use crate::http::front::{Front, RequestSource};
use crate::http::problem::Problem;
use crate::http::request_id::{REQUEST_ID, RequestId};
use crate::http::traced;
use access::Caller;
use axum::Router;
use axum::body::Body;
use axum::extract::{DefaultBodyLimit, MatchedPath, Request};
use axum::middleware::{Next, from_fn};
use axum::response::Response;
use bytes::Bytes;
use futures_util::future::Either;
use hyper::body::{Body as HttpBody, Frame, Incoming, SizeHint};
use hyper::header::{CACHE_CONTROL, CONNECTION, CONTENT_TYPE, HeaderValue, X_CONTENT_TYPE_OPTIONS};
use hyper::http::request::Parts;
use hyper::{Method, StatusCode};
use proto::{Code, Error, Outcome};
use std::io;
use std::net::IpAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{self, Poll};
use std::time::Duration;
use tokio::time::{Instant, Sleep, sleep, timeout};
use tower_service::Service;
use traces::{Context, Span};
use tracing::Instrument;

/// The most bytes of a body that a handler is given whole, unless its route has a `DefaultBodyLimit` of its own. A handler
/// that takes a body piece by piece holds a piece at a time.
const BODY_BYTES_MAX: usize = 2 << 20;

/// Readies a router for [`answer`].
pub(crate) fn lay_out(router: Router) -> Router {
    router.layer(DefaultBodyLimit::max(BODY_BYTES_MAX)).layer(from_fn(tell_pattern))
}

/// Has the answer tell which pattern the path matched: the router alone knows.
async fn tell_pattern(pattern: Option<MatchedPath>, request: Request, next: Next) -> Response {
    let mut response = next.run(request).await;
    if let Some(pattern) = pattern {
        response.extensions_mut().insert(pattern);
    }
    response
}

/// Answers a request that is for none of the node's own paths.
pub(crate) async fn answer(
    front: &Front,
    router: Router,
    request: hyper::Request<Incoming>,
    connection: &Arc<Activity>,
    peer: Option<IpAddr>,
) -> hyper::Response<AnswerBody> {
    let began = Instant::now();
    let (mut head, incoming) = request.into_parts();
    let (id, method) = (RequestId::of(&head.headers), head.method.clone());
    let source = RequestSource::new(peer, &head);
    let upload = Upload::new(incoming, front.config.body_read_timeout());
    let has_ended = Arc::clone(&upload.has_ended);
    let span = tracing::debug_span!("request", %id, %method, path = head.uri.path());
    let traced = traced::begin(&front.tracer, &head, id, began);
    let context = traced.as_ref().map(Span::context);
    let mut pattern = None;
    let answered = match front.identify(&head) {
        Ok(caller) => {
            // Each of the router's own paths says what its callers must be allowed.
            head.extensions.insert(caller.clone());
            let asking = ask(front, router, head, upload, (id, context)).instrument(span);
            let asked = front.as_long_as_known(&caller, outcome_unanswered(&method), asking).await;
            asked.and_then(|mut response| {
                pattern = response.extensions_mut().remove::<MatchedPath>();
                send(front, response, (&method, caller, source), connection)
            })
        }
        Err(refused) => Err(refused),
    };
    let refused = |problem: Problem| problem.into_response(id).map(AnswerBody::Whole);
    let mut response = answered.unwrap_or_else(refused);
    let (status, took) = (response.status(), began.elapsed());
    match &pattern {
        Some(pattern) => front.traffic.answered_mounted(pattern.as_str(), &method, status, took),
        None => front.traffic.answered(None, &method, status, took),
    }
    if let Some(mut span) = traced {
        span.answered(pattern.map(|pattern| pattern.as_str().to_owned()), status.as_u16());
    }
    disable_proxy_buffering(&mut response);
    let headers = response.headers_mut();
    headers.insert(REQUEST_ID, id.header());
    headers.entry(X_CONTENT_TYPE_OPTIONS).or_insert(HeaderValue::from_static("nosniff"));
    if matches!(method, Method::GET | Method::HEAD) {
        headers.entry(CACHE_CONTROL).or_insert(HeaderValue::from_static("no-cache"));
    }
    if !has_ended.load(Ordering::Relaxed) && !connection.is_switched() {
        headers.insert(CONNECTION, HeaderValue::from_static("close"));
        connection.part_gently();
    }
    response
}

/// What the router answers, once the request was let in. Where that is traced, what its handler asks of the cluster is, too.
async fn ask(
    front: &Front,
    mut router: Router,
    mut head: Parts,
    upload: Upload,
    (id, context): (RequestId, Option<Context>),
) -> Result<Response, Problem> {
    front.guard(&head).await?;
    let full = |what| Error::new(Code::Overloaded, format!("{what} have reached their limit"));
    let _turn = front.mounted_requests.enter(1).ok_or_else(|| full("requests in flight"))?;
    let expected = upload.size_hint().exact().and_then(|bytes| usize::try_from(bytes).ok());
    let held = expected.unwrap_or(usize::MAX).min(BODY_BYTES_MAX);
    let _memory = front.bodies.enter(held).ok_or_else(|| full("bytes of bodies in flight"))?;
    head.headers.insert(REQUEST_ID, id.header());
    let outcome = outcome_unanswered(&head.method);
    let answered = router.call(Request::from_parts(head, Body::new(upload)));
    let answered = match context {
        Some(context) => Either::Left(traces::within(context, answered)),
        None => Either::Right(answered),
    };
    let Ok(answered) = timeout(Duration::from_millis(front.config.timeout_ms_max), answered).await else {
        let message = "the service did not begin to answer in time".into();
        return Err(Error { code: Code::Timeout, outcome, message }.into());
    };
    let Ok(response) = answered;
    let is_matched = response.extensions().get::<MatchedPath>().is_some();
    if response.status() == StatusCode::NOT_FOUND && !is_matched && response.body().is_end_stream() {
        return Err(Problem::unknown_path());
    }
    Ok(response)
}

/// The answer as it is sent. One that is made as it goes takes its share of the connections.
fn send(
    front: &Front,
    response: Response,
    (method, caller, source): (&Method, Caller, RequestSource),
    connection: &Arc<Activity>,
) -> Result<hyper::Response<AnswerBody>, Problem> {
    let is_switched = response.status() == StatusCode::SWITCHING_PROTOCOLS;
    if !is_switched && let Some(bytes) = response.body().size_hint().exact() {
        // One that is longer is made as it goes.
        let held = usize::try_from(bytes).unwrap_or(usize::MAX).min(BODY_BYTES_MAX);
        let share = front.answer_share(held, outcome_unanswered(method))?;
        return Ok(response.map(|body| AnswerBody::Mounted(Measured { body, _share: share })));
    }
    let share = front.stream_share(&caller, source, outcome_unanswered(method))?;
    if is_switched {
        connection.switch(share, caller);
        return Ok(response.map(|body| AnswerBody::Mounted(Measured { body, _share: None })));
    }
    let kind = response.headers().get(CONTENT_TYPE).map_or(&b""[..], |kind| kind.as_bytes());
    let is_events = kind.starts_with(b"text/event-stream");
    Ok(response
        .map(|body| AnswerBody::stream(front.while_known(&caller, body), connection, share, is_events)))
}

/// What becomes of a request whose answer never gets to the caller.
fn outcome_unanswered(method: &Method) -> Outcome {
    if method.is_safe() { Outcome::None } else { Outcome::Unknown }
}

/// A request's body on its way to a handler. It fails where nothing comes for too long.
struct Upload {
    incoming: Incoming,
    timeout: Duration,
    /// Runs while the handler waits for more.
    waits: Option<Pin<Box<Sleep>>>,
    /// Read to its end: the connection stands at the next request.
    has_ended: Arc<AtomicBool>,
}

impl Upload {
    fn new(incoming: Incoming, timeout: Duration) -> Self {
        let has_ended = Arc::new(AtomicBool::new(incoming.is_end_stream()));
        Self { incoming, timeout, waits: None, has_ended }
    }
}

impl HttpBody for Upload {
    type Data = Bytes;
    type Error = io::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut task::Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, io::Error>>> {
        let Poll::Ready(frame) = Pin::new(&mut self.incoming).poll_frame(cx) else {
            let timeout = self.timeout;
            let waits = self.waits.get_or_insert_with(|| Box::pin(sleep(timeout)));
            let late =
                || io::Error::new(io::ErrorKind::TimedOut, "the rest of the body did not arrive in time");
            return waits.as_mut().poll(cx).map(|()| Some(Err(late())));
        };
        self.waits = None;
        if frame.is_none() || self.incoming.is_end_stream() {
            self.has_ended.store(true, Ordering::Relaxed);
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
