//! What this node knows of the others, and the hints that it owes them. A restart loses both, and makes up for that by hinting
//! every slot to every node.

use super::{ChunkNode, DISK_TIMEOUT, PING_TIMEOUT};
use crate::blob::{ChunkId, Slot};
use crate::message::{ChunkError, LIST_CHUNKS_MAX, Reply, Request};
use crate::placement::Placement;
use crate::status::ChunkStatus;
use parking_lot::Mutex;
use proto::NodeId;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

#[derive(Default)]
pub(crate) struct Peers(Mutex<BTreeMap<NodeId, Peer>>);

#[derive(Default)]
struct Peer {
    /// It failed to answer, and has not answered a ping since. Requests try other nodes first.
    is_suspect: bool,
    free_bytes: Option<u64>,
    hints: BTreeSet<Slot>,
}

impl Peers {
    pub(crate) fn suspect(&self, node: NodeId) {
        self.0.lock().entry(node).or_default().is_suspect = true;
    }

    pub(crate) fn is_suspect(&self, node: NodeId) -> bool {
        self.0.lock().get(&node).is_some_and(|peer| peer.is_suspect)
    }

    /// The room that the node last reported.
    pub(crate) fn free_bytes(&self, node: NodeId) -> Option<u64> {
        self.0.lock().get(&node)?.free_bytes
    }

    pub(super) fn record_status(&self, node: NodeId, status: &ChunkStatus) {
        let mut peers = self.0.lock();
        let peer = peers.entry(node).or_default();
        // An idle node has not measured its disk.
        (peer.is_suspect, peer.free_bytes) = (false, (status.generation > 0).then_some(status.free_bytes));
    }

    pub(super) fn add_hints(&self, node: NodeId, slots: impl IntoIterator<Item = Slot>) {
        self.0.lock().entry(node).or_default().hints.extend(slots);
    }

    /// Owes each undelivered hint to the slot's targets in `placement` too. `own` checks all slots of a new placement anyway.
    pub(super) fn spread_hints(&self, placement: &Placement, own: NodeId) {
        let mut peers = self.0.lock();
        let slots: BTreeSet<Slot> = peers.values().flat_map(|peer| peer.hints.iter().copied()).collect();
        for slot in slots {
            for target in placement.targets(slot).iter().filter(|target| **target != own) {
                peers.entry(*target).or_default().hints.insert(slot);
            }
        }
    }
}

impl ChunkNode {
    /// The chunks that `other` has in `slot`.
    pub(crate) async fn list_remote(
        self: &Arc<Self>,
        other: NodeId,
        slot: Slot,
    ) -> Result<BTreeSet<ChunkId>, ChunkError> {
        if self.peers.is_suspect(other) {
            return Err(ChunkError::Unreachable(format!("{other} does not answer")));
        }
        let mut chunks = BTreeSet::new();
        loop {
            let page =
                self.request_chunks(other, &Request::List { slot, after: chunks.last().copied() }).await?;
            let is_last = page.len() < LIST_CHUNKS_MAX;
            chunks.extend(page);
            if is_last {
                return Ok(chunks);
            }
        }
    }

    pub(crate) async fn request_chunks(
        self: &Arc<Self>,
        other: NodeId,
        request: &Request,
    ) -> Result<Vec<ChunkId>, ChunkError> {
        match self.call(other, request, DISK_TIMEOUT).await? {
            (Reply::Chunks(chunks), _) => Ok(chunks),
            _ => Err(ChunkError::unexpected_reply()),
        }
    }

    /// Pings a node, which activates it, and delivers the hints that it is owed.
    pub(crate) async fn ping(self: &Arc<Self>, node: NodeId) {
        let slots = std::mem::take(&mut self.peers.0.lock().entry(node).or_default().hints);
        // Restores the hints if the call fails or is dropped.
        let mut undelivered = UndeliveredHints { sender: self, node, slots };
        match self.call(node, &Request::Hint(undelivered.slots.iter().copied().collect()), PING_TIMEOUT).await
        {
            Ok(_) => undelivered.slots.clear(),
            Err(error) => tracing::debug!(node = %self.id, peer = %node, %error, "chunk ping failed"),
        }
    }
}

struct UndeliveredHints<'a> {
    sender: &'a ChunkNode,
    node: NodeId,
    slots: BTreeSet<Slot>,
}

impl Drop for UndeliveredHints<'_> {
    fn drop(&mut self) {
        let slots = self.slots.iter().copied();
        match self.sender.cached_placement() {
            // It checks all slots when it becomes a member again. Until then the hints concern its replacements.
            Some(placement) if !placement.is_member(self.node) => self.sender.hint_targets(slots),
            _ => self.sender.peers.add_hints(self.node, slots),
        }
    }
}
