//! A group in either protocol, and its changes between them. The first member of the consumer protocol converts a classic
//! group. The group becomes classic again when only classic members are left. Offsets, epoch and access rules carry over.

use super::consumer::{ConsumerGroup, ConsumerHeartbeat, JOIN_EPOCH};
use super::machine::{ClaimedMemberIdentity, Group, GroupEffects, JoinRequest, ReplyTicket, SyncRequest};
use super::record::{GroupRecord, GroupState, GroupSummary, MemberRecord};
use super::settings::GroupSettings;
use crate::error_code::ErrorCode;
use std::collections::BTreeSet;

/// The state machine of a group's current protocol. The methods are those of [`Group`].
pub(super) enum GroupMachine {
    Classic(Group),
    Consumer(ConsumerGroup),
}

impl GroupMachine {
    pub(super) fn restore(settings: GroupSettings, record: GroupRecord, now_ms: u64) -> Self {
        match record.consumer {
            Some(consumer) => {
                Self::Consumer(ConsumerGroup::restore(settings, record.summary, consumer, now_ms))
            }
            None => Self::Classic(Group::restore(settings, record.summary, record.members, now_ms)),
        }
    }

    /// The driver adds the group's id, the fencing token and the time.
    pub(super) fn stored_form(&self) -> GroupRecord {
        let ((summary, members), consumer) = match self {
            Self::Classic(group) => (group.stored_form(), None),
            Self::Consumer(group) => ((group.summary().clone(), Vec::new()), Some(group.stored_form())),
        };
        GroupRecord { summary, members, consumer, ..GroupRecord::default() }
    }

    pub(super) fn as_consumer(&self) -> Option<&ConsumerGroup> {
        match self {
            Self::Classic(_) => None,
            Self::Consumer(group) => Some(group),
        }
    }

    pub(super) fn take_effects(&mut self) -> GroupEffects {
        match self {
            Self::Classic(group) => group.take_effects(),
            Self::Consumer(group) => std::mem::take(&mut group.effects),
        }
    }

    pub(super) fn summary(&self) -> &GroupSummary {
        match self {
            Self::Classic(group) => group.summary(),
            Self::Consumer(group) => group.summary(),
        }
    }

    pub(super) fn members(&self) -> Box<dyn Iterator<Item = &MemberRecord> + '_> {
        match self {
            Self::Classic(group) => Box::new(group.members()),
            Self::Consumer(group) => Box::new(group.members().map(|(profile, _)| &profile.client)),
        }
    }

    pub(super) fn content_bytes(&self) -> usize {
        match self {
            Self::Classic(group) => group.content_bytes(),
            Self::Consumer(group) => group.content_bytes(group.topics()),
        }
    }

    pub(super) fn next_deadline_ms(&self) -> Option<u64> {
        match self {
            Self::Classic(group) => group.next_deadline_ms(),
            Self::Consumer(group) => group.next_deadline_ms(),
        }
    }

    pub(super) fn restart_timeouts(&mut self, now_ms: u64) {
        match self {
            Self::Classic(group) => group.restart_timeouts(now_ms),
            Self::Consumer(group) => group.restart_timeouts(now_ms),
        }
    }

    pub(super) fn expire(&mut self, now_ms: u64) {
        match self {
            Self::Classic(group) => group.expire(now_ms),
            Self::Consumer(group) => group.expire(now_ms),
        }
    }

    /// As [`ConsumerGroup::heartbeat`]. A join that is refused here leaves a classic group as it is.
    pub(super) fn consumer_heartbeat(
        &mut self,
        ticket: ReplyTicket,
        request: ConsumerHeartbeat,
        now_ms: u64,
    ) -> Result<(), ErrorCode> {
        match self {
            Self::Consumer(group) => group.heartbeat(ticket, request, now_ms),
            Self::Classic(_) if request.epoch != JOIN_EPOCH => Err(ErrorCode::UnknownMemberId),
            Self::Classic(classic) => {
                let mut group = ConsumerGroup::from_classic(classic, now_ms)?;
                group.heartbeat(ticket, request, now_ms)?;
                group.effects = GroupEffects { must_store: true, ..classic.take_effects() };
                *self = Self::Consumer(group);
                Ok(())
            }
        }
    }

    pub(super) fn leave_by_heartbeat(
        &mut self,
        request: &ConsumerHeartbeat,
        now_ms: u64,
    ) -> Result<(), ErrorCode> {
        match self {
            Self::Classic(_) => Err(ErrorCode::UnknownMemberId),
            Self::Consumer(group) => group.leave_by_heartbeat(request, now_ms),
        }
    }

    pub(super) fn join(&mut self, ticket: ReplyTicket, request: JoinRequest, now_ms: u64) {
        self.try_downgrade(now_ms);
        match self {
            Self::Classic(group) => group.join(ticket, request, now_ms),
            Self::Consumer(group) => {
                if let Err(error) = group.classic_join(ticket, request, now_ms) {
                    group.effects.joins.push((ticket, Err(error)));
                }
            }
        }
    }

    pub(super) fn sync(&mut self, ticket: ReplyTicket, request: SyncRequest, now_ms: u64) {
        match self {
            Self::Classic(group) => group.sync(ticket, request, now_ms),
            Self::Consumer(group) => {
                let reply = group.classic_sync(&request, now_ms);
                group.effects.syncs.push((ticket, reply));
            }
        }
    }

    pub(super) fn heartbeat(&mut self, claim: &ClaimedMemberIdentity, now_ms: u64) -> Result<(), ErrorCode> {
        if self.summary().state != GroupState::Empty && claim.generation == self.summary().generation {
            self.try_downgrade(now_ms);
        }
        match self {
            Self::Classic(group) => group.heartbeat(claim, now_ms),
            Self::Consumer(group) => group.classic_heartbeat(claim, now_ms),
        }
    }

    pub(super) fn leave(
        &mut self,
        leaving: &[(String, Option<String>)],
        now_ms: u64,
    ) -> Vec<Result<(), ErrorCode>> {
        match self {
            Self::Classic(group) => group.leave(leaving, now_ms),
            Self::Consumer(group) => {
                leaving.iter().map(|(id, instance_id)| group.leave(id, instance_id.as_deref())).collect()
            }
        }
    }

    pub(super) fn admit_commit(
        &mut self,
        claim: &ClaimedMemberIdentity,
        topics: BTreeSet<String>,
        is_transactional: bool,
        now_ms: u64,
    ) -> Result<(), ErrorCode> {
        match self {
            Self::Classic(group) => group.admit_commit(claim, topics, is_transactional, now_ms),
            Self::Consumer(group) => group.admit_commit(claim, topics, is_transactional),
        }
    }

    fn try_downgrade(&mut self, now_ms: u64) {
        if let Some(mut classic) = self.as_consumer().and_then(|group| group.to_classic(now_ms)) {
            classic.effects = GroupEffects { must_store: true, ..self.take_effects() };
            *self = Self::Classic(classic);
        }
    }
}
