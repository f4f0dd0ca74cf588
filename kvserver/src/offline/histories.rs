//! Finds the groups whose replicas continue different histories, as after a majority was rolled back and ran on.
//!
//! Must never prefer a rolled-back directory to an intact one that disagrees with it, whatever their terms.

use super::directories::{StoppedNode, replicas_of};
use common::sort::SortIndirect;
use proto::GroupId;
use raftstore::OfflineReplica;
use raftstore::mutation::{Mutation, is_on};
use std::cmp::Reverse;

/// Replicas of one group, of which each may have acknowledged writes that the other lacks.
#[derive(Debug)]
pub(super) struct HistoryConflict {
    /// The directories whose replicas are left out.
    pub(super) rejected: Vec<usize>,
    /// Both histories, for the operator.
    pub(super) description: String,
}

/// Chooses the history of `group`; `None` if there is only one.
pub(super) fn find_conflict(nodes: &[StoppedNode], group: GroupId) -> Option<HistoryConflict> {
    let position = |replica: &OfflineReplica| (replica.term, replica.last_index);
    let mut replicas = Vec::from_iter(replicas_of(nodes, group));
    replicas.sort_indirect_by_key(|(at, replica)| (nodes[*at].is_rolled_back, Reverse(position(replica))));
    let (mut chosen, mut rejected) = (*replicas.first()?, Vec::new());
    for next in replicas.into_iter().skip(1) {
        let (ahead, behind) =
            if position(&next.1) > position(&chosen.1) { (next, chosen) } else { (chosen, next) };
        let node = &nodes[ahead.0];
        if node.disk.diverges_from(&nodes[behind.0].disk, group, node.is_rolled_back) {
            rejected.push(next);
        } else {
            chosen = ahead;
        }
    }
    let describe = |(at, replica): &(usize, OfflineReplica)| {
        let (node, (term, index)) = (&nodes[*at], position(replica));
        let state = if node.is_rolled_back { "rolled back, " } else { "" };
        format!("{} ({state}up to entry {index} of term {term})", node.directory.display())
    };
    (!rejected.is_empty() && !is_on(Mutation::IgnoreRollbacks)).then(|| HistoryConflict {
        description: format!(
            "{group} has two histories: that of {} is taken, and that of {} is left out",
            describe(&chosen),
            Vec::from_iter(rejected.iter().map(describe)).join(" and ")
        ),
        rejected: rejected.iter().map(|(at, _)| *at).collect(),
    })
}
