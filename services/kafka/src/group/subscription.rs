//! The topics that a group uses, which decide who may use the group. Consumers name theirs at the start of their protocol
//! metadata: a version of two bytes, a count of four, and each name behind a length of two. A classic member in a group
//! of the consumer protocol also needs the rest of that metadata read, and its assignment written.

use super::record::MemberProtocol;
use crate::codec::{Decoder, Encoder, WireField, message};
use bytes::Bytes;
use common::btree::CollectBTree;
use std::collections::BTreeSet;

/// The protocol type of consumers.
pub(super) const CONSUMER: &str = "consumer";

/// Stands for topics that the coordinator cannot tell. Tokens are limited by prefix, so only one that reads all topics reads
/// the empty name.
pub(super) const ANY_TOPIC: &str = "";

/// The most bytes of a group's stored topic names; a group with more needs a token for all topics.
const TOPICS_BYTES_MAX: usize = 48 << 10;

/// Partition indexes, by topic name.
pub(super) type NamedPartitions = Vec<(String, Vec<i32>)>;

message! {
    struct ClassicSubscription { version: i16, topics: Vec<String>, user_data: Option<Bytes>, owned: Vec<ClassicPartitions> [1..] }
    struct ClassicAssignment { version: i16, topics: Vec<ClassicPartitions>, user_data: Bytes }
    struct ClassicPartitions { topic: String, indexes: Vec<i32> }
}

/// A classic consumer's topics, and the partitions that it holds while it joins.
pub(super) fn parse_subscription(metadata: &[u8]) -> Option<(Vec<String>, NamedPartitions)> {
    let decode = |version| {
        ClassicSubscription::decode(&mut Decoder::new(Bytes::copy_from_slice(metadata), version, false))
    };
    // Some clients put their assignor's version in front of the fields of version 0.
    let subscription = decode(i16::from_be_bytes(*metadata.first_chunk()?)).or_else(|_| decode(0)).ok()?;
    Some((
        subscription.topics,
        subscription.owned.into_iter().map(|each| (each.topic, each.indexes)).collect(),
    ))
}

pub(super) fn encode_subscription(topics: &BTreeSet<String>) -> Vec<u8> {
    encode(&ClassicSubscription { topics: topics.iter().cloned().collect(), ..Default::default() })
}

pub(super) fn encode_assignment(partitions: NamedPartitions) -> Vec<u8> {
    let topics = partitions.into_iter().map(|(topic, indexes)| ClassicPartitions { topic, indexes });
    encode(&ClassicAssignment { topics: topics.collect(), ..Default::default() })
}

/// The topics that a member subscribes to in any of its protocols.
pub(super) fn subscribed_topics(protocol_type: &str, protocols: &[MemberProtocol]) -> BTreeSet<String> {
    let topics_of = |protocol: &MemberProtocol| {
        let topics = (protocol_type == CONSUMER).then(|| parse_topics(&protocol.metadata)).flatten();
        topics.unwrap_or_else(|| vec![ANY_TOPIC.to_owned()])
    };
    protocols.iter().flat_map(topics_of).collect_set()
}

/// Adds to a group's topics, within the bound of their size. Returns whether they have changed.
pub(super) fn add_topics(topics: &mut BTreeSet<String>, added: impl IntoIterator<Item = String>) -> bool {
    let before = (topics.len(), topics.contains(ANY_TOPIC));
    topics.extend(added);
    if topics.contains(ANY_TOPIC)
        || topics.iter().map(|name| name.len() + 3).sum::<usize>() > TOPICS_BYTES_MAX
    {
        *topics = [ANY_TOPIC.to_owned()].into();
    }
    before != (topics.len(), topics.contains(ANY_TOPIC))
}

/// About the memory that names take in a set.
pub(super) fn names_bytes<'a>(names: impl IntoIterator<Item = &'a String>) -> usize {
    names.into_iter().map(|name| name.len() + 2 * size_of::<String>()).sum()
}

fn encode(message: &impl WireField) -> Vec<u8> {
    let mut encoder = Encoder::new(0, false);
    message.encode(&mut encoder);
    encoder.into_segments().concat()
}

fn parse_topics(metadata: &[u8]) -> Option<Vec<String>> {
    let (count, mut rest) = metadata.get(2..)?.split_first_chunk()?;
    let mut topics = Vec::new();
    for _ in 0..u32::from_be_bytes(*count) {
        let (length, after_length) = rest.split_first_chunk()?;
        let (name, after_name) = after_length.split_at_checked(u16::from_be_bytes(*length).into())?;
        topics.push(str::from_utf8(name).ok()?.to_owned());
        rest = after_name;
    }
    Some(topics)
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn topics(protocol_type: &str, metadata: &[u8]) -> Vec<String> {
        let protocols = [MemberProtocol { name: "range".into(), metadata: metadata.to_vec() }];
        subscribed_topics(protocol_type, &protocols).into_iter().collect()
    }

    /// Later versions only add fields behind the topics. Metadata that cannot be read may name any topic.
    #[test]
    fn topics_are_read_from_consumers_only() {
        let metadata = b"\0\x09\0\0\0\x02\0\x01b\0\x01a and more";
        assert_eq!(topics(CONSUMER, metadata), ["a", "b"]);
        assert_eq!(topics("connect", metadata), [ANY_TOPIC]);
        assert_eq!(topics(CONSUMER, &metadata[..11]), [ANY_TOPIC]);
        assert_eq!(topics(CONSUMER, b"\0\0\xff\xff\xff\xff"), [ANY_TOPIC]);
    }

    /// Too many topics make the rule stricter, never laxer.
    #[test]
    fn many_topics_become_any_topic() {
        let mut topics = BTreeSet::new();
        add_topics(&mut topics, (0..50_000).map(|number| number.to_string()));
        add_topics(&mut topics, ["more".to_owned()]);
        assert_eq!(topics, [ANY_TOPIC.to_owned()].into());
    }

    proptest! {
        /// No metadata panics, or yields more than it holds.
        #[test]
        fn any_metadata_is_safe(metadata in prop::collection::vec(prop_oneof![4 => 0..3_u8, 1 => any::<u8>()], 0..40)) {
            prop_assert!(topics(CONSUMER, &metadata).concat().len() <= metadata.len());
        }
    }
}
