//! The events that a subscription sends to its connection.

use crate::message::TopicLogEntry;
use bytes::Bytes;
use service_bus_engine::OutgoingPayload;

/// An event for a subscriber.
#[derive(Debug)]
pub(crate) enum SubscriptionEvent {
    Message {
        topic: Bytes,
        payload: OutgoingPayload,
        reply: Bytes,
        number: u64,
    },
    /// This many messages were skipped, because the subscriber was too slow or they were too old.
    Lost {
        name: String,
        count: u64,
    },
    /// The subscription has ended, and why.
    Ended {
        name: String,
        why: String,
    },
}

impl SubscriptionEvent {
    pub(crate) fn from_entry(
        topic: &str,
        TopicLogEntry { number, payload, reply, .. }: TopicLogEntry,
    ) -> Self {
        Self::Message {
            topic: Bytes::copy_from_slice(topic.as_bytes()),
            payload: payload.into(),
            reply,
            number,
        }
    }
}
