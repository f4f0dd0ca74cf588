//! Where each topic's messages are, as far as this node knows.

use parking_lot::Mutex;
use std::collections::BTreeMap;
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
#[derive(Debug, Default)]
pub(super) struct TopicLocationCache {
    pub(super) is_closed: AtomicBool,
    topics: Mutex<BTreeMap<String, TopicLocation>>,
}

impl TopicLocationCache {
    pub(super) fn get(&self, topic: &str) -> Option<TopicLocation> {
        self.topics.lock().get(topic).copied()
    }

    pub(super) fn remember(&self, topic: &str, location: TopicLocation) -> TopicLocation {
        let mut topics = self.topics.lock();
        if topics.len() >= LOCATIONS_MAX {
            topics.clear();
        }
        topics.insert(topic.to_owned(), location);
        location
    }
}
