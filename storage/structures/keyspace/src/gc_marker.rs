//! Garbage collection markers: they schedule the removal of a collection's leftover items.

use bytes::Bytes;
use client::{Record, Version, WritePrecondition};

/// The prefix of markers' keys; it sorts after all heads.
pub(crate) const MARKERS: &str = "x";

/// The condition that the sweep has not claimed a marker, which it does by rewriting it.
pub(crate) const UNCLAIMED: WritePrecondition = WritePrecondition::Version(Version(1));

/// The key and value of a marker that schedules a collection's removal at `due_ms` of cluster time.
pub(crate) fn encode_marker(place: &[u8], id: u64, due_ms: u64) -> (Vec<u8>, Bytes) {
    let braces = place.iter().position(|byte| *byte == b'{').unwrap_or_default();
    let key =
        [format!("{MARKERS}{due_ms:012x}").as_bytes(), &place[braces..], &[0], &id.to_be_bytes()].concat();
    (key, [place, &id.to_be_bytes()].concat().into())
}

/// Decodes a marker into its due time, the head's key and the collection's id.
pub(crate) fn decode_marker(record: &Record) -> Option<(u64, Vec<u8>, u64)> {
    let due = std::str::from_utf8(record.key.get(1..13)?).ok()?;
    let (place, id) = record.value.split_last_chunk::<8>()?;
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
        let record = Record { key: key.into(), value, version: Version(1), revision: Revision(1) };
        assert_eq!(decode_marker(&record), Some((0x1234, b"3f09ac{user:7}".to_vec(), 9)));
    }
}
