//! Drives the state machine of a transactional id: reads its record, applies a request, writes it back, and writes the
//! markers of a decided transaction. Nothing is kept in memory, so any node can serve any request and finish what another
//! one began. Markers are written only for a decision that has been read from the store or written to it.

use super::machine::{
    PendingOffsets, TopicPartitions, TransactionDecision, TransactionRecord, TransactionRejection,
    TransactionState,
};
use super::store::{RECORD_BYTES_MAX, StoredRecord, TransactionStore};
use crate::broker::Broker;
use crate::group::GroupFence;
use client::{ClusterTime, Transaction};
use futures_util::future::join_all;
use service_partitions::{Error as LogError, Partition, Producer, Topic, TransactionId};
use service_recipes::to_json;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::timeout;

/// How often a request reads and writes a record that others keep changing.
const ATTEMPTS_MAX: usize = 8;

/// How long a request waits for markers. They are still written afterwards.
const MARKER_TIMEOUT: Duration = Duration::from_secs(5);

/// The most partitions that one transaction of the store registers.
const REGISTRATIONS_MAX: usize = 1000;

/// Why the coordinator did not execute a request.
#[derive(Debug, thiserror::Error)]
pub(super) enum CoordinatorError {
    #[error("the request does not apply to the transaction")]
    Rejected(TransactionRejection),
    /// A condition that the caller added did not hold.
    #[error("a condition of the write did not hold")]
    ConditionFailed,
    /// The request may have taken effect, and is safe to repeat.
    #[error(transparent)]
    Store(#[from] client::Error),
    #[error(transparent)]
    Log(#[from] LogError),
}

impl From<TransactionRejection> for CoordinatorError {
    fn from(rejection: TransactionRejection) -> Self {
        Self::Rejected(rejection)
    }
}

/// The coordinator of one transactional id, for the time of a request.
pub(super) struct TransactionCoordinator<'a> {
    broker: &'a Broker,
    store: TransactionStore,
    id: String,
}

impl<'a> TransactionCoordinator<'a> {
    pub(super) fn new(broker: &'a Broker, id: impl Into<String>) -> Self {
        Self { broker, store: TransactionStore::new(&broker.host), id: id.into() }
    }

    /// Gives out the next epoch, after the previous transaction has all its markers.
    pub(super) async fn init_producer(
        &self,
        current: Option<Producer>,
        timeout_ms: u32,
    ) -> Result<Producer, CoordinatorError> {
        for _ in 0..ATTEMPTS_MAX {
            let before = self.read_finished().await?;
            let record = match &before {
                None => TransactionRecord::new(self.broker.log.new_producer_id().await?, timeout_ms),
                Some(StoredRecord { record, .. }) => {
                    let is_exhausted = record.is_epoch_exhausted();
                    let new_id =
                        if is_exhausted { Some(self.broker.log.new_producer_id().await?) } else { None };
                    let mut record = record.clone();
                    record.init_producer(current, new_id, timeout_ms, self.now().await?.latest_ms())?;
                    record
                }
            };
            if self.store.write(self.store.begin(), &self.id, before.as_ref(), &record).await? {
                self.finish(&record).await?;
                return Ok(record.producer());
            }
        }
        Err(TransactionRejection::Unfinished.into())
    }

    /// Adds partitions to the transaction, and lets each of them accept its batches, in one write.
    pub(super) async fn add_partitions(
        &self,
        producer: Producer,
        partitions: &[Partition],
    ) -> Result<(), CoordinatorError> {
        for partitions in partitions.chunks(REGISTRATIONS_MAX) {
            self.update(|record, mut transaction, now| {
                for partition in partitions {
                    let topic = (partition.topic.name.as_str(), partition.topic.id);
                    if record.add_partition(producer, topic, partition.index, now.latest_ms())? {
                        let id = record.transaction_id();
                        transaction = self.broker.log.register_transaction(transaction, partition, id);
                    }
                }
                Ok(transaction)
            })
            .await?;
        }
        Ok(())
    }

    pub(super) async fn add_group(&self, producer: Producer, group: &str) -> Result<(), CoordinatorError> {
        self.update(|record, transaction, now| {
            record.add_group(producer, group, now.latest_ms()).map(|()| transaction)
        })
        .await
        .map(drop)
    }

    /// Adds offsets while the group is as `fence` has seen it. Its next generation then finds them pending.
    pub(super) async fn add_offsets(
        &self,
        producer: Producer,
        group: &str,
        offsets: &PendingOffsets,
        fence: &GroupFence,
    ) -> Result<(), CoordinatorError> {
        self.update(|record, transaction, _| {
            record.add_offsets(producer, group, offsets).map(|()| fence.guard(transaction))
        })
        .await
        .map(drop)
    }

    /// Decides the transaction, and tries to finish it so that the producer can start its next one at once.
    pub(super) async fn end(&self, producer: Producer, is_commit: bool) -> Result<(), CoordinatorError> {
        let decided = self
            .update(|record, transaction, now| {
                record.end(producer, is_commit, now.latest_ms()).map(|()| transaction)
            })
            .await?;
        if let Err(error) = self.finish(&decided).await {
            // The decision stands. The producer's next request or the sweep writes the markers.
            tracing::debug!(transactional_id = self.id, %error, "a decided transaction still lacks markers");
        }
        Ok(())
    }

    /// Aborts the transaction if it has timed out, and finishes it if it is decided.
    pub(super) async fn resolve_overdue(&self) -> Result<(), CoordinatorError> {
        let Some(before) = self.store.read(&self.id).await? else { return Ok(()) };
        let mut record = before.record.clone();
        record.abort_if_timed_out(self.now().await?.earliest_ms());
        let (node, transactional_id) = (self.broker.host.node(), &self.id);
        if record != before.record {
            if !self.store.write(self.store.begin(), &self.id, Some(&before), &record).await? {
                return Ok(());
            }
            tracing::info!(%node, transactional_id, record.timeout_ms, "aborted a transaction that timed out");
        } else if matches!(record.state, TransactionState::Prepared(_)) {
            tracing::info!(%node, transactional_id, "writing the missing markers of a decided transaction");
        }
        self.finish(&record).await
    }

    /// Applies `change` to the record, together with whatever it adds to the store's transaction. Returns the new record.
    async fn update(
        &self,
        change: impl Fn(
            &mut TransactionRecord,
            Transaction,
            ClusterTime,
        ) -> Result<Transaction, TransactionRejection>,
    ) -> Result<TransactionRecord, CoordinatorError> {
        let mut lost: Option<StoredRecord> = None;
        for _ in 0..ATTEMPTS_MAX {
            let before = self.store.read(&self.id).await?.ok_or(TransactionRejection::UnknownProducer)?;
            if let Some(lost) = &lost {
                check_retry(lost, &before)?;
            }
            let mut record = before.record.clone();
            let transaction = match change(&mut record, self.store.begin(), self.now().await?) {
                Err(TransactionRejection::Unfinished) => {
                    self.finish(&before.record).await?;
                    continue;
                }
                result => result?,
            };
            if record == before.record {
                return Ok(record);
            }
            if record.open().is_some() && to_json(&record).len() > RECORD_BYTES_MAX {
                return Err(TransactionRejection::TooLarge.into());
            }
            if self.store.write(transaction, &self.id, Some(&before), &record).await? {
                return Ok(record);
            }
            lost = Some(before);
        }
        Err(TransactionRejection::Unfinished.into())
    }

    async fn now(&self) -> Result<ClusterTime, client::Error> {
        self.broker.host.cluster_time().await
    }

    /// The record, after a decided transaction in it has been finished.
    async fn read_finished(&self) -> Result<Option<StoredRecord>, CoordinatorError> {
        match self.store.read(&self.id).await? {
            Some(stored) if matches!(stored.record.state, TransactionState::Prepared(_)) => {
                self.finish(&stored.record).await?;
                Ok(self.store.read(&self.id).await?)
            }
            stored => Ok(stored),
        }
    }

    /// Writes the markers if `decided` needs any, and then notes that in the record.
    async fn finish(&self, decided: &TransactionRecord) -> Result<(), CoordinatorError> {
        let TransactionState::Prepared(decision) = &decided.state else { return Ok(()) };
        let id = decided.transaction_id();
        let topics: Vec<_> =
            decision.topics.iter().map(|topic| self.write_markers(id, decision, topic)).collect();
        let written =
            timeout(MARKER_TIMEOUT, join_all(topics)).await.map_err(|_| TransactionRejection::Unfinished)?;
        written.into_iter().collect::<Result<(), LogError>>()?;

        // Only completion changes a decided record, so a lost race means that another node has done this.
        if let Some(before) = self.store.read(&self.id).await?.filter(|stored| stored.record == *decided) {
            let mut record = decided.clone();
            record.complete();
            self.store.write(self.store.begin(), &self.id, Some(&before), &record).await?;
        }
        Ok(())
    }

    async fn write_markers(
        &self,
        id: TransactionId,
        decision: &TransactionDecision,
        partitions: &TopicPartitions,
    ) -> Result<(), LogError> {
        let Some(topic) = self.find_topic(partitions).await? else { return Ok(()) };
        let mut markers = Vec::new();
        for index in &partitions.indexes {
            let partition = Partition::new(topic.clone(), *index)?;
            markers.push(self.broker.log.end_transaction(
                &partition,
                id,
                decision.marker_epoch,
                decision.is_commit,
            ));
        }
        join_all(markers).await.into_iter().try_for_each(|marker| match marker {
            Ok(_) | Err(LogError::UnknownTopic(_)) => Ok(()),
            Err(error) => Err(error),
        })
    }

    /// The topic of these partitions; `None` if it has been deleted. A stale cache must not make a marker go missing.
    async fn find_topic(&self, partitions: &TopicPartitions) -> Result<Option<Arc<Topic>>, LogError> {
        let has_all = |topic: &Arc<Topic>| {
            topic.id == partitions.id
                && partitions.indexes.last().is_some_and(|last| *last < topic.partitions)
        };
        if let Some(topic) = self.broker.log.topic(&partitions.name).await.ok().filter(has_all) {
            return Ok(Some(topic));
        }
        match self.broker.log.fresh_topic(&partitions.name).await {
            Err(LogError::UnknownTopic(_)) => Ok(None),
            topic => Ok(Some(topic?).filter(has_all)),
        }
    }
}

/// Checks that a request whose write on top of `lost` failed may try again on top of `current`.
fn check_retry(lost: &StoredRecord, current: &StoredRecord) -> Result<(), CoordinatorError> {
    if lost.unchanged == current.unchanged {
        return Err(CoordinatorError::ConditionFailed);
    }
    // Requests do not name their transaction. This one was overtaken by its own repeat, and must not reach the next one.
    if lost.record.open().is_some() && lost.record.number != current.record.number {
        return Err(TransactionRejection::Unfinished.into());
    }
    Ok(())
}
