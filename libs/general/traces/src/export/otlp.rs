//! OTLP encoding of spans and decoding of responses. The field numbers are those of OTLP's `trace.proto` and `common.proto`.

use crate::record::{AttributeValue, SpanKind, SpanRecord};
use protobuf_wire::{Message, WireValue, write_field};

/// The instrumentation scope's name.
const SCOPE: &str = "flotilla";

/// Span flags, beside the trace flags: whether it is known if the parent is remote, and whether it is.
const PARENT_IS_KNOWN: u32 = 0x100;
const PARENT_IS_REMOTE: u32 = 0x200;
const SAMPLED: u32 = 1;

const STATUS_CODE_ERROR: u64 = 2;

/// The OpenTelemetry resource attributes of the spans, chiefly `service.name`.
pub type Resource = Vec<(&'static str, String)>;

/// Encodes the request body for these spans.
pub(super) fn encode_export_request(resource: &[(&'static str, String)], spans: Vec<SpanRecord>) -> Vec<u8> {
    let (mut attributes, mut resource_spans, mut request) = (Vec::new(), Vec::new(), Vec::new());
    for (name, value) in resource {
        write_bytes(&mut attributes, 1, &encode_key_value(name, &value.clone().into()));
    }
    write_bytes(&mut resource_spans, 1, &attributes);
    write_bytes(&mut resource_spans, 2, &encode_scope_spans(&spans));
    write_bytes(&mut request, 1, &resource_spans);
    request
}

/// The number of spans that a successful response reports as rejected.
pub(super) fn rejected_span_count(answer: &[u8]) -> u64 {
    let partial_success = Message::<2>::read(answer).and_then(|response| response.message::<2>(1));
    // The response body is optional, and may be JSON.
    let rejected = partial_success.and_then(|partial| partial.varint(1)).unwrap_or(0);
    u64::try_from(rejected.cast_signed()).unwrap_or(0)
}

fn encode_scope_spans(spans: &[SpanRecord]) -> Vec<u8> {
    let (mut scope, mut out) = (Vec::new(), Vec::new());
    write_text(&mut scope, 1, SCOPE);
    write_text(&mut scope, 2, env!("CARGO_PKG_VERSION"));
    write_bytes(&mut out, 1, &scope);
    for span in spans {
        write_bytes(&mut out, 2, &encode_span(span));
    }
    out
}

fn encode_span(record: &SpanRecord) -> Vec<u8> {
    let kind = match record.kind {
        SpanKind::Internal => 1,
        SpanKind::Server => 2,
        SpanKind::Client => 3,
    };
    let flags = match record.parent {
        Some(parent) if parent.is_remote => SAMPLED | PARENT_IS_KNOWN | PARENT_IS_REMOTE,
        _ => SAMPLED | PARENT_IS_KNOWN,
    };
    let mut out = Vec::new();
    write_bytes(&mut out, 1, &record.trace.0.get().to_be_bytes());
    write_bytes(&mut out, 2, &record.span.0.get().to_be_bytes());
    write_text(&mut out, 3, &record.state.to_string());
    if let Some(parent) = record.parent {
        write_bytes(&mut out, 4, &parent.span.0.get().to_be_bytes());
    }
    write_text(&mut out, 5, &record.name);
    write_field(&mut out, 6, WireValue::Varint(kind));
    write_field(&mut out, 7, WireValue::Fixed64(record.began_ns));
    write_field(&mut out, 8, WireValue::Fixed64(record.ended_ns));
    for (name, value) in &record.attributes {
        write_bytes(&mut out, 9, &encode_key_value(name, value));
    }
    if let Some(message) = &record.failure {
        let mut status = Vec::new();
        write_text(&mut status, 2, message);
        write_field(&mut status, 3, WireValue::Varint(STATUS_CODE_ERROR));
        write_bytes(&mut out, 15, &status);
    }
    write_field(&mut out, 16, WireValue::Fixed32(flags));
    out
}

fn encode_key_value(name: &str, value: &AttributeValue) -> Vec<u8> {
    let (mut any_value, mut out) = (Vec::new(), Vec::new());
    // A member of a `oneof` is written even if it is empty or zero.
    match value {
        AttributeValue::Text(text) => write_bytes(&mut any_value, 1, text.as_bytes()),
        AttributeValue::Number(number) => {
            write_field(&mut any_value, 3, WireValue::Varint(number.cast_unsigned()))
        }
    }
    write_text(&mut out, 1, name);
    write_bytes(&mut out, 2, &any_value);
    out
}

/// Omits an empty text, which is a field's default.
fn write_text(out: &mut Vec<u8>, number: u64, text: &str) {
    if !text.is_empty() {
        write_bytes(out, number, text.as_bytes());
    }
}

fn write_bytes(out: &mut Vec<u8>, number: u64, bytes: &[u8]) {
    write_field(out, number, WireValue::Bytes(bytes));
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{TraceContext, Tracer};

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
        let resource_spans = Message::<2>::read(&body).unwrap().message::<3>(1).unwrap();
        assert_eq!(resource_spans.bytes(1).unwrap(), b"\x0a\x14\x0a\x0cservice.name\x12\x04\x0a\x02kv");
        let span = resource_spans.message::<3>(2).unwrap().message::<17>(2).unwrap();
        let bytes = |number| span.bytes(number).unwrap();
        assert_eq!(
            [1, 2, 4].map(|number| common::hex::encode(bytes(number))),
            ["0af7651916cd43dd8448eb211c80319c", "0000000000000009", "b7ad6b7169203331"]
        );
        assert_eq!([bytes(5), bytes(3)], [&b"work"[..], b"a=1"]);
        assert_eq!((span.varint(6), span.fixed32(16)), (Ok(2), Ok(0x301)));
        assert_eq!(bytes(9), b"\x0a\x05count\x12\x02\x18\x03");
        assert_eq!(bytes(15), b"\x12\x07no room\x18\x02");
        // The span began before the wall clock was read, by as long as the test has taken.
        let [began_ns, ended_ns] = [7, 8].map(|number| span.fixed64(number).unwrap());
        assert!(began_ns > NOW_NS / 2 && began_ns <= NOW_NS);
        assert!(ended_ns >= began_ns);
    }

    /// The count of rejected spans comes from the response; any other body is ignored.
    #[test]
    fn refusals_are_read() {
        assert_eq!(rejected_span_count(b"\x0a\x06\x08\x07\x12\x02no"), 7);
        let negative = b"\x0a\x0b\x08\xff\xff\xff\xff\xff\xff\xff\xff\xff\x01";
        for nothing in [&b""[..], b"{}", b"\xff\xff", negative] {
            assert_eq!(rejected_span_count(nothing), 0);
        }
    }
}
