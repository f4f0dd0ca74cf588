//! Reads every chunk now and then, so that corruption is repaired before it has reached all copies.
//!
//! Each slot has its time within the interval, by the cluster's clock. The scrub therefore stores nothing, and a node that
//! restarts often still reaches all slots.

use crate::blob::{CHUNK_BYTES, SLOTS, Slot};
use crate::message::ChunkError;
use crate::node::ChunkNode;
use common::throttle::ByteThrottle;
use std::convert::Infallible;
use std::time::Duration;
use tokio::time::sleep;

/// Reading a small file costs a seek, which counts as this many bytes.
const FILE_COST_BYTES: u64 = 64 << 10;

pub(crate) async fn run(node: &ChunkNode) -> Infallible {
    let limiter = ByteThrottle::new(node.config.scrub_bytes_per_second);
    let slot_ms = node.config.scrub_interval_ms / SLOTS as u64;
    // Counts the slots' turns since the start of cluster time.
    let mut next_turn = None;
    loop {
        sleep(Duration::from_millis(slot_ms.clamp(100, 60_000))).await;
        let Ok(now_ms) = node.records.now_ms().await else { continue };
        let current = now_ms / slot_ms;
        let first = next_turn.unwrap_or(current).max((current + 1).saturating_sub(SLOTS as u64));
        for turn in first..=current {
            let slot = Slot(turn as u8);
            if let Err(error) = scrub_slot(node, slot, &limiter).await {
                tracing::warn!(node = %node.id, %slot, "the scrub skips a slot: {error}");
            }
        }
        next_turn = Some(first.max(current + 1));
    }
}

async fn scrub_slot(node: &ChunkNode, slot: Slot, limiter: &ByteThrottle) -> Result<(), ChunkError> {
    for (chunk, size) in node.store.list_with_sizes(slot).await? {
        limiter.acquire(size.clamp(FILE_COST_BYTES, CHUNK_BYTES as u64)).await;
        let _memory = node.memory.maintenance.reserve_without_deadline(CHUNK_BYTES..=CHUNK_BYTES).await;
        match node.read_local(chunk, 0..CHUNK_BYTES).await {
            Ok((_, data)) => node.counters.lock().scrubbed_bytes += data.len() as u64,
            // The read has scheduled the repair.
            Err(ChunkError::Corrupt | ChunkError::Missing) => {}
            Err(error) => return Err(error),
        }
    }
    Ok(())
}
