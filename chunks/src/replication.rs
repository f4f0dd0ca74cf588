//! Writes one chunk to its targets.
//!
//! The chunk is durable once a quorum has synced it. If targets fail or hang, other members stand in until there is a quorum, and
//! hand their copies off later. A target that did not get its copy gets a hint.

use crate::blob::ChunkId;
use crate::message::ChunkError;
use crate::node::{ChunkNode, DISK_TIMEOUT};
use crate::placement::Placement;
use bytes::Bytes;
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
    let (targets, quorum) = (placement.targets(chunk.slot()), placement.write_quorum());
    let mut candidates = placement.candidates(chunk.slot());
    candidates.sort_by_key(|candidate| node.peers.is_suspect(*candidate));
    let healthy_targets =
        candidates.iter().take_while(|it| targets.contains(it) && !node.peers.is_suspect(**it)).count();
    let send = |to: NodeId| {
        let request = request.clone();
        async move { (to, node.send(to, request, DISK_TIMEOUT).await) }
    };
    let mut candidates = candidates.into_iter();
    let mut waiting: BTreeSet<NodeId> = candidates.by_ref().take(healthy_targets.max(quorum)).collect();
    let mut writes: FuturesUnordered<_> = waiting.iter().copied().map(send).collect();
    let (mut holders, mut failures) = (BTreeSet::new(), Vec::new());
    while holders.len() < quorum {
        let needs_another = match timeout(HEDGE_DELAY, writes.next()).await {
            Ok(None) => break,
            Ok(Some((to, result))) => {
                waiting.remove(&to);
                match result {
                    Ok(_) => holders.extend([to]),
                    Err(error) => failures.push((to, error)),
                }
                holders.len() + writes.len() < quorum
            }
            Err(_) => true,
        };
        if let Some(next) = needs_another.then(|| candidates.next()).flatten() {
            waiting.insert(next);
            writes.push(send(next));
        }
    }
    let outcome =
        if holders.len() >= quorum { Ok(()) } else { Err(quorum_error(quorum, holders.len(), &failures)) };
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
    for target in current.as_deref().unwrap_or(placement).targets(chunk.slot()) {
        if !holders.contains(target) {
            node.hint(*target, [chunk.slot()]);
        }
    }
}

fn quorum_error(quorum: usize, holders: usize, failures: &[(NodeId, ChunkError)]) -> Error {
    let is_full = failures.iter().any(|(_, error)| *error == ChunkError::Full);
    let reasons: String = failures.iter().map(|(node, error)| format!("; {node}: {error}")).collect();
    let code = if is_full { Code::InsufficientStorage } else { Code::Unavailable };
    Error::new(code, format!("a chunk needs {quorum} copies and got {holders}{reasons}"))
}
