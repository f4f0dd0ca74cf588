//! Cluster bootstrap, and validation of numbers and names in commands.

use super::state::{ClusterState, NodeRecord, ShardRecord};
use crate::bounds::{
    ADDRESS_BYTES_MAX, DEAD_AFTER_MIN_MS, GROUPS_MAX, MOVES_MAX, NODES_MAX, REPLICAS_MAX, SHARDS_MAX,
    ZONE_BYTES_MAX,
};
use proto::{BootstrapConfig, ControllerError, GroupId, NodeId, NodeSpec};

impl ClusterState {
    pub(super) fn bootstrap(&mut self, birth: &BootstrapConfig) -> Result<(), ControllerError> {
        if let Some(born) = &self.birth {
            return if born == birth { Ok(()) } else { Err(ControllerError::Born) };
        }
        check_in_range("shards", u64::from(birth.shards), u64::from(SHARDS_MAX))?;
        check_in_range("groups", u64::from(birth.groups), GROUPS_MAX as u64)?;
        check_in_range("groups", u64::from(birth.groups), u64::from(birth.shards))?;
        check_in_range("replicas", u64::from(birth.replicas), u64::from(REPLICAS_MAX))?;
        check_in_range("nodes", birth.nodes.len() as u64, NODES_MAX as u64)?;
        for (&node, spec) in &birth.nodes {
            self.check_node_spec(node, spec)?;
            self.nodes.insert(node, NodeRecord::new(spec.clone(), self.epoch));
        }
        self.settings.replicas = birth.replicas;
        self.create_groups((1..=u64::from(birth.groups)).map(GroupId), 1)?;
        self.shards = (0..birth.shards)
            .map(|shard| ShardRecord::new_owned_by(initial_group_of_shard(birth, shard)))
            .collect();
        self.birth = Some(birth.clone());
        Ok(())
    }

    /// Checks that `node` could join as `spec`. A registered node may have no address for a while, after restarting at one
    /// that the map still assigns to another node.
    pub(super) fn check_node_spec(&self, node: NodeId, spec: &NodeSpec) -> Result<(), ControllerError> {
        check_in_range("node id", node.0, u64::MAX)?;
        let is_nowhere = spec.peer.is_empty() && self.is_registered_with_disk(node, spec);
        if !is_nowhere {
            check_in_range("bytes of the peer address", spec.peer.len() as u64, ADDRESS_BYTES_MAX as u64)?;
        }
        check_in_range("bytes of the http address", spec.http.len() as u64, ADDRESS_BYTES_MAX as u64)?;
        if spec.zone.len() > ZONE_BYTES_MAX {
            return Err(invalid_error(format!("zone has {} bytes of {ZONE_BYTES_MAX}", spec.zone.len())));
        }
        check_in_range("weight", u64::from(spec.weight), u64::from(u32::MAX))?;
        match self.other_live_nodes(node).find(|(_, other)| other.spec.peer == spec.peer && !is_nowhere) {
            Some((other, _)) => Err(invalid_error(format!("peer address {} is that of {other}", spec.peer))),
            None => Ok(()),
        }
    }

    /// Checks that a new node's HTTP address is unused. A registered node may briefly share one, as when nodes restart at
    /// each other's addresses.
    pub(super) fn check_http_address(&self, node: NodeId, spec: &NodeSpec) -> Result<(), ControllerError> {
        let is_newcomer = !self.is_registered_with_disk(node, spec);
        match self.other_live_nodes(node).find(|(_, other)| other.spec.http == spec.http && is_newcomer) {
            Some((other, _)) => Err(invalid_error(format!("http address {} is that of {other}", spec.http))),
            None => Ok(()),
        }
    }

    /// Whether `node` is on the map, on this disk.
    fn is_registered_with_disk(&self, node: NodeId, spec: &NodeSpec) -> bool {
        self.nodes.get(&node).is_some_and(|known| known.spec.incarnation == spec.incarnation)
    }

    /// The other nodes whose addresses are in use. A dead node's may be used again, or its successor could not
    /// join before it has been replaced.
    fn other_live_nodes(&self, node: NodeId) -> impl Iterator<Item = (&NodeId, &NodeRecord)> {
        self.nodes.iter().filter(move |(id, other)| **id != node && !other.dead)
    }

    pub(super) fn set_move_throttle(
        &mut self,
        copy_bytes_per_second: Option<u64>,
        moves_max: u32,
    ) -> Result<(), ControllerError> {
        check_in_range("moves_max", u64::from(moves_max), u64::from(MOVES_MAX))?;
        check_in_range("copy_bytes_per_second", copy_bytes_per_second.unwrap_or(1), u64::MAX)?;
        self.settings.copy_bytes_per_second = copy_bytes_per_second;
        self.settings.moves_max = moves_max;
        Ok(())
    }

    pub(super) fn set_dead_after(&mut self, ms: u64) -> Result<(), ControllerError> {
        if ms < DEAD_AFTER_MIN_MS {
            return Err(invalid_error(format!("dead_after_ms must be at least {DEAD_AFTER_MIN_MS}: {ms}")));
        }
        self.settings.dead_after_ms = ms;
        Ok(())
    }
}

/// A shard's group at bootstrap. Ranges are contiguous, to match existing data in clusters that predate the controller.
fn initial_group_of_shard(birth: &BootstrapConfig, shard: u32) -> GroupId {
    GroupId(1 + u64::from(shard) * u64::from(birth.groups) / u64::from(birth.shards))
}

/// Rejects a value outside 1 to `max`.
pub(super) fn check_in_range(what: &str, value: u64, max: u64) -> Result<(), ControllerError> {
    if value == 0 || value > max {
        return Err(invalid_error(format!("{what} must be from 1 to {max}: {value}")));
    }
    Ok(())
}

pub(super) fn invalid_error(why: String) -> ControllerError {
    ControllerError::Invalid { why }
}
