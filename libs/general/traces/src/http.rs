//! Spans for HTTP requests, named by OpenTelemetry's conventions.

use crate::record::SpanKind;
use crate::span::Span;
use crate::tracer::Tracer;
use proto::trace::TraceContext;
use std::borrow::Cow;
use tokio::time::Instant;

/// The methods that span names distinguish.
const METHODS: [&str; 9] = ["GET", "HEAD", "PUT", "POST", "DELETE", "PATCH", "OPTIONS", "CONNECT", "TRACE"];

/// The lowest server error status.
const SERVER_FAULTS: u16 = 500;

/// The statuses of unauthorized requests. These are never exported, whatever their headers say, so they cannot flood a
/// collector.
const AUTH_FAILURE_STATUSES: [u16; 2] = [401, 403];

impl Tracer {
    /// Starts a span for an HTTP request at `began`; `None` if the request is not sampled. `header` returns all values of a
    /// header in order.
    pub fn request<'h, V>(
        &self,
        method: &str,
        began: impl FnOnce() -> Instant,
        header: impl Fn(&'static str) -> V,
    ) -> Option<Span>
    where
        V: Iterator<Item = &'h [u8]>,
    {
        if !self.is_on() {
            return None;
        }
        let known = METHODS.into_iter().find(|known| *known == method);
        let mut span = self.start_local_root_span(
            || TraceContext::from_headers(header),
            known.unwrap_or("HTTP"),
            SpanKind::Server,
            began,
        )?;
        span.set("http.request.method", known.unwrap_or("_OTHER"));
        Some(span)
    }
}

impl Span {
    /// Records the response status and the matched route, such as `/v1/kv/{key}`. Discards the span if the request was
    /// unauthorized.
    pub fn answered(&mut self, route: Option<impl Into<Cow<'static, str>>>, status: u16) {
        if AUTH_FAILURE_STATUSES.contains(&status) {
            return self.give_up();
        }
        if let Some(route) = route.map(Into::into) {
            self.rename(format!("{} {route}", self.name()));
            self.set("http.route", route);
        }
        self.set("http.response.status_code", u64::from(status));
        if status >= SERVER_FAULTS {
            self.set("error.type", status.to_string());
            self.fail("");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::record::AttributeValue;

    /// A request's span is named by its method and route, and fails on a server error.
    #[tokio::test]
    async fn requests_are_named() {
        let (tracer, mut ended) = Tracer::new(1.0, || 0, || 1);
        let mut trace_request = |method: &str, route: Option<&'static str>, status| {
            let none = |_: &'static str| std::iter::empty();
            tracer.request(method, Instant::now, none).unwrap().answered(route, status);
            let [record] = ended.ready(2).try_into().unwrap();
            (record.name.to_string(), record.failure.is_some(), record.attributes)
        };
        let (name, failed, attributes) = trace_request("PUT", Some("/v1/kv/{key}"), 201);
        assert_eq!((name.as_str(), failed), ("PUT /v1/kv/{key}", false));
        let expected: [(&str, AttributeValue); 3] = [
            ("http.request.method", "PUT".into()),
            ("http.route", "/v1/kv/{key}".into()),
            ("http.response.status_code", AttributeValue::Number(201)),
        ];
        assert_eq!(attributes, expected);
        let (name, failed, attributes) = trace_request("BREW", None, 503);
        assert_eq!((name.as_str(), failed), ("HTTP", true));
        assert_eq!(attributes[0], ("http.request.method", "_OTHER".into()));
        assert_eq!(attributes[2], ("error.type", "503".to_owned().into()));
    }

    /// An unauthorized request exports neither its span nor later child spans, even if its context is sampled.
    #[tokio::test]
    async fn unauthorized_requests_are_not_traced() {
        let (tracer, mut ended) = Tracer::new(0.0, || 0, || 1);
        let header = |name: &'static str| {
            let sampled = &b"00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01"[..];
            (name == "traceparent").then_some(sampled).into_iter()
        };
        for (status, expected_spans) in [(401, 0), (403, 0), (404, 3)] {
            let mut span = tracer.request("GET", Instant::now, header).unwrap();
            span.answered(Some("/v1/kv/{key}"), status);
            span.tell("body", Instant::now(), Instant::now());
            drop(span.child("hop", SpanKind::Client));
            drop(span);
            assert_eq!(ended.ready(9).len(), expected_spans, "{status}");
        }
    }
}
