//! The memory of one read, which learns what it needs step by step: stored batches, their decompressed form, and records.
//!
//! A read never waits while it holds memory, because readers would then wait for each other. If a step finds no room, the read
//! releases everything, waits for the total, and starts again.

use crate::error::Error;
use proto::Code;
use record_batch::{DecodedBatch, ExpansionLimit, RecordBatch};
use service_host::{MemoryAccount, Reservation};
use std::ops::RangeInclusive;

/// The least that is asked of the budget at a time.
const STEP_BYTES: usize = 64 << 10;

/// A read that starts again asks for up to this much more, for its later steps.
const SLACK_BYTES_MAX: usize = 2 << 20;

/// Reserves memory to read or decode batches, or as much as the node can ever give: what it has accepted must stay readable.
///
/// # Errors
/// A retryable [`Error::Store`] if there is no room in time.
pub async fn reserve_for_batches(
    account: &MemoryAccount,
    bytes: RangeInclusive<usize>,
) -> Result<Reservation, Error> {
    Ok(account.reserve_capped(bytes).await?)
}

pub(crate) struct ReadMemory {
    account: MemoryAccount,
    reservation: Reservation,
    /// It exceeds the reservation only if that is all that the node can give.
    used: usize,
    /// The total that the last step found no room for.
    wanted: Option<usize>,
    /// The limit that was last tried, and its batch's offset, so that a new start does not repeat the lower ones.
    expansion: Option<(u64, ExpansionLimit)>,
}

impl ReadMemory {
    pub(crate) fn new(account: &MemoryAccount) -> Self {
        Self {
            account: account.clone(),
            reservation: account.empty(),
            used: 0,
            wanted: None,
            expansion: None,
        }
    }

    /// Call it before allocating `bytes`.
    pub(crate) fn take(&mut self, bytes: usize) -> Result<(), Error> {
        let (total, held, most) = (self.used + bytes, self.reservation.units(), self.account.bytes_max());
        if total.min(most) > held && !self.reservation.grow_if_free((total + STEP_BYTES).min(most) - held) {
            self.wanted = Some(total);
            return Err(Error::Store(proto::Error::new(Code::Overloaded, "the read must wait for memory")));
        }
        self.used = total;
        Ok(())
    }

    /// Lets later steps use `bytes` that have been freed.
    pub(crate) fn give_back(&mut self, bytes: usize) {
        self.used = self.used.saturating_sub(bytes);
    }

    /// Moves `bytes` that were taken to a reservation of their own.
    pub(crate) fn split(&mut self, bytes: usize) -> Reservation {
        self.give_back(bytes);
        self.reservation.split(bytes)
    }

    pub(crate) fn used_bytes(&self) -> usize {
        self.used
    }

    /// Whether a step has failed for lack of room.
    pub(crate) fn is_short(&self) -> bool {
        self.wanted.is_some()
    }

    /// Releases everything, and waits for what was missing. The read must have freed its data.
    pub(crate) async fn wait_for_restart(&mut self) -> Result<(), Error> {
        let wanted = self.wanted.take().map_or(0, |wanted| wanted + wanted.min(SLACK_BYTES_MAX));
        (self.reservation, self.used) = (self.account.empty(), 0);
        self.reservation = reserve_for_batches(&self.account, wanted..=wanted).await?;
        Ok(())
    }

    /// The reservation for what is still in use.
    pub(crate) fn finish(mut self) -> Reservation {
        self.reservation.split(self.used)
    }

    /// Decodes and [detaches](DecodedBatch::detach) a batch, and takes its [size](DecodedBatch::memory_bytes).
    pub(crate) async fn decode(&mut self, batch: &RecordBatch) -> Result<DecodedBatch, Error> {
        let tried = self.expansion.filter(|(offset, _)| *offset == batch.base_offset());
        let mut limit = tried.map_or_else(|| ExpansionLimit::for_batches([batch]), |(_, limit)| limit);
        loop {
            self.expansion = Some((batch.base_offset(), limit));
            let bytes = limit.memory_bytes(batch) + batch.as_bytes().len();
            self.take(bytes)?;
            // The thread outlives a read that is dropped, so it holds the reservation.
            let (stored, memory) = (batch.clone(), self.split(bytes));
            let decode = move || (stored.decode_within(limit).and_then(DecodedBatch::detach), memory);
            let (decoded, memory) = match batch.is_compressed() {
                true => common::task::spawn_blocking(decode)
                    .await
                    .map_err(|error| Error::unavailable(format!("a batch was not decompressed: {error}")))?,
                false => decode(),
            };
            self.reservation.merge(memory);
            match decoded {
                Ok(decoded) => return self.take(decoded.memory_bytes()).map(|()| decoded),
                Err(error) => limit = limit.raise_after(error)?,
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use record_batch::{Compression, Record};
    use service_host::{MemoryClass, RequestMemory};

    fn batch_of(bytes: usize) -> RecordBatch {
        let record = Record { value: Some(vec![0; bytes].into()), ..Record::default() };
        RecordBatch::encode(&[record]).with_compression(Compression::Snappy).unwrap()
    }

    /// A batch is not expanded without room, and its reader waits with empty hands and is then told to retry.
    #[tokio::test(start_paused = true)]
    async fn a_batch_expands_only_into_reserved_memory() {
        let account = RequestMemory::with_capacity(2 << 20).account("test", MemoryClass::Read);
        let (mut memory, batch) = (ReadMemory::new(&account), batch_of(600_000));
        let other = account.try_reserve(1_000_000).unwrap();
        assert!(memory.decode(&batch).await.is_err() && memory.is_short());
        assert!(matches!(memory.wait_for_restart().await, Err(Error::Store(error)) if error.retryable()));
        drop(other);
        assert_eq!(account.held_bytes(), 0);
        let decoded = memory.decode(&batch).await.unwrap();
        assert_eq!(memory.finish().units(), decoded.memory_bytes());
    }

    /// A batch that a larger node has accepted stays readable, by one reader at a time.
    #[tokio::test]
    async fn a_batch_beyond_the_budget_takes_all_of_it() {
        let account = RequestMemory::with_capacity(256 << 10).account("test", MemoryClass::Read);
        let mut memory = ReadMemory::new(&account);
        memory.decode(&batch_of(600_000)).await.unwrap();
        assert_eq!(account.held_bytes(), account.bytes_max());
    }

    /// Readers are served however long their queue is, and their waits count as no refusals.
    #[tokio::test(start_paused = true)]
    async fn a_crowd_of_readers_is_served() {
        let budget = RequestMemory::for_limit(512 << 20);
        let account = budget.account("test", MemoryClass::Read);
        let read = async |bytes: usize| {
            let mut memory = ReadMemory::new(&account);
            while memory.take(bytes).is_err() {
                memory.wait_for_restart().await.unwrap();
            }
            assert!(account.held_bytes() <= account.bytes_max());
            tokio::time::sleep(std::time::Duration::from_secs(1)).await;
        };
        for bytes in [1 << 20, 10 << 20] {
            futures_util::future::join_all((0..1_000).map(|_| read(bytes))).await;
        }
        assert!(budget.refusals().summaries().is_empty());
    }
}
