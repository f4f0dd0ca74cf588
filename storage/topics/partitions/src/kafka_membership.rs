//! Whether a consumer group has Kafka members. The Kafka service owns the group's record; this reads only its first fields.

use crate::error::Error;
use crate::kafka_keys::{KAFKA_GROUPS, KAFKA_SPACE, kafka_group_key};
use client::{Client, Consistency, Transaction, Value, WritePrecondition};
use service_recipes::missing_space_as_empty;

/// The stored number of Kafka's group state `Empty`.
const STATE_EMPTY: u32 = 0;

/// A group's membership at the time of a read.
#[derive(Clone, Debug)]
pub struct KafkaMembership {
    key: String,
    /// `None` if the cluster has never had a Kafka group: a condition needs its space.
    unchanged: Option<WritePrecondition>,
    has_members: bool,
}

impl KafkaMembership {
    /// `reader` must not create missing spaces.
    pub async fn read(reader: &Client, group: &str) -> Result<Self, Error> {
        let reader = reader.space(KAFKA_SPACE).with_consistency(Consistency::Linearizable);
        let key = kafka_group_key(KAFKA_GROUPS, group);
        let record = missing_space_as_empty(reader.get(&key).await.map(Some))?;
        let unchanged = record.as_ref().map(|record| Value::unchanged(record.as_ref()));
        let has_members =
            record.flatten().map_or(Ok(false), |record| Self::record_has_members(&record.bytes))?;
        Ok(Self { key, unchanged, has_members })
    }

    /// Whether the group with this stored record has members.
    pub fn record_has_members(record: &[u8]) -> Result<bool, Error> {
        let ((_version, _group, _fencing_token, _written_ms, state), _) =
            proto::decode_part::<(u8, &str, &str, u64, u32)>(record)
                .map_err(|error| Error::unreadable(KAFKA_GROUPS.as_bytes(), error))?;
        Ok(state != STATE_EMPTY)
    }

    /// Whether consumers have joined, which keep their positions in memory.
    pub fn has_members(&self) -> bool {
        self.has_members
    }

    /// Adds the condition that no consumer has joined since the read. The transaction's space may change.
    pub fn guard(&self, transaction: Transaction) -> Transaction {
        match self.unchanged {
            Some(unchanged) => transaction.space(KAFKA_SPACE).when(&self.key, unchanged),
            None => transaction,
        }
    }
}
