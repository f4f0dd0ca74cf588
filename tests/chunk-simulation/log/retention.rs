//! Retention by age and size, and the memory that a long partition needs.

use super::consumers::{ConsumerKind, read_all};
use super::history::PartitionHistory;
use super::nodes::LogNodes;
use crate::run;
use service_partitions::{Partition, Record, RecordBatch, SPACE, TOPIC_KEY_PREFIX};
use std::time::Duration;
use tokio::time::{Instant, sleep};

/// Appends a record, and returns its offset.
async fn append(nodes: &LogNodes, history: &PartitionHistory, value_bytes: usize) -> u64 {
    let key = (history.sent_count() % 10).to_string();
    let sent = history.send(vec![(key, Some(nodes.cluster.random_bytes(value_bytes)))], true);
    let appended = nodes.log(1).append(&history.partition, sent.batch.clone()).await.unwrap();
    history.acknowledge(&sent, appended.base_offset);
    appended.base_offset
}

async fn start(settings: &[(&str, &str)]) -> (LogNodes, PartitionHistory) {
    let nodes = LogNodes::new(0);
    nodes.start_maintenance(1);
    let history = PartitionHistory::new(nodes.create("topic", settings).await);
    (nodes, history)
}

async fn finish(nodes: LogNodes, history: PartitionHistory) {
    read_all(&nodes.log(2), &history, ConsumerKind::Kafka).await;
    history.check_reads();
    nodes.check_nothing_remains().await;
}

/// A record stays for `retention.ms`, and is gone an eighth of that and one sweep later.
#[tokio::test(start_paused = true)]
async fn retention_by_age_is_never_early_and_not_very_late() {
    let (nodes, history) = start(&[("retention.ms", "16000")]).await;
    let mut appended = Vec::new();
    for round in 0..300 {
        if round < 160 {
            appended.push(Instant::now());
            append(&nodes, &history, 30_000).await;
        }
        sleep(Duration::from_millis(200)).await;
        let start_offset = nodes.log(2).bounds(&history.partition).await.unwrap().start_offset;
        let (removed, kept) = appended.split_at(start_offset as usize);
        assert!(removed.last().is_none_or(|at| at.elapsed() >= Duration::from_secs(16)));
        assert!(kept.first().is_none_or(|at| at.elapsed() < Duration::from_secs(16 + 2 + 6)));
    }
    assert_eq!((nodes.count_keys(&history.partition, "entry").0, nodes.cluster.settle().await), (0, 0));
    assert_eq!(append(&nodes, &history, 10).await, 160);
    finish(nodes, history).await;
}

/// Records expire by their timestamps, though not within five minutes of their append, and not behind a younger one. A topic of
/// format level 3 counts from the append unless its settings say otherwise.
#[tokio::test(start_paused = true)]
async fn retention_counts_from_timestamps() {
    const MINUTE_MS: i64 = 60_000;
    let nodes = LogNodes::new(0);
    let (log, client) = (nodes.log(1), nodes.cluster.client(1).space(SPACE));
    let now_ms = client.time().await.unwrap().agreed_unix_ms().cast_signed();
    let aged = |minutes: i64| now_ms - minutes * MINUTE_MS;
    let mut partitions = Vec::new();
    // The last column is the minute in which the records expire.
    for (basis, is_old_topic, timestamps, minute) in [
        ("auto", false, [aged(900), aged(900)], 5),
        ("auto", false, [aged(12), aged(900)], 8),
        ("auto", false, [-1, aged(900)], 20),
        ("auto", false, [aged(-900), aged(900)], 20),
        ("append", false, [aged(900), aged(900)], 20),
        ("auto", true, [aged(900), aged(900)], 20),
        ("timestamp", true, [aged(900), aged(900)], 5),
    ] {
        let name = partitions.len().to_string();
        let partition = nodes.create(&name, &[("retention.ms", "1200000"), ("retention.basis", basis)]).await;
        if is_old_topic {
            let config = format!(r#"{{"retention.ms":"1200000","retention.basis":"{basis}"}}"#);
            let record = format!(r#"{{"id":{},"partitions":1,"config":{config}}}"#, partition.topic.id);
            client.transaction().put(format!("{TOPIC_KEY_PREFIX}{name}"), record).commit().await.unwrap();
        }
        // Together they are sealed into one segment.
        for timestamp_ms in timestamps {
            let record = Record { value: Some(vec![0; 130 << 10].into()), timestamp_ms, ..Record::default() };
            log.append(&partition, RecordBatch::encode(&[record])).await.unwrap();
        }
        partitions.push((partition, minute));
    }
    let start_offset = async |partition: &Partition| {
        log.maintain(partition).await.unwrap();
        log.bounds(partition).await.unwrap().start_offset
    };
    sleep(Duration::from_secs(30)).await;
    for minute in 0..=20 {
        for (partition, expiry_minute) in &partitions {
            let expected = if minute < *expiry_minute { 0 } else { 2 };
            assert_eq!(
                start_offset(partition).await,
                expected,
                "topic {} in minute {minute}",
                partition.topic.name
            );
        }
        sleep(Duration::from_secs(60)).await;
    }
}

/// At least `retention.bytes` stay, and at most one segment more.
#[tokio::test(start_paused = true)]
async fn retention_by_size_keeps_the_newest_bytes() {
    let (nodes, history) = start(&[("retention.bytes", "1000000")]).await;
    for round in 1..=20 {
        for _ in 0..10 {
            append(&nodes, &history, 50_000).await;
        }
        sleep(Duration::from_secs(2)).await;
        let bounds = nodes.log(2).bounds(&history.partition).await.unwrap();
        let records = bounds.end_offset - bounds.start_offset;
        assert!((20.min(10 * round)..40).contains(&records), "{bounds:?}");
        assert_eq!(bounds.bytes / 50_000, records);
    }
    finish(nodes, history).await;
}

/// Three thousand appends never have more than a few hundred keys, nor more than a fraction of their bytes in them.
#[test]
fn keys_stay_few_however_much_is_written() {
    for settings in [&[][..], &[("cleanup.policy", "compact"), ("segment.ms", "1000")]] {
        run(async {
            let (nodes, history) = start(settings).await;
            for _ in 0..30 {
                for _ in 0..100 {
                    append(&nodes, &history, 4_000).await;
                    nodes.sleep_below(20).await;
                }
                let (count, bytes) = nodes.count_keys(&history.partition, "");
                assert!(count < 250 && bytes < 1 << 20, "{count} keys have {bytes} bytes");
            }
            sleep(Duration::from_secs(15)).await;
            let (count, blobs) = (nodes.count_keys(&history.partition, "").0, nodes.cluster.settle().await);
            assert!(count < 80 && blobs < 16, "{count} keys and {blobs} blobs");
            finish(nodes, history).await;
        });
    }
}
