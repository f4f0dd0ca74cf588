//! The topics of live messages that no listener may expose.

/// The prefix of the chat's topics for private notifications and typing indicators.
pub const CHAT_TOPIC_PREFIX: &[u8] = b"_chat.";

/// Whether a topic or pattern is private to a service: listeners must not let clients publish or subscribe to it.
pub fn is_private_topic(name: &[u8]) -> bool {
    name.starts_with(CHAT_TOPIC_PREFIX)
}
