//! The steps that every request passes once, whether the node or a service handles it:
//!
//! ```text
//!   request id, trace ─▶ origin ─▶ identity ─▶ permission ─▶ limit ─▶ audit ─▶ handler ─▶ problem, metrics, headers
//! ```
//!
//! Whatever a handler returns, the response carries the request's id and the connection stays in a known state: an unread body is
//! either drained or closes the connection.

use crate::audit::Writer;
use crate::http::answer_body::{AnswerBody, HandlerOutput};
use crate::http::body::RequestBody;
use crate::http::exchange::{Answered, Asked, Exchange};
use crate::http::request_id::{REQUEST_ID, RequestId};
use crate::http::{target, traced};
use crate::stages::Stages;
use access::{What, Witness, redact_secrets};
use http_routes::{Permission, Problem, sign_in_redirect};
use hyper::header::{CACHE_CONTROL, CONNECTION, HeaderValue, X_CONTENT_TYPE_OPTIONS};
use hyper::{Method, StatusCode};
use proto::{Code, DEFAULT_SPACE, Error, Outcome};
use tokio::time::Instant;
use tracing::Instrument;

/// The most bytes of a path that the log shows.
const LOGGED_PATH_BYTES_MAX: usize = 200;

/// An `async fn(Asked<'_>) -> Result<T, Problem>`. `AsyncFn` cannot demand that the future is `Send`.
pub(crate) trait HandlerFn<'a, T>:
    Fn(Asked<'a>) -> Self::Future + Copy + Send + Sync + 'static
{
    type Future: Future<Output = Result<T, Problem>> + Send;
}

impl<'a, T, F, Fut> HandlerFn<'a, T> for F
where
    F: Fn(Asked<'a>) -> Fut + Copy + Send + Sync + 'static,
    Fut: Future<Output = Result<T, Problem>> + Send,
{
    type Future = Fut;
}

/// The limit on requests in flight that a request counts against.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Limit {
    None,
    Node,
    /// Separate, so that the node's and the services' requests cannot crowd each other out.
    Services,
}

/// Takes a request through all steps. It is generic so that the handler's future needs no box of its own.
pub(crate) async fn run<F, T>(exchange: Exchange, limit: Limit, handler: F) -> Answered
where
    F: for<'a> HandlerFn<'a, T>,
    T: HandlerOutput,
{
    let Exchange { connection, request, lookup } = exchange;
    let (front, activity, began) = (&*connection.front, &connection.activity, Instant::now());
    let (head, incoming) = request.into_parts();
    let mut body = RequestBody::new(incoming, &head.headers);
    let (id, route) = (RequestId::of(&head.headers), front.traffic.label(lookup.path));
    let span = tracing::debug_span!("request", %id, method = %head.method, route);
    let responding = async {
        let asked = Asked::new(&connection, lookup, &head, id, &mut body);
        log_response(admit_and_handle(asked, limit, handler).await, id)
    };
    let traced = traced::begin(&front.tracer, &head, id, began);
    let (mut response, mut stages) = Stages::of(traced, responding.instrument(span)).await;
    let took = began.elapsed();
    front.traffic.answered(lookup.path, &head.method, response.status(), took);
    if let Some(unsaid) = front.slow_log.names(stages.work_in(took)) {
        let (status, took_ms) = (response.status().as_u16(), took.as_millis());
        // Before the cut, which could leave too little of a secret to recognise.
        let target = redact_secrets(head.uri.path());
        let target = &target[..target.floor_char_boundary(LOGGED_PATH_BYTES_MAX)];
        tracing::warn!(%id, method = %head.method, target, status, took_ms, %stages, unsaid, "request was slow");
    }
    if let Some(span) = stages.span() {
        span.answered(lookup.path.map(|_| route.to_owned()), response.status().as_u16());
    }
    drop(stages);
    add_common_headers(&mut response, &head.method, id, limit);
    if !body.settle().await && !activity.is_switched() {
        response.headers_mut().insert(CONNECTION, HeaderValue::from_static("close"));
        activity.part_gently();
    }
    if !activity.is_stream() {
        activity.answered();
    }
    Ok(response)
}

async fn admit_and_handle<F, T>(
    mut asked: Asked<'_>,
    limit: Limit,
    handler: F,
) -> Result<hyper::Response<AnswerBody>, Problem>
where
    F: for<'a> HandlerFn<'a, T>,
    T: HandlerOutput,
{
    let (front, head, connection) = (asked.front, asked.head, asked.connection);
    front.guard.check(head).await?;
    let permission = connection.routes.permission(asked.lookup);
    if permission != Permission::Public {
        asked.caller = front.identify(head)?;
    }
    if let Err(denial) = permission.check(&asked.caller, || asked.space().unwrap_or(DEFAULT_SPACE)) {
        return deny(&asked, permission, denial);
    }
    asked.body.require_valid_token(&front.authenticator, &asked.caller);
    let full = || Error::new(Code::Overloaded, "requests in flight have reached their limit");
    let _permit = match limit {
        Limit::None => None,
        Limit::Node => Some(front.requests.enter(1).ok_or_else(full)?),
        Limit::Services => Some(front.service_requests.enter(1).ok_or_else(full)?),
    };
    if permission.is_audited(&head.method) {
        // Rare, so it stays out of every request's future.
        return Box::pin(handle_audited(asked, handler)).await;
    }
    if asked.has_unread_body() {
        Box::pin(asked.check_unread_body()).await?;
    }
    let reader = head.method.is_safe().then(|| asked.caller.clone());
    let output = Writer::scope(Some(Writer::Caller(asked.caller.clone())), handler(asked)).await?;
    reader.map_or(Ok(()), |reader| front.check_still_known(&reader))?;
    Ok(output.into_response(&connection.activity))
}

/// Runs the handler and writes an entry in the audit log, even if this future is dropped.
async fn handle_audited<F, T>(asked: Asked<'_>, handler: F) -> Result<hyper::Response<AnswerBody>, Problem>
where
    F: for<'a> HandlerFn<'a, T>,
    T: HandlerOutput,
{
    let what = format!("{} {}", asked.head.method, asked.head.uri.path());
    let witness = Witness::new(&asked.front.authenticator, &asked.caller, what);
    let (activity, is_service) = (&asked.connection.activity, asked.is_for_service());
    let mut asked: Asked<'_> = asked;
    asked.witness = Some(&witness);
    let checked = if asked.has_unread_body() { asked.check_unread_body().await } else { Ok(()) };
    let output = match checked {
        Ok(()) => Writer::scope(Some(Writer::Caller(asked.caller.clone())), handler(asked)).await,
        Err(problem) => Err(problem),
    };
    let response = output.map(|output| output.into_response(activity));
    match &response {
        Ok(response) => witness.saw(response.status().as_u16()),
        // The node cut the service's handler off, so the entry says that the request was not answered.
        Err(problem) if is_service && problem.outcome == Outcome::Unknown => {}
        Err(problem) => witness.saw(problem.status.as_u16()),
    }
    response
}

/// The response to a caller who lacks `permission`.
fn deny(
    asked: &Asked<'_>,
    permission: Permission,
    denial: Error,
) -> Result<hyper::Response<AnswerBody>, Problem> {
    if let Some(redirect) = sign_in_redirect(asked.head, &denial).filter(|_| asked.is_for_service()) {
        return Ok(redirect.map(|body| AnswerBody::Sized { body, _share: None }));
    }
    Err(denial_for_key(asked, permission).unwrap_or(denial).into())
}

/// A denial that names the key in the request's path or query; `None` if there is no such key.
fn denial_for_key(asked: &Asked<'_>, permission: Permission) -> Option<Error> {
    let (Permission::Anything(right) | Permission::Keys(right)) = permission else { return None };
    let (space, query) = (asked.space().unwrap_or(DEFAULT_SPACE), asked.query().ok()?);
    let in_path = target::decode(asked.part("key"), target::Plus::Literal).ok()?;
    let key = Some(&*in_path).filter(|key| !key.is_empty()).or_else(|| query.bytes("key"));
    let what = key
        .map(|key| What::Key(space, key))
        .or_else(|| query.bytes("prefix").map(|prefix| What::Keys(space, prefix)))
        .or_else(|| query.bytes("near").map(What::KeyAnywhere));
    asked.caller.may(right, what?).err()
}

/// Logs the result, and turns a problem into its response.
fn log_response(
    result: Result<hyper::Response<AnswerBody>, Problem>,
    id: RequestId,
) -> hyper::Response<AnswerBody> {
    match result {
        Ok(response) => {
            tracing::debug!(status = response.status().as_u16(), "answered");
            response
        }
        Err(problem) => {
            let (status, code, outcome) = (problem.status.as_u16(), &*problem.code, problem.outcome.name());
            if problem.status == StatusCode::INTERNAL_SERVER_ERROR {
                tracing::error!(%id, status, code, outcome, "refused: {}", problem.detail);
            } else {
                tracing::debug!(status, code, outcome, "refused: {}", problem.detail);
            }
            problem.response(id).map(AnswerBody::Whole)
        }
    }
}

fn add_common_headers(
    response: &mut hyper::Response<AnswerBody>,
    method: &Method,
    id: RequestId,
    limit: Limit,
) {
    response.headers_mut().insert(REQUEST_ID, id.header());
    let (headers, is_read) = (response.headers_mut(), matches!(*method, Method::GET | Method::HEAD));
    if is_read {
        // A cache may keep the response, but must revalidate it.
        headers.entry(CACHE_CONTROL).or_insert(HeaderValue::from_static("no-cache"));
    }
    if is_read || matches!(limit, Limit::Services) {
        // A browser must not run a stored value as a script.
        headers.entry(X_CONTENT_TYPE_OPTIONS).or_insert(HeaderValue::from_static("nosniff"));
    }
}
