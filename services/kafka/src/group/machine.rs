//! A classic group's membership as a pure state machine. It takes requests and the time, in milliseconds from any origin, and
//! collects [`GroupEffects`]. Its driver must store the group, if the effects say so, before it sends any reply.
//!
//! ```text
//! Empty --join--> PreparingRebalance --all joined--> CompletingRebalance --leader syncs--> Stable
//!   ^               |      ^                              |                                 |
//!   +--no members---+      +-------- a member joins, changes, leaves or expires ------------+
//! ```
//!
//! A rebalance that a join starts is not stored until it ends: if the coordinator fails, that member joins again. Session
//! deadlines are never stored, so a restored group gives each member a full session timeout.

mod join;
mod join_request;
#[cfg(test)]
mod properties;
#[cfg(test)]
pub(super) mod tests;

pub(super) use join_request::{JoinRequest, JoinedGeneration, are_protocols_bounded};

use super::record::{GROUP_BYTES_MAX, GroupState, GroupSummary, MemberRecord};
use super::settings::GroupSettings;
use super::subscription::{add_topics, names_bytes};
use crate::error_code::ErrorCode;
use common::btree::CollectBTree;
use std::collections::{BTreeMap, BTreeSet};

/// Identifies a request that waits for its reply. Each gets exactly one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct ReplyTicket(pub u64);

/// Who a request claims to come from.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct ClaimedMemberIdentity {
    pub(crate) member_id: String,
    pub(crate) instance_id: Option<String>,
    /// Negative for a client that commits offsets without being a member.
    pub(crate) generation: i32,
}

impl ClaimedMemberIdentity {
    /// Before version 3, a transactional commit does not name its consumer.
    pub(super) fn is_anonymous(&self) -> bool {
        self.generation < 0 && self.member_id.is_empty() && self.instance_id.is_none()
    }
}

/// A `SyncGroup`. Only the leader's assignments count.
pub(super) struct SyncRequest {
    pub claim: ClaimedMemberIdentity,
    pub protocol_type: Option<String>,
    pub protocol: Option<String>,
    /// By member id.
    pub assignments: BTreeMap<String, Vec<u8>>,
}

/// The reply to a `SyncGroup`.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct MemberAssignment {
    pub protocol_type: String,
    pub protocol: Option<String>,
    pub assignment: Vec<u8>,
}

/// What the driver has to do, in this order.
#[derive(Debug, Default)]
pub(super) struct GroupEffects {
    pub must_store: bool,
    pub joins: Vec<(ReplyTicket, Result<JoinedGeneration, ErrorCode>)>,
    pub syncs: Vec<(ReplyTicket, Result<MemberAssignment, ErrorCode>)>,
    /// The ids of members that timed out, for the log.
    pub evicted: Vec<String>,
}

struct Member {
    record: MemberRecord,
    /// Does not apply while the member waits for a reply, because it cannot send heartbeats then.
    session_deadline_ms: u64,
    waiting_join: Option<ReplyTicket>,
    waiting_sync: Option<ReplyTicket>,
    /// Belongs to no generation yet, and so is not stored: it may not even know its id.
    is_new: bool,
}

impl Member {
    fn new(record: MemberRecord, is_new: bool, now_ms: u64) -> Self {
        let session_deadline_ms = now_ms + u64::from(record.session_timeout_ms);
        Self { record, session_deadline_ms, waiting_join: None, waiting_sync: None, is_new }
    }

    fn renew_session(&mut self, now_ms: u64) {
        self.session_deadline_ms = now_ms + u64::from(self.record.session_timeout_ms);
    }

    fn expires_ms(&self) -> Option<u64> {
        (self.waiting_join.is_none() && self.waiting_sync.is_none()).then_some(self.session_deadline_ms)
    }

    fn refuse_waiting(&mut self, error: ErrorCode, effects: &mut GroupEffects) {
        effects.joins.extend(self.waiting_join.take().map(|ticket| (ticket, Err(error))));
        effects.syncs.extend(self.waiting_sync.take().map(|ticket| (ticket, Err(error))));
    }
}

/// A group at its coordinator.
pub(super) struct Group {
    pub settings: GroupSettings,
    summary: GroupSummary,
    members: BTreeMap<String, Member>,
    /// The ids that were handed out with `MEMBER_ID_REQUIRED`, and when each expires. A rebalance does not wait for them.
    pending_ids: BTreeMap<String, u64>,
    /// When the current phase of a rebalance stops waiting for members.
    phase_deadline_ms: u64,
    /// Set while the first rebalance of an empty group waits for more members; at most `phase_deadline_ms`.
    initial_delay_end_ms: Option<u64>,
    pub effects: GroupEffects,
}

impl Group {
    /// Continues from what [`stored_form`](Self::stored_form) returned, or from defaults for a new group.
    pub(super) fn restore(
        settings: GroupSettings,
        summary: GroupSummary,
        members: Vec<MemberRecord>,
        now_ms: u64,
    ) -> Self {
        let members =
            members.into_iter().map(|record| (record.id.clone(), Member::new(record, false, now_ms)));
        let mut group = Self {
            settings,
            summary,
            members: members.collect_map(),
            pending_ids: BTreeMap::new(),
            phase_deadline_ms: 0,
            initial_delay_end_ms: None,
            effects: GroupEffects::default(),
        };
        group.start_phase(group.summary.state, now_ms);
        group
    }

    pub(super) fn stored_form(&self) -> (GroupSummary, Vec<MemberRecord>) {
        let members = self.members.values().filter(|member| !member.is_new);
        let members: Vec<_> = members.map(|member| member.record.clone()).collect();
        let state = if members.is_empty() { GroupState::Empty } else { self.summary.state };
        (GroupSummary { state, ..self.summary.clone() }, members)
    }

    pub(super) fn take_effects(&mut self) -> GroupEffects {
        std::mem::take(&mut self.effects)
    }

    pub(super) fn summary(&self) -> &GroupSummary {
        &self.summary
    }

    pub(super) fn members(&self) -> impl Iterator<Item = &MemberRecord> {
        self.members.values().map(|member| &member.record)
    }

    /// About the memory that its members, assignments and topics take.
    pub(super) fn content_bytes(&self) -> usize {
        let members = self
            .members()
            .map(|member| member.joined_bytes() + member.assignment.len() + size_of::<Member>());
        members.sum::<usize>() + names_bytes(self.pending_ids.keys().chain(&self.summary.topics))
    }

    /// When [`expire`](Self::expire) next has work; `None` if the group holds nothing but its stored form.
    pub(super) fn next_deadline_ms(&self) -> Option<u64> {
        let phase =
            self.is_rebalancing().then_some(self.initial_delay_end_ms.unwrap_or(self.phase_deadline_ms));
        let sessions = self.members.values().filter_map(Member::expires_ms);
        sessions.chain(self.pending_ids.values().copied()).chain(phase).min()
    }

    /// Gives every member its full timeouts again, after a time in which the coordinator could not hear them.
    pub(super) fn restart_timeouts(&mut self, now_ms: u64) {
        self.members.values_mut().for_each(|member| member.renew_session(now_ms));
        self.start_phase(self.summary.state, now_ms);
    }

    /// Acts on the deadlines that have passed.
    pub(super) fn expire(&mut self, now_ms: u64) {
        self.pending_ids.retain(|_, deadline_ms| *deadline_ms > now_ms);
        self.initial_delay_end_ms.take_if(|end_ms| *end_ms <= now_ms);
        let overdue_phase = (self.phase_deadline_ms <= now_ms).then_some(self.summary.state);
        let has_timed_out = |member: &&Member| match (member.expires_ms(), overdue_phase) {
            (None, _) => false,
            (Some(_), Some(GroupState::CompletingRebalance)) => true,
            // A static member may be restarting, and keeps its place until its session ends.
            (Some(_), Some(GroupState::PreparingRebalance)) if member.record.instance_id.is_none() => true,
            (Some(deadline_ms), _) => deadline_ms <= now_ms,
        };
        let timed_out: Vec<_> =
            self.members.values().filter(has_timed_out).map(|member| member.record.id.clone()).collect();
        for member_id in timed_out {
            self.remove_member(&member_id, now_ms);
            self.effects.evicted.push(member_id);
        }
        self.try_complete_join(now_ms);
    }

    pub(super) fn sync(&mut self, ticket: ReplyTicket, request: SyncRequest, now_ms: u64) {
        if let Err(error) = self.wait_for_assignment(ticket, &request, now_ms) {
            return self.effects.syncs.push((ticket, Err(error)));
        }
        let is_leader = self.summary.leader.as_ref() == Some(&request.claim.member_id);
        if is_leader && self.summary.state == GroupState::CompletingRebalance {
            self.assign(ticket, request, now_ms);
        }
        if self.summary.state == GroupState::Stable {
            self.send_assignments(now_ms);
        }
    }

    pub(super) fn heartbeat(&mut self, claim: &ClaimedMemberIdentity, now_ms: u64) -> Result<(), ErrorCode> {
        self.current_member(claim)?.renew_session(now_ms);
        match self.summary.state {
            GroupState::PreparingRebalance => Err(ErrorCode::RebalanceInProgress),
            _ => Ok(()),
        }
    }

    /// Removes members, each named by its id, its instance id, or both. They cause one rebalance together.
    pub(super) fn leave(
        &mut self,
        leaving: &[(String, Option<String>)],
        now_ms: u64,
    ) -> Vec<Result<(), ErrorCode>> {
        let leave = |(member_id, instance_id): &(String, Option<String>)| {
            if self.pending_ids.remove(member_id).is_some() {
                return Ok(());
            }
            let by_instance = instance_id.as_deref().filter(|_| member_id.is_empty());
            let member_id =
                by_instance.and_then(|id| self.static_member_id(id)).unwrap_or(member_id).to_owned();
            self.member(&member_id, instance_id.as_deref())?;
            self.remove_member(&member_id, now_ms);
            Ok(())
        };
        let results = leaving.iter().map(leave).collect();
        self.try_complete_join(now_ms);
        results
    }

    /// Checks that the sender may commit offsets for `topics` now. Members commit while a rebalance is being prepared, as they
    /// give up their partitions. A commit from outside creates the group, so that its offsets can expire.
    pub(super) fn admit_commit(
        &mut self,
        claim: &ClaimedMemberIdentity,
        topics: BTreeSet<String>,
        is_transactional: bool,
        now_ms: u64,
    ) -> Result<(), ErrorCode> {
        if self.summary.state == GroupState::Empty && claim.generation < 0 {
            self.effects.must_store |= add_topics(&mut self.summary.topics, topics);
            return Ok(());
        }
        if is_transactional && claim.is_anonymous() {
            return Ok(());
        }
        if self.summary == GroupSummary::default() {
            return Err(ErrorCode::IllegalGeneration);
        }
        self.current_member(claim)?.renew_session(now_ms);
        match self.summary.state {
            GroupState::CompletingRebalance if !is_transactional => Err(ErrorCode::RebalanceInProgress),
            _ => Ok(()),
        }
    }

    fn is_rebalancing(&self) -> bool {
        matches!(self.summary.state, GroupState::PreparingRebalance | GroupState::CompletingRebalance)
    }

    fn static_member_id(&self, instance_id: &str) -> Option<&String> {
        self.members()
            .find(|member| member.instance_id.as_deref() == Some(instance_id))
            .map(|member| &member.id)
    }

    fn member(&mut self, member_id: &str, instance_id: Option<&str>) -> Result<&mut Member, ErrorCode> {
        let own_instance_id =
            self.members.get(member_id).and_then(|member| member.record.instance_id.as_deref());
        if let Some(instance_id) = instance_id.filter(|id| Some(*id) != own_instance_id) {
            let is_replaced = self.static_member_id(instance_id).is_some();
            return Err(if is_replaced { ErrorCode::FencedInstanceId } else { ErrorCode::UnknownMemberId });
        }
        self.members.get_mut(member_id).ok_or(ErrorCode::UnknownMemberId)
    }

    fn current_member(&mut self, claim: &ClaimedMemberIdentity) -> Result<&mut Member, ErrorCode> {
        let generation = self.summary.generation;
        let member = self.member(&claim.member_id, claim.instance_id.as_deref())?;
        if claim.generation == generation && !member.is_new {
            Ok(member)
        } else {
            Err(ErrorCode::IllegalGeneration)
        }
    }

    /// The caller then tries to complete the rebalance.
    fn remove_member(&mut self, member_id: &str, now_ms: u64) {
        let Some(mut member) = self.members.remove(member_id) else { return };
        member.refuse_waiting(ErrorCode::UnknownMemberId, &mut self.effects);
        self.effects.must_store |= !member.is_new;
        self.prepare_rebalance(now_ms);
    }

    fn start_phase(&mut self, state: GroupState, now_ms: u64) {
        let timeout_ms = self.members().map(|member| member.rebalance_timeout_ms).max().unwrap_or(0);
        self.summary.state = state;
        self.phase_deadline_ms = now_ms + u64::from(timeout_ms);
    }

    fn prepare_rebalance(&mut self, now_ms: u64) {
        if self.summary.state == GroupState::PreparingRebalance {
            return;
        }
        for member in self.members.values_mut() {
            member.record.assignment = Vec::new();
            if let Some(ticket) = member.waiting_sync.take() {
                member.renew_session(now_ms);
                self.effects.syncs.push((ticket, Err(ErrorCode::RebalanceInProgress)));
            }
        }
        self.start_phase(GroupState::PreparingRebalance, now_ms);
    }

    fn wait_for_assignment(
        &mut self,
        ticket: ReplyTicket,
        request: &SyncRequest,
        now_ms: u64,
    ) -> Result<(), ErrorCode> {
        let GroupSummary { state, protocol_type, protocol, .. } = &self.summary;
        let is_preparing = *state == GroupState::PreparingRebalance;
        let is_consistent = request.protocol_type.as_ref().is_none_or(|named| named == protocol_type)
            && (request.protocol.is_none() || request.protocol == *protocol);
        let member = self.current_member(&request.claim)?;
        if !is_consistent {
            return Err(ErrorCode::InconsistentGroupProtocol);
        }
        member.renew_session(now_ms);
        if is_preparing {
            return Err(ErrorCode::RebalanceInProgress);
        }
        let superseded = member.waiting_sync.replace(ticket);
        self.effects.syncs.extend(superseded.map(|ticket| (ticket, Err(ErrorCode::RebalanceInProgress))));
        Ok(())
    }

    /// Takes the leader's assignments. A member that the leader leaves out gets an empty one.
    fn assign(&mut self, ticket: ReplyTicket, mut request: SyncRequest, now_ms: u64) {
        for member in self.members.values_mut() {
            member.record.assignment = request.assignments.remove(&member.record.id).unwrap_or_default();
        }
        if self.fits_record() {
            self.summary.state = GroupState::Stable;
            self.effects.must_store = true;
            return;
        }
        self.prepare_rebalance(now_ms);
        // Kafka's code for a group that is too large to store. Without it, the leader would try again for ever.
        for (_, reply) in self.effects.syncs.iter_mut().filter(|(each, _)| *each == ticket) {
            *reply = Err(ErrorCode::UnknownServerError);
        }
    }

    fn fits_record(&self) -> bool {
        self.members().map(|member| member.joined_bytes() + member.assignment.len()).sum::<usize>()
            <= GROUP_BYTES_MAX
    }

    fn send_assignments(&mut self, now_ms: u64) {
        for member in self.members.values_mut() {
            let Some(ticket) = member.waiting_sync.take() else { continue };
            member.renew_session(now_ms);
            let assignment = MemberAssignment {
                protocol_type: self.summary.protocol_type.clone(),
                protocol: self.summary.protocol.clone(),
                assignment: member.record.assignment.clone(),
            };
            self.effects.syncs.push((ticket, Ok(assignment)));
        }
    }
}
