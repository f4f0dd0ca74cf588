//! How far named subscribers and groups are behind, counted from their oldest unacknowledged message.

use super::backlog::StoredConsumer;
use super::{LogStore, message_bounds};
use service_host::Problem;
use service_partitions::{ConsumerPosition, LAGGING_MS, PartitionLag, measure_partition_lags};

/// What a consumer has yet to acknowledge.
#[derive(Clone, Copy)]
pub(crate) struct ConsumerLag {
    pub(crate) messages: u64,
    /// The age of the oldest; 0 while it is unknown.
    pub(crate) age_ms: u64,
}

impl ConsumerLag {
    pub(crate) fn is_lagging(&self) -> bool {
        self.messages > 0 && self.age_ms >= LAGGING_MS
    }
}

impl LogStore {
    /// The lag of each consumer; `None` if its partition did not answer.
    pub(crate) async fn measure_lag(
        &self,
        consumers: &[StoredConsumer],
    ) -> Result<Vec<Option<ConsumerLag>>, Problem> {
        let positions = Vec::from_iter(consumers.iter().map(oldest_unacknowledged));
        let lags = measure_partition_lags(&self.host, positions).await?;
        Ok(consumers
            .iter()
            .zip(lags)
            .map(|(consumer, lag)| lag.map(|lag| count_unacknowledged(consumer, lag)))
            .collect())
    }
}

fn oldest_unacknowledged(consumer: &StoredConsumer) -> ConsumerPosition {
    let kind = if consumer.is_group { "pubsub group" } else { "subscriber" };
    let offset = consumer.first_pending.map_or(consumer.position, |number| number.saturating_sub(1));
    ConsumerPosition::new(kind, &consumer.name, consumer.partition.clone(), offset)
}

fn count_unacknowledged(consumer: &StoredConsumer, lag: PartitionLag) -> ConsumerLag {
    let bounds = message_bounds(lag.bounds);
    let unread = bounds.last.saturating_sub(consumer.position.max(bounds.removed));
    ConsumerLag { messages: unread + consumer.pending, age_ms: lag.age_ms }
}
