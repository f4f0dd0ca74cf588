//! Creates the spans of HTTP requests. A span names the route, never the key.

use crate::http::request_id::RequestId;
use hyper::header::HeaderValue;
use hyper::http::request::Parts;
use tokio::time::Instant;
use traces::{Span, TraceContext, Tracer};

/// Probes poll these paths constantly; their traces would hide all others.
const PROBED: [&str; 3] = ["/healthz", "/readyz", "/metrics"];

/// Begins a request's span, in its caller's trace if it has one; `None` if the request is not traced.
pub(crate) fn begin_span(tracer: &Tracer, head: &Parts, id: RequestId, began: Instant) -> Option<Span> {
    let header = |name| head.headers.get_all(name).iter().map(HeaderValue::as_bytes);
    if tracer.is_on() && PROBED.contains(&head.uri.path()) && TraceContext::from_headers(header).is_none() {
        return None;
    }
    let mut span = tracer.request(head.method.as_str(), || began, header)?;
    span.set("flotilla.request_id", id.to_string());
    Some(span)
}

#[cfg(test)]
mod tests {
    use super::*;
    use hyper::Request;

    /// A health probe starts no trace, but continues one that its caller started.
    #[tokio::test]
    async fn probes_begin_no_trace() {
        let (tracer, _ended) = Tracer::new(1.0, || 0, || 1);
        let sampled = "00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01";
        for (path, context, is_traced) in [
            ("/healthz", "", false),
            ("/readyz", "nonsense", false),
            ("/metrics", "", false),
            ("/metrics", sampled, true),
            ("/v1/kv/metrics", "", true),
        ] {
            let request = Request::get(path).header("traceparent", context).body(()).unwrap();
            let (head, ()) = request.into_parts();
            let span = begin_span(&tracer, &head, RequestId::from_headers(&head.headers), Instant::now());
            assert_eq!(span.is_some(), is_traced, "{path} {context}");
        }
    }
}
