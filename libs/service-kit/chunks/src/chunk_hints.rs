//! Checks single chunks that this node may have missed: their write, their deletion, or damage to its copy. After a short absence
//! a node so does work in proportion to what it has missed, and not to what it stores.

use crate::aligned_sleep::sleep_aligned;
use crate::blob::ChunkId;
use crate::fetch::fetch_chunk;
use crate::message::ChunkError;
use crate::node::ChunkNode;
use crate::repair::{FETCH_CONCURRENCY, ROUND_INTERVAL};
use common::btree::CollectBTree;
use futures_util::{StreamExt, stream};
use std::collections::BTreeSet;
use std::convert::Infallible;
use std::sync::Arc;

/// The chunks whose records are read together.
const BATCH_CHUNKS: usize = 512;

pub(crate) async fn run(node: &Arc<ChunkNode>) -> Infallible {
    loop {
        let chunks = node.schedule.lock().take_chunks(BATCH_CHUNKS);
        if chunks.is_empty() {
            sleep_aligned(ROUND_INTERVAL).await;
        } else if let Err(error) = check_chunks(node, &chunks).await {
            tracing::debug!(node = %node.id, %error, "hinted chunks are left to the checks of their slots");
            node.schedule.lock().request(chunks.iter().map(|chunk| chunk.slot()));
            // Unlike those, a census finds a chunk without a record that all targets hold.
            node.request_census();
        }
    }
}

async fn check_chunks(node: &Arc<ChunkNode>, chunks: &[ChunkId]) -> Result<(), ChunkError> {
    let (placement, mut referenced) = (node.placement().await?, chunks.iter().copied().collect_set());
    let mut local = BTreeSet::new();
    for &chunk in chunks {
        local.extend(node.store.contains(chunk).await?.then_some(chunk));
    }
    node.delete_garbage(&mut referenced, &local).await?;
    let check = |chunk: ChunkId| {
        let (is_target, is_here) =
            (placement.targets(chunk.slot()).contains(&node.id), local.contains(&chunk));
        async move {
            let is_settled = match is_target {
                true if is_here && !node.store.is_corrupt(chunk) => true,
                true => fetch_chunk(node, chunk).await.is_ok(),
                false => !is_here,
            };
            if !is_settled {
                node.schedule.lock().request([chunk.slot()]);
            }
        }
    };
    stream::iter(referenced).for_each_concurrent(FETCH_CONCURRENCY, check).await;
    Ok(())
}
