//! `/healthz` and `/readyz`: whether the process serves, and whether its replicas do.
//!
//! `/healthz` checks nothing, and responds even if everything else is stuck.

use crate::api::error_responses::UNAVAILABLE;
use crate::http::context::RequestContext;
use crate::http::response::{self, Response};
use crate::http::route::{GET_AND_HEAD, Route, unlimited_handler};
use http_routes::RoutePermission::Public;
use http_routes::{BodyContentDoc, Problem, ResponseDoc, RouteDoc};
use proto::{Code, Error};

pub(super) fn routes() -> Vec<Route> {
    vec![
        Route::new(GET_AND_HEAD, "/healthz", Public, unlimited_handler(check_liveness)).with_doc(
            RouteDoc::new("health", "Whether the process serves").with_responses(&[ResponseDoc::new(
                200,
                "The process is alive.",
            )
            .with_content(BodyContentDoc::TEXT)]),
        ),
        Route::new(GET_AND_HEAD, "/readyz", Public, unlimited_handler(check_readiness)).with_doc(
            RouteDoc::new("ready", "Whether this node's replicas, tokens and service endpoints are ready")
                .with_responses(&[
                    ResponseDoc::new(200, "Yes.").with_content(BodyContentDoc::TEXT),
                    UNAVAILABLE,
                ]),
        ),
    ]
}

async fn check_liveness(context: RequestContext<'_>) -> Result<Response, Problem> {
    context.parse_query()?;
    Ok(response::response_with_body("text/plain", "ok\n"))
}

async fn check_readiness(context: RequestContext<'_>) -> Result<Response, Problem> {
    context.parse_query()?;
    context.require_online_for_readiness()?;
    match context.server.reader.read_on_blocking_thread(|node| node.readiness()).await {
        Ok(()) => Ok(response::response_with_body("text/plain", "ready\n")),
        Err(missing) => Err(Error::new(Code::Unavailable, missing).into()),
    }
}
