//! Members of the classic protocol in a group of the consumer protocol, so that a rolling restart can change the protocol.
//!
//! Such a member is never the leader, and its epoch is its generation. `REBALANCE_IN_PROGRESS` makes it join when it has a step
//! to take. Its `JoinGroup` reports the partitions that it still holds, and its `SyncGroup` fetches the assignment.

use super::{Consumer, ConsumerGroup, OwnershipReport, PendingRequest};
use crate::error_code::ErrorCode;
use crate::group::machine::{
    ClaimedMemberIdentity, Group, JoinRequest, JoinedGeneration, MemberAssignment, ReplyTicket, SyncRequest,
    are_protocols_bounded,
};
use crate::group::record::{
    AssignmentState, ConsumerGroupRecord, ConsumerProfile, GroupState, GroupSummary, MemberProtocol,
    MemberRecord, MemberStatus, PartitionId, PartitionSet, Subscription, indexes_by_topic,
};
use crate::group::subscription::{
    CONSUMER, NamedPartitions, encode_assignment, encode_subscription, parse_subscription,
};
use common::btree::CollectBTree;
use std::collections::BTreeMap;

/// The client-side assignors that the coordinator can replace. Others, such as that of Kafka Streams, exchange data of their own.
const STOCK_ASSIGNORS: [&str; 5] =
    ["range", "roundrobin", "sticky", "cooperative-sticky", "RoundRobinAssigner"];

impl ConsumerGroup {
    /// The group that continues `classic`. It assigns nothing until each member has reported its partitions or timed out.
    pub(in crate::group) fn from_classic(classic: &Group, now_ms: u64) -> Result<Self, ErrorCode> {
        let summary = classic.summary();
        let is_stock = summary.protocol_type == CONSUMER
            && summary.protocol.as_deref().is_some_and(|name| STOCK_ASSIGNORS.contains(&name));
        match summary.state {
            GroupState::Empty => {}
            GroupState::Stable if is_stock => {}
            GroupState::Stable => return Err(ErrorCode::GroupIdNotFound),
            // The client tries again, and the rebalance ends meanwhile.
            _ => return Err(ErrorCode::CoordinatorLoadInProgress),
        }
        let state = AssignmentState {
            status: MemberStatus::Migrating,
            epoch: summary.generation,
            heartbeat_epoch_min: summary.generation,
            commit_epoch_min: summary.generation,
            ..AssignmentState::default()
        };
        let members = classic.members().map(|member| Some((parse_member(member.clone())?.0, state.clone())));
        let members = members.collect::<Option<_>>().ok_or(ErrorCode::GroupIdNotFound)?;
        let summary = GroupSummary { protocol_type: CONSUMER.to_owned(), leader: None, ..summary.clone() };
        let record = ConsumerGroupRecord { members, ..ConsumerGroupRecord::default() };
        Ok(Self { is_target_stale: true, ..Self::restore(classic.settings, summary, record, now_ms) })
    }

    /// The classic group that continues this one, once all members are classic and share a generation. It starts with a rebalance.
    pub(in crate::group) fn to_classic(&self, now_ms: u64) -> Option<Group> {
        let is_ready =
            |member: &Consumer| member.profile.is_classic() && member.state.epoch == self.summary.generation;
        if self.is_target_stale || !self.pending.is_empty() || !self.members.values().all(is_ready) {
            return None;
        }
        let state = if self.members.is_empty() { GroupState::Empty } else { GroupState::PreparingRebalance };
        let summary = GroupSummary { state, protocol: None, ..self.summary.clone() };
        let members = self.members().map(|(profile, _)| profile.client.clone()).collect();
        Some(Group::restore(self.settings, summary, members, now_ms))
    }

    /// All members as `DescribeGroups` shows them, for tools that know only the classic protocol.
    pub(in crate::group) fn classic_view(&self) -> Vec<MemberRecord> {
        let names = self.topics.names_by_id();
        let members = self.members().map(|(profile, state)| MemberRecord {
            protocols: vec![MemberProtocol {
                name: self.summary.protocol.clone().unwrap_or_default(),
                metadata: encode_subscription(&profile.subscription.names),
            }],
            assignment: classic_assignment(&state.assigned, &names),
            ..profile.client.clone()
        });
        members.collect()
    }

    /// Accepts a `JoinGroup`. [`reconcile`](Self::reconcile) answers it.
    pub(in crate::group) fn classic_join(
        &mut self,
        ticket: ReplyTicket,
        request: JoinRequest,
        now_ms: u64,
    ) -> Result<(), ErrorCode> {
        let (has_id, learns_id_first) = (!request.member_id.is_empty(), request.learns_id_first);
        let is_consumer = request.protocol_type == CONSUMER && are_protocols_bounded(&request.protocols);
        let client = request.into_record(&self.settings)?;
        if !is_consumer || self.shared_protocol(&client).is_none() {
            return Err(ErrorCode::InconsistentGroupProtocol);
        }
        let (profile, owned) = parse_member(client).ok_or(ErrorCode::InconsistentGroupProtocol)?;
        let (member_id, instance_id) = (profile.client.id.clone(), profile.client.instance_id.as_deref());
        if !has_id && learns_id_first && instance_id.is_none() {
            return Err(ErrorCode::MemberIdRequired);
        }
        // Any id will do for a new member, but an evicted one must learn that it has lost its partitions.
        if has_id && (instance_id.is_some() || !owned.is_empty()) {
            self.member(&member_id, instance_id)?;
        }
        self.put_member(profile, now_ms)?;
        self.pending.push(PendingRequest {
            ticket,
            member_id,
            report: OwnershipReport::ClassicJoin { owned },
        });
        Ok(())
    }

    pub(in crate::group) fn classic_sync(
        &mut self,
        request: &SyncRequest,
        now_ms: u64,
    ) -> Result<MemberAssignment, ErrorCode> {
        self.renew_classic_session(&request.claim, now_ms)?;
        let Consumer { profile, state, .. } = &self.members[&request.claim.member_id];
        if request.protocol_type.as_ref().is_some_and(|named| named != CONSUMER)
            || request.protocol.as_ref().is_some_and(|named| profile.client.metadata(named).is_none())
        {
            return Err(ErrorCode::InconsistentGroupProtocol);
        }
        if state.status == MemberStatus::Migrating || state.epoch != request.claim.generation {
            return Err(ErrorCode::RebalanceInProgress);
        }
        let assignment = classic_assignment(&state.assigned, &self.topics.names_by_id());
        Ok(MemberAssignment {
            protocol_type: CONSUMER.to_owned(),
            protocol: request.protocol.clone(),
            assignment,
        })
    }

    pub(in crate::group) fn classic_heartbeat(
        &mut self,
        claim: &ClaimedMemberIdentity,
        now_ms: u64,
    ) -> Result<(), ErrorCode> {
        self.renew_classic_session(claim, now_ms)?;
        let member @ Consumer { state, .. } = &self.members[&claim.member_id];
        let must_join = state.status == MemberStatus::Migrating
            || state.epoch != claim.generation
            || !state.revoking.is_empty()
            || !state.assigned.is_subset(&state.target)
            || !self.available_partitions(member).is_empty()
            || self.delays_downgrade(member);
        let member = self.checked_member(&claim.member_id);
        if must_join {
            member.start_rebalance_timeout(now_ms);
            return Err(ErrorCode::RebalanceInProgress);
        }
        member.rebalance_deadline_ms = None;
        Ok(())
    }

    /// Records what a member has kept from its classic generation, and lets the assignor start from that.
    pub(super) fn adopt_partitions(&mut self, member_id: &str, owned: &NamedPartitions) {
        let is_migrating =
            self.members.get(member_id).is_some_and(|member| member.state.status == MemberStatus::Migrating);
        if !is_migrating || !(self.has_current_topics || owned.is_empty()) {
            return;
        }
        let mut owned = self.partition_ids(owned);
        owned.retain(|partition| !self.members().any(|(_, other)| other.holds(partition)));
        for member in self.members.values_mut() {
            member.state.target.retain(|partition| !owned.contains(partition));
        }
        let state = &mut self.checked_member(member_id).state;
        (state.status, state.target, state.assigned) = (MemberStatus::Active, owned.clone(), owned);
        self.is_target_stale = true;
        // What it has not kept is released.
        self.checked_member(member_id).state.commit_epoch_min = self.raise_epoch(member_id);
    }

    pub(super) fn answer_join(
        &mut self,
        member_id: String,
        owned: &NamedPartitions,
        now_ms: u64,
    ) -> Result<JoinedGeneration, ErrorCode> {
        if self.members[&member_id].state.status == MemberStatus::Migrating {
            return Err(ErrorCode::CoordinatorLoadInProgress);
        }
        self.advance(&member_id, Some(&self.partition_ids(owned)), now_ms);
        if self.delays_downgrade(&self.members[&member_id]) {
            self.raise_epoch(&member_id);
        }
        let member = self.checked_member(&member_id);
        member.rebalance_deadline_ms.take_if(|_| member.state.revoking.is_empty());
        let Consumer { profile, state, .. } = &self.members[&member_id];
        Ok(JoinedGeneration {
            generation: state.epoch,
            protocol_type: CONSUMER.to_owned(),
            protocol: self.shared_protocol(&profile.client).ok_or(ErrorCode::InconsistentGroupProtocol)?,
            leader: String::new(),
            member_id,
            members: Vec::new(),
        })
    }

    fn renew_classic_session(&mut self, claim: &ClaimedMemberIdentity, now_ms: u64) -> Result<(), ErrorCode> {
        let member = self.member(&claim.member_id, claim.instance_id.as_deref())?;
        if !member.profile.is_classic() {
            return Err(ErrorCode::UnknownMemberId);
        }
        if !member.may_be_at(claim.generation) {
            return Err(ErrorCode::IllegalGeneration);
        }
        self.checked_member(&claim.member_id).renew_session(now_ms);
        Ok(())
    }

    /// A classic group has one generation, and would refuse the last commits of a member with another.
    fn delays_downgrade(&self, member: &Consumer) -> bool {
        member.state.epoch != self.summary.generation
            && self.members().all(|(profile, _)| profile.is_classic())
    }

    /// The client's favourite among the stock assignors that all classic members support. The group needs one to become classic.
    fn shared_protocol(&self, client: &MemberRecord) -> Option<String> {
        let is_same = |other: &MemberRecord| {
            other.id == client.id || (other.instance_id.is_some() && other.instance_id == client.instance_id)
        };
        let others = || self.members().filter(|(other, _)| other.is_classic() && !is_same(&other.client));
        let is_shared = |name: &str| others().all(|(other, _)| other.client.metadata(name).is_some());
        let mut names = client.protocols.iter().map(|protocol| protocol.name.as_str());
        names.find(|name| STOCK_ASSIGNORS.contains(name) && is_shared(name)).map(str::to_owned)
    }

    fn partition_ids(&self, named: &NamedPartitions) -> PartitionSet {
        let mut partitions = PartitionSet::new();
        for (name, indexes) in named {
            let Some(topic) = self.topics.by_name.get(name) else { continue };
            let indexes =
                indexes.iter().map(|index| index.cast_unsigned()).filter(|index| *index < topic.partitions);
            partitions.extend(indexes.map(|index| PartitionId { index, topic_id: topic.id }));
        }
        partitions
    }
}

/// A classic member's profile, and the partitions that it held when it joined.
fn parse_member(client: MemberRecord) -> Option<(ConsumerProfile, NamedPartitions)> {
    let (names, owned) = parse_subscription(&client.protocols.first()?.metadata)?;
    let subscription = Subscription { names: names.into_iter().collect_set(), ..Subscription::default() };
    let client = MemberRecord { assignment: Vec::new(), ..client };
    Some((ConsumerProfile { client, rack_id: None, subscription }, owned))
}

fn classic_assignment(partitions: &PartitionSet, names: &BTreeMap<u64, &str>) -> Vec<u8> {
    let topics = indexes_by_topic(partitions).into_iter();
    encode_assignment(
        topics.filter_map(|(id, indexes)| Some(((*names.get(&id)?).to_owned(), indexes))).collect(),
    )
}
