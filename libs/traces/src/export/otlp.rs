//! OTLP encoding of spans and decoding of responses.

use crate::record::{AttributeValue, SpanKind, SpanRecord};
use opentelemetry_proto::tonic::collector::trace::v1::{
    ExportTraceServiceRequest, ExportTraceServiceResponse,
};
use opentelemetry_proto::tonic::common::v1::{AnyValue, InstrumentationScope, KeyValue, any_value};
use opentelemetry_proto::tonic::resource::v1::Resource as OtlpResource;
use opentelemetry_proto::tonic::trace::v1::{ResourceSpans, ScopeSpans, Span, Status, span, status};
use prost::Message;

/// The instrumentation scope's name.
const SCOPE: &str = "flotilla";

/// Span flags, beside the trace flags: whether it is known if the parent is remote, and whether it is.
const PARENT_IS_KNOWN: u32 = 0x100;
const PARENT_IS_REMOTE: u32 = 0x200;
const SAMPLED: u32 = 1;

/// Encodes the request body for these spans.
pub(super) fn encode_export_request(resource: &[(&'static str, String)], spans: Vec<SpanRecord>) -> Vec<u8> {
    let attributes = resource.iter().map(|(name, value)| to_key_value(name, value.clone().into())).collect();
    let scope = InstrumentationScope {
        name: SCOPE.to_owned(),
        version: env!("CARGO_PKG_VERSION").to_owned(),
        ..Default::default()
    };
    let spans = spans.into_iter().map(to_otlp_span).collect();
    let scope_spans = vec![ScopeSpans { scope: Some(scope), spans, ..Default::default() }];
    let resource = Some(OtlpResource { attributes, ..Default::default() });
    let resource_spans = vec![ResourceSpans { resource, scope_spans, ..Default::default() }];
    ExportTraceServiceRequest { resource_spans }.encode_to_vec()
}

/// The number of spans that a successful response reports as rejected.
pub(super) fn rejected_span_count(answer: &[u8]) -> u64 {
    // The response body is optional, and may be JSON.
    let answer = ExportTraceServiceResponse::decode(answer).unwrap_or_default();
    let refused = answer.partial_success.map_or(0, |partial| partial.rejected_spans);
    u64::try_from(refused).unwrap_or(0)
}

fn to_otlp_span(record: SpanRecord) -> Span {
    let kind = match record.kind {
        SpanKind::Internal => span::SpanKind::Internal,
        SpanKind::Server => span::SpanKind::Server,
        SpanKind::Client => span::SpanKind::Client,
    };
    let flags = match record.parent {
        Some(parent) if parent.is_remote => SAMPLED | PARENT_IS_KNOWN | PARENT_IS_REMOTE,
        _ => SAMPLED | PARENT_IS_KNOWN,
    };
    let status = |message| Status { message, code: status::StatusCode::Error.into() };
    Span {
        trace_id: record.trace.0.get().to_be_bytes().to_vec(),
        span_id: record.span.0.get().to_be_bytes().to_vec(),
        trace_state: record.state.to_string(),
        parent_span_id: record
            .parent
            .map(|parent| parent.span.0.get().to_be_bytes().to_vec())
            .unwrap_or_default(),
        flags,
        name: record.name.into_owned(),
        kind: kind.into(),
        start_time_unix_nano: record.began_ns,
        end_time_unix_nano: record.ended_ns,
        attributes: record.attributes.into_iter().map(|(name, value)| to_key_value(name, value)).collect(),
        status: record.failure.map(status),
        ..Default::default()
    }
}

fn to_key_value(name: &str, value: AttributeValue) -> KeyValue {
    let value = match value {
        AttributeValue::Text(text) => any_value::Value::StringValue(text.into_owned()),
        AttributeValue::Number(number) => any_value::Value::IntValue(number),
    };
    let value = Some(AnyValue { value: Some(value) });
    KeyValue { key: name.to_owned(), value, ..Default::default() }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{TraceContext, Tracer};
    use opentelemetry_proto::tonic::collector::trace::v1::ExportTracePartialSuccess;

    /// A collector can decode a span's ids, parent, times and text fields.
    #[tokio::test]
    async fn spans_are_told_whole() {
        const NOW_NS: u64 = 1 << 60;
        let (tracer, mut ended) = Tracer::new(0.0, || NOW_NS, || 9);
        let header = "00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01";
        let came = header.parse::<TraceContext>().unwrap().with_state("a=1");
        let mut span = tracer.go_on(came, "work", SpanKind::Server).unwrap();
        span.set("count", 3);
        span.fail("no room");
        drop(span);
        let body = encode_export_request(&[("service.name", "kv".to_owned())], ended.ready(2));
        let request = ExportTraceServiceRequest::decode(&body[..]).unwrap();
        let [of_resource] = &request.resource_spans[..] else { panic!("{request:?}") };
        assert_eq!(
            of_resource.resource.as_ref().unwrap().attributes[0],
            to_key_value("service.name", "kv".into())
        );
        let span = &of_resource.scope_spans[0].spans[0];
        let hex = common::hex::encode;
        assert_eq!(hex(&span.trace_id), "0af7651916cd43dd8448eb211c80319c");
        assert_eq!(
            (hex(&span.span_id), hex(&span.parent_span_id)),
            ("0000000000000009".into(), "b7ad6b7169203331".into())
        );
        assert_eq!((span.name.as_str(), span.trace_state.as_str(), span.flags), ("work", "a=1", 0x301));
        assert_eq!((span.kind, span.status.as_ref().unwrap().message.as_str()), (2, "no room"));
        assert_eq!(span.attributes, [to_key_value("count", 3.into())]);
        // The span began before the wall clock was read, by as long as the test has taken.
        assert!(span.start_time_unix_nano > NOW_NS / 2 && span.start_time_unix_nano <= NOW_NS);
        assert!(span.end_time_unix_nano >= span.start_time_unix_nano);
    }

    /// The count of rejected spans comes from the response; any other body is ignored.
    #[test]
    fn refusals_are_read() {
        let partial_success =
            Some(ExportTracePartialSuccess { rejected_spans: 7, error_message: String::new() });
        assert_eq!(rejected_span_count(&ExportTraceServiceResponse { partial_success }.encode_to_vec()), 7);
        for nothing in [&b""[..], b"{}", b"\xff\xff"] {
            assert_eq!(rejected_span_count(nothing), 0);
        }
    }
}
