//! Converts snapshot chunks to table values and back.
//!
//! ```text
//! stream   per piece: length u32 · bytes; piece after piece
//! value    version u8 (1) · CRC-32 u32 · up to 96 KiB less these five bytes of the stream
//! ```
//!
//! The CRC also covers the group, the snapshot's number and the value's number within the snapshot, so a misplaced value is
//! detected like a damaged one. It starts from the id in the snapshot's manifest, so the same holds for a value of another replica.

use crate::disk::VALUE_BYTES_MAX;
use bytes::{Buf, BufMut, Bytes, BytesMut};
use proto::GroupId;
use std::collections::VecDeque;

const VERSION: u8 = 1;
const HEADER: usize = 1 + 4;
const STREAM_BYTES_MAX: usize = VALUE_BYTES_MAX - HEADER;

/// Uniquely identifies a snapshot value.
#[derive(Clone, Copy, Debug)]
pub(super) struct SnapshotValueId {
    pub(super) group: GroupId,
    pub(super) snapshot: u64,
    pub(super) snapshot_id: u32,
    pub(super) value: u64,
}

impl SnapshotValueId {
    fn crc_of_value(self, stream: &[u8]) -> u32 {
        let mut hasher = crc32fast::Hasher::new_with_initial(self.snapshot_id);
        for number in [self.group.0, self.snapshot, self.value] {
            hasher.update(&number.to_le_bytes());
        }
        hasher.update(stream);
        hasher.finalize()
    }

    fn next(&mut self) -> Self {
        let id = *self;
        self.value += 1;
        id
    }
}

fn encode_checksummed_value(id: SnapshotValueId, stream: &[u8]) -> Vec<u8> {
    let mut value = Vec::with_capacity(HEADER + stream.len());
    value.put_u8(VERSION);
    value.put_u32_le(id.crc_of_value(stream));
    value.put_slice(stream);
    value
}

fn decode_value(id: SnapshotValueId, mut value: Bytes) -> Result<Bytes, String> {
    let number = id.value;
    if value.len() < HEADER {
        return Err(format!("value {number} ends early"));
    }
    let (version, crc) = (value.get_u8(), value.get_u32_le());
    if version != VERSION {
        return Err(format!("value {number} has an unknown version: {version}"));
    }
    if crc != id.crc_of_value(&value) {
        return Err(format!("checksum of value {number} does not match"));
    }
    Ok(value)
}

/// Concatenates chunks and splits them into values.
#[derive(Debug)]
pub(super) struct SnapshotChunkPacker {
    next: SnapshotValueId,
    stream: BytesMut,
    pub(super) pieces: u64,
    pub(super) bytes: u64,
}

impl SnapshotChunkPacker {
    pub(super) fn new(group: GroupId, snapshot: u64, snapshot_id: u32) -> Self {
        let next = SnapshotValueId { group, snapshot, snapshot_id, value: 0 };
        Self { next, stream: BytesMut::new(), pieces: 0, bytes: 0 }
    }

    pub(super) fn push_chunk(&mut self, piece: &[u8]) {
        let length = u32::try_from(piece.len()).expect("a piece is checked against its limit first");
        self.stream.put_u32_le(length);
        self.stream.put_slice(piece);
        self.pieces += 1;
        self.bytes += piece.len() as u64;
    }

    /// The bytes not yet split into values.
    pub(super) fn buffered_bytes(&self) -> usize {
        self.stream.len()
    }

    /// Returns the full values; at the `end`, also the last partial one.
    pub(super) fn take_full_values(&mut self, end: bool) -> Vec<(u64, Vec<u8>)> {
        let mut values = Vec::new();
        while self.stream.len() >= STREAM_BYTES_MAX || (end && !self.stream.is_empty()) {
            let stream = self.stream.split_to(self.stream.len().min(STREAM_BYTES_MAX));
            let id = self.next.next();
            values.push((id.value, encode_checksummed_value(id, &stream)));
        }
        values
    }

    pub(super) fn snapshot_id(&self) -> u32 {
        self.next.snapshot_id
    }

    /// How many values were produced.
    pub(super) fn value_count(&self) -> u64 {
        self.next.value
    }
}

/// Reassembles chunks from values.
#[derive(Debug)]
pub(super) struct SnapshotChunkUnpacker {
    next: SnapshotValueId,
    stream: BytesMut,
    whole: VecDeque<Bytes>,
}

impl SnapshotChunkUnpacker {
    pub(super) fn new(group: GroupId, snapshot: u64, snapshot_id: u32) -> Self {
        let next = SnapshotValueId { group, snapshot, snapshot_id, value: 0 };
        Self { next, stream: BytesMut::new(), whole: VecDeque::new() }
    }

    /// Adds the next value.
    pub(super) fn feed_stored_value(&mut self, number: u64, value: Bytes) -> Result<(), String> {
        if number != self.next.value {
            return Err(format!("value {} is missing", self.next.value));
        }
        self.stream.extend_from_slice(&decode_value(self.next.next(), value)?);
        while let Some((length, rest)) = self.stream.split_first_chunk::<4>() {
            let length = u32::from_le_bytes(*length) as usize;
            if length > raftstore_machine::PIECE_BYTES_MAX {
                return Err(format!("piece of {length} bytes exceeds the limit"));
            }
            if rest.len() < length {
                break;
            }
            self.stream.advance(4);
            self.whole.push_back(self.stream.split_to(length).freeze());
        }
        Ok(())
    }

    /// The next complete chunk.
    pub(super) fn pop_chunk(&mut self) -> Option<Bytes> {
        self.whole.pop_front()
    }

    /// The number of the value that follows.
    pub(super) fn next_value_number(&self) -> u64 {
        self.next.value
    }

    /// Whether nothing is left over.
    pub(super) fn is_empty(&self) -> bool {
        self.stream.is_empty() && self.whole.is_empty()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    /// The layout does not drift.
    #[test]
    fn golden_bytes() {
        let mut packer = SnapshotChunkPacker::new(GroupId(1), 7, 0);
        packer.push_chunk(b"ab");
        packer.push_chunk(b"");
        let values = packer.take_full_values(true);
        let (number, value) = &values[0];
        assert_eq!((values.len(), *number), (1, 0));
        assert_eq!(value[0], VERSION);
        assert_eq!(value[5..], [2, 0, 0, 0, b'a', b'b', 0, 0, 0, 0]);
        let mut hashed = Vec::new();
        [1u64, 7, 0].iter().for_each(|number| hashed.extend(number.to_le_bytes()));
        hashed.extend(&value[5..]);
        assert_eq!(value[1..5], crc32fast::hash(&hashed).to_le_bytes());
        let mut packer = SnapshotChunkPacker::new(GroupId(1), 7, 9);
        packer.push_chunk(b"ab");
        assert_eq!(packer.take_full_values(true)[0].1, [1, 109, 229, 57, 207, 2, 0, 0, 0, b'a', b'b']);
    }

    proptest! {
        /// Pieces of any size come back as they went in, however they were cut.
        #[test]
        fn pieces_come_back(sizes in proptest::collection::vec(0usize..300_000, 0..6)) {
            let pieces: Vec<Vec<u8>> = sizes.iter().zip(1u8..).map(|(&size, byte)| vec![byte; size]).collect();
            let (mut packer, mut unpacker) = (SnapshotChunkPacker::new(GroupId(1), 2, 0), SnapshotChunkUnpacker::new(GroupId(1), 2, 0));
            let mut values = Vec::new();
            for piece in &pieces {
                packer.push_chunk(piece);
                values.extend(packer.take_full_values(false));
            }
            values.extend(packer.take_full_values(true));
            prop_assert_eq!(values.len() as u64, packer.value_count());
            let mut found = Vec::new();
            for (number, value) in values {
                prop_assert!(value.len() <= VALUE_BYTES_MAX);
                unpacker.feed_stored_value(number, value.into()).unwrap();
                found.extend(std::iter::from_fn(|| unpacker.pop_chunk()));
            }
            prop_assert!(unpacker.is_empty());
            prop_assert_eq!(found, pieces);
        }

        /// A flipped bit, a value left out and a value of another snapshot are all refused.
        #[test]
        fn damage_is_refused(bit in 0usize..80, snapshot in 0u64..2, left_out in any::<bool>()) {
            let mut packer = SnapshotChunkPacker::new(GroupId(1), 2, 0);
            packer.push_chunk(b"hello");
            let (_, mut value) = packer.take_full_values(true).remove(0);
            if snapshot == 0 && !left_out {
                let at = bit % (value.len() * 8);
                value[at / 8] ^= 1 << (at % 8);
                prop_assert!(SnapshotChunkUnpacker::new(GroupId(1), 2, 0).feed_stored_value(0, value.into()).is_err());
            } else if left_out {
                prop_assert!(SnapshotChunkUnpacker::new(GroupId(1), 2, 0).feed_stored_value(1, value.into()).is_err());
            } else {
                prop_assert!(SnapshotChunkUnpacker::new(GroupId(1), 2 + snapshot, 0).feed_stored_value(0, value.into()).is_err());
            }
        }
    }
}
