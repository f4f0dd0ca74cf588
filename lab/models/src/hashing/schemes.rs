//! Four ways to decide which node holds a key.

use common::btree::CollectBTree;
use proto::{GroupId, SHARDS_DEFAULT, shard_of};
use service_recipes::stable_hash;
use shardctrler::placement::{CurrentShardPlacement, assign_shards};

#[derive(Clone, Copy, Debug)]
pub(super) enum HashingScheme {
    Modulo,
    /// Consistent hashing (Karger et al., 1997).
    Ring {
        virtual_nodes: u64,
    },
    /// Highest random weight (Thaler and Ravishankar, 1998).
    Rendezvous,
    Shards,
}

impl HashingScheme {
    pub(super) fn name(self) -> &'static str {
        match self {
            Self::Modulo => "modulo",
            Self::Ring { .. } => "ring",
            Self::Rendezvous => "rendezvous",
            Self::Shards => "shards",
        }
    }

    /// The index of each key's node. `seed` names the nodes, and thereby places them on the ring.
    pub(super) fn place(self, keys: &[String], nodes: usize, seed: u64) -> Vec<usize> {
        let keys = keys.iter().map(String::as_bytes);
        match self {
            Self::Modulo => keys.map(|key| (stable_hash(key, 0) % nodes as u64) as usize).collect(),
            Self::Ring { virtual_nodes } => {
                let ring = ring_points(nodes, virtual_nodes, seed);
                let next_point = |hash: u64| ring.partition_point(|(point, _)| *point < hash) % ring.len();
                keys.map(|key| ring[next_point(stable_hash(key, 0))].1).collect()
            }
            Self::Rendezvous => keys
                .map(|key| (0..nodes).max_by_key(|node| stable_hash(key, *node as u64)).unwrap_or(0))
                .collect(),
            Self::Shards => {
                let groups = shard_map(nodes);
                keys.map(|key| groups[shard_of(key, SHARDS_DEFAULT).0 as usize].0 as usize - 1).collect()
            }
        }
    }
}

/// Each point with its node, in order.
fn ring_points(nodes: usize, virtual_nodes: u64, seed: u64) -> Vec<(u64, usize)> {
    let points_of = |node: usize| {
        let name = format!("{seed}/node/{node}");
        (0..virtual_nodes).map(move |point| (stable_hash(name.as_bytes(), point), node))
    };
    let mut ring: Vec<_> = (0..nodes).flat_map(points_of).collect();
    ring.sort_unstable();
    ring
}

/// Each shard's group, in a cluster that has grown by one group at a time.
fn shard_map(groups: usize) -> Vec<GroupId> {
    let at_rest =
        |group: GroupId| CurrentShardPlacement { target: group, owner: group, origin: group, moving: false };
    (2..=groups as u64).fold(vec![GroupId(1); SHARDS_DEFAULT as usize], |map, groups| {
        let held: Vec<_> = map.into_iter().map(at_rest).collect();
        assign_shards(&held, &(1..=groups).map(|group| (GroupId(group), 1)).collect_map())
    })
}
