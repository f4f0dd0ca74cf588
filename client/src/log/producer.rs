//! Appends records outside a transaction. Each call has its own idempotency key, so it can fail over without duplicates.

use super::record::{Record, RecordJson};
use super::topic::{Topic, name_missing_topic};
use crate::failover::RetryAndTimeoutPolicy;
use crate::{Client, Error};
use serde::{Deserialize, Serialize};

/// Where a record was appended.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
#[non_exhaustive]
pub struct RecordLocation {
    /// The partition's index.
    pub partition: u32,
    /// The offset in that partition.
    pub offset: u64,
}

#[derive(Serialize, Deserialize)]
struct RecordListJson<T> {
    records: Vec<T>,
}

impl Client {
    /// Appends records to a topic of the [partitioned log](crate::log), each once, and returns their locations in order.
    /// The records of one partition are appended atomically and must fit [`Topic::message_bytes_max`] together. A call
    /// carries about 3 MiB at most.
    ///
    /// # Errors
    /// [`Error::Indeterminate`] if some may have been appended; [`Error::Unavailable`] or [`Error::Rejected`] if none was.
    pub async fn produce(
        &self,
        topic: &Topic,
        records: impl IntoIterator<Item = Record>,
    ) -> Result<Vec<RecordLocation>, Error> {
        let call_id = self.core.shared.random.new_request_id();
        // The client chooses the partitions, so that a retry reaches the same ones even if the topic has grown.
        let to_json = |record| {
            topic
                .route(&record, call_id as u32, usize::MAX)
                .map(|partition| RecordJson::new(record, partition))
        };
        let records = records.into_iter().map(to_json).collect::<Result<Vec<_>, _>>()?;
        if records.is_empty() {
            return Ok(Vec::new());
        }
        let body = serde_json::to_vec(&RecordListJson { records }).expect("records can be written as JSON");
        let path = format!("{}&idempotency_key={call_id:032x}", topic.path_of("batch"));
        let answer = self.send_http(&path, Some(body.into()), RetryAndTimeoutPolicy::Idempotent).await;
        let answer = answer.map_err(|error| name_missing_topic(error, &topic.name))?;
        let RecordListJson { records } = serde_json::from_slice(&answer).map_err(Error::malformed_reply)?;
        Ok(records)
    }
}
