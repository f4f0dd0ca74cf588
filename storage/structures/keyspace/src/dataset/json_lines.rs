//! Prints a string as it is, and a collection as one JSON object a line. Bytes that are not UTF-8 become `{"hex": "…"}`.

use super::value_reader::{CollectionRecord, RecordCursor, ValueReader};
use crate::consumer_groups::{
    CONSUMERS, ConsumerGroupPosition, GROUPS, PENDING, PendingEntry, split_group_item_key,
};
use crate::head::CollectionType;
use crate::limits::SHORT_MEMBER_BYTES_MAX;
use crate::member_key::{LONG_NAMES, NAMES, digest_in_key};
use crate::streams::{ENTRIES, StreamId, decode_fields};
use crate::zset_layout::{SCORES, decode_score};
use bytes::Bytes;
use futures_util::stream::{self, StreamExt};
use proto::{Code, Error};
use serde_json::{Value, json};
use service_host::dataset::DataStream;

pub(super) fn print_value(mut reader: ValueReader<'_>) -> DataStream<'_, Bytes> {
    let Some(kind) = reader.collection_type() else {
        return stream::once(async move {
            let text = reader.read_string().await?;
            if reader.is_complete() { Ok(text) } else { Err(incomplete_error()) }
        })
        .boxed_local();
    };
    stream::try_unfold(
        (reader.scan_field_deadlines(), reader),
        move |(mut deadlines, mut reader)| async move {
            while let Some(record) = reader.next_record().await? {
                if let Some(line) = to_json(kind, record, &mut reader, &mut deadlines).await? {
                    return Ok(Some((Bytes::from(format!("{line}\n")), (deadlines, reader))));
                }
            }
            if reader.is_complete() { Ok(None) } else { Err(incomplete_error()) }
        },
    )
    .boxed_local()
}

async fn to_json(
    kind: CollectionType,
    record: CollectionRecord,
    reader: &mut ValueReader<'_>,
    deadlines: &mut RecordCursor<'_>,
) -> Result<Option<Value>, Error> {
    let CollectionRecord { section, name, value } = &record;
    Ok(match (kind, *section) {
        (CollectionType::List, _) => Some(json!({"element": text(value)})),
        (CollectionType::Set, NAMES) => {
            let member = member_name(reader, digest_in_key(name), name.get(4..)).await?;
            Some(json!({"member": member}))
        }
        (CollectionType::Sorted, SCORES) => {
            let digest = name.get(8 + SHORT_MEMBER_BYTES_MAX..).filter(|digest| !digest.is_empty());
            let (member, score) = (member_name(reader, digest, name.get(8..)).await?, decode_score(name));
            let score = if score.is_finite() { Value::from(score) } else { Value::from(score.to_string()) };
            Some(json!({"member": member, "score": score}))
        }
        (CollectionType::Hash, NAMES) => {
            let field = member_name(reader, digest_in_key(name), name.get(4..)).await?;
            let mut line = json!({"field": field, "value": text(value)});
            let deadline_ms = reader.field_deadline_ms(deadlines, name).await?;
            if let Some(deadline_ms) = deadline_ms {
                line["expires_ms"] = reader.to_unix_ms(deadline_ms).into();
            }
            (!reader.has_passed(deadline_ms)).then_some(line)
        }
        (CollectionType::Stream, _) => stream_record_to_json(&record),
        _ => None,
    })
}

fn stream_record_to_json(CollectionRecord { section, name, value }: &CollectionRecord) -> Option<Value> {
    Some(match *section {
        ENTRIES => {
            let fields = Vec::from_iter(decode_fields(value.clone()).iter().map(|field| text(field)));
            json!({"id": StreamId::from_key(name).to_string(), "fields": fields})
        }
        GROUPS => {
            let position = ConsumerGroupPosition::decode_group_position(value);
            json!({"group": text(name), "last_delivered_id": position.last.to_string(), "entries_read": position.read})
        }
        CONSUMERS => {
            let (group, consumer) = split_group_item_key(name)?;
            json!({"group": text(group), "consumer": text(consumer)})
        }
        PENDING => {
            let ((group, id), entry) =
                (split_group_item_key(name)?, PendingEntry::decode_pending_entry(value));
            let (id, consumer) = (StreamId::from_key(id).to_string(), text(&entry.consumer));
            json!({"group": text(group), "consumer": consumer, "pending_id": id, "deliveries": entry.deliveries})
        }
        _ => return None,
    })
}

/// The long name with this digest, or else the short one.
async fn member_name(
    reader: &mut ValueReader<'_>,
    digest: Option<&[u8]>,
    short: Option<&[u8]>,
) -> Result<Value, Error> {
    match digest {
        Some(digest) => {
            Ok(text(&reader.read_record(LONG_NAMES, digest).await?.ok_or_else(incomplete_error)?))
        }
        None => Ok(text(short.unwrap_or_default())),
    }
}

fn text(bytes: &[u8]) -> Value {
    std::str::from_utf8(bytes).map_or_else(|_| json!({"hex": common::hex::encode(bytes)}), Value::from)
}

fn incomplete_error() -> Error {
    Error::new(Code::NotFound, "the backup has only a part of this Redis key; use another backup")
}
