//! Two ways to read committed records: as the log's own callers do, and as Kafka's clients do.

use super::history::PartitionHistory;
use super::nodes::LogNodes;
use service_partitions::{Error, Isolation, Log, Record, RecordBatch};
use std::collections::BTreeSet;

#[derive(Clone, Copy, Debug)]
pub(super) enum ConsumerKind {
    Decoded,
    Kafka,
}

pub(super) const CONSUMER_KINDS: [ConsumerKind; 2] = [ConsumerKind::Decoded, ConsumerKind::Kafka];

/// Reads and checks one page. Returns the offsets of its records, and where to continue.
pub(super) async fn read_page(
    log: &Log,
    history: &PartitionHistory,
    kind: ConsumerKind,
    offset: u64,
    bytes_max: usize,
) -> Result<(Vec<u64>, u64), Error> {
    let (records, next_offset) = match kind {
        ConsumerKind::Decoded => {
            let page = log.read(&history.partition, offset, 200, bytes_max).await?;
            (page.records, page.next_offset)
        }
        ConsumerKind::Kafka => fetch_committed(log, history, offset, bytes_max).await?,
    };
    history.observe(offset..next_offset, &records);
    Ok((records.iter().map(|(offset, _)| *offset).collect(), next_offset))
}

/// Advances only by the batches that it gets, and skips a producer from the start of an aborted transaction to an abort marker.
async fn fetch_committed(
    log: &Log,
    history: &PartitionHistory,
    offset: u64,
    bytes_max: usize,
) -> Result<(Vec<(u64, Record)>, u64), Error> {
    let partition = &history.partition;
    let bounds = log.bounds(partition).await?;
    let mut fetched = log.fetch(partition, bounds, offset, bytes_max, Isolation::ReadCommitted).await?;
    let (mut records, mut next_offset, mut aborting) = (Vec::new(), offset, BTreeSet::new());
    for batch in RecordBatch::split(fetched.batches) {
        let batch = batch?;
        assert!(batch.end_offset() > next_offset, "a batch repeats offset {next_offset}");
        assert!(
            partition.topic.config.compacts() || batch.base_offset() <= next_offset,
            "offset {next_offset} is skipped"
        );
        next_offset = batch.end_offset();
        let begun = fetched.aborted.extract_if(.., |aborted| aborted.first_offset < next_offset);
        aborting.extend(begun.map(|aborted| aborted.producer_id));
        let producer_id = batch.producer().filter(|_| batch.is_transactional()).map(|producer| producer.id);
        let decoded = batch.records()?;
        if batch.is_control() {
            let is_abort = decoded[0].1.key.as_deref() == Some(&[0; 4]);
            aborting.retain(|id| !is_abort || Some(*id) != producer_id);
        } else if !producer_id.is_some_and(|id| aborting.contains(&id)) {
            records.extend(decoded.into_iter().filter(|(at, _)| *at >= offset));
        }
    }
    Ok((records, next_offset))
}

/// Reads a partition that nobody appends to from its start to its last stable offset. Returns the offsets of its records.
pub(super) async fn read_all(log: &Log, history: &PartitionHistory, kind: ConsumerKind) -> Vec<u64> {
    let bounds = log.bounds(&history.partition).await.unwrap();
    let (mut offsets, mut offset) = (Vec::new(), bounds.start_offset);
    while offset < bounds.stable_offset {
        let (page, next_offset) = read_page(log, history, kind, offset, 1 << 20).await.unwrap();
        assert!(next_offset > offset, "a {kind:?} consumer is stuck at {offset} of {bounds:?}");
        offsets.extend(page);
        offset = next_offset;
    }
    offsets
}

/// Follows a partition from random nodes, and now and then goes back into what maintenance is rewriting.
pub(super) async fn consume(nodes: &LogNodes, history: &PartitionHistory, kind: ConsumerKind) {
    let mut offset = 0;
    while !nodes.is_stopping.get() {
        let bytes_max = *nodes.choose(&[1, 5_000, 200_000, 1 << 20]);
        offset = match nodes.retry(async |log| read_page(&log, history, kind, offset, bytes_max).await).await
        {
            Ok((_, next_offset)) if nodes.one_in(20) => nodes.cluster.below(next_offset as usize + 1) as u64,
            Ok((_, next_offset)) => next_offset,
            Err(Error::OffsetOutOfRange { start_offset, .. }) if offset < start_offset => start_offset,
            Err(error) => panic!("a {kind:?} consumer of {} failed: {error}", history.partition.topic.name),
        };
        nodes.sleep_below(200).await;
    }
}
