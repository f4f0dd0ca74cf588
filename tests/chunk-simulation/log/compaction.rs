//! When compaction runs, and what it leaves if its node dies or pauses at any point.

use super::consumers::{CONSUMER_KINDS, ConsumerKind, read_all, read_page};
use super::history::PartitionHistory;
use super::nodes::{LogNodes, attempt};
use super::producers::register;
use crate::{Victims, run, seed_factor};
use service_partitions::{Log, Producer, TransactionId};
use std::time::Duration;
use tokio::time::{Instant, sleep};

/// A compacted partition that only explicit calls maintain.
struct CompactedPartition {
    nodes: LogNodes,
    history: PartitionHistory,
}

impl CompactedPartition {
    async fn new(seed: u64, settings: &[(&str, &str)]) -> Self {
        let nodes = LogNodes::new(seed);
        let settings = [&[("cleanup.policy", "compact"), ("segment.ms", "1000")], settings].concat();
        Self { history: PartitionHistory::new(nodes.create("compacted", &settings).await), nodes }
    }

    /// Appends one batch for each word and one record for each letter, which is its key. A capital is a tombstone. With a
    /// transaction, nothing is visible.
    async fn append(&self, words: &str, value_bytes: usize, transaction: Option<TransactionId>) {
        for word in words.split(' ') {
            let value =
                |letter: char| letter.is_lowercase().then(|| self.nodes.cluster.random_bytes(value_bytes));
            let records = word.chars().map(|letter| (letter.to_lowercase().to_string(), value(letter)));
            let sent = self.history.send(records.collect(), transaction.is_none());
            let batch =
                transaction.map_or(sent.batch.clone(), |id| sent.batch.with_producer(id.producer, 0, true));
            let appended = self.nodes.log(1).append(&self.history.partition, batch).await.unwrap();
            self.history.acknowledge(&sent, appended.base_offset);
        }
    }

    async fn begin_transaction(&self, word: &str) -> TransactionId {
        let producer = Producer { id: self.nodes.log(1).new_producer_id().await.unwrap(), epoch: 0 };
        let id = TransactionId { producer, number: 0 };
        register(&self.nodes, &[&self.history], id).await;
        self.append(word, 100, Some(id)).await;
        id
    }

    async fn abort(&self, id: TransactionId) {
        self.nodes.log(1).end_transaction(&self.history.partition, id, 0, false).await.unwrap();
    }

    /// The offsets that are left when node 1 has done what is due after some time.
    async fn maintain_after(&self, seconds: u64) -> Vec<u64> {
        sleep(Duration::from_secs(seconds)).await;
        self.nodes.log(1).maintain(&self.history.partition).await.unwrap();
        read_all(&self.nodes.log(2), &self.history, ConsumerKind::Kafka).await
    }

    async fn finish(self) {
        self.history.check_reads();
        self.nodes.check_nothing_remains().await;
    }
}

#[tokio::test(start_paused = true)]
async fn compaction_waits_for_the_minimum_lag_and_the_dirty_ratio_but_not_beyond_the_maximum_lag() {
    let lags = [("min.compaction.lag.ms", "10000"), ("max.compaction.lag.ms", "60000")];
    let topic = CompactedPartition::new(0, &lags).await;
    topic.append("a a b c", 1_000, None).await;
    assert_eq!(topic.maintain_after(9).await, [0, 1, 2, 3]);
    assert_eq!(topic.maintain_after(1).await, [1, 2, 3]);
    topic.append("a b", 1_000, None).await;
    assert_eq!(topic.maintain_after(20).await, [1, 2, 3, 4, 5]);
    topic.append("a a", 1_000, None).await;
    assert_eq!(topic.maintain_after(10).await, [3, 5, 7]);
    topic.append("c", 1_000, None).await;
    assert_eq!(topic.maintain_after(59).await, [3, 5, 7, 8]);
    assert_eq!(topic.maintain_after(1).await, [5, 7, 8]);
    assert_eq!(topic.nodes.count_keys(&topic.history.partition, "entry").0, 1);
    topic.finish().await;
}

#[tokio::test(start_paused = true)]
async fn a_tombstone_is_kept_from_the_pass_that_reaches_it_and_goes_without_new_records() {
    let topic = CompactedPartition::new(0, &[("delete.retention.ms", "10000")]).await;
    topic.append("ab A c", 100, None).await;
    assert_eq!(topic.maintain_after(30).await, [1, 2, 3]);
    assert_eq!(topic.maintain_after(9).await, [1, 2, 3]);
    assert_eq!(topic.maintain_after(1).await, [1, 3]);
    topic.finish().await;
}

#[tokio::test(start_paused = true)]
async fn an_open_transaction_holds_compaction_back_and_an_aborted_one_leaves_no_trace() {
    let topic = CompactedPartition::new(0, &[("min.cleanable.dirty.ratio", "0")]).await;
    topic.append("a b b", 100, None).await;
    let id = topic.begin_transaction("ab").await;
    topic.append("b", 100, None).await;
    assert_eq!(topic.maintain_after(2).await, [0, 2]);
    topic.abort(id).await;
    assert_eq!(topic.maintain_after(2).await, [0, 5]);
    assert_eq!(topic.nodes.count_keys(&topic.history.partition, "aborted").0, 0);
    topic.finish().await;
}

#[tokio::test(start_paused = true)]
async fn a_log_without_chunks_is_compacted_in_its_keys() {
    let topic = CompactedPartition::new(0, &[]).await;
    topic.append("a b c a b", 50_000, None).await;
    sleep(Duration::from_secs(2)).await;
    let client = topic.nodes.cluster.client(1);
    let log = Log::with_seed(&client, &client, None, 1);
    log.maintain(&topic.history.partition).await.unwrap();
    assert_eq!(read_all(&log, &topic.history, ConsumerKind::Kafka).await, [2, 3, 4]);
    assert_eq!(topic.nodes.count_keys(&topic.history.partition, "entry").0, 2);
    topic.finish().await;
}

/// Old values, an aborted transaction, a large segment and tombstones. The live offsets are 3, 6 and 10.
async fn dirty_partition(seed: u64) -> CompactedPartition {
    let settings = [("min.cleanable.dirty.ratio", "0"), ("delete.retention.ms", "0")];
    let topic = CompactedPartition::new(seed, &settings).await;
    topic.append("abc d", 1_000, None).await;
    topic.abort(topic.begin_transaction("d").await).await;
    topic.append("e", 600_000, None).await;
    topic.append("A BC f", 1_000, None).await;
    sleep(Duration::from_secs(2)).await;
    topic
}

async fn check_compacted(topic: CompactedPartition) {
    topic.maintain_after(1).await;
    assert_eq!(topic.maintain_after(1).await, [3, 6, 10]);
    topic.finish().await;
}

/// A deleted key never returns, and the next node finishes the work.
#[test]
fn compaction_survives_a_kill_at_each_step() {
    let run_once = async |step| {
        println!("killing at step {step}");
        let topic = dirty_partition(step).await;
        topic.nodes.cluster.kill_after_steps(step, Victims::All);
        attempt(topic.nodes.log(2).maintain(&topic.history.partition)).await;
        let has_ended = topic.nodes.cluster.cancel_kill().is_some();
        topic.nodes.restart_killed();
        check_compacted(topic).await;
        has_ended
    };
    let steps = (0..).step_by(if seed_factor().is_some() { 1 } else { 3 }).find(|step| run(run_once(*step)));
    assert!(steps >= Some(10), "the pass has only {steps:?} steps");
}

/// Long enough for another node to compact the partition twice.
const STALL: Duration = Duration::from_secs(3);

/// Two passes at node 1. The second removes the tombstones and the abort marker.
async fn overtake(topic: &CompactedPartition) {
    for _ in 0..2 {
        sleep(Duration::from_millis(100)).await;
        topic.nodes.log(1).maintain(&topic.history.partition).await.unwrap();
    }
    assert_eq!(topic.nodes.count_keys(&topic.history.partition, "aborted").0, 0);
}

/// The index key of an aborted transaction goes between a reader's look at the batches and its look at that index.
#[test]
fn a_reader_that_compaction_overtakes_sees_no_aborted_record() {
    for kind in CONSUMER_KINDS {
        run(async {
            let topic = dirty_partition(0).await;
            topic.nodes.cluster.stall_next_read("/aborted/", STALL);
            let (log, began) = (topic.nodes.log(3), Instant::now());
            let read = async { (read_page(&log, &topic.history, kind, 3, 2_000).await, began.elapsed()) };
            let ((page, took), ()) = tokio::join!(read, overtake(&topic));
            assert_eq!((page.unwrap().0, took >= STALL), (vec![3], true));
            check_compacted(topic).await;
        });
    }
}

#[test]
fn a_pass_that_another_overtakes_does_no_harm() {
    for delay_ms in (0..80).step_by(5) {
        println!("pausing after {delay_ms} ms");
        run(async {
            let topic = dirty_partition(delay_ms).await;
            let pause = async {
                sleep(Duration::from_millis(delay_ms)).await;
                topic.nodes.cluster.pause(3, STALL);
                overtake(&topic).await;
            };
            let log = topic.nodes.log(3);
            tokio::join!(log.maintain(&topic.history.partition), pause).0.unwrap();
            check_compacted(topic).await;
        });
    }
}
