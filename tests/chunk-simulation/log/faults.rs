//! All kinds of clients and all maintenance at once, while nodes die and pause and replies are lost.

use super::consumers::{CONSUMER_KINDS, consume, read_all};
use super::history::PartitionHistory;
use super::nodes::{LogNodes, attempt};
use super::producers::{produce_idempotently, produce_plainly, produce_transactions};
use crate::nodes::NODES;
use crate::{run, seeds};
use common::btree::CollectBTree;
use futures_util::FutureExt;
use futures_util::future::join_all;
use service_partitions::{Error, Record, RecordBatch, TopicConfig};
use std::time::Duration;
use tokio::time::{Instant, sleep, timeout};

const FAULT_TIME: Duration = Duration::from_secs(30);

async fn inject_faults(nodes: &LogNodes) {
    let (cluster, began) = (&nodes.cluster, Instant::now());
    cluster.apply_lost_transactions_late();
    while began.elapsed() < FAULT_TIME {
        nodes.inject_fault().await;
        // A node that has just started would not reach its first sweep.
        let (log, topic) =
            (nodes.log(nodes.any_node()), *nodes.choose(&["compacted", "compacted", "trimmed"]));
        common::task::spawn(async move { log.maintain(&log.partition(topic, 0).await?).await });
        nodes.sleep_below(1_000).await;
    }
    cluster.lose_replies(0);
    nodes.is_stopping.set(true);
}

async fn delete_records(nodes: &LogNodes, history: &PartitionHistory) {
    while !nodes.is_stopping.get() {
        nodes.sleep_below(8_000).await;
        let bounds = nodes.retry(async |log| log.bounds(&history.partition).await).await.unwrap();
        let before = bounds.end_offset.saturating_sub(nodes.cluster.below(200) as u64);
        let start = nodes.retry(async |log| log.delete_records(&history.partition, before).await).await;
        assert!(start.unwrap() >= before.max(bounds.start_offset));
    }
}

/// Deletes a topic again and again while blobs are being appended to it.
async fn recreate_topic(nodes: &LogNodes) {
    let value = Some(nodes.cluster.random_bytes(140_000));
    let batch = RecordBatch::encode(&[Record { value, ..Record::default() }]);
    while !nodes.is_stopping.get() {
        let created =
            nodes.retry(async |log| log.create_topic("recreated", 2, TopicConfig::default()).await).await;
        assert!(matches!(created, Ok(_) | Err(Error::TopicExists(_))));
        for index in [0, 1, 1, 1] {
            nodes.sleep_below(2_000).await;
            let log = nodes.log(nodes.any_node());
            if let Some(Ok(partition)) = attempt(log.partition("recreated", index)).await {
                drop(log.append(&partition, batch.clone()));
            }
        }
        nodes.sleep_below(40).await;
        let deleted = nodes.retry(async |log| log.delete_topic("recreated").await).await;
        assert!(matches!(deleted, Ok(()) | Err(Error::UnknownTopic(_))));
    }
}

async fn simulate(seed: u64) {
    let nodes = &LogNodes::new(seed);
    let kept = &PartitionHistory::new(nodes.create("kept", &[]).await);
    let trimming = [("retention.ms", "8000"), ("retention.bytes", "1000000")];
    let trimmed = &PartitionHistory::new(nodes.create("trimmed", &trimming).await);
    let compacting = [
        ("cleanup.policy", "compact"),
        ("segment.ms", *nodes.choose(&["100", "2000"])),
        ("min.cleanable.dirty.ratio", "0"),
        ("delete.retention.ms", "2000"),
    ];
    let compacted = &PartitionHistory::new(nodes.create("compacted", &compacting).await);
    let histories = [kept, trimmed, compacted];
    NODES.into_iter().for_each(|node| nodes.start_maintenance(node));

    let mut clients = vec![
        inject_faults(nodes).boxed_local(),
        delete_records(nodes, trimmed).boxed_local(),
        recreate_topic(nodes).boxed_local(),
    ];
    for history in histories {
        clients.push(produce_plainly(nodes, history).boxed_local());
        clients.push(produce_idempotently(nodes, history).boxed_local());
        clients.push(produce_transactions(nodes, &histories).boxed_local());
        clients.extend(CONSUMER_KINDS.map(|kind| consume(nodes, history, kind).boxed_local()));
    }
    timeout(10 * FAULT_TIME, join_all(clients)).await.expect("the clients finish once the faults end");
    // The longest pause ends, and then the last tombstones and retained records expire.
    sleep(Duration::from_secs(45)).await;

    let log = nodes.log(nodes.any_node());
    for history in histories {
        let bounds = log.bounds(&history.partition).await.unwrap();
        assert!(bounds.end_offset > 100, "too little was appended: {bounds:?}");
        assert_eq!(bounds.stable_offset, bounds.end_offset, "a transaction hangs");
        assert!(history.end_offset() <= bounds.end_offset, "the end of the log is lost");
        let mut offsets = Vec::new();
        for kind in CONSUMER_KINDS {
            offsets.push(read_all(&log, history, kind).await);
        }
        assert_eq!(offsets[0], offsets[1]);
        history.check_reads();
        if history.partition.topic.config.compacts() {
            // The last batch has up to four records, and keeps its tombstones.
            let is_early = |offset: &u64| offset + 4 < bounds.end_offset;
            let found = offsets[0].iter().copied().filter(is_early).collect_set();
            assert_eq!(found, history.live_offsets().into_iter().filter(is_early).collect());
        }
    }
    assert_eq!(log.bounds(&kept.partition).await.unwrap().start_offset, 0);
    assert_eq!(log.bounds(&trimmed.partition).await.unwrap().bytes, 0);
    for (history, kind) in [(trimmed, "entry"), (trimmed, "aborted"), (compacted, "aborted")] {
        assert_eq!(
            nodes.count_keys(&history.partition, kind).0,
            0,
            "{kind} in {}",
            history.partition.topic.name
        );
    }
    nodes.check_nothing_remains().await;
}

/// No acknowledged record is lost, repeated or reordered, no offset is skipped, and no aborted record is read.
#[test]
fn the_log_keeps_its_promises_under_faults() {
    for seed in seeds(3, 1) {
        run(simulate(seed));
    }
}

/// A reader that waits at the end of a partition is woken by an append at any node, whenever that comes.
#[tokio::test(start_paused = true)]
async fn no_append_escapes_a_watch() {
    let nodes = LogNodes::new(0);
    let partition = nodes.create("watched", &[]).await;
    for offset in 0..40 {
        let wait = async {
            let log = nodes.log(nodes.any_node());
            let watch = log.watch(std::slice::from_ref(&partition));
            while log.bounds(&partition).await.unwrap().end_offset == offset {
                watch.changed().await;
            }
        };
        let append = async {
            nodes.sleep_below(10).await;
            nodes.log(nodes.any_node()).append(&partition, RecordBatch::encode(&[Record::default()])).await
        };
        let (woken, appended) = tokio::join!(attempt(wait), append);
        assert_eq!((woken, appended.unwrap().base_offset), (Some(()), offset));
        // Long enough, sometimes, for the node to end its watch.
        nodes.sleep_below(*nodes.choose(&[1, 10, 25_000])).await;
    }
}
