//! Fetch: waits until the partitions have enough for a consumer, and returns their batches as they are stored.
//!
//! There are no fetch sessions. The session id 0 in every response tells clients to name all their partitions each time.

mod idle_cursors;
mod reading;

use crate::codec::message;
use crate::context::{RequestContext, TopicClientRole};
use crate::error_code::ErrorCode;
use crate::partition_lookup::{PartitionLookup, isolation, wire_offset};
use crate::topic_id::{find_topics_by_uuid, topic_uuid};
use bytes::Bytes;
use reading::{FetchCursor, read_partitions};
use service_partitions::{Isolation, Log, Partition};
use std::time::Duration;
use tokio::time::{Instant, sleep_until};

/// A longer wait ends early, with what there is. The connection's later requests wait for this one.
const WAIT_MAX: Duration = Duration::from_secs(60);

/// The first version that names topics by id.
const TOPIC_ID_VERSION: i16 = 13;

message! {
    struct FetchRequest {
        replica_id: i32,
        max_wait_ms: i32,
        min_bytes: i32,
        max_bytes: i32,
        isolation_level: i8,
        session_id: i32 [7..],
        session_epoch: i32 [7..] = -1,
        topics: Vec<FetchTopic>,
        forgotten_topics: Vec<ForgottenTopic> [7..],
        rack_id: String [11..],
    }
    struct FetchTopic { topic: String [..=12], topic_id: u128 [13..], partitions: Vec<FetchPartition> }
    struct FetchPartition {
        partition: i32,
        current_leader_epoch: i32 [9..] = -1,
        fetch_offset: i64,
        last_fetched_epoch: i32 [12..] = -1,
        log_start_offset: i64 [5..] = -1,
        partition_max_bytes: i32,
    }
    struct ForgottenTopic { topic: String [..=12], topic_id: u128 [13..], partitions: Vec<i32> }
    struct FetchResponse {
        throttle_time_ms: i32,
        error_code: ErrorCode [7..],
        session_id: i32 [7..],
        topics: Vec<FetchedTopic>,
    }
    struct FetchedTopic { topic: String [..=12], topic_id: u128 [13..], partitions: Vec<FetchedPartition> }
    struct FetchedPartition {
        partition_index: i32,
        error_code: ErrorCode,
        high_watermark: i64 = -1,
        last_stable_offset: i64 = -1,
        log_start_offset: i64 [5..] = -1,
        aborted_transactions: Option<Vec<AbortedRange>>,
        preferred_read_replica: i32 [11..] = -1,
        records: Bytes,
    }
    struct AbortedRange { producer_id: i64, first_offset: i64 }
}

pub(crate) async fn fetch(context: &RequestContext, request: FetchRequest) -> FetchResponse {
    // The epochs 0 and -1 mark a full request; any other continues a session.
    if !matches!(request.session_epoch, -1 | 0) {
        return FetchResponse { error_code: ErrorCode::FetchSessionIdNotFound, ..Default::default() };
    }
    let (mut lookup, mut cursors) = (PartitionLookup::new(context, TopicClientRole::Consumer), Vec::new());
    let (isolation, mut refusals) = (isolation(request.isolation_level), Vec::new());
    let names = topic_names(context, &request.topics).await;
    for (topic, name) in request.topics.iter().zip(names) {
        for wanted in &topic.partitions {
            let partition = match &name {
                Ok(name) => lookup.find(name, wanted.partition, wanted.current_leader_epoch).await,
                Err(error_code) => Err(*error_code),
            };
            let cursor = partition.and_then(|partition| {
                // The name may have passed to another topic meanwhile.
                if context.version >= TOPIC_ID_VERSION && topic_uuid(&partition.topic) != topic.topic_id {
                    return Err(ErrorCode::UnknownTopicId);
                }
                let offset = u64::try_from(wanted.fetch_offset).map_err(|_| ErrorCode::OffsetOutOfRange)?;
                Ok(FetchCursor::new(partition, offset, byte_count(wanted.partition_max_bytes), isolation?))
            });
            refusals.push(cursor.map(|cursor| cursors.push(cursor)).err());
        }
    }
    // An error is reported at once.
    let may_wait = !refusals.is_empty() && refusals.iter().all(Option::is_none);
    let wait = Duration::from_millis(request.max_wait_ms.try_into().unwrap_or(0)).min(WAIT_MAX);
    long_poll(context, &request, &mut cursors, if may_wait { wait } else { Duration::ZERO }).await;

    let (mut refusals, mut cursors) = (refusals.into_iter(), cursors.into_iter());
    let mut answer = |wanted: FetchPartition| {
        let answer = match refusals.next().flatten() {
            Some(error_code) => FetchedPartition { error_code, ..Default::default() },
            None => describe(cursors.next().expect("each partition that was not refused has a cursor")),
        };
        FetchedPartition { partition_index: wanted.partition, ..answer }
    };
    let topics = request.topics.into_iter().map(|topic| FetchedTopic {
        topic: topic.topic,
        topic_id: topic.topic_id,
        partitions: topic.partitions.into_iter().map(&mut answer).collect(),
    });
    FetchResponse { topics: topics.collect(), ..Default::default() }
}

async fn topic_names(context: &RequestContext, topics: &[FetchTopic]) -> Vec<Result<String, ErrorCode>> {
    if context.version < TOPIC_ID_VERSION {
        return topics.iter().map(|topic| Ok(topic.topic.clone())).collect();
    }
    let uuids: Vec<u128> = topics.iter().map(|topic| topic.topic_id).collect();
    let Ok(found) = find_topics_by_uuid(&context.broker.log, &uuids).await else {
        return vec![Err(ErrorCode::NotLeaderOrFollower); topics.len()];
    };
    found.into_iter().map(|topic| Ok(topic.ok_or(ErrorCode::UnknownTopicId)?.name.clone())).collect()
}

/// Fills the cursors, as soon as they have `min_bytes` or an error, or else after `wait`.
async fn long_poll(
    context: &RequestContext,
    request: &FetchRequest,
    cursors: &mut [FetchCursor],
    wait: Duration,
) {
    let (broker, deadline) = (&context.broker, Instant::now() + wait);
    let (min_bytes, max_bytes) = (byte_count(request.min_bytes), byte_count(request.max_bytes));
    let partitions: Vec<Partition> = cursors.iter().map(|cursor| cursor.partition.clone()).collect();
    let watch = broker.log.watch(&partitions);
    let mut is_last_round = wait.is_zero() || min_bytes == 0;
    // Reading again is worthwhile once the partitions have grown to this size.
    let mut awaited_size = 0;
    let age_max = if is_last_round { Duration::ZERO } else { wait };
    let mut changes = context.idle_partitions.reuse(cursors, age_max);
    loop {
        refresh_bounds(&broker.log, cursors, &changes).await;
        is_last_round |= cursors.iter().any(FetchCursor::has_failed);
        let size: u64 = cursors.iter().map(FetchCursor::partition_bytes).sum();
        if is_last_round || (size >= awaited_size && cursors.iter().any(FetchCursor::has_more)) {
            let (bytes, memory) = read_partitions(context, cursors, max_bytes).await;
            // If a limit held something back, waiting would not add to the response.
            if is_last_round
                || bytes >= min_bytes
                || cursors.iter().any(|it| it.has_failed() || it.has_more())
            {
                context.idle_partitions.keep(watch, cursors);
                return context.memory.keep(memory).await;
            }
            awaited_size = size + (min_bytes - bytes) as u64;
            // A request that waits holds none of the node's memory for responses.
            cursors.iter_mut().for_each(FetchCursor::discard_batches);
        }
        tokio::select! {
            biased;
            () = context.closed() => return,
            () = sleep_until(deadline) => {
                is_last_round = true;
                changes.fill(true);
            }
            () = watch.changed() => changes = watch.take_changes(),
        }
    }
}

/// Reads the bounds of the partitions that may have changed or will be read. A consumer may wait on hundreds of idle ones.
async fn refresh_bounds(log: &Log, cursors: &mut [FetchCursor], changes: &[bool]) {
    let stale: Vec<usize> = (0..cursors.len()).filter(|at| changes[*at] || cursors[*at].has_more()).collect();
    let partitions: Vec<Partition> = stale.iter().map(|at| cursors[*at].partition.clone()).collect();
    let read_at = Instant::now();
    for (at, bounds) in stale.into_iter().zip(log.available_bounds_of(&partitions).await) {
        cursors[at].set_bounds(bounds, read_at);
    }
}

fn describe(cursor: FetchCursor) -> FetchedPartition {
    let bounds = match cursor.bounds {
        Ok(bounds) => bounds,
        Err(error_code) => return FetchedPartition { error_code, ..Default::default() },
    };
    let fetched = cursor.fetched.unwrap_or_default();
    let aborted = fetched.aborted.iter().map(|aborted| AbortedRange {
        producer_id: aborted.producer_id,
        first_offset: wire_offset(aborted.first_offset),
    });
    FetchedPartition {
        high_watermark: wire_offset(bounds.end_offset),
        last_stable_offset: wire_offset(bounds.stable_offset),
        log_start_offset: wire_offset(bounds.start_offset),
        aborted_transactions: (cursor.isolation == Isolation::ReadCommitted).then(|| aborted.collect()),
        records: fetched.batches,
        ..Default::default()
    }
}

/// A negative count is none.
fn byte_count(count: i32) -> usize {
    count.try_into().unwrap_or(0)
}
