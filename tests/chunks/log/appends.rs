//! Appends that share a partition's queue.

use super::nodes::LogNodes;
use client::Transaction;
use proto::Code;
use service_partitions::{Error, Record, RecordBatch};
use std::time::Duration;
use tokio::time::sleep;

/// When the store rejects the keys that one caller added to its append, the appends behind it still succeed.
#[tokio::test(start_paused = true)]
async fn a_rejected_extension_fails_only_its_own_append() {
    let nodes = LogNodes::new(0);
    let (log, partition) = (nodes.log(1), nodes.create("topic", &[]).await);
    let batch = RecordBatch::encode(&[Record::default()]);
    let extend = |transaction: Transaction| transaction.space("no such space").put("key", "value");
    let (rejected, next) =
        (log.append_with(&partition, batch.clone(), extend), log.append(&partition, batch));
    assert!(matches!(rejected.await, Err(Error::Store(error)) if error.code == Code::UnknownSpace));
    assert_eq!(next.await.unwrap().base_offset, 0);
    nodes.check_nothing_remains().await;
}

/// A node goes on appending to a topic that it has used, while the topics' records cannot be read.
#[tokio::test(start_paused = true)]
async fn known_topics_outlast_their_records_group() {
    let nodes = LogNodes::new(0);
    let (log, partition) = (nodes.log(1), nodes.create("topic", &[]).await);
    log.topic("topic").await.unwrap();
    nodes.cluster.make_unavailable(Some("topic/"));
    sleep(Duration::from_secs(2)).await;
    assert_eq!(log.partition("topic", 0).await.unwrap().topic.id, partition.topic.id);
    log.append(&partition, RecordBatch::encode(&[Record::default()])).await.unwrap();
    assert!(log.fresh_topic("topic").await.is_err());
}
