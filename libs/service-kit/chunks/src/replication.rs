//! Writes one chunk to its targets.
//!
//! The chunk is durable once a quorum has synced it. If targets fail or hang, other members stand in until there is a quorum, and
//! hand their copies off later. A full target is always replaced, because it will not fetch its copy soon. Any other target that
//! did not get its copy gets a hint.

use crate::blob::ChunkId;
use crate::message::ChunkError;
use crate::node::{ChunkNode, DISK_TIMEOUT, PING_TIMEOUT};
use crate::placement::Placement;
use crate::status::ReleasedBlobs;
use bytes::Bytes;
use common::btree::CollectBTree;
use common::sort::SortIndirect;
use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use proto::{Code, Error, NodeId};
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::oneshot;
use tokio::time::{Instant, timeout, timeout_at};

/// After this long without a reply, another member is asked too.
const HEDGE_DELAY: Duration = Duration::from_secs(3);

/// How long the last target may take after the quorum. Until then it slows the upload down; then it is left to repair.
const STRAGGLER_TIMEOUT: Duration = Duration::from_secs(2);

/// Sends `request`, which writes `chunk`, and reports to `durable` as soon as the outcome is known. Returns once no copy is in
/// flight.
pub(crate) async fn replicate(
    node: &Arc<ChunkNode>,
    placement: &Placement,
    (chunk, request): (ChunkId, Bytes),
    durable: oneshot::Sender<Result<(), Error>>,
) {
    let quorum = placement.write_quorum();
    let mut candidates = placement.candidates(chunk.slot());
    let has_room =
        |member: &NodeId| node.peers.free_bytes(*member).is_none_or(|free| free >= request.len() as u64);
    let keepers = candidates.iter().copied().filter(has_room).take(placement.targets(chunk.slot()).len());
    let healthy_keepers = Vec::from_iter(keepers.filter(|keeper| !node.peers.is_suspect(*keeper)));
    candidates.sort_indirect_by_key(|it| {
        (!healthy_keepers.contains(it), node.peers.is_suspect(*it), !has_room(it))
    });
    let send = |to: NodeId| {
        let request = request.clone();
        async move { (to, node.send(to, request, DISK_TIMEOUT).await) }
    };
    let mut candidates = candidates.into_iter();
    let mut waiting: BTreeSet<NodeId> =
        candidates.by_ref().take(healthy_keepers.len().max(quorum)).collect_set();
    let mut writes: FuturesUnordered<_> = waiting.iter().copied().map(send).collect();
    let (mut holders, mut failures) = (BTreeSet::new(), Vec::new());
    while holders.len() < quorum {
        let needs_another = match timeout(HEDGE_DELAY, writes.next()).await {
            Ok(None) => break,
            Ok(Some((to, result))) => {
                waiting.remove(&to);
                let is_full = matches!(result, Err(ChunkError::Full));
                match result {
                    Ok(_) => holders.extend([to]),
                    Err(error) => failures.push((to, error)),
                }
                is_full || holders.len() + writes.len() < quorum
            }
            Err(_) => true,
        };
        if let Some(next) = needs_another.then(|| candidates.next()).flatten() {
            waiting.insert(next);
            writes.push(send(next));
        }
    }
    let outcome = match holders.len() >= quorum {
        true => Ok(()),
        false => Err(quorum_error(node, quorum, holders.len(), &failures).await),
    };
    // The upload may have been dropped.
    drop(durable.send(outcome));
    let deadline = Instant::now() + STRAGGLER_TIMEOUT;
    while let Ok(Some((to, result))) = timeout_at(deadline, writes.next()).await {
        waiting.remove(&to);
        holders.extend(result.is_ok().then_some(to));
    }
    waiting.iter().for_each(|straggler| node.peers.suspect(*straggler));
    // The current targets, because the placement may have changed meanwhile.
    let current = node.cached_placement();
    let placement = current.as_deref().unwrap_or(placement);
    for target in placement.targets(chunk.slot()).iter().filter(|target| !holders.contains(target)) {
        if !node.peers.is_full(*target) {
            node.hint_chunks(*target, [chunk]);
        } else if holders.len() < placement.copies && node.last_census.lock().under_replicated_chunks() == 0 {
            // The census reports the missing copy, and finds another node for it.
            node.request_census();
        }
    }
}

async fn quorum_error(
    node: &ChunkNode,
    quorum: usize,
    holders: usize,
    failures: &[(NodeId, ChunkError)],
) -> Error {
    let reasons: String = failures.iter().map(|(node, error)| format!("; {node}: {error}")).collect();
    let why = format!("a chunk needs {quorum} copies and got {holders}{reasons}");
    match failures.iter().any(|(_, error)| *error == ChunkError::Full) {
        true => refuse_for_room(node, why).await,
        false => Error::new(Code::Unavailable, why),
    }
}

/// The error for a blob that does not fit. It starts the early collection of released blobs, and says what that will free.
pub(crate) async fn refuse_for_room(node: &ChunkNode, why: String) -> Error {
    node.note_lacked_room();
    let released = timeout(PING_TIMEOUT, node.records.released()).await.ok().and_then(Result::ok);
    let advice = match released.filter(|released| released.bytes > 0) {
        Some(ReleasedBlobs { bytes, is_held: true }) => {
            format!("{bytes} bytes of deleted data are freed when the running backup ends")
        }
        Some(ReleasedBlobs { bytes, .. }) => format!(
            "{bytes} bytes of deleted data are about to be freed, unless downloads use them or a node has just gone down: try again in some seconds"
        ),
        None if node.store.spare_inodes() == Some(0) => {
            "inodes have run out: delete files or add nodes".to_owned()
        }
        None => "delete files or add nodes".to_owned(),
    };
    Error::new(Code::InsufficientStorage, format!("{why}: {advice}"))
}
