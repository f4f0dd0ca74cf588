//! The shard map at earlier epochs.
//!
//! Stores, for each retained epoch, the shard ranges that it changed, with their previous owner and target. An old map is
//! rebuilt by undoing epochs in turn. Bounded in epochs and ranges, see [`bounds`](crate::bounds): a move takes two ranges,
//! so thousands of moves fit in at most 1.5 MiB.

use super::state::ShardRecord;
use crate::bounds::{HISTORY_EPOCHS_MAX, HISTORY_RUN_BYTES_MAX, HISTORY_RUNS_MAX};
use bincode::{Decode, Encode};
use proto::{ControllerError, Epoch, GroupId, ShardId, ShardRangeAssignment};
use std::collections::VecDeque;

const _: () =
    assert!(size_of::<ShardRangeAssignment>() <= HISTORY_RUN_BYTES_MAX, "the stated bound of bytes holds");

/// The group that serves a shard, and the one that will.
type Assignment = (GroupId, GroupId);

/// An undo log of the shard map.
#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub(super) struct ShardMapHistory {
    /// The oldest retained epoch; 0 before bootstrap.
    oldest: Epoch,
    /// For each epoch after the oldest, in order: the ranges that it replaced.
    replaced: VecDeque<Vec<ShardRangeAssignment>>,
}

impl ShardMapHistory {
    /// Records that `after` replaces `before` at `epoch`, which must follow the last recorded one.
    pub(super) fn record_map_change(&mut self, epoch: Epoch, before: &[ShardRecord], after: &[ShardRecord]) {
        if before.is_empty() {
            self.oldest = epoch;
            return;
        }
        assert_eq!(epoch.0, self.latest_epoch().0 + 1, "every epoch is recorded, in order");
        let shards = (0..).map(ShardId).zip(before.iter().zip(after));
        let changed =
            shards.filter(|(_, (before, after))| assignment_of_shard(before) != assignment_of_shard(after));
        self.replaced
            .push_back(coalesce_ranges(changed.map(|(id, (before, _))| (id, assignment_of_shard(before)))));
        let mut runs = self.range_count();
        while self.replaced.len() > HISTORY_EPOCHS_MAX || runs > HISTORY_RUNS_MAX {
            runs -= self.replaced.pop_front().map_or(0, |replaced| replaced.len());
            self.oldest.0 += 1;
        }
    }

    /// Rebuilds the map at `epoch` from the current one.
    pub(super) fn map_at(
        &self,
        epoch: Epoch,
        now: &[ShardRecord],
    ) -> Result<Vec<ShardRangeAssignment>, ControllerError> {
        if epoch > self.latest_epoch() {
            return Err(ControllerError::EpochAhead { current: self.latest_epoch() });
        }
        if epoch < self.oldest {
            return Err(ControllerError::EpochForgotten { oldest: self.oldest });
        }
        let mut assignments: Vec<Assignment> = now.iter().map(assignment_of_shard).collect();
        let kept = (epoch.0 - self.oldest.0) as usize;
        for run in self.replaced.iter().skip(kept).rev().flatten() {
            assignments[shard_range_indices(run)].fill((run.owner, run.target));
        }
        Ok(coalesce_ranges((0..).map(ShardId).zip(assignments)))
    }

    /// The oldest retained epoch.
    pub(super) fn oldest_epoch(&self) -> Epoch {
        self.oldest
    }

    /// The epoch that was recorded last.
    pub(super) fn latest_epoch(&self) -> Epoch {
        Epoch(self.oldest.0 + self.replaced.len() as u64)
    }

    /// Whether the history is within its bounds and every range lies below `shards`.
    pub(super) fn is_within_bounds(&self, shards: usize) -> bool {
        let fits = |run: &ShardRangeAssignment| {
            run.first.0.checked_add(run.count).is_some_and(|end| end as usize <= shards)
        };
        self.replaced.len() <= HISTORY_EPOCHS_MAX
            && self.range_count() <= HISTORY_RUNS_MAX
            && self.replaced.iter().flatten().all(fits)
    }

    fn range_count(&self) -> usize {
        self.replaced.iter().map(Vec::len).sum()
    }
}

fn assignment_of_shard(shard: &ShardRecord) -> Assignment {
    (shard.owner, shard.target)
}

fn shard_range_indices(run: &ShardRangeAssignment) -> std::ops::Range<usize> {
    run.first.0 as usize..(run.first.0 + run.count) as usize
}

/// Merges adjacent shards with the same assignment into ranges. The shards must be in order.
pub(crate) fn coalesce_ranges(
    shards: impl Iterator<Item = (ShardId, Assignment)>,
) -> Vec<ShardRangeAssignment> {
    let mut runs: Vec<ShardRangeAssignment> = Vec::new();
    for (id, (owner, target)) in shards {
        match runs.last_mut() {
            Some(run) if (run.owner, run.target) == (owner, target) && run.first.0 + run.count == id.0 => {
                run.count += 1;
            }
            _ => runs.push(ShardRangeAssignment { first: id, count: 1, owner, target }),
        }
    }
    runs
}

#[cfg(test)]
mod tests {
    use super::*;

    fn shards(targets: &[u64]) -> Vec<ShardRecord> {
        targets
            .iter()
            .map(|&target| ShardRecord { target: GroupId(target), ..ShardRecord::new_owned_by(GroupId(1)) })
            .collect()
    }

    /// Beyond the epoch limit, queries for the oldest epochs fail; retained epochs return their original maps.
    #[test]
    fn epochs_are_forgotten() {
        let map = |epoch: u64| shards(&[1, 1 + epoch % 3, 1, 1 + epoch % 2]);
        let mut history = ShardMapHistory::default();
        history.record_map_change(Epoch(1), &[], &map(1));
        let last = HISTORY_EPOCHS_MAX as u64 + 10;
        for epoch in 2..=last {
            history.record_map_change(Epoch(epoch), &map(epoch - 1), &map(epoch));
        }
        let oldest = Epoch(last - HISTORY_EPOCHS_MAX as u64);
        for epoch in 0..oldest.0 {
            assert_eq!(
                history.map_at(Epoch(epoch), &map(last)),
                Err(ControllerError::EpochForgotten { oldest })
            );
        }
        for epoch in [oldest.0, oldest.0 + 1, last - 1, last] {
            let want = coalesce_ranges((0..).map(ShardId).zip(map(epoch).iter().map(assignment_of_shard)));
            assert_eq!(history.map_at(Epoch(epoch), &map(last)), Ok(want));
        }
        let ahead = Err(ControllerError::EpochAhead { current: Epoch(last) });
        assert_eq!(history.map_at(Epoch(last + 1), &map(last)), ahead);
    }

    /// The history stays within its range limit, however many shards change at once.
    #[test]
    fn runs_are_bounded() {
        let count = HISTORY_RUNS_MAX / 2 + 1;
        let map = |first: u64| {
            let targets: Vec<u64> = (0..count as u64).map(|shard| 1 + (shard + first) % 2).collect();
            shards(&targets)
        };
        let mut history = ShardMapHistory::default();
        history.record_map_change(Epoch(1), &[], &map(0));
        history.record_map_change(Epoch(2), &map(0), &map(1));
        assert_eq!(history.oldest, Epoch(1));
        history.record_map_change(Epoch(3), &map(1), &map(0));
        assert_eq!((history.oldest, history.range_count()), (Epoch(2), count));
        assert!(history.is_within_bounds(count) && !history.is_within_bounds(count - 1));
    }
}
