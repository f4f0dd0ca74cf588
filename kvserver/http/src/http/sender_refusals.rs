//! The refusals of requests that send logs or metrics. Senders drop such data without a word, so only the node can report it.

use common::refusals::{Refusal, RefusalKind};
use http_routes::RoutePermission;
use hyper::StatusCode;
use hyper::http::request::Parts;

/// The cause to record for a request that failed with `status`; `None` unless it sends telemetry.
pub(super) fn sender_refusal(
    head: &Parts,
    permission: RoutePermission,
    status: StatusCode,
) -> Option<Refusal<'static>> {
    let source = match (permission, head.uri.path()) {
        _ if head.method.is_safe() => return None,
        // OTLP's paths also count while their service is disabled.
        (_, "/v1/logs") => "logs",
        (_, "/v1/metrics") => "metrics",
        (_, "/v1/traces") => {
            let (reason, remedy) =
                ("a sender exports traces, which are not stored", "set OTEL_TRACES_EXPORTER=none for it");
            return Some(Refusal { kind: RefusalKind::Request, source: "traces", reason, remedy });
        }
        (RoutePermission::ServiceOrAddOnly { name, .. }, _) if matches!(name, "logs" | "metrics") => name,
        _ => return None,
    };
    let (reason, remedy) = match status.as_u16() {
        401 => ("a sender has no valid token", "give it one in the header Authorization: Bearer"),
        403 => (
            "a sender's token or host name is not allowed",
            "give its token the right to send to this service, or list the name in http.allowed_hosts",
        ),
        404 => ("a sender's service does not run here", "enable the service on this node"),
        413 => ("a sender's batch is too large", "make it send smaller batches"),
        429 | 500.. => (
            "a sender's data cannot be stored at present",
            "check the cluster's health and limits, and let the sender retry",
        ),
        _ => (
            "a sender's data is invalid",
            "check its format, timestamps and labels; the response names the fault",
        ),
    };
    Some(Refusal { kind: RefusalKind::Request, source, reason, remedy })
}
