//! The steps that lead a member to its target. It first releases what it must, and then gets what no other member holds.
//!
//! Each step has an epoch of its own, and only a heartbeat at that epoch starts the next. So a member sees every step even if
//! replies are lost, and a delayed heartbeat cannot confirm a revocation that its sender had not heard of. A member whose
//! partitions stay keeps its epoch, so a rebalance neither writes for it nor fails its commits.

use super::{Consumer, ConsumerGroup};
use crate::group::record::{MemberStatus, PartitionSet};

impl ConsumerGroup {
    /// Takes the member's next step, if there is one. `owned` is what the member has just reported.
    pub(super) fn advance(&mut self, member_id: &str, owned: Option<&PartitionSet>, now_ms: u64) {
        let available = self.available_partitions(&self.members[member_id]);
        let Consumer { profile, state, .. } = self.checked_member(member_id);
        let is_released =
            |partitions: &PartitionSet| owned.is_some_and(|owned| owned.is_disjoint(partitions));
        let mut has_released = !state.revoking.is_empty();
        if has_released && !is_released(&state.revoking) {
            return;
        }
        state.revoking = &state.assigned - &state.target;
        let (is_new, known_epoch) = (state.epoch == 0, state.epoch);
        if !is_new && !has_released && state.revoking.is_empty() && available.is_empty() {
            return;
        }
        state.assigned = &state.assigned & &state.target;
        // A classic member takes up no partition while it joins. Any other may be about to, and must confirm.
        if profile.is_classic() && !state.revoking.is_empty() && is_released(&state.revoking) {
            state.revoking.clear();
            has_released = true;
        }
        if state.revoking.is_empty() {
            state.assigned.extend(available);
        }
        let epoch = self.raise_epoch(member_id);
        let member = self.checked_member(member_id);
        member.state.heartbeat_epoch_min = if is_new { epoch } else { known_epoch };
        if is_new || has_released {
            member.state.commit_epoch_min = epoch;
        }
        member.restart_timeouts(now_ms);
    }

    /// For a known member that joins. It has dropped its partitions and will not confirm a revocation, unless the request is a
    /// delayed copy and it still has them. The epoch of its next heartbeat tells which.
    pub(super) fn rejoin(&mut self, member_id: &str, now_ms: u64) {
        let member = self.checked_member(member_id);
        let state = &mut member.state;
        state.revoking.extend(&state.assigned - &state.target);
        if !state.revoking.is_empty() {
            state.assigned = &state.assigned & &state.target;
            state.status = MemberStatus::Rejoined;
            member.start_rebalance_timeout(now_ms);
            self.raise_epoch(member_id);
        }
    }

    pub(super) fn raise_epoch(&mut self, member_id: &str) -> i32 {
        let epoch = self.summary.generation.max(self.members[member_id].state.epoch + 1);
        self.checked_member(member_id).state.epoch = epoch;
        self.summary.generation = epoch;
        self.effects.must_store = true;
        epoch
    }

    /// The partitions that the member lacks and no other may hold.
    pub(super) fn available_partitions(&self, member: &Consumer) -> PartitionSet {
        let mut missing = &member.state.target - &member.state.assigned;
        for (_, other) in self.members().filter(|(other, _)| other.client.id != member.profile.client.id) {
            if missing.is_empty() || other.status == MemberStatus::Migrating {
                return PartitionSet::new();
            }
            for held in other.assigned.iter().chain(&other.revoking) {
                missing.remove(held);
            }
        }
        missing
    }
}
