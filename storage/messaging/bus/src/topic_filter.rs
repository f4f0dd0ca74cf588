//! Topic filters, and the topics reserved for services.

use crate::message::{TaggedPartReader, encode_part};
use bytes::Bytes;
use common::pattern::matches;
use service_host::{CHAT_TOPIC_PREFIX, PEER_TOPIC_PREFIX};

/// Prefixes of internal topics: the chat's, the nodes' own, reply inboxes, and the channels of Redis' `SSUBSCRIBE`.
const INTERNAL_PREFIXES: [&[u8]; 4] = [CHAT_TOPIC_PREFIX, PEER_TOPIC_PREFIX, b"_inbox.", b"\0sharded\0"];

/// Whether a topic is internal to a service. A pattern matches such a topic only if it has the same prefix.
pub fn is_internal_topic(topic: &[u8]) -> bool {
    INTERNAL_PREFIXES.iter().any(|own| topic.starts_with(own))
}

/// The prefixes of the channels of Redis' keyspace notifications.
pub const KEYSPACE_EVENT_PREFIXES: [&[u8]; 2] = [b"__keyspace@", b"__keyevent@"];

/// Whether a topic carries Redis' keyspace notifications. They name keys, so only Redis clients may receive them.
pub fn is_keyspace_event_topic(topic: &[u8]) -> bool {
    KEYSPACE_EVENT_PREFIXES.iter().any(|prefix| topic.starts_with(prefix))
}

/// Selects the topics of a subscription. Topics are arbitrary bytes.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum TopicFilter {
    /// One topic.
    Topic(Bytes),
    /// A pattern of dot-separated words: `*` matches one word, and a final `>` matches one or more.
    Words(Bytes),
    /// A glob pattern as in Redis: `*` matches any bytes, `?` one byte.
    Glob(Bytes),
}

impl TopicFilter {
    /// Whether the filter matches a topic.
    pub fn wants(&self, topic: &[u8]) -> bool {
        match self {
            Self::Topic(wanted) => wanted == topic,
            Self::Words(_) if is_keyspace_event_topic(topic) => false,
            Self::Words(pattern) => is_visible_to_pattern(pattern, topic) && matches_words(pattern, topic),
            Self::Glob(pattern) => is_visible_to_pattern(pattern, topic) && matches(pattern, topic),
        }
    }

    /// The topic or pattern as the caller supplied it.
    pub fn text(&self) -> &Bytes {
        match self {
            Self::Topic(text) | Self::Words(text) | Self::Glob(text) => text,
        }
    }

    pub(crate) fn encode(&self, out: &mut Vec<u8>) {
        match self {
            Self::Topic(topic) => encode_part(out, 0, topic),
            Self::Words(pattern) => encode_part(out, 1, pattern),
            Self::Glob(pattern) => encode_part(out, 2, pattern),
        }
    }

    pub(crate) fn decode(bytes: &mut TaggedPartReader) -> Option<Self> {
        match bytes.next_part()? {
            (0, topic) => Some(Self::Topic(topic)),
            (1, pattern) => Some(Self::Words(pattern)),
            (2, pattern) => Some(Self::Glob(pattern)),
            _ => None,
        }
    }
}

/// Whether a pattern may match a topic: for an internal topic it must have the same prefix.
fn is_visible_to_pattern(pattern: &[u8], topic: &[u8]) -> bool {
    INTERNAL_PREFIXES.iter().all(|own| !topic.starts_with(own) || pattern.starts_with(own))
}

fn matches_words(pattern: &[u8], topic: &[u8]) -> bool {
    let (mut pattern, mut topic) = (pattern.split(|byte| *byte == b'.'), topic.split(|byte| *byte == b'.'));
    loop {
        match (pattern.next(), topic.next()) {
            (Some(b">"), Some(_)) => return pattern.next().is_none(),
            (Some(b"*"), Some(_)) => {}
            (Some(wanted), Some(word)) if wanted == word => {}
            (None, None) => return true,
            _ => return false,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use service_host::is_private_topic;

    #[test]
    fn word_patterns_match_by_word() {
        for (pattern, yes, no) in [
            ("a.b", "a.b", "a.bc"),
            ("a.*.c", "a.b.c", "a.c"),
            ("a.*", "a.b", "a.b.c"),
            ("a.>", "a.b.c", "a"),
            (">", "a", "\n"),
        ] {
            assert!(matches_words(pattern.as_bytes(), yes.as_bytes()), "{pattern} {yes}");
            assert!(pattern == ">" || !matches_words(pattern.as_bytes(), no.as_bytes()), "{pattern} {no}");
        }
    }

    /// Keyspace notifications reach Redis' patterns, and not those of pub/sub.
    #[test]
    fn only_globs_match_keyspace_events() {
        let topic = b"__keyevent@0__:set";
        assert!(TopicFilter::Glob("*".into()).wants(topic) && !TopicFilter::Words(">".into()).wants(topic));
    }

    /// Wildcard subscriptions do not match services' internal topics.
    #[test]
    fn patterns_pass_over_services_own_topics() {
        for topic in ["_chat.person.0a", "_inbox.0a", "\0sharded\0a"] {
            let wants = |interest: fn(Bytes) -> TopicFilter, pattern: &'static str| {
                interest(Bytes::from_static(pattern.as_bytes())).wants(topic.as_bytes())
            };
            assert!(!wants(TopicFilter::Glob, "*") && !wants(TopicFilter::Glob, "?[a-z]*"), "{topic}");
            assert!(!wants(TopicFilter::Words, ">") && !wants(TopicFilter::Words, "*.*"), "{topic}");
            assert!(
                TopicFilter::Topic(topic.into()).wants(topic.as_bytes())
                    && is_internal_topic(topic.as_bytes())
            );
        }
        assert!(TopicFilter::Words("_inbox.>".into()).wants(b"_inbox.me.7"));
        assert!(TopicFilter::Glob("*".into()).wants(b"_mine") && !is_internal_topic(b"_mine"));
        assert!(
            is_private_topic(b"_chat.>") && !is_private_topic(b"_inbox.>") && !is_private_topic(b"_chatter")
        );
    }
}
