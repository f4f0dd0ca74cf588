//! Garbage collection markers: they schedule the removal of a collection's leftover items.
//!
//! ```text
//!   x due {key} 0 id            the collection's items, unless it is live then
//!   x due {key} 0 id 'v' id     the parts of a value that was written ahead; its commit deletes the marker
//!   x ffffffffffff {key} 0 id   a standing marker, by which the sweep notices that a paged string was overwritten or has expired
//! ```

use crate::key_layout::split_item_key;
use bytes::Bytes;
use client::{Record, Version, WritePrecondition};

/// The prefix of markers' keys; it sorts after all heads.
pub(crate) const MARKERS: &str = "x";

/// The due time of a standing marker: never.
pub(crate) const STANDING_DUE_MS: u64 = 0xffff_ffff_ffff;

/// How long after a collection's expiry its marker is due, in ms.
pub(crate) const GRACE_MS: u64 = 5_000;

/// The condition that the sweep has not claimed a marker, which it does by rewriting it.
pub(crate) const UNCLAIMED: WritePrecondition = WritePrecondition::Version(Version(1));

/// The key and value of a marker that schedules a collection's removal at `due_ms` of cluster time.
pub(crate) fn encode_marker(place: &[u8], id: u64, due_ms: u64) -> (Vec<u8>, Bytes) {
    let braces = place.iter().position(|byte| *byte == b'{').unwrap_or_default();
    let key =
        [format!("{MARKERS}{due_ms:012x}").as_bytes(), &place[braces..], &[0], &id.to_be_bytes()].concat();
    (key, [place, &id.to_be_bytes()].concat().into())
}

/// The key of the marker of a collection that expires.
pub(crate) fn expiry_marker_key(place: &[u8], id: u64, expires_at_ms: u64) -> Vec<u8> {
    encode_marker(place, id, expires_at_ms + GRACE_MS).0
}

/// The marker for the records with a prefix: that of a collection, or of one value's parts.
pub(crate) fn encode_prefix_marker(prefix: &[u8], due_ms: u64) -> (Vec<u8>, Bytes) {
    let (place, id, parts) = split_item_key(prefix).expect("a prefix begins with its collection's");
    let (key, value) = encode_marker(place, id, due_ms);
    ([&key, parts].concat(), value)
}

/// The section and id of the value that a prefix or a marker's key names; `None` if it names a whole collection.
pub(crate) fn marked_value(key: &[u8]) -> Option<&[u8]> {
    split_item_key(key).map(|(.., parts)| parts).filter(|parts| !parts.is_empty())
}

/// Decodes a marker into its due time, the head's key and the collection's id.
pub(crate) fn decode_marker(record: &Record) -> Option<(u64, Vec<u8>, u64)> {
    decode_marker_entry(&record.key, &record.value)
}

/// As [`decode_marker`]; `None` for any other key of a database.
pub(crate) fn decode_marker_entry(key: &[u8], value: &[u8]) -> Option<(u64, Vec<u8>, u64)> {
    let due = std::str::from_utf8(key.strip_prefix(MARKERS.as_bytes())?.get(..12)?).ok()?;
    let (place, id) = value.split_last_chunk::<8>()?;
    Some((u64::from_str_radix(due, 16).ok()?, place.to_vec(), u64::from_be_bytes(*id)))
}

#[cfg(test)]
mod tests {
    use super::*;
    use client::Revision;

    #[test]
    fn markers_round_trip() {
        let (key, value) = encode_marker(b"3f09ac{user:7}", 9, 0x1234);
        assert_eq!(key, b"x000000001234{user:7}\0\0\0\0\0\0\0\0\x09");
        let (of_value, same) = encode_prefix_marker(b"3f09ac{user:7}\0\0\0\0\0\0\0\0\x09v12345678", 0x1234);
        assert_eq!((&of_value, &same), (&[&key[..], b"v12345678"].concat(), &value));
        assert_eq!((marked_value(&key), marked_value(&of_value)), (None, Some(&b"v12345678"[..])));
        let record = Record { key: key.into(), value, version: Version(1), revision: Revision(1) };
        assert_eq!(decode_marker(&record), Some((0x1234, b"3f09ac{user:7}".to_vec(), 9)));
    }
}
