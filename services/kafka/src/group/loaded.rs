//! A group in its task's memory, with the requests that wait for a rebalance or for the end of their round.

use super::consumer::{ConsumerHeartbeat, HeartbeatReply};
use super::machine::{
    ClaimedMemberIdentity, JoinRequest, JoinedGeneration, MemberAssignment, ReplyTicket, SyncRequest,
};
use super::protocols::GroupMachine;
use super::store::GroupFence;
use super::topic_refresh::Subscriber;
use crate::error_code::ErrorCode;
use service_host::Caller;
use std::collections::BTreeMap;
use tokio::sync::oneshot;

type ReplyReceiver<T> = oneshot::Receiver<Result<T, ErrorCode>>;

/// Requests use `group`, `now_ms` and the methods. The other fields are the task's.
pub(super) struct LoadedGroup {
    pub group: GroupMachine,
    /// The time of this round.
    pub now_ms: u64,
    pub fence: GroupFence,
    /// The size that is paid for. A group that an earlier release has stored pays only when it grows.
    pub charged_bytes: u64,
    /// Set while the group has members and the stored fencing token is another task's.
    pub must_claim: bool,
    pub pause_count: u64,
    pub last_ticket: u64,
    pub joins: WaitingReplies<JoinedGeneration>,
    pub syncs: WaitingReplies<MemberAssignment>,
    pub heartbeats: WaitingReplies<HeartbeatReply>,
    /// Those of this round, in a group of the consumer protocol.
    pub subscribers: Vec<Subscriber>,
}

impl LoadedGroup {
    pub(super) fn join(&mut self, request: JoinRequest, caller: Caller) -> ReplyReceiver<JoinedGeneration> {
        let ticket = self.next_ticket();
        let member_id =
            if request.member_id.is_empty() { &request.unused_member_id } else { &request.member_id }.clone();
        self.group.join(ticket, request, self.now_ms);
        self.add_subscriber(&member_id, caller);
        self.joins.add(ticket)
    }

    pub(super) fn sync(&mut self, request: SyncRequest) -> ReplyReceiver<MemberAssignment> {
        let ticket = self.next_ticket();
        self.group.sync(ticket, request, self.now_ms);
        self.syncs.add(ticket)
    }

    pub(super) fn heartbeat(
        &mut self,
        claim: &ClaimedMemberIdentity,
        caller: Caller,
    ) -> Result<(), ErrorCode> {
        self.group.heartbeat(claim, self.now_ms)?;
        self.add_subscriber(&claim.member_id, caller);
        Ok(())
    }

    pub(super) fn consumer_heartbeat(
        &mut self,
        request: ConsumerHeartbeat,
        caller: Caller,
    ) -> Result<ReplyReceiver<HeartbeatReply>, ErrorCode> {
        let (ticket, member_id) = (self.next_ticket(), request.member_id.clone());
        self.group.consumer_heartbeat(ticket, request, self.now_ms)?;
        self.add_subscriber(&member_id, caller);
        Ok(self.heartbeats.add(ticket))
    }

    fn add_subscriber(&mut self, member_id: &str, caller: Caller) {
        if let Some(profile) = self.group.as_consumer().and_then(|group| group.profile(member_id)) {
            self.subscribers.push(Subscriber { caller, pattern: profile.subscription.pattern.clone() });
        }
    }

    fn next_ticket(&mut self) -> ReplyTicket {
        self.last_ticket += 1;
        ReplyTicket(self.last_ticket)
    }
}

pub(super) struct WaitingReplies<T>(BTreeMap<ReplyTicket, oneshot::Sender<Result<T, ErrorCode>>>);

impl<T> WaitingReplies<T> {
    pub(super) fn new() -> Self {
        Self(BTreeMap::new())
    }

    pub(super) fn send(&mut self, replies: Vec<(ReplyTicket, Result<T, ErrorCode>)>) {
        for (ticket, reply) in replies {
            // A member that has closed its connection stays until its session ends.
            drop(self.0.remove(&ticket).expect("each ticket gets one reply").send(reply));
        }
    }

    fn add(&mut self, ticket: ReplyTicket) -> ReplyReceiver<T> {
        let (sender, receiver) = oneshot::channel();
        self.0.insert(ticket, sender);
        receiver
    }
}
