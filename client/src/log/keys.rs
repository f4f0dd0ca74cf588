//! The log's keys in the space that programs may write. Names are percent-encoded, so that none reaches another's keys.
//!
//! ```text
//!   @offsets/{GROUP}/TOPIC/PARTITION             a group's committed offset
//!   TOPIC/inbox/{TOPIC/PARTITION}/ENTRY          records that wait for their partition
//!   TOPIC/undelivered/{TOPIC/PARTITION}/ENTRY    an entry that its partition could not accept
//! ```
//! An inbox key starts with its topic, so that a token's scope for the topic covers it.

use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, PercentEncode, percent_decode_str, utf8_percent_encode};

/// The space of committed offsets and inboxes. A token's scope `--keys topics/PREFIX` covers its keys with that prefix.
pub const SPACE: &str = "flotilla-topics";

/// The prefix of all committed offsets.
pub const OFFSETS_PREFIX: &str = "@offsets/";

/// All but the characters of Kafka's topic names.
const ESCAPED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'.').remove(b'_').remove(b'-');

/// The prefix of a consumer group's offsets, which share a shard.
pub fn group_offsets_prefix(group: &str) -> String {
    format!("{OFFSETS_PREFIX}{{{}}}/", escape(group))
}

/// The key of a group's [offset](super::CommittedOffset) in a partition.
pub fn offset_key(group: &str, topic: &str, partition: u32) -> String {
    format!("{}{}/{partition}", group_offsets_prefix(group), escape(topic))
}

/// The prefix of a partition's [inbox entries](super::InboxEntry), which share a shard.
pub fn inbox_prefix(topic: &str, partition: u32) -> String {
    format!("{0}/inbox/{{{0}/{partition}}}/", escape(topic))
}

/// The prefix of the inbox entries that the nodes could not deliver to a topic.
pub fn undelivered_prefix(topic: &str) -> String {
    format!("{}/undelivered/", escape(topic))
}

/// The parts of an [`offset_key`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct OffsetKey {
    /// The consumer group.
    pub group: String,
    /// The topic's name.
    pub topic: String,
    /// The partition's index.
    pub partition: u32,
}

impl OffsetKey {
    /// `None` unless [`offset_key`] builds exactly this key.
    pub fn parse(key: &[u8]) -> Option<Self> {
        let key = str::from_utf8(key).ok()?;
        let (group, rest) = key.strip_prefix(OFFSETS_PREFIX)?.strip_prefix('{')?.split_once("}/")?;
        let (topic, partition) = rest.split_once('/')?;
        let (group, topic, partition) = (unescape(group)?, unescape(topic)?, partition.parse().ok()?);
        (offset_key(&group, &topic, partition) == key).then_some(Self { group, topic, partition })
    }
}

/// The parts of the key of an inbox entry.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct InboxKey {
    /// The topic's name.
    pub topic: String,
    /// The partition's index.
    pub partition: u32,
    /// What follows the [`inbox_prefix`]. Entries are delivered in the order of these bytes.
    pub entry: Vec<u8>,
}

impl InboxKey {
    /// `None` unless the key starts with an [`inbox_prefix`].
    pub fn parse(key: &[u8]) -> Option<Self> {
        let text = key.utf8_chunks().next()?.valid();
        let (topic, _) = text.split_once('/')?;
        let (_, partition) = text.split_once('}')?.0.rsplit_once('/')?;
        let (topic, partition) = (unescape(topic)?, partition.parse().ok()?);
        let entry = key.strip_prefix(inbox_prefix(&topic, partition).as_bytes())?.to_vec();
        Some(Self { topic, partition, entry })
    }

    /// The key that holds this entry if it cannot be delivered. It is in the same shard.
    pub fn to_undelivered_key(&self) -> Vec<u8> {
        let prefix =
            format!("{}{{{}/{}}}/", undelivered_prefix(&self.topic), escape(&self.topic), self.partition);
        [prefix.as_bytes(), &self.entry].concat()
    }
}

fn escape(name: &str) -> PercentEncode<'_> {
    utf8_percent_encode(name, ESCAPED)
}

fn unescape(text: &str) -> Option<String> {
    Some(percent_decode_str(text).decode_utf8().ok()?.into_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The keys are stored, so their layout must not change.
    #[test]
    fn keys_keep_their_layout() {
        assert_eq!(offset_key("my group", "a.b-c_d", 3), "@offsets/{my%20group}/a.b-c_d/3");
        assert_eq!(inbox_prefix("orders", 3), "orders/inbox/{orders/3}/");
        let entry = InboxKey::parse(b"orders/inbox/{orders/3}/7\xff").unwrap();
        assert_eq!(entry.to_undelivered_key(), b"orders/undelivered/{orders/3}/7\xff");
    }

    /// Any name survives its key, and a key has only one spelling.
    #[test]
    fn names_cannot_reach_other_keys() {
        for name in ["", "a/b", "}/x/1", "{a}", "@offsets", "%41", "straße"] {
            let parsed = OffsetKey::parse(offset_key(name, name, 7).as_bytes());
            assert_eq!(parsed, Some(OffsetKey { group: name.into(), topic: name.into(), partition: 7 }));
            let parsed = InboxKey::parse(inbox_prefix(name, 7).as_bytes());
            assert_eq!(parsed, Some(InboxKey { topic: name.into(), partition: 7, entry: Vec::new() }));
        }
        for key in ["@offsets/{g}/t/07", "@offsets/{%67}/t/7", "a/inbox/{b/0}/1", "a/undelivered/{a/0}/1"] {
            assert_eq!((OffsetKey::parse(key.as_bytes()), InboxKey::parse(key.as_bytes())), (None, None));
        }
    }
}
