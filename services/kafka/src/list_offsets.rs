//! ListOffsets and OffsetForLeaderEpoch: the offsets at which a consumer may start.

use crate::codec::message;
use crate::context::{RequestContext, TopicClientRole};
use crate::error_code::ErrorCode;
use crate::partition_lookup::{CONCURRENT_READS_MAX, PartitionLookup, isolation, wire_offset};
use futures_util::{StreamExt, stream};
use service_partitions::{Isolation, Log, Partition};
use std::collections::HashMap;

/// The timestamps that stand for the two ends of a partition.
const LATEST: i64 = -1;
const EARLIEST: i64 = -2;

/// Asks for the record with the highest timestamp.
const MAX_TIMESTAMP: i64 = -3;

message! {
    struct ListOffsetsRequest { replica_id: i32, isolation_level: i8 [2..], topics: Vec<ListOffsetsTopic> }
    struct ListOffsetsTopic { name: String, partitions: Vec<ListOffsetsPartition> }
    struct ListOffsetsPartition { partition_index: i32, current_leader_epoch: i32 [4..] = -1, timestamp: i64 }
    struct ListOffsetsResponse { throttle_time_ms: i32 [2..], topics: Vec<ListedTopic> }
    struct ListedTopic { name: String, partitions: Vec<ListedOffset> }
    struct ListedOffset {
        partition_index: i32,
        error_code: ErrorCode,
        timestamp: i64 = -1,
        offset: i64 = -1,
        leader_epoch: i32 [4..] = -1,
    }

    struct OffsetForLeaderEpochRequest { replica_id: i32 [3..], topics: Vec<LeaderEpochTopic> }
    struct LeaderEpochTopic { topic: String, partitions: Vec<LeaderEpochPartition> }
    struct LeaderEpochPartition { partition: i32, current_leader_epoch: i32, leader_epoch: i32 }
    struct OffsetForLeaderEpochResponse { throttle_time_ms: i32, topics: Vec<EpochEndTopic> }
    struct EpochEndTopic { topic: String, partitions: Vec<EpochEndOffset> }
    struct EpochEndOffset { error_code: ErrorCode, partition: i32, leader_epoch: i32, end_offset: i64 }
}

pub(crate) async fn list_offsets(
    context: &RequestContext,
    request: ListOffsetsRequest,
) -> ListOffsetsResponse {
    let mut mentions = HashMap::<_, usize>::new();
    for topic in &request.topics {
        for partition in &topic.partitions {
            *mentions.entry((&topic.name, partition.partition_index)).or_default() += 1;
        }
    }
    let (mut lookup, mut queries) = (PartitionLookup::new(context, TopicClientRole::Consumer), Vec::new());
    for topic in &request.topics {
        for wanted in &topic.partitions {
            let index = wanted.partition_index;
            let partition = match mentions[&(&topic.name, index)] {
                1 => lookup.find(&topic.name, index, wanted.current_leader_epoch).await,
                _ => Err(ErrorCode::InvalidRequest),
            };
            queries.push(OffsetQuery { index, partition, timestamp: wanted.timestamp, epoch: None });
        }
    }
    let mut listed = answer_all(&context.broker.log, queries, request.isolation_level).await;
    let topics = request.topics.into_iter().map(|topic| ListedTopic {
        name: topic.name,
        partitions: listed.by_ref().take(topic.partitions.len()).collect(),
    });
    ListOffsetsResponse { throttle_time_ms: 0, topics: topics.collect() }
}

/// The current epoch ends where the partition does. A consumer that is beyond the end of an earlier one goes back to it.
pub(crate) async fn offset_for_leader_epoch(
    context: &RequestContext,
    request: OffsetForLeaderEpochRequest,
) -> OffsetForLeaderEpochResponse {
    let (mut lookup, mut queries) = (PartitionLookup::new(context, TopicClientRole::Consumer), Vec::new());
    for topic in &request.topics {
        for wanted in &topic.partitions {
            let partition =
                match lookup.find(&topic.topic, wanted.partition, wanted.current_leader_epoch).await {
                    // No error, and no offset either.
                    Ok(found) if !(0..=found.topic.leader_epoch).contains(&wanted.leader_epoch) => {
                        Err(ErrorCode::None)
                    }
                    partition => partition,
                };
            queries.push(OffsetQuery {
                index: wanted.partition,
                partition,
                timestamp: LATEST,
                epoch: Some(wanted.leader_epoch),
            });
        }
    }
    let mut ends = answer_all(&context.broker.log, queries, 0).await.map(|listed| EpochEndOffset {
        error_code: listed.error_code,
        partition: listed.partition_index,
        leader_epoch: listed.leader_epoch,
        end_offset: listed.offset,
    });
    let topics = request.topics.into_iter().map(|topic| EpochEndTopic {
        topic: topic.topic,
        partitions: ends.by_ref().take(topic.partitions.len()).collect(),
    });
    OffsetForLeaderEpochResponse { throttle_time_ms: 0, topics: topics.collect() }
}

struct OffsetQuery {
    index: i32,
    partition: Result<Partition, ErrorCode>,
    timestamp: i64,
    /// Asks for the end of this leader epoch, if it has ended.
    epoch: Option<i32>,
}

async fn answer_all(
    log: &Log,
    queries: Vec<OffsetQuery>,
    isolation_level: i8,
) -> std::vec::IntoIter<ListedOffset> {
    let answers = stream::iter(queries).map(|query| async move {
        let nothing = ListedOffset { partition_index: query.index, ..Default::default() };
        let found = async {
            let partition = query.partition?;
            let current = partition.topic.leader_epoch;
            if let Some(epoch) = query.epoch.filter(|epoch| *epoch < current) {
                return Ok(Some((log.epoch_end_offset(&partition, epoch).await?, -1, epoch)));
            }
            let found = log
                .unless_down(&partition, find_offset(log, &partition, query.timestamp, isolation_level))
                .await??;
            Ok::<_, ErrorCode>(found.map(|(offset, timestamp)| (offset, timestamp, current)))
        };
        match found.await {
            Ok(Some((offset, timestamp, leader_epoch))) => {
                ListedOffset { offset: wire_offset(offset), timestamp, leader_epoch, ..nothing }
            }
            Ok(None) => nothing,
            Err(error_code) => ListedOffset { error_code, ..nothing },
        }
    });
    answers.buffered(CONCURRENT_READS_MAX).collect::<Vec<_>>().await.into_iter()
}

/// The offset, and the timestamp of its record or -1; `None` if all records are older than the query.
async fn find_offset(
    log: &Log,
    partition: &Partition,
    timestamp: i64,
    isolation_level: i8,
) -> Result<Option<(u64, i64)>, ErrorCode> {
    let isolation = isolation(isolation_level)?;
    let offset = match (timestamp, isolation) {
        (0.., _) => return Ok(log.offset_for_time(partition, timestamp, isolation).await?),
        (MAX_TIMESTAMP, _) => return Ok(log.offset_of_max_timestamp(partition, isolation).await?),
        (EARLIEST, _) => log.bounds(partition).await?.start_offset,
        (LATEST, Isolation::ReadCommitted) => log.bounds(partition).await?.stable_offset,
        (LATEST, _) => log.bounds(partition).await?.end_offset,
        // Later versions give meanings to other negative timestamps.
        _ => return Err(ErrorCode::UnsupportedVersion),
    };
    Ok(Some((offset, -1)))
}
