//! The one request with which a member joins, stays, changes its subscription, confirms an assignment and leaves.

use super::messages::{ConsumerHeartbeat, HeartbeatReply, JOIN_EPOCH, STATIC_LEAVE_EPOCH};
use super::{ConsumerGroup, OwnershipReport, PendingRequest, member_bytes};
use crate::error_code::ErrorCode;
use crate::group::machine::ReplyTicket;
use crate::group::record::{ConsumerProfile, MemberRecord, MemberStatus, PartitionSet};
use crate::group::subscription::names_bytes;
use std::collections::BTreeSet;

/// The heartbeat interval of a member that waits for its first partitions, which nobody consumes between their release and its
/// heartbeat. Others keep the long one: librdkafka closes the connection after one interval without a reply, which fails commits.
const WAITING_INTERVAL_MS: u32 = 1000;

impl ConsumerHeartbeat {
    /// Clients describe themselves when they join, after a change, and after any error.
    pub(in crate::group) fn describes_member(&self) -> bool {
        self.rebalance_timeout_ms.is_some()
            || self.rack_id.is_some()
            || self.names.is_some()
            || self.pattern.is_some()
            || self.assignor.is_some()
    }

    /// The memory that the request adds to a group that has `topics`, and has the member as `known`.
    pub(in crate::group) fn added_bytes(
        &self,
        known: Option<&ConsumerProfile>,
        topics: &BTreeSet<String>,
    ) -> usize {
        let profile = self.to_profile(known);
        member_bytes(&profile).saturating_sub(known.map_or(0, member_bytes))
            + names_bytes(profile.subscription.names.difference(topics))
    }

    fn to_profile(&self, known: Option<&ConsumerProfile>) -> ConsumerProfile {
        let mut profile = known.filter(|_| self.epoch != JOIN_EPOCH).cloned().unwrap_or_default();
        let ConsumerProfile { client, rack_id, subscription } = &mut profile;
        *client = MemberRecord {
            id: self.member_id.clone(),
            instance_id: self.instance_id.clone().or(client.instance_id.take()),
            client_id: self.client_id.clone(),
            client_host: self.client_host.clone(),
            rebalance_timeout_ms: self.rebalance_timeout_ms.unwrap_or(client.rebalance_timeout_ms),
            ..MemberRecord::default()
        };
        *rack_id = self.rack_id.clone().or(rack_id.take());
        subscription.assignor = self.assignor.or(subscription.assignor);
        subscription.pattern =
            self.pattern.clone().or(subscription.pattern.take()).filter(|text| !text.is_empty());
        if let Some(names) = &self.names {
            subscription.names.clone_from(names);
        }
        profile
    }
}

impl ConsumerGroup {
    /// Accepts a heartbeat that joins or stays. [`reconcile`](Self::reconcile) answers it.
    pub(in crate::group) fn heartbeat(
        &mut self,
        ticket: ReplyTicket,
        request: ConsumerHeartbeat,
        now_ms: u64,
    ) -> Result<(), ErrorCode> {
        self.check_sender(&request)?;
        let wants_assignment = request.epoch == JOIN_EPOCH || request.describes_member();
        if wants_assignment {
            let mut profile = request.to_profile(self.profile(&request.member_id));
            profile.client.session_timeout_ms = self.settings.consumer_session_timeout_ms;
            self.put_member(profile, now_ms)?;
        }
        let ConsumerHeartbeat { member_id, epoch, owned, .. } = request;
        self.checked_member(&member_id).renew_session(now_ms);
        let report = OwnershipReport::Heartbeat { epoch, owned, wants_assignment };
        self.pending.push(PendingRequest { ticket, member_id, report });
        Ok(())
    }

    /// Takes a heartbeat with a negative epoch.
    pub(in crate::group) fn leave_by_heartbeat(
        &mut self,
        request: &ConsumerHeartbeat,
        now_ms: u64,
    ) -> Result<(), ErrorCode> {
        let profile = &self.member(&request.member_id, request.instance_id.as_deref())?.profile;
        if request.epoch != STATIC_LEAVE_EPOCH || profile.client.instance_id.is_none() || profile.is_classic()
        {
            self.remove_member(&request.member_id);
            return Ok(());
        }
        let member = self.checked_member(&request.member_id);
        member.state.status = MemberStatus::Departed;
        member.state.revoking.clear();
        member.state.assigned = &member.state.assigned & &member.state.target;
        member.restart_timeouts(now_ms);
        self.effects.must_store = true;
        Ok(())
    }

    pub(super) fn answer_heartbeat(
        &mut self,
        member_id: &str,
        epoch: i32,
        owned: Option<&PartitionSet>,
        wants_assignment: bool,
        now_ms: u64,
    ) -> HeartbeatReply {
        let state = &mut self.checked_member(member_id).state;
        let (is_current, has_rejoined) = (epoch == state.epoch, state.status == MemberStatus::Rejoined);
        state.status = MemberStatus::Active;
        self.effects.must_store |= has_rejoined;
        // A member at an older epoch first gets the reply that it has missed.
        if is_current {
            self.advance(member_id, owned.or(has_rejoined.then_some(&PartitionSet::new())), now_ms);
        } else if epoch == JOIN_EPOCH {
            self.rejoin(member_id, now_ms);
        }
        let (state, interval_ms) =
            (&self.members[member_id].state, self.settings.consumer_heartbeat_interval_ms);
        let is_waiting = state.assigned.is_empty() && state.revoking.is_empty() && !state.target.is_empty();
        HeartbeatReply {
            epoch: state.epoch,
            interval_ms: if is_waiting { interval_ms.min(WAITING_INTERVAL_MS) } else { interval_ms },
            assignment: (wants_assignment || state.epoch != epoch).then(|| state.assigned.clone()),
        }
    }

    fn check_sender(&self, request: &ConsumerHeartbeat) -> Result<(), ErrorCode> {
        let instance_id = request.instance_id.as_deref();
        if request.epoch == JOIN_EPOCH {
            // A classic static member never says that it leaves.
            let is_in_use = self.static_member(instance_id).is_some_and(|holder| {
                holder.profile.client.id != request.member_id
                    && holder.state.status != MemberStatus::Departed
                    && !holder.profile.is_classic()
            });
            return if is_in_use { Err(ErrorCode::UnreleasedInstanceId) } else { Ok(()) };
        }
        match self.member(&request.member_id, instance_id)? {
            member if member.profile.is_classic() => Err(ErrorCode::UnknownMemberId),
            member if member.may_be_at(request.epoch) => Ok(()),
            _ => Err(ErrorCode::FencedMemberEpoch),
        }
    }
}
