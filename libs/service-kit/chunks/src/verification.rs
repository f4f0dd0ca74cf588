//! Reads all of this node's chunks now, and restores those that are corrupt or missing: for `flotilla verify`, and before a silent
//! node is removed.
//!
//! One task goes round the slots, and a run is complete once it has seen each. So runs that overlap share their reads. Nothing is
//! stored: after a restart, the next request begins its run again.

use crate::blob::{ChunkId, Slot};
use crate::fetch::{FetchOutcome, fetch_chunk};
use crate::holders::SlotHolders;
use crate::message::{ChunkError, Reply, Request};
use crate::node::ChunkNode;
use crate::pacing::DutyCycle;
use crate::status::ChunkVerification;
use crate::{losses, scrub};
use common::btree::CollectBTree;
use futures_util::future::join_all;
use proto::NodeId;
use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

/// A verification works half of the time.
const PAUSE_FACTOR: u32 = 1;

/// The timeout for a node's progress.
const REPLY_TIMEOUT: Duration = Duration::from_secs(5);

/// Makes `nodes` begin run `id` unless they know it, and returns their progress.
pub(crate) async fn survey(
    node: &Arc<ChunkNode>,
    nodes: Vec<NodeId>,
    id: u64,
) -> Vec<(NodeId, Result<ChunkVerification, ChunkError>)> {
    let ask = |other: NodeId| async move {
        let progress = match node.call(other, &Request::Verify(id), REPLY_TIMEOUT).await {
            Ok((Reply::Verification(progress), _)) => Ok(progress),
            Ok(_) => Err(ChunkError::unexpected_reply()),
            Err(error) => Err(error),
        };
        (other, progress)
    };
    join_all(nodes.into_iter().map(ask)).await
}

pub(crate) async fn run(node: &Arc<ChunkNode>) -> Infallible {
    let mut slot = Slot(0);
    loop {
        node.verifications.wait_for_work().await;
        let mut pace = DutyCycle::new(PAUSE_FACTOR);
        while let Some(runs) = node.verifications.unfinished() {
            let mut found = ChunkVerification::default();
            if let Err(error) = verify_slot(node, slot, &mut found, &mut pace).await {
                found.error = Some(format!("slot {slot} was not verified: {error}"));
            }
            node.verifications.add_slot(&runs, &found);
            slot = Slot(slot.0.wrapping_add(1));
        }
    }
}

async fn verify_slot(
    node: &Arc<ChunkNode>,
    slot: Slot,
    found: &mut ChunkVerification,
    pace: &mut DutyCycle,
) -> Result<(), ChunkError> {
    let mut damaged = Vec::new();
    for chunk in node.store.list(slot).await? {
        match scrub::read_whole(node, chunk).await {
            Ok(bytes) => (found.chunks, found.bytes) = (found.chunks + 1, found.bytes + bytes),
            Err(ChunkError::Corrupt) => damaged.push(chunk),
            Err(ChunkError::Missing) => {}
            Err(error) => return Err(error),
        }
        pace.pause().await;
    }
    damaged.extend(missing_chunks(node, slot).await?);
    if damaged.is_empty() {
        return Ok(());
    }
    for chunk in losses::needed(&node.records, &damaged).await?.collect_set() {
        let why = match fetch_chunk(node, chunk).await {
            Ok(FetchOutcome::Stored) => {
                found.repaired_chunks += 1;
                continue;
            }
            Ok(FetchOutcome::Lost) => "no node has an intact copy".to_owned(),
            Err(error) => error.to_string(),
        };
        found.damaged_chunks += 1;
        found.damage = Some(format!("chunk {chunk}: {why}"));
    }
    Ok(())
}

/// The chunks that other nodes hold, and this one should too.
async fn missing_chunks(node: &Arc<ChunkNode>, slot: Slot) -> Result<Vec<ChunkId>, ChunkError> {
    let placement = node.placement().await?;
    let holders = SlotHolders::survey(node, &placement, slot).await?;
    if let Some((_, error)) = holders.silent.iter().find(|(silent, _)| *silent == node.id) {
        return Err(error.clone());
    }
    let is_missing = |chunk: &ChunkId| holders.keepers_without(*chunk).any(|keeper| keeper == node.id);
    Ok(holders.chunks().into_iter().filter(is_missing).collect())
}
