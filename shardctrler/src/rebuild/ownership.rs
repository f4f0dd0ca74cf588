//! Derives the shards' owners and open moves from the groups' logs.
//!
//! Must never decide a move that its destination has not decided: the source would then thaw or drop the shard by the new map. An
//! open move therefore keeps its id and is cancelled, and the destination reports how it ended, as always.

use super::report::ReplicaSurveyReport;
use crate::controller::coalesce_ranges;
use common::btree::CollectBTree;
use proto::{
    ClusterMap, Epoch, GroupId, GroupState, MoveCancellationState, MoveView, ShardId, ShardSet, ShardState,
};
use std::collections::BTreeMap;

/// How far a move is known to have come, in order.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum MoveEvidence {
    Begun { from: GroupId, to: GroupId },
    Arrived { to: GroupId },
}

impl MoveEvidence {
    /// What a shard's `state` in `group` shows, and of which move.
    fn of(group: GroupId, state: ShardState) -> Option<(Epoch, Self)> {
        match state {
            ShardState::Importing { from, epoch, .. } => Some((epoch, Self::Begun { from, to: group })),
            ShardState::Frozen { to, epoch, .. } => Some((epoch, Self::Begun { from: group, to })),
            ShardState::Serving { epoch, .. } => Some((epoch, Self::Arrived { to: group })),
            ShardState::Dropped { to, epoch } => Some((epoch, Self::Arrived { to })),
            ShardState::Absent | ShardState::Aborted { .. } => None,
        }
    }
}

/// Applies the moves whose end `map` does not show. Returns the shards whose owner has changed.
pub(super) fn correct_shard_map<'a>(
    map: &mut ClusterMap,
    replicas: impl Iterator<Item = &'a ReplicaSurveyReport>,
) -> ShardSet {
    let open = map
        .moves
        .drain(..)
        .map(|MoveView { shard, from, to, id, .. }| (shard, (id, MoveEvidence::Begun { from, to })));
    let (mut latest, mut aborted) = (open.collect_map(), BTreeMap::new());
    for ReplicaSurveyReport { group, shards, .. } in replicas {
        for &(shard, state) in shards {
            if let ShardState::Aborted { epoch } = state {
                aborted
                    .entry((shard, *group))
                    .and_modify(|known| *known = epoch.max(*known))
                    .or_insert(epoch);
            }
            // Older states are history, such as those of a replica that lags or of a group that is given up.
            let is_news = |it: &(Epoch, MoveEvidence)| {
                latest.get(&shard).map_or(it.0 > map.shard_map.epoch, |known| it > known)
            };
            if let Some(evidence) = MoveEvidence::of(*group, state).filter(is_news) {
                latest.insert(shard, evidence);
            }
        }
    }
    let is_leaving = |id| map.groups.iter().any(|view| view.group == id && view.state == GroupState::Leaving);
    let (mut assignments, mut corrected) = (Vec::new(), ShardSet::default());
    for run in &map.shard_map.runs {
        for shard in (run.first.0..).take(run.count as usize).map(ShardId) {
            let owner = match latest.get(&shard) {
                None => run.owner,
                Some(&(_, MoveEvidence::Arrived { to })) => to,
                Some(&(id, MoveEvidence::Begun { from, to })) => {
                    if aborted.get(&(shard, to)) < Some(&id) {
                        map.moves.push(MoveView {
                            shard,
                            from,
                            to,
                            id,
                            state: MoveCancellationState::Cancelling,
                        });
                    }
                    from
                }
            };
            let has_moved = owner != run.owner && corrected.insert(shard);
            assignments
                .push((shard, (owner, if has_moved && !is_leaving(owner) { owner } else { run.target })));
        }
    }
    map.shard_map.runs = coalesce_ranges(assignments.into_iter());
    corrected
}
