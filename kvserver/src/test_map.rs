//! A cluster map for unit tests.

use proto::{
    ClusterMap, ClusterSettings, Epoch, GroupId, MoveCancellationState, MoveView, ShardId, ShardMap,
    ShardRangeAssignment,
};

pub(crate) const SHARD: ShardId = ShardId(1);

/// `owner` has all shards. `moving` is the id of a move of [`SHARD`] from group 1 to group 2.
pub(crate) fn map(epoch: u64, owner: u64, moving: Option<u64>) -> ClusterMap {
    let owner = GroupId(owner);
    let (from, to, state) = (GroupId(1), GroupId(2), MoveCancellationState::Running);
    let moving = moving.map(|id| MoveView { shard: SHARD, from, to, id: Epoch(id), state });
    let runs = vec![ShardRangeAssignment { first: ShardId(0), count: 2, owner, target: to }];
    ClusterMap {
        shard_map: ShardMap { epoch: Epoch(epoch), shards: 2, runs },
        settings: ClusterSettings {
            moves_paused: false,
            copy_bytes_per_second: None,
            moves_max: 4,
            replicas: 3,
            dead_after_ms: 1,
        },
        nodes: vec![],
        groups: vec![],
        moves: moving.into_iter().collect(),
        setbacks: vec![],
        groups_at_birth: 1,
    }
}
