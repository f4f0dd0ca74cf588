//! The events in a room's log.

use bytes::Bytes;
use serde::Serialize;
use service_keyspace::Reply;

/// A room event, as clients receive it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
pub(crate) struct RoomEvent {
    pub(crate) room: String,
    /// Starts at 1 and has no gaps.
    pub(crate) number: u64,
    pub(crate) who: String,
    /// `say`, `me`, `topic`, `edit` or `delete`.
    pub(crate) kind: String,
    /// `None` if the message was deleted.
    pub(crate) text: Option<String>,
    /// In ms since 1970.
    pub(crate) time: u64,
    /// The message that is edited or deleted.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) of: Option<u64>,
    /// The author's identity.
    #[serde(skip)]
    pub(crate) by: String,
    /// The key that holds its text.
    #[serde(skip)]
    pub(crate) place: Bytes,
}

/// What an event takes besides its text, with the longest names.
pub(crate) const EVENT_OVERHEAD_BYTES: usize = 512;

impl RoomEvent {
    pub(crate) fn memory_bytes(&self) -> usize {
        EVENT_OVERHEAD_BYTES + self.text.as_ref().map_or(0, String::len)
    }
}

/// Parses a stream command's reply into events, without their texts.
pub(crate) fn parse_events(room: &str, reply: &Reply) -> Option<Vec<RoomEvent>> {
    let rows = match reply {
        Reply::Array(rows) => rows.as_slice(),
        Reply::Nothing | Reply::NoArray => &[],
        _ => return None,
    };
    let event = |row: &Reply| {
        let Reply::Array(parts) = row else { return None };
        let [Reply::Bulk(id), Reply::Array(fields)] = parts.as_slice() else { return None };
        let text = |bytes: &Bytes| String::from_utf8_lossy(bytes).into_owned();
        let mut event = RoomEvent {
            room: room.to_owned(),
            number: text(id).strip_prefix("0-")?.parse().ok()?,
            ..RoomEvent::default()
        };
        for pair in fields.chunks(2) {
            let [Reply::Bulk(name), Reply::Bulk(value)] = pair else { return None };
            match &name[..] {
                b"w" => event.who = text(value),
                b"k" => event.kind = text(value),
                b"i" => event.by = text(value),
                b"m" => event.place = Bytes::copy_from_slice(value),
                b"t" => event.time = text(value).parse().ok()?,
                b"o" => event.of = text(value).parse().ok(),
                _ => {}
            }
        }
        Some(event)
    };
    rows.iter().map(event).collect()
}
