//! Reconciles a group's members with the desired replicas, one change at a time.
//!
//! A pure function returns the next step. The group's leader executes it, waits for it to finish and reports the members,
//! which determine the following step. This order never risks committed data:
//!
//! 1. remove learners that are unwanted or have lost their disks: they only cost traffic;
//! 2. remove a voter that lost its disk: it must neither vote without its state nor count as holding lost entries;
//! 3. promote a learner that has caught up, in one joint change with the removal of an unwanted voter (Raft, section 6),
//!    so that the number of voters stays odd. A group that lacks voters keeps its live ones, and grows first;
//! 4. add a missing replica as a learner;
//! 5. remove surplus voters.
//!
//! The function returns only steps that a quorum of live voters can commit, and that leave such a quorum.

use proto::{Incarnation, NodeId};
use std::collections::BTreeMap;

/// One change of a group's members.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MembershipStep {
    /// Opens a replica on the node, only under this incarnation, and adds it as a learner.
    AddLearner {
        /// The node.
        node: NodeId,
        /// The node's incarnation.
        incarnation: Incarnation,
    },
    /// Once the learner has caught up, give it a vote.
    Promote {
        /// The learner.
        node: NodeId,
        /// The voter that is removed by the same change.
        replacing: Option<NodeId>,
    },
    /// Remove a voter from the group.
    RemoveVoter {
        /// The voter.
        node: NodeId,
    },
    /// Remove a learner from the group.
    RemoveLearner {
        /// The learner.
        node: NodeId,
    },
}

/// The members of a group, each with the disk that its replica is on, as last reported.
#[derive(Clone, Copy, Debug)]
pub struct ReportedGroupMembership<'a> {
    /// Members with a vote.
    pub voters: &'a BTreeMap<NodeId, Incarnation>,
    /// Members without a vote.
    pub learners: &'a BTreeMap<NodeId, Incarnation>,
    /// The leader; it is the last to be replaced.
    pub leader: Option<NodeId>,
}

/// A node's current incarnation and liveness.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct NodeIncarnationStatus {
    /// The incarnation of its disk.
    pub incarnation: Incarnation,
    /// Whether it is not dead.
    pub live: bool,
}

/// Whether a quorum of `voters` is live, on the disks on which they voted.
pub fn has_quorum(
    voters: &BTreeMap<NodeId, Incarnation>,
    disks: &BTreeMap<NodeId, NodeIncarnationStatus>,
) -> bool {
    let live = voters.iter().filter(|(node, disk)| is_live(**node, **disk, disks));
    live.count() > voters.len() / 2
}

fn is_live(node: NodeId, incarnation: Incarnation, disks: &BTreeMap<NodeId, NodeIncarnationStatus>) -> bool {
    disks.get(&node) == Some(&NodeIncarnationStatus { incarnation, live: true })
}

/// The next step from `members` to `replicas`, given all nodes as they are now.
pub fn next_membership_step(
    replicas: &BTreeMap<NodeId, Incarnation>,
    members: &ReportedGroupMembership<'_>,
    disks: &BTreeMap<NodeId, NodeIncarnationStatus>,
) -> Option<MembershipStep> {
    let ReportedGroupMembership { voters, learners, leader } = *members;
    if replicas.is_empty() || !has_quorum(voters, disks) {
        return None;
    }
    let is_wiped =
        |node: &NodeId, disk: &Incarnation| disks.get(node).is_some_and(|now| now.incarnation != *disk);
    let is_wanted = |node: &NodeId| replicas.contains_key(node);
    let useless = learners.iter().find(|(node, disk)| is_wiped(node, disk) || !is_wanted(node));
    if let Some((&node, _)) = useless {
        return Some(MembershipStep::RemoveLearner { node });
    }
    let remove_voter = |node: NodeId| {
        let mut after = voters.clone();
        after.remove(&node);
        has_quorum(&after, disks).then_some(MembershipStep::RemoveVoter { node })
    };
    if let Some((&node, _)) = voters.iter().find(|(node, disk)| is_wiped(node, disk)) {
        return remove_voter(node);
    }
    // Remove dead voters before live ones, and the leader last.
    let lacks_voters = voters.len() < replicas.len();
    let unwanted = voters
        .iter()
        .filter(|(node, disk)| !(is_wanted(node) || lacks_voters && is_live(**node, **disk, disks)));
    let replacing =
        unwanted.min_by_key(|(node, disk)| (is_live(**node, **disk, disks), leader == Some(**node)));
    let replacing = replacing.map(|(&node, _)| node);
    if let Some((&node, &disk)) = learners.iter().find(|(node, disk)| is_live(**node, **disk, disks)) {
        let mut after = voters.clone();
        after.retain(|voter, _| replacing != Some(*voter));
        after.insert(node, disk);
        return has_quorum(&after, disks).then_some(MembershipStep::Promote { node, replacing });
    }
    let missing = replicas.iter().find(|(node, disk)| {
        !voters.contains_key(node) && !learners.contains_key(node) && is_live(**node, **disk, disks)
    });
    if let Some((&node, &incarnation)) = missing {
        return Some(MembershipStep::AddLearner { node, incarnation });
    }
    replacing.filter(|_| voters.len() > replicas.len()).and_then(remove_voter)
}

#[cfg(test)]
mod tests;
