//! Checks a producer's batches against the format and their topics' settings, so that no consumer meets one it cannot read.

use crate::error_code::ErrorCode;
use bytes::Bytes;
use service_host::{Failure, Host};
use service_partitions::{BatchError, Compression, Error, Partition, RecordBatch};
use std::sync::Arc;
use tokio::sync::Semaphore;
use tokio::task::spawn_blocking;

/// A request with more bytes, or with a compressed batch, is checked on a blocking thread. A few compressed bytes can hold
/// millions of records.
const INLINE_BYTES_MAX: usize = 256 << 10;

/// How many requests a node checks on blocking threads at once. Each may hold a decompressed batch.
const THREADS_MAX: usize = 4;

/// The most records that a rejection names.
const NAMED_RECORDS_MAX: usize = 1_000;

/// The first version of Produce whose clients may use zstd.
const ZSTD_VERSION: i16 = 7;

/// Why a batch is not in the log.
pub(super) struct BatchRejection {
    pub(super) error_code: ErrorCode,
    pub(super) error_message: Option<String>,
    /// The positions of the records that a compacted topic refused. Clients tell these apart from the rest of the batch.
    pub(super) keyless_records: Vec<i32>,
}

impl BatchRejection {
    fn new(error_code: ErrorCode, message: impl Into<String>) -> Self {
        Self { error_message: Some(message.into()), ..error_code.into() }
    }
}

impl From<ErrorCode> for BatchRejection {
    fn from(error_code: ErrorCode) -> Self {
        Self { error_code, error_message: None, keyless_records: Vec::new() }
    }
}

impl From<Error> for BatchRejection {
    fn from(error: Error) -> Self {
        Self::new((&error).into(), error.to_string())
    }
}

impl From<BatchError> for BatchRejection {
    fn from(error: BatchError) -> Self {
        Error::Batch(error).into()
    }
}

/// What a request allows its batches.
#[derive(Clone, Copy)]
pub(super) struct BatchValidationRules {
    pub(super) version: i16,
    pub(super) has_transactional_id: bool,
}

/// A batch as it is to be stored.
pub(super) struct ValidBatch {
    pub(super) partition: Partition,
    pub(super) batch: RecordBatch,
    /// -1 if the batch keeps its producer's timestamps.
    pub(super) log_append_time_ms: i64,
}

struct ValidationThreads(Arc<Semaphore>);

impl Default for ValidationThreads {
    fn default() -> Self {
        Self(Arc::new(Semaphore::new(THREADS_MAX)))
    }
}

/// Checks the batches of one request, and keeps their order. Fails only if the node cannot tell the time, or is stopping.
pub(super) async fn validate_batches(
    host: &Host,
    rules: BatchValidationRules,
    batches: Vec<Result<(Partition, Bytes), ErrorCode>>,
) -> Result<Vec<Result<ValidBatch, BatchRejection>>, Failure> {
    let parsed: Vec<_> = batches.into_iter().map(|batch| parse(rules, batch?)).collect();
    let (mut bytes, mut is_compressed) = (0, false);
    for (_, batch) in parsed.iter().flatten() {
        bytes += batch.as_bytes().len();
        is_compressed |= batch.is_compressed();
    }
    let now_ms = if bytes > 0 { i64::try_from(host.cluster_time().await?.agreed_unix_ms())? } else { 0 };
    let check_all = move || parsed.into_iter().map(|parsed| check_records(parsed?, now_ms)).collect();
    if bytes <= INLINE_BYTES_MAX && !is_compressed {
        return Ok(check_all());
    }
    let thread = host.shared::<ValidationThreads>().0.clone().acquire_owned().await?;
    let checking = spawn_blocking(move || {
        let _thread = thread;
        check_all()
    });
    Ok(checking.await?)
}

fn parse(
    rules: BatchValidationRules,
    (partition, bytes): (Partition, Bytes),
) -> Result<(Partition, RecordBatch), BatchRejection> {
    let (size, size_max) = (bytes.len(), partition.topic.config.max_message_bytes());
    if size > size_max {
        let why = format!("the batch has {size} bytes, and the topic's max.message.bytes is {size_max}");
        return Err(BatchRejection::new(ErrorCode::MessageTooLarge, why));
    }
    let batch = RecordBatch::parse(bytes)?;
    if batch.is_transactional() && !rules.has_transactional_id {
        let why = "a transactional batch needs a transactional id";
        return Err(BatchRejection::new(ErrorCode::TransactionalIdAuthorizationFailed, why));
    }
    if rules.version < ZSTD_VERSION && batch.compression()? == Compression::Zstd {
        return Err(ErrorCode::UnsupportedCompressionType.into());
    }
    Ok((partition, batch))
}

fn check_records(
    (partition, batch): (Partition, RecordBatch),
    now_ms: i64,
) -> Result<ValidBatch, BatchRejection> {
    let config = &partition.topic.config;
    let (batch, timestamps) = batch.validated(config.compacts()).map_err(|error| {
        let names_records = config.compacts() && matches!(error, BatchError::Invalid(_));
        BatchRejection {
            keyless_records: if names_records { keyless_records(&batch) } else { Vec::new() },
            ..error.into()
        }
    })?;
    if config.uses_log_append_time() {
        return Ok(ValidBatch {
            batch: batch.with_log_append_time(now_ms),
            partition,
            log_append_time_ms: now_ms,
        });
    }
    let allowed = config.allowed_timestamps(now_ms);
    // A record may have no timestamp, which is -1.
    let mut extremes = [*timestamps.start(), *timestamps.end()].into_iter();
    if let Some(timestamp) = extremes.find(|timestamp| *timestamp != -1 && !allowed.contains(timestamp)) {
        let why =
            format!("the topic takes timestamps from {} to {}: {timestamp}", allowed.start(), allowed.end());
        return Err(BatchRejection::new(ErrorCode::InvalidTimestamp, why));
    }
    Ok(ValidBatch { partition, batch, log_append_time_ms: -1 })
}

/// None if the batch is malformed as well.
fn keyless_records(batch: &RecordBatch) -> Vec<i32> {
    let (mut positions, mut position) = (Vec::new(), 0);
    let walked = batch.for_each_summary(|record| {
        if record.key.is_none() && positions.len() < NAMED_RECORDS_MAX {
            positions.push(position);
        }
        position += 1;
    });
    walked.map(|()| positions).unwrap_or_default()
}
