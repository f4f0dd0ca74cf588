//! Where each topic's messages are, as far as this node knows.

use service_host::BoundedCache;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;

/// The most topics whose location a node remembers.
const LOCATIONS_MAX: usize = 65_536;

/// Where a topic's messages are.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum TopicLocation {
    /// Nowhere yet, and its first write creates a stream.
    Undecided,
    Stream,
    /// In the log. Until this cluster time, stamps from its stream may be left.
    Log {
        stamps_until_ms: u64,
    },
}

/// What a node has learned. The fence corrects a [`TopicLocation::Stream`] that has become wrong.
#[derive(Debug)]
pub(super) struct TopicLocationCache {
    pub(super) is_closed: AtomicBool,
    topics: BoundedCache<String, TopicLocation>,
}

impl Default for TopicLocationCache {
    fn default() -> Self {
        Self {
            is_closed: AtomicBool::new(false),
            topics: BoundedCache::with_limits(LOCATIONS_MAX, usize::MAX),
        }
    }
}

impl TopicLocationCache {
    pub(super) fn get(&self, topic: &str) -> Option<TopicLocation> {
        self.topics.get_cloned(topic)
    }

    pub(super) fn remember(&self, topic: &str, location: TopicLocation) -> TopicLocation {
        self.topics.insert(topic.to_owned(), Arc::new(location), 0);
        location
    }
}
