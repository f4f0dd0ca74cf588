//! The life cycle of shard moves.
//!
//! ```text
//!   target ≠ owner: due ──▶ Running ──▶ done: owner = to
//!                             │  └────▶ aborted by the destination: due again
//!                             ▼ the target has changed
//!                          Cancelling ─▶ aborted: wherever the target is now
//!                                └─────▶ done, too late: owner = to; due again unless the target is there
//! ```
//!
//! A move that is being cancelled never resumes, because the destination may have begun to discard it. It ends when the
//! destination reports, and another may start under a new id.

use super::nodes::stale_error;
use super::state::{ActiveShardMove, ClusterState, CompletedMove, MoveFailureRecord};
use crate::bounds::{MOVES_PER_SIDE_MAX, WHY_BYTES_MAX};
use common::sort::SortIndirect;
use proto::{ControllerError, Epoch, GroupId, GroupState, MoveCancellationState, ShardId};
use std::collections::BTreeMap;

impl ClusterState {
    pub(super) fn request_shard_move(&mut self, id: ShardId, to: GroupId) -> Result<(), ControllerError> {
        let owner = self.shard_mut(id)?.owner;
        self.require_serving_group(to)?;
        if self.moves.contains_key(&id) {
            return Err(ControllerError::ShardMoving { shard: id });
        }
        if owner == to {
            return Err(ControllerError::ShardThere { shard: id });
        }
        self.set_shard_target(id, to);
        Ok(())
    }

    pub(super) fn cancel_move(&mut self, id: ShardId) -> Result<(), ControllerError> {
        let shard = self.shard_mut(id)?;
        let (owner, due) = (shard.owner, shard.needs_move());
        if !due && !self.moves.contains_key(&id) {
            return Err(ControllerError::ShardNotMoving { shard: id });
        }
        self.require_serving_group(owner)?;
        self.set_shard_target(id, owner);
        Ok(())
    }

    pub(super) fn complete_move(
        &mut self,
        id: ShardId,
        arrival: CompletedMove,
    ) -> Result<(), ControllerError> {
        let moved = self.moves.get(&id).copied();
        let shard = self.shard_mut(id)?;
        if shard.arrived == Some(arrival) {
            return Ok(());
        }
        let CompletedMove { from, to, id: number } = arrival;
        let is_it = |moved: &ActiveShardMove| (moved.from, moved.to, moved.id) == (from, to, number);
        if !moved.as_ref().is_some_and(is_it) {
            return stale_error(format!("{id} is not moving from {from} to {to} since {number}"));
        }
        // Even if the move is being cancelled: the destination serves already, and may have taken writes.
        shard.owner = to;
        shard.arrived = Some(arrival);
        self.moves.remove(&id);
        self.setbacks.remove(&id);
        Ok(())
    }

    pub(super) fn record_move_abort(
        &mut self,
        id: ShardId,
        number: Epoch,
        why: &str,
    ) -> Result<(), ControllerError> {
        self.shard_mut(id)?;
        let Some(moved) = self.moves.get(&id).filter(|moved| moved.id == number).copied() else {
            return stale_error(format!("{id} is not moving since {number}"));
        };
        // The destination has logged the abort and can never activate this move, so the source may thaw once the map lacks it.
        self.moves.remove(&id);
        if moved.state == MoveCancellationState::Running {
            let setback =
                self.setbacks.entry(id).or_insert(MoveFailureRecord { count: 0, why: String::new() });
            setback.count = setback.count.saturating_add(1);
            setback.why = why[..why.floor_char_boundary(WHY_BYTES_MAX)].to_owned();
        }
        Ok(())
    }

    /// Runs after every change: cancels moves whose target changed, starts due moves and spreads leaders.
    pub(super) fn reconcile_moves_and_leaders(&mut self) {
        let shards = &self.shards;
        for (id, moved) in &mut self.moves {
            if shards.get(id.0 as usize).is_none_or(|shard| shard.target != moved.to) {
                moved.state = MoveCancellationState::Cancelling;
            }
        }
        self.setbacks.retain(|id, _| shards.get(id.0 as usize).is_some_and(|shard| shard.needs_move()));
        for (id, moved) in self.startable_moves() {
            let replaced = self.moves.insert(id, moved);
            // The source would take the replaced move for aborted, and thaw while its destination may serve.
            debug_assert_eq!(replaced, None, "a move of {id} ends before its next one starts");
        }
        self.choose_preferred_leaders();
    }

    /// The due moves to start now, ordered by failure count and then shard, within the global and per-group limits.
    pub(super) fn startable_moves(&self) -> Vec<(ShardId, ActiveShardMove)> {
        if self.settings.moves_paused {
            return Vec::new();
        }
        let mut sides = MoveCountsByGroup::default();
        self.moves.values().for_each(|moved| sides.increment_move_counts(moved));
        let ids = (0..self.shards.len() as u32).map(ShardId);
        let due =
            ids.zip(&self.shards).filter(|(id, shard)| shard.needs_move() && !self.moves.contains_key(id));
        let mut due: Vec<_> = due.collect();
        due.sort_indirect_by_key(|(id, _)| (self.setbacks.get(id).map_or(0, |setback| setback.count), *id));
        let mut start = Vec::new();
        for (id, shard) in due {
            let moved = ActiveShardMove {
                from: shard.owner,
                to: shard.target,
                id: self.epoch,
                state: MoveCancellationState::Running,
            };
            if self.moves.len() + start.len() >= self.settings.moves_max as usize {
                break;
            }
            if sides.has_room_for_move(&moved) {
                sides.increment_move_counts(&moved);
                start.push((id, moved));
            }
        }
        start
    }

    /// Checks what the groups conclude from a map, for the command that led here from `before`.
    pub(super) fn debug_assert_moves_follow(&self, before: &Self) {
        for ((old, new), number) in before.shards.iter().zip(&self.shards).zip(0..) {
            let id = ShardId(number);
            // A source drops its frozen shard once the map names another owner.
            let has_arrived = |moved: &ActiveShardMove| {
                new.arrived == Some(CompletedMove { from: old.owner, to: new.owner, id: moved.id })
            };
            debug_assert!(
                old.owner == new.owner
                    || before.moves.get(&id).is_some_and(has_arrived)
                    || self.attributes.given_up.contains_key(&old.owner),
                "{id} changes its owner only if its move completes or its group is given up"
            );
        }
        for (id, moved) in &self.moves {
            let owner = self.shards.get(id.0 as usize).map(|shard| shard.owner);
            debug_assert!(
                owner == Some(moved.from) && moved.from != moved.to,
                "{id} moves from its owner to another group: {moved:?}"
            );
            match before.moves.get(id).filter(|old| old.id == moved.id) {
                Some(old) => {
                    let cancelled = ActiveShardMove { state: MoveCancellationState::Cancelling, ..*old };
                    debug_assert!(
                        moved == old || *moved == cancelled,
                        "a move of {id} can only be cancelled: {old:?} became {moved:?}"
                    );
                }
                // So its id exceeds every fence, and a map of this epoch or later that lacks it shows that it has ended.
                None => {
                    debug_assert_eq!(moved.id, self.epoch, "a move of {id} has the epoch of its first map")
                }
            }
        }
    }

    /// Whether each side has at most as many moves as allowed.
    pub(super) fn move_counts_within_limits(&self) -> bool {
        let mut sides = MoveCountsByGroup::default();
        self.moves.values().for_each(|moved| sides.increment_move_counts(moved));
        sides.outgoing.values().chain(sides.incoming.values()).all(|&moves| moves <= MOVES_PER_SIDE_MAX)
    }

    /// Whether every target is a group that serves.
    pub(super) fn all_targets_serving(&self) -> bool {
        let serves =
            |id: &GroupId| self.groups.get(id).is_some_and(|group| group.state == GroupState::Serving);
        self.shards.iter().all(|shard| serves(&shard.target))
    }
}

/// The number of outgoing and incoming moves of each group.
#[derive(Debug, Default)]
struct MoveCountsByGroup {
    outgoing: BTreeMap<GroupId, u32>,
    incoming: BTreeMap<GroupId, u32>,
}

impl MoveCountsByGroup {
    fn increment_move_counts(&mut self, moved: &ActiveShardMove) {
        *self.outgoing.entry(moved.from).or_default() += 1;
        *self.incoming.entry(moved.to).or_default() += 1;
    }

    fn has_room_for_move(&self, moved: &ActiveShardMove) -> bool {
        let room = |side: &BTreeMap<GroupId, u32>, group| {
            side.get(group).is_none_or(|&moves| moves < MOVES_PER_SIDE_MAX)
        };
        room(&self.outgoing, &moved.from) && room(&self.incoming, &moved.to)
    }
}
