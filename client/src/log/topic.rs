//! Creates and describes topics, and checks a record against its topic's limits before it is sent.

use super::record::{BATCH_HEADER_BYTES, Record, partition_for_key};
use crate::failover::RetryAndTimeoutPolicy;
use crate::wire::url_escape;
use crate::{Client, Error};
use common::btree::CollectBTree;
use proto::Code;
use serde::Deserialize;
use serde_json::json;
use std::collections::BTreeMap;

/// A topic as it was when it was described. Describe it again to use partitions that were added later.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
#[non_exhaustive]
pub struct Topic {
    /// The name.
    pub name: String,
    /// Tells the topic from earlier and later ones of the same name.
    pub id: u64,
    /// The partitions, by index.
    pub partitions: Vec<PartitionBounds>,
    /// The settings that differ from the defaults, by Kafka's names.
    pub config: BTreeMap<String, String>,
    /// The size limit of a batch of records.
    pub message_bytes_max: usize,
    /// Whether the topic is compacted, so that every record needs a key.
    pub requires_keys: bool,
}

/// The records that a partition holds.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
#[non_exhaustive]
pub struct PartitionBounds {
    /// The lowest offset that can be read.
    pub start_offset: u64,
    /// The offset of the next record.
    pub end_offset: u64,
    /// The stored size.
    pub bytes: u64,
}

impl Client {
    /// Creates a topic of the [partitioned log](crate::log), or finds an identical one. `config` has Kafka's topic settings,
    /// such as `("retention.ms", "60000")`.
    ///
    /// # Errors
    /// [`Error::Rejected`] if an argument is invalid or a different topic has the name; [`Error::Indeterminate`] or
    /// [`Error::Unavailable`].
    pub async fn create_topic(
        &self,
        name: &str,
        partitions: u32,
        config: &[(&str, &str)],
    ) -> Result<Topic, Error> {
        let config = config.iter().copied().collect_map();
        let body = json!({"name": name, "partitions": partitions, "config": config}).to_string();
        let answer =
            self.send_http("/v1/topics", Some(body.into()), RetryAndTimeoutPolicy::Idempotent).await?;
        serde_json::from_slice(&answer).map_err(Error::malformed_reply)
    }

    /// Describes a topic of the [partitioned log](crate::log).
    ///
    /// # Errors
    /// [`Error::Rejected`], with [`Code::NotFound`] if there is no such topic; [`Error::Unavailable`].
    pub async fn describe_topic(&self, name: &str) -> Result<Topic, Error> {
        let path = format!("/v1/topics/{}?groups=false", url_escape(name));
        let answer = self.send_http(&path, None, RetryAndTimeoutPolicy::Safe).await;
        let answer = answer.map_err(|error| name_missing_topic(error, name))?;
        serde_json::from_slice(&answer).map_err(Error::malformed_reply)
    }
}

impl Topic {
    /// The number of partitions.
    pub fn partition_count(&self) -> u32 {
        u32::try_from(self.partitions.len()).unwrap_or(u32::MAX)
    }

    pub(crate) fn check_partition(&self, partition: u32) -> Result<u32, Error> {
        if partition >= self.partition_count() {
            let why = format!("the topic {} has no partition {partition}", self.name);
            return Err(Error::rejected(Code::NotFound, why));
        }
        Ok(partition)
    }

    /// The partition for a record that the topic accepts. `spin` is any number, and selects the partition of a record
    /// without a key.
    pub(super) fn route(&self, record: &Record, spin: u32, bytes_max: usize) -> Result<u32, Error> {
        let (name, count) = (&self.name, self.partition_count().max(1));
        let (bytes, bytes_max) =
            (BATCH_HEADER_BYTES + record.encoded_bytes_max(), bytes_max.min(self.message_bytes_max));
        if bytes > bytes_max {
            let why =
                format!("a record for the topic {name} takes {bytes} bytes, and the limit is {bytes_max}");
            return Err(Error::rejected(Code::ValueTooLarge, why));
        }
        if self.requires_keys && record.key.is_none() {
            return Err(Error::rejected(
                Code::BadRequest,
                format!("the compacted topic {name} needs a key in every record"),
            ));
        }
        if record.timestamp_ms.is_some_and(i64::is_negative) {
            return Err(Error::rejected(Code::BadRequest, "a record's timestamp must not be negative"));
        }
        let by_key = || record.key.as_ref().map_or(spin % count, |key| partition_for_key(key, count));
        self.check_partition(record.partition.unwrap_or_else(by_key))
    }

    /// A path below the topic, whose query makes the node refuse another topic of the same name.
    pub(super) fn path_of(&self, resource: &str) -> String {
        format!("/v1/topics/{}/{resource}?topic_id={}", url_escape(&self.name), self.id)
    }
}

/// [`Error::NotFound`] speaks of a key; this names the topic instead.
pub(super) fn name_missing_topic(error: Error, name: &str) -> Error {
    match error {
        Error::NotFound => Error::rejected(Code::NotFound, format!("the topic {name} does not exist")),
        other => other,
    }
}
