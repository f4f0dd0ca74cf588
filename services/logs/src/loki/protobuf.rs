//! The protobuf form of a push, which Promtail, Alloy and Docker's Loki driver send.
//!
//! ```text
//!   PushRequest  1: Stream, repeated
//!   Stream       1: labels, as `{a="b"}`   2: Entry, repeated
//!   Entry        1: Timestamp   2: line   3: Label, repeated (structured metadata)
//!   Timestamp    1: seconds   2: nanoseconds
//!   Label        1: name   2: value
//! ```
//! Other fields are internal to Loki, and are skipped.

use super::entry::{EntryCollector, LokiEntry};
use super::labels::{Label, parse_label_set};
use protobuf_wire::{WireValue, take_field};
use service_host::Problem;

/// Loki's default limit is 128.
const METADATA_LABELS_MAX: usize = 10_000;

pub(super) fn decode(mut request: &[u8], collector: &mut EntryCollector<'_>) -> Result<(), Problem> {
    while let Some(field) = next_field(&mut request)? {
        if let (1, WireValue::Bytes(stream)) = field {
            decode_stream(stream, collector)?;
        }
    }
    Ok(())
}

fn decode_stream(mut stream: &[u8], collector: &mut EntryCollector<'_>) -> Result<(), Problem> {
    let labels = collector.decode_lossy(find_bytes(stream, 1)?)?;
    let labels = collector.begin_stream(parse_label_set(&labels))?;
    while let Some(field) = next_field(&mut stream)? {
        if let (2, WireValue::Bytes(entry)) = field {
            collector.add(&labels, decode_entry(entry)?)?;
        }
    }
    Ok(())
}

fn decode_entry(mut message: &[u8]) -> Result<LokiEntry<'_>, Problem> {
    let mut entry = LokiEntry::default();
    while let Some(field) = next_field(&mut message)? {
        match field {
            (1, WireValue::Bytes(timestamp)) => entry.time_ns = decode_time_ns(timestamp)?,
            (2, WireValue::Bytes(line)) => entry.line = line,
            (3, _) if entry.metadata.len() == METADATA_LABELS_MAX => {
                let detail =
                    format!("an entry has more than {METADATA_LABELS_MAX} labels of structured metadata");
                return Err(Problem::bad_request(detail));
            }
            (3, WireValue::Bytes(label)) => entry.metadata.push(decode_label(label)?),
            _ => {}
        }
    }
    Ok(entry)
}

/// `None` for a time that does not fit, such as the year 1 of a Go time that was never set.
fn decode_time_ns(mut timestamp: &[u8]) -> Result<Option<i64>, Problem> {
    let (mut seconds, mut nanoseconds) = (0, 0);
    while let Some(field) = next_field(&mut timestamp)? {
        match field {
            (1, WireValue::Varint(value)) => seconds = value.cast_signed(),
            (2, WireValue::Varint(value)) => nanoseconds = value.cast_signed(),
            _ => {}
        }
    }
    Ok(seconds.checked_mul(1_000_000_000).and_then(|whole| whole.checked_add(nanoseconds)))
}

fn decode_label(label: &[u8]) -> Result<Label<'_>, Problem> {
    Ok((String::from_utf8_lossy(find_bytes(label, 1)?), String::from_utf8_lossy(find_bytes(label, 2)?)))
}

/// The field `number`, wherever it is in `message`; empty if it is missing.
fn find_bytes(mut message: &[u8], number: u64) -> Result<&[u8], Problem> {
    while let Some((found, value)) = next_field(&mut message)? {
        if let (true, WireValue::Bytes(bytes)) = (found == number, value) {
            return Ok(bytes);
        }
    }
    Ok(&[])
}

fn next_field<'a>(message: &mut &'a [u8]) -> Result<Option<(u64, WireValue<'a>)>, Problem> {
    take_field(message).map_err(|_| Problem::bad_request("the body is not Loki's PushRequest in protobuf"))
}
