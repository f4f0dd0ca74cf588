//! Which nodes hold the chunks of one slot, and which should.
//!
//! A chunk's **keepers** are the first members in the slot's order that hold it or have room for it. They are the slot's targets
//! unless one of those is full.

use crate::blob::{ChunkId, Slot};
use crate::message::ChunkError;
use crate::node::ChunkNode;
use crate::placement::Placement;
use futures_util::future::join_all;
use proto::{NodeId, NodeState};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// The listings of one slot. They are not from one moment, so they justify copying and never deleting.
pub(crate) struct SlotHolders {
    /// The members, the targets first.
    ranked: Vec<NodeId>,
    target_count: usize,
    full: BTreeSet<NodeId>,
    /// Without the copies that are known to be corrupt.
    listings: BTreeMap<NodeId, BTreeSet<ChunkId>>,
    /// The nodes that are not dead and sent no listing, each with the reason.
    pub(crate) silent: Vec<(NodeId, ChunkError)>,
}

impl SlotHolders {
    /// Asks all nodes that are not dead. A dead node that returns starts a new generation, or hands its chunks off.
    pub(crate) async fn survey(
        node: &Arc<ChunkNode>,
        placement: &Placement,
        slot: Slot,
    ) -> Result<Self, ChunkError> {
        let views = node.membership()?.nodes.into_iter();
        let live: Vec<NodeId> = views
            .filter(|view| view.state != NodeState::Dead || view.node == node.id)
            .map(|view| view.node)
            .collect();
        let replies = join_all(live.iter().map(|other| node.list_remote(*other, slot))).await;
        let (mut listings, mut silent) = (BTreeMap::new(), Vec::new());
        for (other, reply) in live.into_iter().zip(replies) {
            match reply {
                Ok(listing) => listings.extend([(other, listing)]),
                Err(error) => silent.push((other, error)),
            }
        }
        Ok(Self {
            ranked: placement.candidates(slot),
            target_count: placement.targets(slot).len(),
            full: placement.members().filter(|member| node.peers.is_full(*member)).collect(),
            listings,
            silent,
        })
    }

    /// Fails if a node has not answered.
    pub(crate) fn require_complete(&self) -> Result<(), ChunkError> {
        self.silent.first().map_or(Ok(()), |(_, error)| Err(error.clone()))
    }

    pub(crate) fn listings(&self) -> impl Iterator<Item = (NodeId, &BTreeSet<ChunkId>)> {
        self.listings.iter().map(|(node, listing)| (*node, listing))
    }

    /// Every chunk that some node lists.
    pub(crate) fn chunks(&self) -> BTreeSet<ChunkId> {
        self.listings.values().flatten().copied().collect()
    }

    pub(crate) fn holds(&self, node: NodeId, chunk: ChunkId) -> bool {
        self.listings.get(&node).is_some_and(|listing| listing.contains(&chunk))
    }

    pub(crate) fn copies(&self, chunk: ChunkId) -> usize {
        self.listings.values().filter(|listing| listing.contains(&chunk)).count()
    }

    pub(crate) fn keepers(&self, chunk: ChunkId) -> impl Iterator<Item = NodeId> {
        let can_keep = move |member: &NodeId| !self.full.contains(member) || self.holds(*member, chunk);
        self.ranked.iter().copied().filter(can_keep).take(self.target_count)
    }

    pub(crate) fn is_keeper(&self, node: NodeId, chunk: ChunkId) -> bool {
        self.keepers(chunk).any(|keeper| keeper == node)
    }

    /// The keepers that do not list the chunk, silent ones included.
    pub(crate) fn keepers_without(&self, chunk: ChunkId) -> impl Iterator<Item = NodeId> {
        self.keepers(chunk).filter(move |keeper| !self.holds(*keeper, chunk))
    }

    /// Whether the chunk has fewer copies than the members could hold if `new_disk` had room. Other full nodes are excused: to
    /// wait for them would keep a healthy node out of service.
    pub(crate) fn lacks_copies(&self, chunk: ChunkId, new_disk: NodeId) -> bool {
        let is_skipped = self.ranked.contains(&new_disk) && !self.is_keeper(new_disk, chunk);
        self.copies(chunk) < self.target_count.min(self.keepers(chunk).count() + usize::from(is_skipped))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::blob::BlobId;

    const CHUNK: ChunkId = ChunkId { blob: BlobId([0; 16]), number: 0 };

    fn holders(members: u64, holding: &[u64], full: &[u64]) -> SlotHolders {
        SlotHolders {
            ranked: (1..=members).map(NodeId).collect(),
            target_count: 3,
            full: full.iter().copied().map(NodeId).collect(),
            listings: holding.iter().map(|node| (NodeId(*node), [CHUNK].into())).collect(),
            silent: Vec::new(),
        }
    }

    /// A full target keeps what it has, and the next member stands in for what it lacks.
    #[test]
    fn a_full_target_is_skipped_only_for_chunks_that_it_lacks() {
        let keepers = |holding| Vec::from_iter(holders(5, holding, &[2]).keepers(CHUNK).map(|node| node.0));
        assert_eq!((keepers(&[1, 2]), keepers(&[1, 3])), (vec![1, 2, 3], vec![1, 3, 4]));
    }

    /// A new disk that is full does not excuse itself, but it does not wait for another full node.
    #[test]
    fn a_full_new_disk_is_not_excused() {
        assert!(holders(3, &[1, 2], &[3]).lacks_copies(CHUNK, NodeId(3)));
        assert!(!holders(3, &[1, 2], &[3]).lacks_copies(CHUNK, NodeId(2)));
        assert!(!holders(4, &[1, 2, 4], &[3]).lacks_copies(CHUNK, NodeId(3)));
    }
}
