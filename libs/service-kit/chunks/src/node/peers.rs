//! What this node knows of the others, and the hints that it owes them. A restart loses both, and makes up for lost hints by
//! requesting a census.

use crate::blob::{ChunkId, Slot};
use crate::placement::Placement;
use crate::schedule::CHUNK_HINTS_MAX;
use crate::status::ChunkStatus;
use crate::store::CHUNK_FILE_BYTES_MAX;
use common::btree::CollectBTree;
use parking_lot::Mutex;
use proto::NodeId;
use std::collections::{BTreeMap, BTreeSet};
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
pub(super) struct Hints {
    pub(super) slots: BTreeSet<Slot>,
    pub(super) chunks: BTreeSet<ChunkId>,
}

impl Hints {
    pub(super) fn all_slots(&self) -> impl Iterator<Item = Slot> {
        self.slots.iter().copied().chain(self.chunks.iter().map(|chunk| chunk.slot()))
    }
}

impl Peers {
    pub(super) fn take_hints(&self, node: NodeId) -> Hints {
        std::mem::take(&mut self.0.lock().entry(node).or_default().hints)
    }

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
