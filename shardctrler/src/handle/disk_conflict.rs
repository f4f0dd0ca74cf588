//! An empty or older disk never outvotes one that knows more.
//!
//! Owns the one judgement of whether another disk may know more than this node's, and the advice for the operator. Readiness,
//! joins, the exchange of maps, the controller's rebuild and `flotilla doctor` all ask here.

use super::ControllerHandle;
use crate::disk_conflict::DiskConflict;
use crate::liveness::drained_groups;
use crate::seed::groups_without_other_leader;
use proto::{Epoch, GroupId, NodeState};
use raftstore::FatalNodeError;

impl ControllerHandle {
    /// Why another disk may know more than this node's, if one may.
    pub fn disk_conflict(&self) -> Option<DiskConflict> {
        if self.host.disk_rollback_reporter().is_some() {
            return self.host.doubt().map(DiskConflict::RolledBack);
        }
        let map = self.map.borrow().clone()?;
        if self.own_node_view(&map)?.spec.incarnation == self.host.incarnation() {
            return None;
        }
        match self.named() {
            Epoch(0) => Some(DiskConflict::Unadmitted),
            // A replica that replays its log passes through maps from before this disk joined.
            named => (map.shard_map.epoch > named).then_some(DiskConflict::Retired),
        }
    }

    /// Whether this disk [was removed](Self::was_removed) for a successor at this very address, which therefore does not run: the
    /// node has started without its volume once. The disk is then an older copy like any other.
    pub fn has_displaced_successor(&self) -> bool {
        let Some(map) = self.map.borrow().clone() else { return false };
        self.was_removed()
            && self.own_node_view(&map).is_some_and(|view| view.spec.peer == self.settings.spec.peer)
    }

    /// The error with which a removed node stops.
    pub fn removal_error(&self) -> FatalNodeError {
        FatalNodeError::Config(format!(
            "{} was removed from the cluster; to have it join again, give --data a new directory, and keep this one until \
             `flotilla status` shows that no data is lost",
            self.host.node()
        ))
    }

    /// Checks that a join retires no disk that a group needs for its quorum. Returns whether it would retire one.
    ///
    /// The groups' leaders are asked, because the map counts a voter as live for a minute after it has stopped, and for ever if
    /// it was rolled back.
    pub(super) async fn check_predecessor_is_expendable(&self) -> Result<bool, String> {
        let (node, map) = (self.host.node(), self.map.borrow().clone());
        let Some(map) = map else { return Ok(false) };
        let Some(listed) = self.own_node_view(&map) else { return Ok(false) };
        let disk = listed.spec.incarnation;
        // The controller refuses to replace a live disk.
        if disk == self.host.incarnation() || listed.state != NodeState::Dead {
            return Ok(false);
        }
        let drained: Vec<GroupId> = drained_groups(&map).collect();
        // A learner may have been promoted since the last report.
        let held: Vec<GroupId> = map
            .groups
            .iter()
            .filter(|view| view.voters.get(&node).or(view.learners.get(&node)) == Some(&disk))
            .map(|view| view.group)
            .filter(|group| !drained.contains(group))
            .collect();
        let needing = groups_without_other_leader(&self.host, &map, held).await;
        if needing.is_empty() {
            return Ok(true);
        }
        Err(format!(
            "there is no quorum in {} without the previous disk of {node}: {}",
            Vec::from_iter(needing.iter().map(GroupId::to_string)).join(", "),
            DiskConflict::Unadmitted.advice()
        ))
    }
}
