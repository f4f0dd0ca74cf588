//! Reads the partitions of one Fetch within the request's limits and the node's memory for responses.
//!
//! As in Kafka, partitions are served in the request's order, which clients rotate, and only the first batch of a response may
//! exceed the limits: a consumer then always makes progress. Responses get smaller as unread ones fill the node's memory.

use crate::context::RequestContext;
use crate::error_code::ErrorCode;
use crate::partition_lookup::CONCURRENT_READS_MAX;
use bytes::BytesMut;
use futures_util::future::join_all;
use service_host::Reservation;
use service_partitions::{
    Error, FetchedBatches, Isolation, Log, Partition, PartitionBounds, reserve_for_batches, set_leader_epoch,
};
use service_recipes::stable_hash;
use tokio::time::Instant;

/// The most that one response reads, whatever the client allows. No batch is larger.
const RESPONSE_BYTES_MAX: usize = 16 << 20;

/// Batches are read in pieces, which are then joined.
const READ_COPIES: usize = 2;

/// One partition of a Fetch, and what has been read of it.
pub(super) struct FetchCursor {
    pub(super) partition: Partition,
    pub(super) isolation: Isolation,
    pub(super) offset: u64,
    bytes_max: usize,
    /// The latest bounds, which contain `offset`, or why the partition cannot be read.
    pub(super) bounds: Result<PartitionBounds, ErrorCode>,
    pub(super) bounds_read_at: Instant,
    pub(super) fetched: Option<FetchedBatches>,
}

impl FetchCursor {
    pub(super) fn new(partition: Partition, offset: u64, bytes_max: usize, isolation: Isolation) -> Self {
        Self {
            partition,
            isolation,
            offset,
            bytes_max,
            bounds: Ok(PartitionBounds::default()),
            bounds_read_at: Instant::now(),
            fetched: None,
        }
    }

    pub(super) fn set_bounds(&mut self, bounds: Result<PartitionBounds, Error>, read_at: Instant) {
        self.bounds_read_at = read_at;
        self.bounds = match bounds {
            Ok(bounds) if (bounds.start_offset..=bounds.end_offset).contains(&self.offset) => Ok(bounds),
            Ok(_) => Err(ErrorCode::OffsetOutOfRange),
            Err(error) => Err(error.into()),
        };
    }

    pub(super) fn has_failed(&self) -> bool {
        self.bounds.is_err()
    }

    /// Whether the consumer may see records beyond those that have been read.
    pub(super) fn has_more(&self) -> bool {
        let next_offset = self.fetched.as_ref().map_or(self.offset, |fetched| fetched.next_offset);
        self.bounds.is_ok_and(|bounds| match self.isolation {
            Isolation::ReadCommitted => next_offset < bounds.stable_offset,
            Isolation::ReadUncommitted => next_offset < bounds.end_offset,
        })
    }

    pub(super) fn partition_bytes(&self) -> u64 {
        self.bounds.map_or(0, |bounds| bounds.bytes)
    }

    pub(super) fn discard_batches(&mut self) {
        self.fetched = None;
    }

    /// The most that a read returns: the partition's limit, or one batch that exceeds it.
    fn read_bytes_max(&self) -> usize {
        let most =
            self.bytes_max.max(self.partition.topic.config.max_message_bytes()).min(RESPONSE_BYTES_MAX);
        most.min(self.partition_bytes().try_into().unwrap_or(usize::MAX))
    }

    async fn read(&self, log: &Log, bytes_left: usize) -> Result<FetchedBatches, ErrorCode> {
        let bytes_max = self.bytes_max.min(bytes_left);
        let fetch = log.fetch(&self.partition, self.bounds?, self.offset, bytes_max, self.isolation);
        let mut fetched = log.unless_down(&self.partition, fetch).await??;
        // Stored batches have the epoch 0. A consumer validates its position by the epoch of its last batch.
        if let epoch @ 1.. = self.partition.topic.leader_epoch {
            let mut batches = BytesMut::from(fetched.batches);
            set_leader_epoch(&mut batches, epoch).map_err(Error::from)?;
            fetched.batches = batches.freeze();
        }
        Ok(fetched)
    }
}

/// Reads the cursors that have more, several at a time. Returns the size of what they hold then, and its reservation.
pub(super) async fn read_partitions(
    context: &RequestContext,
    cursors: &mut [FetchCursor],
    max_bytes: usize,
) -> (usize, Reservation) {
    let (broker, account) = (&context.broker, &context.memory.account);
    let mut ready: Vec<&mut FetchCursor> = cursors.iter_mut().filter(|cursor| cursor.has_more()).collect();
    let Some(largest) = ready.iter().map(|cursor| cursor.read_bytes_max()).max() else {
        return (0, account.empty());
    };
    let wanted: usize = ready.iter().map(|cursor| cursor.read_bytes_max()).sum();
    // One reservation for the whole response, so that no two requests wait for each other's.
    let most = wanted.min(max_bytes).min(RESPONSE_BYTES_MAX).max(largest);
    let reserved = tokio::select! {
        biased;
        reserved = reserve_for_batches(account, READ_COPIES * largest..=READ_COPIES * most) => reserved.ok(),
        () = context.closed() => None,
    };
    let Some(mut memory) = reserved else {
        ready.into_iter().for_each(|cursor| cursor.bounds = Err(ErrorCode::NotLeaderOrFollower));
        return (0, account.empty());
    };
    let room = memory.units() / READ_COPIES;
    if wanted.min(max_bytes) > room {
        // The client does not know of this limit, so it may not rotate. Each step of progress selects another start.
        let progress = ready.iter().fold(0_u64, |sum, cursor| sum.wrapping_add(cursor.offset));
        let start = stable_hash(&[], progress) % ready.len() as u64;
        ready.rotate_left(start as usize);
    }
    let mut bytes_left = max_bytes.min(room);
    let (mut ready, mut bytes) = (&mut ready[..], 0);
    while !ready.is_empty() && (bytes == 0 || bytes_left > 0) {
        let count = concurrent_reads(ready.iter().map(|cursor| cursor.read_bytes_max()), bytes_left);
        let (wave, rest) = std::mem::take(&mut ready).split_at_mut(count);
        let reads = join_all(wave.iter().map(|cursor| cursor.read(&broker.log, bytes_left))).await;
        for (cursor, read) in wave.iter_mut().zip(reads) {
            match read {
                Ok(fetched) => {
                    let size = fetched.batches.len();
                    if bytes == 0 || size <= cursor.bytes_max.min(bytes_left) {
                        (cursor.fetched, bytes) = (Some(fetched), bytes + size);
                    }
                    // A batch that was too large counts too, or a request could have every partition read in vain.
                    bytes_left = bytes_left.saturating_sub(size);
                }
                Err(error_code) => cursor.bounds = Err(error_code),
            }
        }
        // After a failure of the store, each further read could take a timeout.
        if wave.iter().any(|cursor| matches!(cursor.bounds, Err(ErrorCode::NotLeaderOrFollower))) {
            break;
        }
        ready = rest;
    }
    memory.shrink_to(bytes);
    (bytes, memory)
}

/// How many of the reads with these largest sizes fit into `bytes_left` together; at least one.
fn concurrent_reads(sizes: impl Iterator<Item = usize>, bytes_left: usize) -> usize {
    let totals = sizes.scan(0, |total, size| {
        *total += size;
        Some(*total)
    });
    totals.take(CONCURRENT_READS_MAX).take_while(|total| *total <= bytes_left).count().max(1)
}
