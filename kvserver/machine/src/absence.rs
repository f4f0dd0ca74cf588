//! The version of an absent key. Two reads that find a key absent do not show that it was absent in between; the shard's
//! [events](super::events) since an earlier revision do.
//!
//! The query is a `Get` of a key of [`SpaceId::SYSTEM`] that no shard stores, so it is routed, confirmed and ordered behind
//! prepared transactions like any read. An earlier build looks that key up, and answers `not_found`.

use super::shard::Shard;
use proto::{Reply, Revision, SpaceId, Version};

/// Asks whether a key has been absent ever since its shard was at revision `since`. The reply is a [`Reply::Value`] with the
/// shard's revision, and the version [`STILL_ABSENT`](Self::STILL_ABSENT) if that is certain.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct AbsenceQuery<'a> {
    /// The space.
    pub space: SpaceId,
    /// The key.
    pub key: &'a [u8],
    /// `None` asks only for the shard's revision.
    pub since: Option<Revision>,
}

impl<'a> AbsenceQuery<'a> {
    /// The version in the reply if the key has stayed absent.
    pub const STILL_ABSENT: Version = Version(1);

    /// The key to read. `routing_key` is a key of the same shard, without braces.
    pub fn to_system_key(self, routing_key: &[u8]) -> Vec<u8> {
        let mut key = [b"{", routing_key, b"}"].concat();
        proto::encode_into(&(self.space, self.key, self.since), &mut key);
        key
    }

    /// The query that a read stands for, if any. No kind of [record](super::records) starts with a brace.
    pub(super) fn from_read(space: SpaceId, key: &'a [u8]) -> Option<Self> {
        let rest = key.strip_prefix(b"{").filter(|_| space == SpaceId::SYSTEM)?;
        let encoded = &rest[rest.iter().position(|byte| *byte == b'}')? + 1..];
        let (space, key, since) = proto::decode(encoded).ok()?;
        Some(Self { space, key, since })
    }

    pub(super) fn answer(self, shard: &Shard) -> Reply<'static> {
        let revision = shard.events.shard_revision();
        let is_untouched = |since| {
            since == revision
                || shard.events.retained_events_after(since).is_some_and(|mut events| {
                    events.all(|event| event.space != self.space || *event.key != *self.key)
                })
        };
        let is_absent = self.since.is_some_and(is_untouched) && shard.find(self.space, self.key).is_none();
        Reply::Value {
            value: &[],
            version: if is_absent { Self::STILL_ABSENT } else { Version(0) },
            revision,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The encoding of a query is stable, it is routed like its routing key, and only the system space has such keys.
    #[test]
    fn golden_query() {
        let query = AbsenceQuery { space: SpaceId(2), key: b"{a}", since: Some(Revision(9)) };
        let key = query.to_system_key(b"17");
        assert_eq!(key, b"{17}\x01\x02\x03{a}\x01\x09");
        assert_eq!(proto::shard_of(&key, 256), proto::shard_of(b"17", 256));
        assert_eq!(AbsenceQuery::from_read(SpaceId::SYSTEM, &key), Some(query));
        assert_eq!(AbsenceQuery::from_read(SpaceId::DEFAULT, &key), None);
    }
}
