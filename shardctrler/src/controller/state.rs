//! The types of the controller's state.

use crate::attributes::ClusterAttributes;
use crate::bounds::{COPY_BYTES_PER_SECOND_DEFAULT, DEAD_AFTER_DEFAULT_MS, MOVES_DEFAULT};
use crate::liveness::is_drained_group;
use crate::membership::NodeIncarnationStatus;
use crate::placement::CurrentShardPlacement;
use bincode::{Decode, Encode};
use common::btree::CollectBTree;
use proto::{
    BootstrapConfig, ClusterSettings, Epoch, GroupId, GroupState, Incarnation, MoveCancellationState, NodeId,
    NodeSpec, NodeState, ShardId,
};
use std::collections::BTreeMap;

/// The controller's state, without the history and the groups' leaders.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct ClusterState {
    /// The version of this state.
    pub(super) epoch: Epoch,
    /// `None` until bootstrap; everything else is empty until then.
    pub(super) birth: Option<BootstrapConfig>,
    pub(super) settings: ClusterSettings,
    pub(super) nodes: BTreeMap<NodeId, NodeRecord>,
    pub(super) groups: BTreeMap<GroupId, GroupRecord>,
    /// The highest id that a group ever had; never goes back.
    pub(super) group_last: GroupId,
    /// One for each shard, by its id.
    pub(super) shards: Vec<ShardRecord>,
    /// The moves that have started.
    pub(super) moves: BTreeMap<ShardId, ActiveShardMove>,
    /// Failed moves, only of shards that still need to move.
    pub(super) setbacks: BTreeMap<ShardId, MoveFailureRecord>,
    /// At their defaults below level 4.
    pub(super) attributes: ClusterAttributes,
}

impl Default for ClusterState {
    fn default() -> Self {
        let settings = ClusterSettings {
            moves_paused: false,
            copy_bytes_per_second: Some(COPY_BYTES_PER_SECOND_DEFAULT),
            moves_max: MOVES_DEFAULT,
            replicas: 0,
            dead_after_ms: DEAD_AFTER_DEFAULT_MS,
        };
        Self {
            epoch: Epoch(0),
            birth: None,
            settings,
            nodes: BTreeMap::new(),
            groups: BTreeMap::new(),
            group_last: GroupId(0),
            shards: Vec::new(),
            moves: BTreeMap::new(),
            setbacks: BTreeMap::new(),
            attributes: ClusterAttributes::default(),
        }
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub(super) struct NodeRecord {
    pub(super) spec: NodeSpec,
    pub(super) draining: bool,
    pub(super) dead: bool,
    /// When it last joined or was marked dead or alive. A verdict based on an older map is stale.
    pub(super) since: Epoch,
    /// Its disks that were lost, newest last; never its present one.
    pub(super) former: Vec<Incarnation>,
}

impl NodeRecord {
    /// Dead takes precedence over draining; a drain resumes when the node returns.
    pub(super) fn state(&self) -> NodeState {
        match self {
            Self { dead: true, .. } => NodeState::Dead,
            Self { draining: true, .. } => NodeState::Draining,
            _ => NodeState::Up,
        }
    }

    /// Whether it may be given replicas.
    pub(super) fn accepts_replicas(&self) -> bool {
        self.state() == NodeState::Up
    }
}

/// Nodes, each with the disk that a replica is on.
pub(super) type Replicas = BTreeMap<NodeId, Incarnation>;

#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub(super) struct GroupRecord {
    pub(super) state: GroupState,
    /// At least 1; applies only while the group serves.
    pub(super) weight: u32,
    /// Its first members; never changed.
    pub(super) first: Replicas,
    /// The nodes that should hold its replicas, each under its present incarnation; never empty.
    pub(super) replicas: Replicas,
    /// `None` until its leader has reported.
    pub(super) reported: Option<GroupMembersReport>,
    /// The node that should lead.
    pub(super) preferred: Option<NodeId>,
}

#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub(super) struct GroupMembersReport {
    pub(super) voters: Replicas,
    pub(super) learners: Replicas,
}

impl GroupRecord {
    /// Voters and learners, as far as the controller knows.
    pub(super) fn voters_and_learners(&self) -> (Replicas, Replicas) {
        match &self.reported {
            Some(reported) => (reported.voters.clone(), reported.learners.clone()),
            None => (self.first.clone(), Replicas::new()),
        }
    }

    /// Whether `node` is a member, or will be one.
    pub(super) fn involves_node(&self, node: NodeId) -> bool {
        let (voters, learners) = self.voters_and_learners();
        self.replicas.contains_key(&node) || voters.contains_key(&node) || learners.contains_key(&node)
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub(super) struct ShardRecord {
    /// The group that serves it. Changes only when a move completes.
    pub(super) owner: GroupId,
    /// The group that will serve it: always one that serves.
    pub(super) target: GroupId,
    /// Its target before the present one.
    pub(super) origin: GroupId,
    /// The last completed move, to recognize a repeated report.
    pub(super) arrived: Option<CompletedMove>,
}

impl ShardRecord {
    /// Whether the shard's owner differs from its target.
    pub(super) fn needs_move(&self) -> bool {
        self.owner != self.target
    }

    pub(super) fn current_placement(&self, moving: bool) -> CurrentShardPlacement {
        CurrentShardPlacement { target: self.target, owner: self.owner, origin: self.origin, moving }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub(super) struct CompletedMove {
    pub(super) from: GroupId,
    pub(super) to: GroupId,
    pub(super) id: Epoch,
}

/// A move that has started. `from` is the shard's owner; `to` is its target while the move is running.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub(super) struct ActiveShardMove {
    pub(super) from: GroupId,
    pub(super) to: GroupId,
    /// The epoch at which it started: a shard starts at most one move at each.
    pub(super) id: Epoch,
    pub(super) state: MoveCancellationState,
}

#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub(super) struct MoveFailureRecord {
    pub(super) count: u32,
    pub(super) why: String,
}

/// A group's leader according to the newest report.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub(super) struct GroupLeaderHint {
    pub(super) term: u64,
    pub(super) index: u64,
    pub(super) leader: Option<NodeId>,
}

/// The controller's own group. It is placed by the same rules as the others but apart from them: it owns no
/// shards, adds almost no load, and never leaves. It exists from its leader's first report on.
pub(super) const CONTROLLER_GROUP_ID: GroupId = GroupId(0);

impl ClusterState {
    /// The groups that hold data, or did.
    pub(super) fn data_groups(&self) -> impl Iterator<Item = (&GroupId, &GroupRecord)> {
        self.groups.iter().filter(|(id, _)| **id != CONTROLLER_GROUP_ID)
    }

    /// Each node's current incarnation and liveness.
    pub(super) fn node_disk_statuses(&self) -> BTreeMap<NodeId, NodeIncarnationStatus> {
        let disk = |node: &NodeRecord| NodeIncarnationStatus {
            incarnation: node.spec.incarnation,
            live: !node.dead,
        };
        self.nodes.iter().map(|(&id, node)| (id, disk(node))).collect_map()
    }

    /// Whether a group is leaving and has no shards or moves left.
    pub(super) fn is_group_drained(&self, id: GroupId) -> bool {
        let state = self.groups.get(&id).map(|group| group.state);
        let shards = self.shards.iter().map(|shard| (shard.owner, shard.target));
        let moves = self.moves.values().map(|moved| (moved.from, moved.to));
        is_drained_group(id, state, shards, moves)
    }
}
