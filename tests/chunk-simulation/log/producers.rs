//! Producers that behave like Kafka's clients and coordinators: they retry at other nodes, and their requests can arrive late.

use super::history::{PartitionHistory, SentBatch};
use super::nodes::{LogNodes, attempt};
use proto::FailureOutcome;
use service_partitions::{Compression, Error, Log, Producer, RecordBatch, TransactionId};
use std::collections::VecDeque;
use std::time::Duration;

/// The batches that an idempotent producer may have in flight.
const IN_FLIGHT_MAX: usize = 5;

/// Mostly a small batch; sometimes one that goes to a blob, or one that sealing leaves alone.
fn random_batch(nodes: &LogNodes, history: &PartitionHistory, is_visible: bool) -> SentBatch {
    let value_bytes = match nodes.cluster.below(100) {
        0 => 200_000,
        1..4 => 50_000,
        4..20 => 4_000,
        _ => 50,
    };
    let record = |_| {
        // Keys go out of use, so that a later record does not hide the loss of an earlier one.
        let key = format!("key-{}", history.sent_count() / 16 + nodes.cluster.below(6));
        (key, (!nodes.one_in(8)).then(|| nodes.cluster.random_bytes(value_bytes)))
    };
    let mut sent = history.send((0..=nodes.cluster.below(4)).map(record).collect(), is_visible);
    if nodes.one_in(30) {
        sent.batch = sent.batch.with_compression(Compression::Lz4).unwrap();
    }
    sent
}

async fn new_producer(nodes: &LogNodes) -> Producer {
    Producer { id: nodes.retry(async |log| log.new_producer_id().await).await.unwrap(), epoch: 0 }
}

fn stamp(sent: &SentBatch, producer: Producer, sequence: &mut i32, is_transactional: bool) -> RecordBatch {
    let batch = sent.batch.with_producer(producer, *sequence, is_transactional);
    *sequence += batch.offset_count() as i32;
    batch
}

/// Sends each batch once, or repeatedly with an idempotency key.
pub(super) async fn produce_plainly(nodes: &LogNodes, history: &PartitionHistory) {
    let partition = &history.partition;
    while !nodes.is_stopping.get() {
        let sent = random_batch(nodes, history, true);
        // The checks of compaction must know of every record.
        let result = if partition.topic.config.compacts() || nodes.one_in(2) {
            let (key, window) = (history.sent_count().to_string(), Duration::from_secs(60));
            Some(
                nodes
                    .retry(async |log| log.append_once(partition, sent.batch.clone(), &key, window).await)
                    .await,
            )
        } else {
            attempt(nodes.log(nodes.any_node()).append(partition, sent.batch.clone())).await
        };
        match result {
            Some(Ok(appended)) => history.acknowledge(&sent, appended.base_offset),
            Some(Err(Error::Store(error))) if error.outcome != FailureOutcome::Unknown => {
                history.refuse(&sent)
            }
            None | Some(Err(Error::Store(_))) => {}
            Some(Err(error)) => panic!("an append failed: {error}"),
        }
        nodes.sleep_below(400).await;
    }
}

/// Pipelines batches, and after a failure sends all that are not acknowledged again.
pub(super) async fn produce_idempotently(nodes: &LogNodes, history: &PartitionHistory) {
    let (producer, mut sequence, mut end_offset) = (new_producer(nodes).await, 0, 0);
    let (mut node, mut unacknowledged) = (nodes.any_node(), VecDeque::new());
    while !nodes.is_stopping.get() || !unacknowledged.is_empty() {
        while unacknowledged.len() <= nodes.cluster.below(IN_FLIGHT_MAX) && !nodes.is_stopping.get() {
            let sent = random_batch(nodes, history, true);
            unacknowledged.push_back((stamp(&sent, producer, &mut sequence, false), sent));
        }
        let append =
            |(batch, _): &(RecordBatch, _)| nodes.log(node).append(&history.partition, batch.clone());
        for pending in unacknowledged.iter().map(append).collect::<Vec<_>>() {
            match attempt(pending).await {
                // Sometimes the acknowledgement is lost on its way to the producer.
                Some(Ok(appended)) if !nodes.one_in(20) => {
                    let (batch, sent) = unacknowledged.pop_front().unwrap();
                    assert!(appended.base_offset >= end_offset, "a producer's batches are reordered");
                    end_offset = appended.base_offset + batch.offset_count();
                    history.acknowledge(&sent, appended.base_offset);
                }
                None | Some(Ok(_) | Err(Error::Store(_))) => {
                    node = nodes.any_node();
                    break;
                }
                Some(Err(error)) => panic!("an idempotent append failed: {error}"),
            }
        }
        nodes.sleep_below(400).await;
    }
}

/// Registers a transaction as a coordinator does: on condition of its own record, so that a late copy does nothing.
pub(super) async fn register(nodes: &LogNodes, histories: &[&PartitionHistory], id: TransactionId) {
    let key = format!("{}/{}", id.producer.id, id.number);
    let register_at_any_node = async |log: Log| {
        let claim = nodes.cluster.client(nodes.any_node()).transaction().space("coordinator");
        let claim = claim.when(&key, client::WritePrecondition::Absent).put(&key, "");
        let add = |transaction, history: &&PartitionHistory| {
            log.register_transaction(transaction, &history.partition, id)
        };
        Ok(histories.iter().fold(claim, add).commit().await?)
    };
    nodes.retry(register_at_any_node).await.unwrap();
}

/// Commits and aborts transactions over all partitions. Markers come again during later transactions.
pub(super) async fn produce_transactions(nodes: &LogNodes, histories: &[&PartitionHistory]) {
    let (mut producer, mut sequences) = (new_producer(nodes).await, vec![0; histories.len()]);
    let mut markers = Vec::new();
    while !nodes.is_stopping.get() {
        let id = TransactionId { producer, number: markers.len() as u64 };
        register(nodes, histories, id).await;
        let (mut batches, mut is_fenced) = (Vec::new(), false);
        for _ in 0..nodes.cluster.below(8) {
            let index = nodes.cluster.below(histories.len());
            let (history, sent) = (histories[index], random_batch(nodes, histories[index], false));
            let batch = stamp(&sent, producer, &mut sequences[index], true);
            if nodes.one_in(20) {
                // The coordinator gives up on the producer while this batch is on its way.
                drop(nodes.log(nodes.any_node()).append(&history.partition, batch));
                is_fenced = true;
                break;
            }
            let appended = nodes.retry(async |log| log.append(&history.partition, batch.clone()).await).await;
            history.acknowledge(&sent, appended.unwrap().base_offset);
            batches.push((history, sent));
            if !markers.is_empty() && nodes.one_in(2) {
                let &(id, epoch, commit) = nodes.choose(&markers[markers.len().saturating_sub(2)..]);
                drop(nodes.log(nodes.any_node()).end_transaction(&history.partition, id, epoch, commit));
            }
            nodes.sleep_below(100).await;
        }
        let commit = !is_fenced && !nodes.one_in(3);
        if commit {
            batches.iter().for_each(|(history, sent)| history.commit(sent));
        } else if is_fenced {
            producer.epoch += 1;
            sequences.fill(0);
        }
        for PartitionHistory { partition, .. } in histories {
            nodes
                .retry(async |log| log.end_transaction(partition, id, producer.epoch, commit).await)
                .await
                .unwrap();
        }
        markers.push((id, producer.epoch, commit));
    }
}
