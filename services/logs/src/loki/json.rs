//! The JSON form of a push: streams with `stream` and `values`, or with `labels` and `entries` as before Loki 0.4.
//!
//! Streams and entries are parsed one at a time, so that a body of many tiny ones does not grow into a large tree.

use super::entry::{EntryCollector, LokiEntry};
use super::labels::{Label, parse_label_set, unparsed_label_set};
use crate::json_array::array_elements;
use serde::Deserialize;
use serde_json::value::RawValue;
use service_host::Problem;
use service_lines::LINE_BYTES_MAX;
use std::borrow::Cow;
use std::collections::BTreeMap;

/// Clients also send numbers and flags as values.
type LabelObject<'a> = BTreeMap<Cow<'a, str>, &'a RawValue>;

#[derive(Deserialize)]
struct PushBody<'a> {
    #[serde(borrow)]
    streams: &'a RawValue,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Stream<'a> {
    #[serde(borrow)]
    stream: Option<&'a RawValue>,
    #[serde(borrow)]
    values: Option<&'a RawValue>,
    labels: Option<String>,
    #[serde(borrow)]
    entries: Option<&'a RawValue>,
}

/// An element of `values`: nanoseconds since 1970, the line, and structured metadata.
#[derive(Deserialize)]
struct ArrayFormLogEntry<'a>(
    #[serde(borrow)] &'a RawValue,
    #[serde(borrow)] &'a RawValue,
    #[serde(borrow, default)] Option<&'a RawValue>,
);

/// An element of `entries`.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct ObjectFormLogEntry<'a> {
    /// RFC 3339.
    #[serde(alias = "timestamp")]
    ts: Option<String>,
    #[serde(borrow)]
    line: &'a RawValue,
}

pub(super) fn decode(body: &[u8], collector: &mut EntryCollector<'_>) -> Result<(), Problem> {
    // Go's decoder, and so Loki, accepts bytes that are not UTF-8.
    let body = collector.decode_lossy(body)?;
    for stream in elements(Some(parse::<PushBody<'_>>(&body, "the body")?.streams), "streams")? {
        let Stream { stream, values, labels, entries } = parse(stream.get(), "a stream")?;
        let mut pairs = to_labels(stream)?;
        pairs.extend(parse_label_set(labels.as_deref().unwrap_or_default()));
        let stream = collector.begin_stream(pairs)?;
        for entry in elements(values, "values")? {
            let ArrayFormLogEntry(time, line, metadata) = parse(entry.get(), "an element of values")?;
            let time_ns =
                to_text(time).parse().map_err(|_| bad_time("nanoseconds since 1970", time.get()))?;
            let (line, metadata) = (to_text(line), to_labels(metadata)?);
            collector.add(&stream, LokiEntry { time_ns: Some(time_ns), line: line.as_bytes(), metadata })?;
        }
        for entry in elements(entries, "entries")? {
            let ObjectFormLogEntry { ts, line } = parse(entry.get(), "an element of entries")?;
            let (time_ns, line) = (ts.as_deref().map(parse_rfc3339).transpose()?, to_text(line));
            collector.add(&stream, LokiEntry { time_ns, line: line.as_bytes(), metadata: Vec::new() })?;
        }
    }
    Ok(())
}

fn elements<'a>(
    array: Option<&'a RawValue>,
    name: &str,
) -> Result<impl Iterator<Item = &'a RawValue>, Problem> {
    let wrong = || Problem::bad_request(format!("{name} must be an array in Loki's push API"));
    Ok(array.map(|array| array_elements(array).ok_or_else(wrong)).transpose()?.into_iter().flatten())
}

fn parse<'a, T: Deserialize<'a>>(json: &'a str, what: &str) -> Result<T, Problem> {
    serde_json::from_str(json).map_err(|error| {
        Problem::bad_request(format!("{what} does not follow Loki's push API: {:.200}", error.to_string()))
    })
}

fn parse_rfc3339(text: &str) -> Result<i64, Problem> {
    let time_ns = text.parse().ok().and_then(|time: jiff::Timestamp| time.as_nanosecond().try_into().ok());
    time_ns.ok_or_else(|| bad_time("in the form of RFC 3339", text))
}

fn bad_time(expected: &str, text: &str) -> Problem {
    Problem::bad_request(format!("an entry's time must be {expected}: {text:.50}"))
}

fn to_labels(object: Option<&RawValue>) -> Result<Vec<Label<'_>>, Problem> {
    let Some(json) = object.map(RawValue::get) else { return Ok(Vec::new()) };
    if json.len() > LINE_BYTES_MAX {
        return Ok(unparsed_label_set(json));
    }
    let labels: LabelObject<'_> = parse(json, "a set of labels")?;
    Ok(labels.into_iter().map(|(name, value)| (name, to_text(value))).collect())
}

/// A string's content; any other value, and a string with half a surrogate pair, as it was written.
fn to_text(value: &RawValue) -> Cow<'_, str> {
    let json = value.get();
    match json.strip_prefix('"').and_then(|rest| rest.strip_suffix('"')) {
        Some(text) if text.contains('\\') => serde_json::from_str(json).map_or(text.into(), Cow::Owned),
        Some(text) => text.into(),
        None => json.into(),
    }
}
