//! Runs a service's axum handler for the node, which has already checked the caller's permission and its own limits.

use crate::host::Host;
use crate::supervisor::catch_panic;
use crate::unread_input::RouteInputSpec;
use access::Caller;
use axum::body::{Body, Bytes, HttpBody, to_bytes};
use axum::extract::{DefaultBodyLimit, Extension, FromRequest, Request, State};
use axum::http::StatusCode;
use axum::http::header::CONTENT_TYPE;
use axum::middleware::{Next, from_fn_with_state};
use axum::response::{IntoResponse, Response};
use axum::routing::MethodRouter;
use client::AuditPrincipal;
use http_body_util::Limited;
use http_routes::{BodyContentDoc, DocumentedInput, Problem, RouteDoc};
use proto::{Code, Error};
use schemars::JsonSchema;
use serde::de::DeserializeOwned;

/// Extracts a JSON body. Unlike axum's `Json` it accepts any content type, such as that of `curl -d`, and every error is a 400.
#[derive(Debug)]
pub struct JsonBody<T>(pub T);

impl<T: DeserializeOwned, S: Send + Sync> FromRequest<S> for JsonBody<T> {
    type Rejection = Problem;

    async fn from_request(request: Request, state: &S) -> Result<Self, Problem> {
        let bytes = Bytes::from_request(request, state).await;
        let bytes = bytes.map_err(|rejection| Problem::new(rejection.status(), rejection.body_text()))?;
        let value = serde_json::from_slice(&bytes);
        value.map(Self).map_err(|error| Problem::bad_request(format!("invalid request body: {error}")))
    }
}

impl<T: JsonSchema> DocumentedInput for JsonBody<T> {
    fn document_input(doc: RouteDoc) -> RouteDoc {
        doc.with_required_body(BodyContentDoc::json_request_body::<T>())
    }
}

/// The settings of one route.
#[derive(Clone, Copy)]
pub(crate) struct RouteHandlerSettings {
    pub(crate) input: RouteInputSpec,
    pub(crate) body_bytes_max: usize,
    /// Replaces the handler's 200.
    pub(crate) status: StatusCode,
    pub(crate) ends_when_cut_off: bool,
}

impl RouteHandlerSettings {
    pub(crate) fn wrap_handler(self, handler: MethodRouter<Host>, host: &Host) -> MethodRouter {
        handler.route_layer(from_fn_with_state((host.clone(), self), run_handler)).with_state(host.clone())
    }
}

/// Bounds the body, and runs the handler as the caller's principal. A panic fails only this request.
async fn run_handler(
    State((host, adapter)): State<(Host, RouteHandlerSettings)>,
    Extension(caller): Extension<Caller>,
    request: Request,
    next: Next,
) -> Result<Response, Problem> {
    let (bytes, bytes_max) = (request.body().size_hint().lower(), adapter.body_bytes_max);
    if bytes > bytes_max as u64 {
        let why = format!("body of {bytes} bytes exceeds the limit of {bytes_max}");
        return Err(Problem::new(StatusCode::PAYLOAD_TOO_LARGE, why));
    }
    // This bound replaces axum's, and holds however the handler reads the body.
    let mut request = request.map(|body| Body::new(Limited::new(body, bytes_max)));
    DefaultBodyLimit::disable().apply(&mut request);
    let request = adapter.input.reject_unread_input(request).await?;
    let principal = host.principal_of_request(&caller, request.method());
    let handler = |request| AuditPrincipal::run_as_principal(principal, next.run(request));
    let response = catch_panic(async {
        Ok(match adapter.ends_when_cut_off {
            true => host.cut_off_signal().run_route(request, handler).await,
            false => Ok(handler(request).await),
        })
    });
    let mut response = response.await.map_err(|panic| {
        tracing::error!(node = %host.node(), service = host.name(), "request failed: {panic}");
        Error::unknown(Code::Internal, "the service failed while handling this request")
    })??;
    if response.status() == StatusCode::OK {
        *response.status_mut() = adapter.status;
    }
    Ok(rejection_as_problem(response).await)
}

/// Converts the plain text with which axum's extractors reject a request; returns any other response as it is.
async fn rejection_as_problem(response: Response) -> Response {
    const TEXT_BYTES_MAX: usize = 4 << 10;
    let kind = response.headers().get(CONTENT_TYPE);
    let is_plain = kind.is_some_and(|kind| kind.as_bytes().starts_with(b"text/plain"));
    let is_short = response.body().size_hint().exact().is_some_and(|bytes| bytes <= TEXT_BYTES_MAX as u64);
    if !response.status().is_client_error() || !is_plain || !is_short {
        return response;
    }
    let status = response.status();
    let text = to_bytes(response.into_body(), TEXT_BYTES_MAX).await.unwrap_or_default();
    Problem::new(status, String::from_utf8_lossy(&text)).into_response()
}
