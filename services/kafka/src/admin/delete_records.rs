//! `DeleteRecords`, which moves the start of partitions forward. Kafka Streams uses it to trim its repartition topics.

use crate::codec::message;
use crate::context::RequestContext;
use crate::error_code::ErrorCode;
use futures_util::future::join_all;
use service_host::Right;
use service_partitions::Partition;

/// The offset that stands for a partition's end.
const HIGH_WATERMARK: i64 = -1;

/// How many partitions are trimmed at a time.
const CONCURRENCY: usize = 32;

message! {
    struct DeleteRecordsRequest { topics: Vec<DeleteRecordsTopic>, timeout_ms: i32 }
    struct DeleteRecordsTopic { name: String, partitions: Vec<DeleteRecordsPartition> }
    struct DeleteRecordsPartition { partition_index: i32, offset: i64 }

    struct DeleteRecordsResponse { throttle_time_ms: i32, topics: Vec<DeleteRecordsTopicResult> }
    struct DeleteRecordsTopicResult { name: String, partitions: Vec<DeleteRecordsPartitionResult> }
    struct DeleteRecordsPartitionResult { partition_index: i32, low_watermark: i64, error_code: ErrorCode }
}

pub(crate) async fn delete_records(
    context: &RequestContext,
    request: DeleteRecordsRequest,
) -> DeleteRecordsResponse {
    let mut response = DeleteRecordsResponse::default();
    for DeleteRecordsTopic { name, partitions: requested } in request.topics {
        let mut partitions = Vec::new();
        for requested in requested.chunks(CONCURRENCY) {
            let deletions: Vec<_> =
                requested.iter().map(|partition| delete(context, &name, partition)).collect();
            for (partition, result) in requested.iter().zip(join_all(deletions).await) {
                partitions.push(DeleteRecordsPartitionResult {
                    partition_index: partition.partition_index,
                    low_watermark: result.map_or(-1, u64::cast_signed),
                    error_code: result.err().unwrap_or_default(),
                });
            }
        }
        response.topics.push(DeleteRecordsTopicResult { name, partitions });
    }
    response
}

/// Returns the partition's new start offset.
async fn delete(
    context: &RequestContext,
    topic: &str,
    request: &DeleteRecordsPartition,
) -> Result<u64, ErrorCode> {
    context.authorize_topic(Right::Write, topic)?;
    let log = &context.broker.log;
    let index = u32::try_from(request.partition_index).map_err(|_| ErrorCode::UnknownTopicOrPartition)?;
    let partition = Partition::new(log.fresh_topic(topic).await?, index)?;
    // Users of a topic that is only compacted rely on its having the last record of every key.
    if !partition.topic.config.deletes() {
        return Err(ErrorCode::PolicyViolation);
    }
    let before = match request.offset {
        HIGH_WATERMARK => log.bounds(&partition).await?.end_offset,
        offset => u64::try_from(offset).map_err(|_| ErrorCode::OffsetOutOfRange)?,
    };
    Ok(log.delete_records(&partition, before).await?)
}
