//! Tells a stream that a restore has brought from one that a finished migration has not deleted yet. Only the second may be deleted
//! because its topic is in the log. The restore marks the first, and the stream's next migration removes the mark.

use super::layout::parse_log_key;
use super::progress::{MigrationProgress, MigrationStage, parse_progress_key};
use service_keyspace::redis_key_of_head;
use std::collections::BTreeSet;

/// The streams of a backup.
#[derive(Default)]
pub(crate) struct RestoredStreams {
    streams: BTreeSet<String>,
    /// The topics that had moved to the log when the backup was taken.
    moved: BTreeSet<String>,
}

/// The key of the mark. It shares the stream's shard.
pub(super) fn restored_key(topic: &str) -> String {
    format!("streams/{{{topic}}}/restored")
}

impl RestoredStreams {
    /// Adds a key of the service's space.
    pub(crate) fn add(&mut self, key: &[u8], value: &[u8]) {
        if let Some(topic) = parse_progress_key(key) {
            let stage = MigrationProgress::decode(value).map(|progress| progress.stage);
            if matches!(stage, Some(MigrationStage::Moved { .. })) {
                self.moved.insert(topic.to_owned());
            }
        } else if let Some(topic) = redis_key_of_head(key).and_then(|key| parse_log_key(&key)) {
            self.streams.insert(topic);
        }
    }

    /// The topics whose messages only a stream has.
    pub(crate) fn topics(&self) -> impl Iterator<Item = &str> {
        self.streams.difference(&self.moved).map(String::as_str)
    }

    pub(crate) fn marker_keys(&self) -> impl Iterator<Item = String> {
        self.topics().map(restored_key)
    }
}
