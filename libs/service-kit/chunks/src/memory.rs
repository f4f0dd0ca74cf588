//! What chunk storage counts in the node's memory budget.
//!
//! Readers and writers of blobs often hold a reservation, so nothing on their way may depend on a second one, at this node or at
//! a peer. They count the least that they need themselves, and go faster on memory that is spare.

use crate::blob::CHUNK_BYTES;
use access::{MemoryAccount, MemoryClass, RequestMemory, Reservation, attach_guard};
use bytes::Bytes;
use futures_util::FutureExt;
use futures_util::future::Either;
use std::ops::RangeInclusive;
use std::sync::Arc;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// The most bytes of chunks that a large node's writers have in flight together.
const UPLOAD_BYTES_MAX: usize = 128 << 20;

/// Read-ahead takes at most this fraction of what readers may hold, and one piece this fraction of what is left of that.
const READ_AHEAD_DIVISOR: usize = 8;

/// What peers may read while the budget is exhausted: one chunk, and its copy in the reply.
const PEER_FALLBACK_BYTES: usize = 2 * CHUNK_BYTES;

pub(crate) struct ChunkMemory {
    pub(crate) budget: RequestMemory,
    /// Repair and scrub, which hold nothing else and can wait.
    pub(crate) maintenance: MemoryAccount,
    writes: MemoryAccount,
    peer_reads: MemoryAccount,
    /// It has no holder: a client is not evicted for read-ahead that it did not ask for.
    read_ahead: MemoryAccount,
    /// These have one permit per byte.
    read_ahead_limit: Arc<Semaphore>,
    peer_fallback: Arc<Semaphore>,
}

/// Spare memory for bytes that wait for a client.
pub(crate) struct ReadAheadPermit {
    reservation: Reservation,
    _limit: OwnedSemaphorePermit,
}

impl ChunkMemory {
    pub(crate) fn new(budget: RequestMemory) -> Self {
        let read_ahead = budget.account("chunks read-ahead", MemoryClass::Read);
        Self {
            maintenance: budget.account("chunks maintenance", MemoryClass::Write),
            writes: budget.account("chunks writes", MemoryClass::Write),
            peer_reads: budget.account("chunks peer reads", MemoryClass::Read),
            read_ahead_limit: Arc::new(Semaphore::new(read_ahead.bytes_max() / READ_AHEAD_DIVISOR)),
            peer_fallback: Arc::new(Semaphore::new(PEER_FALLBACK_BYTES)),
            read_ahead,
            budget,
        }
    }

    /// The most bytes of chunks that this node's writers have in flight together.
    pub(crate) fn upload_bytes_max(&self) -> usize {
        (self.writes.bytes_max() / 4).clamp(CHUNK_BYTES, UPLOAD_BYTES_MAX)
    }

    /// As much of `bytes` as is spare, for a chunk on its way to the disks.
    pub(crate) fn reserve_spare_for_write(&self, bytes: usize) -> Reservation {
        reserve_spare(&self.writes, bytes)
    }

    /// Counts a peer's request if there is room. A refusal would come too late; the lane and the store bound these bytes.
    pub(crate) fn count_received(&self, request: Bytes) -> Bytes {
        let mut reservation = self.writes.empty();
        if reservation.grow_or_evict(request.len()) { attach(request, reservation) } else { request }
    }

    /// Memory to read up to a chunk for a peer, and to copy it into the reply.
    pub(crate) async fn reserve_for_peer(
        &self,
        data_bytes: usize,
    ) -> Either<Reservation, OwnedSemaphorePermit> {
        let bytes = 2 * data_bytes.min(CHUNK_BYTES);
        tokio::select! {
            biased;
            reservation = self.peer_reads.reserve_without_deadline(bytes..=bytes) => Either::Left(reservation),
            Ok(permit) = self.peer_fallback.clone().acquire_many_owned(bytes as u32) => Either::Right(permit),
        }
    }

    /// `None` unless the least of `bytes` is spare.
    pub(crate) fn try_reserve_read_ahead(&self, bytes: RangeInclusive<usize>) -> Option<ReadAheadPermit> {
        let share = (self.read_ahead_limit.available_permits() / READ_AHEAD_DIVISOR).min(*bytes.end());
        let reservation = bytes.contains(&share).then(|| reserve_spare(&self.read_ahead, share));
        let reservation = reservation.filter(|reservation| bytes.contains(&reservation.units()))?;
        let _limit = self.read_ahead_limit.clone().try_acquire_many_owned(reservation.units() as u32).ok()?;
        Some(ReadAheadPermit { reservation, _limit })
    }
}

impl ReadAheadPermit {
    pub(crate) fn bytes(&self) -> usize {
        self.reservation.units()
    }
}

/// `bytes`, which keep `guard` until their last part is dropped.
pub(crate) fn attach(bytes: Bytes, guard: impl Send + 'static) -> Bytes {
    Bytes::from_owner(attach_guard(bytes, guard))
}

/// A request that can do with nothing neither waits nor evicts.
fn reserve_spare(account: &MemoryAccount, bytes_max: usize) -> Reservation {
    account
        .reserve_range(0..=bytes_max)
        .now_or_never()
        .and_then(Result::ok)
        .unwrap_or_else(|| account.empty())
}
