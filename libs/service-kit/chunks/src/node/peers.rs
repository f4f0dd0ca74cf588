//! What this node knows of the others, and the hints that it owes them. A restart loses both, and makes up for lost hints by
//! requesting a census.

use super::{ChunkNode, DISK_TIMEOUT, PING_TIMEOUT};
use crate::blob::{ChunkId, Slot};
use crate::message::{ChunkError, LIST_CHUNKS_MAX, Reply, Request};
use crate::placement::Placement;
use crate::schedule::CHUNK_HINTS_MAX;
use crate::status::ChunkStatus;
use crate::store::CHUNK_FILE_BYTES_MAX;
use common::btree::CollectBTree;
use parking_lot::Mutex;
use proto::NodeId;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;

#[derive(Default)]
pub(crate) struct Peers(Mutex<BTreeMap<NodeId, Peer>>);

#[derive(Default)]
struct Peer {
    /// When it failed to answer, if it has not answered a ping since. Requests try other nodes first.
    suspect_since: Option<Instant>,
    free_bytes: Option<u64>,
    hints: Hints,
}

#[derive(Default)]
struct Hints {
    slots: BTreeSet<Slot>,
    chunks: BTreeSet<ChunkId>,
}

impl Hints {
    fn all_slots(&self) -> impl Iterator<Item = Slot> {
        self.slots.iter().copied().chain(self.chunks.iter().map(|chunk| chunk.slot()))
    }
}

impl Peers {
    pub(crate) fn suspect(&self, node: NodeId) {
        self.0.lock().entry(node).or_default().suspect_since.get_or_insert_with(Instant::now);
    }

    pub(crate) fn is_suspect(&self, node: NodeId) -> bool {
        self.silence(node).is_some()
    }

    /// For how long the node has not answered.
    pub(crate) fn silence(&self, node: NodeId) -> Option<Duration> {
        Some(self.0.lock().get(&node)?.suspect_since?.elapsed())
    }

    /// The room that the node last reported.
    pub(crate) fn free_bytes(&self, node: NodeId) -> Option<u64> {
        self.0.lock().get(&node)?.free_bytes
    }

    /// Whether the node last reported that it has no room for a whole chunk.
    pub(crate) fn is_full(&self, node: NodeId) -> bool {
        self.free_bytes(node).is_some_and(|free_bytes| free_bytes < CHUNK_FILE_BYTES_MAX)
    }

    pub(super) fn has_hints(&self) -> bool {
        self.0.lock().values().any(|peer| peer.hints.all_slots().next().is_some())
    }

    pub(super) fn record_status(&self, node: NodeId, status: &ChunkStatus) {
        let mut peers = self.0.lock();
        let peer = peers.entry(node).or_default();
        // An idle node has not measured its disk.
        (peer.suspect_since, peer.free_bytes) = (None, (status.generation > 0).then_some(status.free_bytes));
    }

    pub(super) fn add_hints(&self, node: NodeId, slots: impl IntoIterator<Item = Slot>) {
        self.0.lock().entry(node).or_default().hints.slots.extend(slots);
    }

    pub(super) fn add_chunk_hints(&self, node: NodeId, chunks: impl IntoIterator<Item = ChunkId>) {
        let mut peers = self.0.lock();
        let hints = &mut peers.entry(node).or_default().hints;
        for chunk in chunks {
            match hints.chunks.len() < CHUNK_HINTS_MAX {
                true => hints.chunks.insert(chunk),
                false => hints.slots.insert(chunk.slot()),
            };
        }
    }

    /// Owes each undelivered hint to the slot's targets in `placement` too. `own` checks all slots of a new placement anyway.
    pub(super) fn spread_hints(&self, placement: &Placement, own: NodeId) {
        let mut peers = self.0.lock();
        let slots: BTreeSet<Slot> = peers.values().flat_map(|peer| peer.hints.all_slots()).collect_set();
        for slot in slots {
            for target in placement.targets(slot).iter().filter(|target| **target != own) {
                peers.entry(*target).or_default().hints.slots.insert(slot);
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
        let hints = std::mem::take(&mut self.peers.0.lock().entry(node).or_default().hints);
        // Restores the hints if a call fails or is dropped.
        let mut undelivered = UndeliveredHints { sender: self, node, hints };
        if let Err(error) = self.deliver(node, &mut undelivered.hints).await {
            tracing::debug!(node = %self.id, peer = %node, %error, "chunk ping failed");
        }
    }

    async fn deliver(self: &Arc<Self>, node: NodeId, hints: &mut Hints) -> Result<(), ChunkError> {
        self.call(node, &Request::Hint(hints.slots.iter().copied().collect()), PING_TIMEOUT).await?;
        hints.slots.clear();
        if hints.chunks.is_empty() {
            return Ok(());
        }
        match self
            .call(node, &Request::HintChunks(hints.chunks.iter().copied().collect()), PING_TIMEOUT)
            .await
        {
            Ok(_) => {}
            Err(error @ ChunkError::Unreachable(_)) => return Err(error),
            Err(_) => hints.slots = hints.all_slots().collect(),
        }
        hints.chunks.clear();
        Ok(())
    }
}

struct UndeliveredHints<'a> {
    sender: &'a ChunkNode,
    node: NodeId,
    hints: Hints,
}

impl Drop for UndeliveredHints<'_> {
    fn drop(&mut self) {
        match self.sender.cached_placement() {
            // It checks all slots when it becomes a member again. Until then the hints concern its replacements.
            Some(placement) if !placement.is_member(self.node) => {
                self.sender.hint_targets(self.hints.all_slots())
            }
            _ => {
                let Hints { slots, chunks } = std::mem::take(&mut self.hints);
                self.sender.peers.add_hints(self.node, slots);
                self.sender.peers.add_chunk_hints(self.node, chunks);
            }
        }
    }
}
