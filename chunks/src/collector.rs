//! Ends the records of abandoned and released blobs, and tells all nodes to delete their chunks.
//!
//! The placement's first member does this. Two nodes may briefly both do it, which is safe: every write is conditional, and each
//! node reads a blob's records itself before it deletes anything.

use crate::blob::{Blob, SLOTS, Slot};
use crate::message::Request;
use crate::node::{ChunkNode, DISK_TIMEOUT};
use client::Error;
use futures_util::future::join_all;
use futures_util::{StreamExt, stream};
use proto::{NodeId, NodeState};
use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::sleep;

/// The garbage records that are deleted at once.
const CONCURRENCY: usize = 16;

/// The most blobs in one request.
const REQUEST_BLOBS_MAX: usize = 256;

pub(crate) async fn run(node: &Arc<ChunkNode>) -> Infallible {
    let interval = Duration::from_millis((node.config.grace_ms / 10).clamp(200, 5_000));
    loop {
        sleep(interval).await;
        let is_first =
            node.cached_placement().is_some_and(|placement| placement.members().next() == Some(node.id));
        if is_first && let Err(error) = collect(node).await {
            tracing::debug!(node = %node.id, %error, "chunk collection is retried");
            // A write with an unknown outcome may have deleted a record.
            hint_all(node);
        }
    }
}

async fn collect(node: &Arc<ChunkNode>) -> Result<(), Error> {
    if node.records.abort_expired().await? > 0 {
        // How far their writers got is unknown.
        hint_all(node);
    }
    loop {
        let garbage = node.records.due_garbage().await?;
        if garbage.is_empty() {
            return Ok(());
        }
        let deletions: Vec<_> = garbage.iter().map(|record| node.records.delete_garbage(record)).collect();
        let deleted: Vec<_> = stream::iter(deletions).buffer_unordered(CONCURRENCY).collect().await;
        let blobs: Vec<Blob> = deleted.iter().flatten().flatten().copied().collect();
        collect_blobs(node, &blobs).await;
        deleted.into_iter().try_for_each(|result| result.map(drop))?;
    }
}

/// Dead nodes are left out: they check all slots when they return.
fn live_nodes(node: &ChunkNode) -> Vec<NodeId> {
    let nodes = node.cluster.membership().into_iter().flat_map(|membership| membership.nodes);
    nodes.filter(|view| view.state != NodeState::Dead).map(|view| view.node).collect()
}

/// Makes every node check every slot.
pub(crate) fn hint_all(node: &ChunkNode) {
    live_nodes(node).into_iter().for_each(|other| node.hint(other, Slot::all()));
}

/// Asks every node to delete the chunks of `blobs` if they have no record. A node that does not answer gets hints.
pub(crate) async fn collect_blobs(node: &Arc<ChunkNode>, blobs: &[Blob]) {
    let collect_at = async |other: NodeId| {
        for batch in blobs.chunks(REQUEST_BLOBS_MAX) {
            if node.peers.is_suspect(other)
                || node.call(other, &Request::Collect(batch.to_vec()), DISK_TIMEOUT).await.is_err()
            {
                node.hint(
                    other,
                    batch.iter().flat_map(|blob| blob.chunks().take(SLOTS)).map(|chunk| chunk.slot()),
                );
            }
        }
    };
    join_all(live_nodes(node).into_iter().map(collect_at)).await;
}
