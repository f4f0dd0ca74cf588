//! Calls a service's axum handler as the last step of the pipeline. The handler reads its body as a stream, and its response may
//! be whole, a stream, or a switch to another protocol.
//!
//! A long-running route carries bulk data. Its handler has no deadline; a client that stops sending or reading still times out.

use crate::audit::WriterIdentity;
use crate::http::context::{Handler, RequestContext};
use crate::http::pipeline::{self, InflightLimitKind};
use crate::http::request_id::REQUEST_ID;
use crate::http::response_body::ResponseWithPermit;
use crate::stages::{self, RequestIdleGuard};
use axum::Router;
use axum::body::{Body, HttpBody};
use axum::extract::{DefaultBodyLimit, Request};
use axum::response::Response;
use futures_util::future::Either;
use http_routes::{Problem, Route, ServiceRoute};
use hyper::header::{CONTENT_DISPOSITION, CONTENT_LENGTH, HeaderValue};
use hyper::{Method, StatusCode};
use proto::{Code, Error, FailureOutcome};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::timeout;
use tower_service::Service;

/// The most bytes of a body that an extractor buffers, unless its route sets another limit.
const BODY_BYTES_MAX: usize = 2 << 20;

/// Marks a request for a long-running route, in its extensions.
#[derive(Clone, Copy)]
struct LongRunningMarker;

/// The table's entry for a service's route.
pub(crate) fn adapt_service_route(route: ServiceRoute) -> Route<Handler> {
    let is_long_running = route.is_long_running;
    route.map_handler(|router| handler_from_router(router, is_long_running))
}

fn handler_from_router(router: Router, is_long_running: bool) -> Handler {
    Arc::new(move |mut routed| {
        routed.request.extensions_mut().insert(router.clone());
        if is_long_running {
            routed.request.extensions_mut().insert(LongRunningMarker);
        }
        pipeline::run_request_middleware(routed, InflightLimitKind::Services, handle_service_request)
    })
}

async fn handle_service_request(mut context: RequestContext<'_>) -> Result<ResponseWithPermit, Problem> {
    // A service may wait indefinitely, as in a long poll, so this time does not count towards a slow request.
    let _idle = RequestIdleGuard::start_idle_timer();
    let (server, caller) = (context.server, context.caller.clone());
    let outcome = if context.head.method.is_safe() { FailureOutcome::None } else { FailureOutcome::Unknown };
    let mut response =
        server.await_unless_revoked(&caller, outcome, call_service_router(&mut context, outcome)).await?;
    if let Some(problem) = response.extensions_mut().remove::<Problem>()
        && context.head.method != Method::HEAD
    {
        response.headers_mut().remove(CONTENT_LENGTH);
        *response.body_mut() = problem.to_json(context.id).into();
    }
    let is_upgrade = response.status() == StatusCode::SWITCHING_PROTOCOLS;
    if let Some(bytes) = response.body().size_hint().exact().filter(|_| !is_upgrade) {
        if !is_long_running(&context) || bytes <= BODY_BYTES_MAX as u64 {
            let permit =
                server.reserve_response_memory(context.holder(), body_bytes_in_memory(bytes), outcome)?;
            return Ok(ResponseWithPermit::Sized(response, permit));
        }
        // A download is a stream, so that it ends when its token is revoked. It keeps its length.
        response.headers_mut().insert(CONTENT_LENGTH, HeaderValue::from(bytes));
    }
    let permit = context.acquire_stream_permit(outcome)?;
    Ok(match is_upgrade {
        true => ResponseWithPermit::Upgrade(response, permit, caller),
        false if response.headers().contains_key(CONTENT_DISPOSITION) => ResponseWithPermit::Stream(
            response.map(|body| server.download_until_revoked(&caller, body)),
            permit,
        ),
        false => ResponseWithPermit::Stream(
            response.map(|body| server.stream_until_revoked(&caller, body)),
            permit,
        ),
    })
}

/// `outcome` is that of a request whose response does not begin in time.
async fn call_service_router(
    context: &mut RequestContext<'_>,
    outcome: FailureOutcome,
) -> Result<Response, Problem> {
    let (server, mut head) = (context.server, context.head.clone());
    let mut router: Router = head.extensions.remove().expect("the route's handler added its router");
    let body = context.body.take_as_stream(server.config.body_read_timeout());
    let full = || Error::new(Code::Overloaded, "bytes of bodies in flight have reached their limit");
    let is_long_running = is_long_running(context);
    let limiter = if is_long_running { &server.uploads } else { &server.bodies };
    let _memory = limiter
        .try_reserve(context.holder(), body_bytes_in_memory(body.size_hint().exact().unwrap_or(u64::MAX)))
        .ok_or_else(full)?;
    head.headers.insert(REQUEST_ID, context.id.header_value());
    head.extensions.insert(context.caller.clone());
    // As `Extension<Option<IpAddr>>`: it names a client that has no token.
    head.extensions.insert(context.connection.peer);
    head.extensions.insert(context.holder().clone());
    let mut request = Request::from_parts(head, Body::new(body));
    DefaultBodyLimit::max(BODY_BYTES_MAX).apply(&mut request);
    // The service records its own writer, and its requests to the cluster join this request's trace.
    let responding = WriterIdentity::run_as_writer(None, router.call(request));
    let responding = match stages::current_trace_context() {
        Some(context) => Either::Left(traces::with_trace_context(context, responding)),
        None => Either::Right(responding),
    };
    if is_long_running {
        let Ok(response) = responding.await;
        return Ok(response);
    }
    let Ok(Ok(response)) = timeout(Duration::from_millis(server.config.timeout_ms_max), responding).await
    else {
        let message = "the service did not begin to answer in time".into();
        return Err(Error { code: Code::Timeout, outcome, message }.into());
    };
    Ok(response)
}

fn is_long_running(context: &RequestContext<'_>) -> bool {
    context.head.extensions.get::<LongRunningMarker>().is_some()
}

/// How many bytes of a body of this length are in memory at once: a longer one passes in pieces.
fn body_bytes_in_memory(bytes: u64) -> usize {
    usize::try_from(bytes).unwrap_or(usize::MAX).min(BODY_BYTES_MAX)
}
