//! The names of blobs, chunks and slots. They are part of the stored format.

use bincode::{Decode, Encode};
use std::fmt;
use std::ops::Range;
use std::str::FromStr;

/// The length of every chunk of a blob but the last.
pub const CHUNK_BYTES: usize = 4 << 20;

/// The number of slots.
pub(crate) const SLOTS: usize = 256;

/// The unit of placement and repair, and a directory on disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Encode, Decode)]
pub(crate) struct Slot(pub(crate) u8);

impl Slot {
    pub(crate) fn all() -> impl Iterator<Item = Self> + Clone {
        (0..=u8::MAX).map(Self)
    }

    pub(crate) fn index(self) -> usize {
        self.0.into()
    }
}

impl fmt::Display for Slot {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:02x}", self.0)
    }
}

/// The identity of a blob: 32 bits that select the shard of its records, and 96 random bits. Shown as 32 hexadecimal digits.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Encode, Decode)]
pub struct BlobId(pub(crate) [u8; 16]);

impl BlobId {
    pub(crate) fn new(shard_tag: u32, random: u128) -> Self {
        Self((u128::from(shard_tag) << 96 | random >> 32).to_be_bytes())
    }

    /// The number that stands in braces in the keys of its records.
    pub(crate) fn shard_tag(self) -> u32 {
        (u128::from_be_bytes(self.0) >> 96) as u32
    }
}

impl fmt::Display for BlobId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:032x}", u128::from_be_bytes(self.0))
    }
}

/// The text is not a [`BlobId`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("a blob id has 32 lowercase hexadecimal digits")]
pub struct ParseBlobIdError;

impl FromStr for BlobId {
    type Err = ParseBlobIdError;

    fn from_str(text: &str) -> Result<Self, ParseBlobIdError> {
        let is_canonical =
            text.len() == 32 && text.bytes().all(|byte| matches!(byte, b'0'..=b'9' | b'a'..=b'f'));
        let number = u128::from_str_radix(text, 16).ok().filter(|_| is_canonical);
        number.map(|number| Self(number.to_be_bytes())).ok_or(ParseBlobIdError)
    }
}

/// All that is needed to read a blob.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Encode, Decode)]
pub struct Blob {
    /// Its identity.
    pub id: BlobId,
    /// Its length in bytes.
    pub length: u64,
}

impl Blob {
    /// The number of its chunks.
    pub fn chunk_count(self) -> u32 {
        u32::try_from(self.length.div_ceil(CHUNK_BYTES as u64)).unwrap_or(u32::MAX)
    }

    /// The bytes of the blob that chunk `number` holds; empty beyond the last chunk.
    pub fn chunk_range(self, number: u32) -> Range<u64> {
        let start = u64::from(number) * CHUNK_BYTES as u64;
        start.min(self.length)..(start + CHUNK_BYTES as u64).min(self.length)
    }

    pub(crate) fn chunks(self) -> impl Iterator<Item = ChunkId> {
        (0..self.chunk_count()).map(move |number| ChunkId { blob: self.id, number })
    }
}

/// The name of a chunk, which is also the name of its file.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Encode, Decode)]
pub(crate) struct ChunkId {
    pub(crate) blob: BlobId,
    /// From 0.
    pub(crate) number: u32,
}

impl ChunkId {
    /// Consecutive chunks take consecutive slots, so a large blob spreads evenly.
    pub(crate) fn slot(self) -> Slot {
        Slot(self.blob.0[15].wrapping_add(self.number as u8))
    }

    pub(crate) fn from_file_name(name: &str) -> Option<Self> {
        let (blob, number) = name.split_once('.')?;
        let is_canonical = number == "0" || number.starts_with(|digit| matches!(digit, '1'..='9'));
        Some(Self { blob: blob.parse().ok()?, number: number.parse().ok().filter(|_| is_canonical)? })
    }
}

impl fmt::Display for ChunkId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{}", self.blob, self.number)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A chunk's file name and slot are stable, and no other spelling names the same chunk.
    #[test]
    fn golden_names() {
        let chunk = ChunkId { blob: BlobId::new(7, 0xfe << 32), number: 3 };
        let name = "000000070000000000000000000000fe.3";
        assert_eq!((chunk.to_string().as_str(), chunk.slot(), chunk.blob.shard_tag()), (name, Slot(1), 7));
        assert_eq!(ChunkId::from_file_name(name), Some(chunk));
        for other in
            [name.to_uppercase(), name.replace(".3", ".03"), name.replace(".3", ".+3"), format!("{name}~")]
        {
            assert_eq!(ChunkId::from_file_name(&other), None, "{other}");
        }
    }
}
