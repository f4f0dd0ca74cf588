//! The topics of live messages that no listener may expose.

/// The prefix of the chat's topics for private notifications and typing indicators.
pub const CHAT_TOPIC_PREFIX: &[u8] = b"_chat.";

/// The prefix of the topics on which a service's nodes talk to each other.
pub const PEER_TOPIC_PREFIX: &[u8] = b"\0peers\0";

/// Whether a topic or pattern is private to a service: listeners must not let clients publish or subscribe to it.
pub fn is_private_topic(name: &[u8]) -> bool {
    name.starts_with(CHAT_TOPIC_PREFIX) || name.starts_with(PEER_TOPIC_PREFIX)
}
