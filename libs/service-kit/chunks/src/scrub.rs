//! Reads every chunk now and then, so that corruption is repaired before it has reached all copies.
//!
//! Each slot has its time within the interval, by the cluster's clock. The scrub therefore stores nothing, and a node that
//! restarts often still reaches all slots.
//!
//! Files are mostly cut or mixed up while their node is stopped, so a start also checks each file's header and length.

use crate::blob::{CHUNK_BYTES, ChunkId, SLOTS, Slot};
use crate::format::HEADER_BYTES;
use crate::message::ChunkError;
use crate::node::ChunkNode;
use crate::pacing::DutyCycle;
use common::throttle::ByteThrottle;
use std::convert::Infallible;
use std::time::Duration;
use tokio::time::sleep;

/// Reading a small file costs a seek, which counts as this many bytes.
const FILE_COST_BYTES: u64 = 64 << 10;

/// The check at a start works a quarter of the time.
const START_PAUSE_FACTOR: u32 = 3;

/// `was_used` says whether an earlier process may have left files.
pub(crate) async fn run(node: &ChunkNode, was_used: bool) -> Infallible {
    if was_used {
        check_files(node).await;
    }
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
        match read_whole(node, chunk).await {
            Ok(bytes) => node.counters.lock().scrubbed_bytes += bytes,
            // The read has scheduled the repair.
            Err(ChunkError::Corrupt | ChunkError::Missing) => {}
            Err(error) => return Err(error),
        }
    }
    Ok(())
}

/// Verifies this node's copy, and returns its length.
pub(crate) async fn read_whole(node: &ChunkNode, chunk: ChunkId) -> Result<u64, ChunkError> {
    let _memory = node.memory.maintenance.reserve_without_deadline(CHUNK_BYTES..=CHUNK_BYTES).await;
    Ok(node.read_local(chunk, 0..CHUNK_BYTES).await?.1.len() as u64)
}

/// Has the files repaired that are too short or hold another chunk. Asks no other node, and reads only the headers of the others.
async fn check_files(node: &ChunkNode) {
    let mut pace = DutyCycle::new(START_PAUSE_FACTOR);
    for slot in Slot::all() {
        if let Err(error) = check_slot_files(node, slot, &mut pace).await {
            node.warn_rarely(format!("cannot check the chunk files in slots such as {slot}: {error}"));
        }
    }
}

async fn check_slot_files(node: &ChunkNode, slot: Slot, pace: &mut DutyCycle) -> Result<(), ChunkError> {
    for (chunk, size) in node.store.list_with_sizes(slot).await? {
        let checked = match node.read_local(chunk, 0..0).await {
            Ok((header, _)) if size != HEADER_BYTES as u64 + u64::from(header.length) => {
                read_whole(node, chunk).await.map(drop)
            }
            header => header.map(drop),
        };
        match checked {
            Ok(()) | Err(ChunkError::Corrupt | ChunkError::Missing) => pace.pause().await,
            Err(error) => return Err(error),
        }
    }
    Ok(())
}
