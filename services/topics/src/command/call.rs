//! The calls of `flotilla topic` that the client has no method for.

use axum::http::Method;
use service_cli::RouteCall;

/// `path` follows `/v1/topics`. The command exits with 3 if the topic does not exist.
pub(super) fn topics_call(method: Method, path: &str) -> RouteCall {
    RouteCall::new(method, format!("/v1/topics{path}"))
        .reporting_missing()
        .if_unknown("`flotilla topic show` tells whether the change took effect")
}
