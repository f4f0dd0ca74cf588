//! What becomes of the [keys about a partition](super::keys) when it goes back to a backup. A message's number is the offset that
//! follows it.

use super::keys::{GROUPS, POSITIONS, RETENTION, parse_topic};
use crate::message::parse_integer;
use crate::retention::PublishTimeCheckpoint;
use service_host::{LoweredOffset, OffsetKeys, PartitionEnds};
use service_recipes::from_json;

pub(crate) const OFFSET_KEYS: &[OffsetKeys] = &[
    OffsetKeys::new("pubsub", POSITIONS, lower),
    OffsetKeys::new("pubsub", GROUPS, lower),
    OffsetKeys::new("pubsub", RETENTION, lower),
];

/// Lowers positions and cursors, and deletes what describes messages that are gone.
pub(super) fn lower(key: &[u8], value: &[u8], ends: &PartitionEnds) -> Option<LoweredOffset> {
    let (topic, topic_id) = parse_topic(key)?;
    let (prefix, rest) = str::from_utf8(key).ok()?.split_once('{')?;
    let (index, name) = rest.split_once("}/")?.1.split_once('/')?.1.split_once('/')?;
    let (number, consumer) = match (prefix, name) {
        (POSITIONS, _) => (parse_integer(value)?, Some(format!("the subscriber {name}"))),
        (GROUPS, _) => match name.split_once(':')?.1.rsplit_once('/')? {
            (group, "cursor") => (parse_integer(value)?, Some(format!("the group {group}"))),
            (_, pending) => (parse_integer(pending.as_bytes())?, None),
        },
        (_, "checkpoint") => (PublishTimeCheckpoint::decode(value)?.number, None),
        _ => (from_json::<serde_json::Value>(value)?["last"].as_u64()?, None),
    };
    let index = index.parse().ok()?;
    let end = ends.end_below(topic_id, index, number)?;
    let Some(consumer) = consumer else { return Some(LoweredOffset::default()) };
    let note = LoweredOffset::note(&format!("{consumer} of the topic {topic}"), index, number, end);
    Some(LoweredOffset::new(end.to_string(), vec![note]))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Every kind of key changes if it lies beyond the end, and none that is at the end.
    #[test]
    fn keys_follow_their_partition_back() {
        for (key, value, lowered) in [
            ("positions/{a}/7/2/ann", "11", Some("10")),
            ("groups/{a}/7/2/3:g/h/cursor", "11", Some("10")),
            ("groups/{a}/7/2/1:g/00000000000000000011", "", None),
            ("retention/{a}/7/2/checkpoint", "11 5", None),
            ("retention/{a}/7/2/bytes", r#"{"after":0,"last":11,"bytes":3}"#, None),
        ] {
            let with_end =
                |end| lower(key.as_bytes(), value.as_bytes(), &PartitionEnds::of_partition(7, 2, end));
            assert_eq!(with_end(10).unwrap().value.as_deref(), lowered, "{key}");
            assert_eq!(with_end(11), None, "{key}");
        }
    }
}
