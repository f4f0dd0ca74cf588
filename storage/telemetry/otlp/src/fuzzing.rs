//! A body from anybody, as logs and as metrics, in protobuf and in JSON. Nothing panics, JSON stays within the memory that is
//! reserved for it, and what it becomes is well-formed protobuf.

use crate::json::{json_to_protobuf, protobuf_bytes_max};
use crate::logs::{LogRecord, LogSink, read_logs};
use crate::metrics::read_metrics;
use crate::reply::Signal;
use std::borrow::Cow;
use std::convert::Infallible;

/// A request with every kind of field that is read.
pub(crate) const LOGS_JSON: &str = r#"{"resourceLogs": [{
  "resource": {"attributes": [
    {"key": "service.name", "value": {"stringValue": "shop"}}, {"key": "process.pid", "value": {"intValue": 7}}]},
  "scopeLogs": [{"scope": {"name": "orders", "version": "1"}, "logRecords": [
    {"timeUnixNano": "1700000000000000001", "observedTimeUnixNano": 1700000000000000002, "severityNumber": 17,
     "severityText": "ERROR", "body": {"stringValue": "late"}, "flags": 1, "unknown": [{}],
     "traceId": "5B8EFFF798038103D269B633813FC60C", "spanId": "0000000000000000",
     "attributes": [{"key": "http", "value": {"kvlistValue": {"values": [{"key": "status.code", "value": {"intValue": "-5"}}]}}}]},
    {"observed_time_unix_nano": "3", "severity_number": "SEVERITY_NUMBER_WARN2", "eventName": "paid", "traceId": null,
     "body": {"kvlistValue": {"values": [
       {"key": "b", "value": {"arrayValue": {"values": [{"doubleValue": 1e21}, {"boolValue": false}, {}, {"bytesValue": "AQI="}]}}},
       {"key": "a", "value": {"stringValue": "\"\n"}}]}}}]}]}]}"#;

/// A request with every type of metric.
pub(crate) const METRICS_JSON: &str = r#"{"resourceMetrics": [{
  "resource": {"attributes": [
    {"key": "service.namespace", "value": {"stringValue": "eu"}}, {"key": "service.name", "value": {"stringValue": "shop"}},
    {"key": "os.type", "value": {"stringValue": "linux"}}]},
  "scopeMetrics": [{"metrics": [
    {"name": "load", "unit": "1", "gauge": {"dataPoints": [{"timeUnixNano": "1000000", "asDouble": 0.30000000000000004, "attributes": [
      {"key": "a_b", "value": {"intValue": 2}}, {"key": "a.b", "value": {"doubleValue": 1.5}}, {"key": "job", "value": {"boolValue": true}}]}]}},
    {"name": "sent", "unit": "By", "sum": {"aggregationTemporality": 2, "isMonotonic": true, "dataPoints": [
      {"timeUnixNano": "2000000", "asInt": "7", "exemplars": [{"asInt": 1}]}, {"timeUnixNano": "400000000000", "flags": 1}]}},
    {"name": "wait", "unit": "s", "histogram": {"aggregationTemporality": "AGGREGATION_TEMPORALITY_CUMULATIVE", "dataPoints": [
      {"timeUnixNano": "3000000", "count": 6, "sum": 9.5, "bucketCounts": [1, "2", 3], "explicitBounds": [0.5, 5]}]}},
    {"name": "size", "summary": {"dataPoints": [{"timeUnixNano": "3000000", "count": 2, "quantileValues": [{"value": "NaN"}]}]}},
    {"name": "spread", "exponentialHistogram": {"aggregationTemporality": 1, "dataPoints": [{"timeUnixNano": "3000000"}]}},
    {"name": "range", "exponentialHistogram": {"aggregationTemporality": 2, "dataPoints": [
      {"timeUnixNano": "3000000", "count": 18, "scale": 1, "zeroCount": 1, "negative": {"bucketCounts": [2]},
       "positive": {"offset": -1, "bucketCounts": [1, 2, 4, 8]}}]}}]}]}]}"#;

struct IgnoredLogs;

impl LogSink for IgnoredLogs {
    type Error = Infallible;

    fn begin_stream(&mut self, labels: Vec<(Cow<'_, str>, Cow<'_, str>)>) -> Result<(), Infallible> {
        assert!(labels.iter().any(|(name, _)| name == "service_name"));
        Ok(())
    }

    fn add(&mut self, record: LogRecord<'_>) -> Result<(), Infallible> {
        assert!(record.metadata.iter().all(|(name, _)| !name.is_empty() && name.is_ascii()));
        Ok(())
    }
}

/// Panics if the input shows a fault.
pub fn check(input: &[u8]) {
    for signal in [Signal::Logs, Signal::Metrics] {
        is_well_formed(signal, input);
        if let Ok(protobuf) = json_to_protobuf(signal, input) {
            assert!(protobuf.len() <= protobuf_bytes_max(input) && is_well_formed(signal, &protobuf));
        }
    }
}

/// Requests of both signals in both encodings.
pub fn samples() -> Vec<Vec<u8>> {
    let both = |(signal, json): (Signal, &str)| {
        [json.into(), json_to_protobuf(signal, json.as_bytes()).expect("the sample is valid")]
    };
    [(Signal::Logs, LOGS_JSON), (Signal::Metrics, METRICS_JSON)].into_iter().flat_map(both).collect()
}

fn is_well_formed(signal: Signal, protobuf: &[u8]) -> bool {
    let push = |labels: &mut [(&str, &str)], time_ms, _| {
        assert!(time_ms > 0 && labels.iter().any(|(name, value)| *name == "__name__" && !value.is_empty()));
        Ok::<_, Infallible>(())
    };
    match signal {
        Signal::Logs => read_logs(protobuf, &mut IgnoredLogs).is_ok(),
        Signal::Metrics => read_metrics(protobuf, push).is_ok(),
    }
}
