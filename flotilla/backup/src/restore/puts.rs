//! Writes a backup's ordinary keys in large transactions, several at once.
//!
//! A batch has the keys of one group and a [fence](RestoreOwnershipClaim::create_fence) in that group, so it takes one command in
//! one log. An outdated map only makes it a two-phase commit. Each batch is a task, because the caller blocks while it reads the backup.

mod batch;

pub(super) use batch::RestoredKey;

use super::checkpoint::RestoreOwnershipClaim;
use super::shortage::retry_while_full;
use crate::error::{Error, Result};
use batch::FencedBatchWriter;
use client::Client;
use common::task::SpawnBoxed;
use proto::GroupId;
use proto::request::ClusterTopology;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::task::JoinSet;
use tokio::time::Instant;

/// The limits of one batch, which one key may exceed. A transaction has at most 1,024 conditions.
const BATCH_KEYS_MAX: usize = 1_000;
const BATCH_BYTES_MAX: usize = 256 << 10;

/// The most groups for which keys are gathered at once.
const OPEN_BATCHES_MAX: usize = 64;

/// The window grows to this many batches in flight.
const WINDOW_MAX: usize = 16;

/// A slower batch halves the window, so that requests do not time out behind each other on a slow link.
const SLOW_BATCH_TIME: Duration = Duration::from_secs(1);

/// The checkpoint interval.
pub(super) const CHECKPOINT_INTERVAL: Duration = Duration::from_secs(5);

/// See the module. Dropping it cancels the batches in flight.
pub(super) struct RestoreWriter {
    client: Client,
    run: RestoreOwnershipClaim,
    /// How long a batch waits for room.
    timeout: Duration,
    /// Replaced only while no batch is open.
    topology: Arc<ClusterTopology>,
    /// Each key is in its group, according to `topology`.
    fences: BTreeMap<GroupId, Vec<u8>>,
    /// None is empty.
    open: BTreeMap<GroupId, OpenBatch>,
    /// Each yields the time that it took.
    in_flight: JoinSet<Result<Duration>>,
    window: usize,
    flushed_at: Instant,
}

#[derive(Default)]
struct OpenBatch {
    keys: Vec<RestoredKey>,
    bytes: usize,
}

impl RestoreWriter {
    pub(super) fn new(client: &Client, run: &RestoreOwnershipClaim, timeout: Duration) -> Self {
        Self {
            client: client.clone(),
            run: run.clone(),
            timeout,
            topology: client.cached_cluster(),
            fences: BTreeMap::new(),
            open: BTreeMap::new(),
            in_flight: JoinSet::new(),
            window: 1,
            flushed_at: Instant::now(),
        }
    }

    /// Adds a key, which is written by the end of the next [`flush`](Self::flush). No key may be added twice.
    ///
    /// # Errors
    /// If an earlier write failed, or another run has taken over.
    pub(super) async fn add_key(&mut self, key: RestoredKey) -> Result<()> {
        let (group, bytes) = (group_of(&self.topology, &key.key), key.request_bytes());
        let bytes_max = BATCH_BYTES_MAX.min(self.topology.limits.batch_bytes_max);
        let due = match self.open.get(&group) {
            Some(batch) if batch.keys.len() == BATCH_KEYS_MAX || batch.bytes + bytes > bytes_max => {
                self.open.remove_entry(&group)
            }
            None if self.open.len() == OPEN_BATCHES_MAX => self.open.pop_first(),
            _ => None,
        };
        if let Some((group, batch)) = due {
            Box::pin(self.start_batch(group, batch.keys)).await?;
        }
        let batch = self.open.entry(group).or_default();
        batch.keys.push(key);
        batch.bytes += bytes;
        Ok(())
    }

    pub(super) fn is_checkpoint_due(&self) -> bool {
        self.flushed_at.elapsed() >= CHECKPOINT_INTERVAL
    }

    /// Waits until all keys are written.
    ///
    /// # Errors
    /// As [`add_key`](Self::add_key).
    pub(super) async fn flush(&mut self) -> Result<()> {
        while let Some((group, batch)) = self.open.pop_first() {
            self.start_batch(group, batch.keys).await?;
        }
        while !self.in_flight.is_empty() {
            self.await_one_batch().await?;
        }
        (self.topology, self.flushed_at) = (self.client.cached_cluster(), Instant::now());
        self.fences.retain(|group, fence| group_of(&self.topology, fence) == *group);
        Ok(())
    }

    async fn start_batch(&mut self, group: GroupId, keys: Vec<RestoredKey>) -> Result<()> {
        let writer = FencedBatchWriter {
            fence: self.fence_in_group(group, &keys[0].key).await?,
            client: self.client.space(&keys[0].space),
            timeout: self.timeout,
        };
        while self.in_flight.len() >= self.window {
            self.await_one_batch().await?;
        }
        self.in_flight.spawn_boxed(async move {
            let began_at = Instant::now();
            writer.write_batch(keys).await?;
            Ok(began_at.elapsed())
        });
        Ok(())
    }

    /// Creates the group's fence in the shard of `key`, unless it has one.
    async fn fence_in_group(&mut self, group: GroupId, key: &[u8]) -> Result<Vec<u8>> {
        if let Some(fence) = self.fences.get(&group) {
            return Ok(fence.clone());
        }
        let tag =
            proto::keys_of_shards(self.topology.shards).swap_remove(self.topology.shard_of(key).0 as usize);
        let fence = retry_while_full(self.timeout, || self.run.create_fence(&tag)).await?;
        self.fences.insert(group, fence.clone());
        Ok(fence)
    }

    async fn await_one_batch(&mut self) -> Result<()> {
        let Some(ended) = self.in_flight.join_next().await else { return Ok(()) };
        self.window = match ended.map_err(Error::from_error)? {
            Ok(time) if time < SLOW_BATCH_TIME => WINDOW_MAX.min(self.window + 1),
            Ok(_) => self.window.div_ceil(2),
            // The other run may have removed the fence's space.
            Err(error @ Error::Client(client::Error::Rejected { .. })) => {
                return Err(self.run.explain_failure(error).await);
            }
            Err(error) => return Err(error),
        };
        Ok(())
    }
}

fn group_of(topology: &ClusterTopology, key: &[u8]) -> GroupId {
    topology.shard_groups[topology.shard_of(key).0 as usize]
}

#[cfg(test)]
mod tests;
