//! The name of one revision of a key's value, equal on all replicas. Replicas send it to each other, encoded with [`proto::encode`].

use super::value::VersionedValue;
use bincode::{BorrowDecode, Encode};
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, percent_encode};
use proto::{Revision, ShardId, SpaceId, Version};
use raftstore_machine::ColdValue;
use std::fmt;

const ESCAPED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'/').remove(b'-').remove(b'_').remove(b'.');

/// Names one revision of a key's value, on any replica.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, BorrowDecode)]
pub struct ValueId<'a> {
    /// The shard.
    pub shard: ShardId,
    /// The space.
    pub space: SpaceId,
    /// The key.
    pub key: &'a [u8],
    /// The key's version.
    pub version: Version,
    /// A shard never uses a revision twice.
    pub modified: Revision,
    /// The value's length in bytes.
    pub length: usize,
}

impl<'a> ValueId<'a> {
    pub(super) fn new(shard: ShardId, space: SpaceId, key: &'a [u8], entry: &VersionedValue) -> Self {
        Self {
            shard,
            space,
            key,
            version: entry.version,
            modified: entry.modified,
            length: entry.value.len(),
        }
    }

    /// What must be read of a value, if anything.
    pub(super) fn cold_value(
        shard: ShardId,
        space: SpaceId,
        key: &'a [u8],
        entry: &VersionedValue,
    ) -> Option<ColdValue> {
        let (extents, _) = entry.value.parts();
        let id = || Self::new(shard, space, key, entry).encode();
        (!extents.is_empty()).then(|| ColdValue::from_extents(id(), extents, 0..extents.len()))
    }

    pub(super) fn encode(&self) -> Vec<u8> {
        proto::encode(self)
    }

    /// `None` if the bytes are no id.
    pub fn decode(bytes: &'a [u8]) -> Option<Self> {
        proto::decode(bytes).ok()
    }

    /// Whether this names `entry`, which is that of its key.
    pub(super) fn names(&self, entry: &VersionedValue) -> bool {
        (self.version, self.modified, self.length) == (entry.version, entry.modified, entry.value.len())
    }
}

/// The key is percent-encoded, so that an operator can paste it into a URL.
impl fmt::Display for ValueId<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} in {}", percent_encode(self.key, ESCAPED), self.space)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The encoding is stable.
    #[test]
    fn golden_id() {
        let (version, modified) = (Version(4), Revision(5));
        let id = ValueId { shard: ShardId(2), space: SpaceId(3), key: b"k", version, modified, length: 60 };
        assert_eq!(id.encode(), b"\x01\x02\x03\x01k\x04\x05\x3c");
        assert_eq!((ValueId::decode(&id.encode()), ValueId::decode(b"")), (Some(id), None));
    }
}
