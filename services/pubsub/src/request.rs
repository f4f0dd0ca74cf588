//! The subscribe request that all protocols share.

use crate::address::TopicAddress;
use crate::permission::TopicAction;
use crate::setting::is_pattern;
use crate::window::PREFETCH_MAX;
use bytes::Bytes;
use service_bus_engine::TopicFilter;
use service_host::{Caller, Problem};

/// The longest name of a group or a subscriber, in bytes: what a stream can store.
const NAME_BYTES_MAX: usize = 900;

/// A subscription's topic and options.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct SubscribeRequest {
    /// A topic, one of its partitions, or a pattern.
    pub(crate) name: String,
    /// The consumer group; each message goes to one of its members.
    pub(crate) group: Option<String>,
    /// The name under which the cluster stores the subscriber's acknowledged position.
    pub(crate) subscriber: Option<String>,
    /// The first message number to deliver, on a persistent topic.
    pub(crate) from: Option<u64>,
    /// The most unacknowledged messages of a group's member, on a persistent topic.
    pub(crate) prefetch: Option<usize>,
    /// Whether a slow subscription ends instead of losing its oldest messages.
    pub(crate) ends_when_slow: bool,
}

impl SubscribeRequest {
    /// Rejects a subscription that could never start, and returns what it names.
    pub(crate) fn validate(&self, caller: &Caller) -> Result<TopicAddress, Problem> {
        let action = if self.group.is_some() { TopicAction::Consume } else { TopicAction::Subscribe };
        let address = TopicAddress::parse(&self.name, action, caller)?;
        if self.group.iter().chain(&self.subscriber).any(|name| name.len() > NAME_BYTES_MAX) {
            let why = format!("the name of a group or subscriber has at most {NAME_BYTES_MAX} bytes");
            return Err(Problem::bad_request(why));
        }
        match self.prefetch {
            Some(_) if self.group.is_none() => Err(Problem::bad_request("prefetch needs a group")),
            Some(count) if !(1..=PREFETCH_MAX).contains(&count) => {
                Err(Problem::bad_request(format!("prefetch must be 1 to {PREFETCH_MAX}, not {count}")))
            }
            _ => Ok(address),
        }
    }

    pub(crate) fn name_bytes(&self) -> usize {
        self.group.iter().chain(&self.subscriber).chain([&self.name]).map(String::len).sum()
    }

    pub(crate) fn topic_filter(&self) -> TopicFilter {
        let name = Bytes::copy_from_slice(self.name.as_bytes());
        if is_pattern(&self.name) { TopicFilter::Words(name) } else { TopicFilter::Topic(name) }
    }
}
