//! The stored form of a consumer group's offset, which Kafka clients, Rust programs and the HTTP API share.

use serde::{Deserialize, Serialize};

/// How far a consumer group has read a partition: the JSON value of an [`offset_key`](super::offset_key).
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CommittedOffset {
    /// The offset of the next record to read. A Kafka client may commit a negative one, which means none.
    pub offset: i64,
    /// The topic's id. The offset does not count for a later topic of the same name.
    pub topic_id: u64,
    /// The consumer's own note.
    #[serde(default)]
    pub metadata: String,
    /// The leader epoch that a Kafka client committed, or -1.
    #[serde(default = "no_leader_epoch")]
    pub leader_epoch: i32,
    /// The Unix time of the commit.
    #[serde(default)]
    pub committed_ms: u64,
}

impl CommittedOffset {
    /// An offset without metadata or a leader epoch.
    pub fn new(topic_id: u64, offset: u64, committed_ms: u64) -> Self {
        let offset = i64::try_from(offset).unwrap_or(i64::MAX);
        Self { offset, topic_id, metadata: String::new(), leader_epoch: no_leader_epoch(), committed_ms }
    }

    /// The value to store.
    pub fn encode(&self) -> Vec<u8> {
        serde_json::to_vec(self).expect("numbers and text can be written as JSON")
    }

    /// Reads a stored value.
    ///
    /// # Errors
    /// If it is not the JSON of an offset.
    pub fn decode(value: &[u8]) -> Result<Self, serde_json::Error> {
        serde_json::from_slice(value)
    }

    /// The offset, unless it is negative or belongs to another topic than `topic_id`.
    pub fn offset_in(&self, topic_id: u64) -> Option<u64> {
        u64::try_from(self.offset).ok().filter(|_| self.topic_id == topic_id)
    }
}

fn no_leader_epoch() -> i32 {
    -1
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The JSON is stored, so it must not change, and it counts only for its own topic.
    #[test]
    fn offsets_keep_their_layout() {
        let stored = br#"{"offset":7,"topic_id":2,"metadata":"","leader_epoch":-1,"committed_ms":5}"#;
        assert_eq!(CommittedOffset::new(2, 7, 5).encode(), stored);
        let offset = CommittedOffset::decode(stored).unwrap();
        assert_eq!((offset.offset_in(2), offset.offset_in(3)), (Some(7), None));
    }
}
