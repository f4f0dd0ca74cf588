//! A group's membership, how it changes, and why no replica can ever act as one that was lost.
//!
//! A member is a *replica*, not a node: a disk (its [incarnation](crate::Host::incarnation)) plus the number of replicas of
//! the group that this disk has dropped before. The membership, which is stored in the log, names the replica of each
//! member, and three rules follow:
//!
//! - **Messages to a member are addressed to that replica.** A node that lost its disk or dropped its replica has no replica
//!   with that id: a leader or candidate that still counts the lost one as a voter gets no reply, as if it had crashed for
//!   good. So only a replica that remembers all its earlier replies ever sends one.
//! - **A replica campaigns only once a membership has named it.** Until then the memberships in the log that it is catching
//!   up with may name a predecessor with the same node id, whose vote is not its own.
//! - **A node is added only if none of its replicas is a member.** Between a lost voter and its successor on the same node
//!   there is a committed membership without either, so no quorum ever counts one for the other.
//!
//! The leader makes changes one at a time: a learner is added, catches up, and is promoted. A change takes one entry if all old
//! and new majorities overlap, and else a joint configuration. If a leader leaves one behind, this module makes the next leader complete it.

use super::leader_log::LeaderChangeLogger;
use super::leadership::most_up_to_date;
use super::status::RaftRole;
use super::{AnyGroup, Group};
use crate::codec::{DecodeError, decode_replica_id, encode_replica_id, expect_end, take_u64};
use crate::consensus::role::watch_role;
use crate::error::{MemberError, ReadError};
use crate::mutation::{Mutation, is_on};
use crate::services;
use crate::types::{
    LogId, Member, Membership, MembershipNodeRecord, Node, RaftMemberAddresses, ReplicaIncarnationId,
    TypeConfig, Vote,
};
use bytes::{Bytes, BytesMut};
use common::btree::CollectBTree;
use common::task::join_all;
use openraft::async_runtime::WatchReceiver;
use openraft::errors::{ChangeMembershipError, ClientWriteError, RaftError};
use openraft::raft::Precondition;
use openraft::{ChangeMembers, ServerState};
use proto::{GroupId, NodeId};
use raftstore_machine::Machine;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::OwnedMutexGuard;
use tokio::time::{Instant, timeout_at};

/// How many entries a learner may lag behind the leader's log and still be promoted.
const ENTRIES_BEHIND_MAX: u64 = 64;

/// The pause before a leader retries leaving a joint configuration.
const JOINT_RETRY_INTERVAL: Duration = Duration::from_millis(100);

/// How long a quorum may take to confirm the membership.
const CONFIRMATION_TIMEOUT: Duration = Duration::from_secs(2);

type MembershipChange = ChangeMembers<u64, Node>;
type ChangeError = RaftError<TypeConfig, ClientWriteError<TypeConfig>>;

/// A replica's view of the membership; on a leader that begins a change it is committed.
pub(super) struct MembershipView {
    pub(super) membership: Membership,
    pub(super) at: Option<LogId>,
}

impl MembershipView {
    fn voters(&self) -> BTreeSet<NodeId> {
        self.membership.voter_ids().map(NodeId).collect_set()
    }

    fn member(&self, node: NodeId) -> Option<&Node> {
        self.membership.get_node(&node.0)
    }
}

impl<M: Machine + ?Sized> Group<M> {
    /// Adds a node as a learner, which starts catching up at once. The node must have opened its replica
    /// ([`crate::Host::open_learner`]) on the disk that `member` names. Succeeds if it is already a voter or learner.
    ///
    /// # Errors
    /// [`MemberError`]; [`MemberError::Former`] if the node is a member through a replica that it has lost.
    pub async fn add_learner(
        &self,
        node: NodeId,
        member: &Member,
        deadline: Duration,
    ) -> Result<(), MemberError> {
        let until = Instant::now() + deadline;
        let change = self.begin_membership_change(until).await?;
        let replica = self.fetch_replica_id(node, member, until).await?;
        let descriptor = Arc::new(MembershipNodeRecord { address: member.address.clone(), replica });
        match change.view.member(node) {
            Some(known) if *known == descriptor => Ok(()),
            Some(known) if known.replica == replica => {
                Err(self.change_rejected_error("it is a member at another address"))
            }
            Some(_) => Err(MemberError::Former { group: self.id(), node }),
            None => {
                self.commit_membership_change(
                    change,
                    MembershipChange::AddNodes([(node.0, descriptor)].into()),
                    until,
                )
                .await
            }
        }
    }

    /// Promotes a learner to voter, waiting up to `deadline` for it to catch up. Succeeds if it is already a voter.
    ///
    /// # Errors
    /// [`MemberError`].
    pub async fn promote(&self, node: NodeId, deadline: Duration) -> Result<(), MemberError> {
        self.alter_voters(deadline, |voters| voters.extend([node])).await
    }

    /// Removes a voter or learner. Succeeds if the node is not a member. A leader asked to remove itself transfers
    /// leadership instead and replies that it is not the leader: retry on its successor.
    ///
    /// # Errors
    /// [`MemberError`].
    pub async fn remove(&self, node: NodeId, deadline: Duration) -> Result<(), MemberError> {
        let until = Instant::now() + deadline;
        let change = self.begin_membership_change(until).await?;
        let mut voters = change.view.voters();
        if voters.remove(&node) {
            return self.commit_voter_change(change, &voters, until).await;
        }
        match change.view.member(node) {
            Some(_) => {
                self.commit_membership_change(change, MembershipChange::RemoveNodes([node.0].into()), until)
                    .await
            }
            None => Ok(()),
        }
    }

    /// Makes exactly `voters` the group's voters, in one change; former voters not among them are removed.
    /// All of `voters` must be members that have caught up.
    ///
    /// # Errors
    /// [`MemberError`]; as for [`remove`](Self::remove) if the leader is not among them.
    pub async fn change_voters(
        &self,
        voters: &BTreeSet<NodeId>,
        deadline: Duration,
    ) -> Result<(), MemberError> {
        self.alter_voters(deadline, |present| present.clone_from(voters)).await
    }

    /// The members, as just confirmed by a quorum; `None` if this replica is not the leader or is changing them: a change in
    /// progress may have fetched a node's replica id, and adds that replica next.
    pub async fn confirmed_members(&self) -> Option<BTreeSet<NodeId>> {
        let unchanged = self.begin_membership_change(Instant::now() + CONFIRMATION_TIMEOUT).await.ok()?;
        Some(unchanged.view.membership.nodes().map(|(node, _)| NodeId(*node)).collect_set())
    }

    /// Which of these members are lost: their nodes name other replicas than those that the group relies on.
    /// A node that does not reply by `deadline` is not reported: it may return with its replica.
    pub async fn query_lost_members(&self, nodes: &BTreeSet<NodeId>, deadline: Duration) -> BTreeSet<NodeId> {
        let Ok((view, _)) = self.membership_and_is_settled().await else { return BTreeSet::new() };
        let view = &view;
        let requests = nodes.iter().map(|&node| async move {
            let known = view.member(node)?;
            let (peer, question) = (&known.address.peer, encode_group_request(self.id()));
            let answer = self
                .inner
                .transport
                .call_peer_service(node, peer, services::REPLICA, question, deadline)
                .await;
            let present = decode_replica_reply(answer.ok()?).ok()?;
            // For a different disk, the controller's map decides whether it has replaced this one. An earlier generation
            // is a damaged replica that was repaired after it had named its successor.
            let is_other = present.incarnation == known.replica.incarnation
                && present.generation != known.replica.generation;
            (is_other && !is_on(Mutation::CountOnDroppedReplicas)).then_some(node)
        });
        join_all(requests).await.into_iter().flatten().collect_set()
    }

    /// Changes a member's address: here at once, because the change may need that very member, and on the other replicas
    /// once it is committed. Succeeds if the address is unchanged.
    ///
    /// # Errors
    /// [`MemberError`].
    pub async fn set_address(
        &self,
        node: NodeId,
        address: &RaftMemberAddresses,
        deadline: Duration,
    ) -> Result<(), MemberError> {
        let until = Instant::now() + deadline;
        self.inner.transport.set_peer_address(node, &address.peer);
        let change = self.begin_membership_change(until).await?;
        let known =
            change.view.member(node).ok_or_else(|| self.change_rejected_error("it is not a member"))?;
        if known.address == *address {
            return Ok(());
        }
        let moved = Arc::new(MembershipNodeRecord { address: address.clone(), replica: known.replica });
        self.commit_membership_change(change, MembershipChange::SetNodes([(node.0, moved)].into()), until)
            .await
    }

    async fn alter_voters(
        &self,
        deadline: Duration,
        alter: impl Fn(&mut BTreeSet<NodeId>),
    ) -> Result<(), MemberError> {
        let until = Instant::now() + deadline;
        loop {
            let change = self.begin_membership_change(until).await?;
            let present = change.view.voters();
            let mut voters = present.clone();
            alter(&mut voters);
            if voters == present {
                return Ok(());
            }
            let added = voters.difference(&present);
            if let Some(stranger) = added.clone().find(|&&node| change.view.member(node).is_none()) {
                return Err(self.change_rejected_error(&format!("{stranger} is not a member")));
            }
            let named_at = change.view.at;
            let Some(&behind) = added.clone().find(|&&node| !self.has_caught_up(node, named_at)) else {
                return self.commit_voter_change(change, &voters, until).await;
            };
            // Other callers may change the membership meanwhile, so check it again afterwards.
            drop(change);
            self.wait_until_caught_up(behind, named_at, until).await?;
        }
    }

    async fn commit_voter_change(
        &self,
        change: MembershipChangeGuard,
        voters: &BTreeSet<NodeId>,
        until: Instant,
    ) -> Result<(), MemberError> {
        let group = self.id();
        if voters.is_empty() {
            return Err(MemberError::NoVoter(group));
        }
        let present = change.view.voters();
        let responsive = voters.iter().filter(|&&voter| self.is_responsive(voter)).count();
        if responsive * 2 <= voters.len() {
            return Err(MemberError::NoQuorum(group));
        }
        // If no remaining voter could lead at once, openraft steps down by itself once the change is committed.
        let successors = voters.intersection(&present).filter(|&&voter| self.is_responsive(voter));
        if !voters.contains(&self.inner.node)
            && let Some(to) = most_up_to_date(&self.status(), successors)
        {
            drop(change);
            self.hand_over(Some(to), until.saturating_duration_since(Instant::now())).await?;
            let leader = self.wait_for_leader(until.saturating_duration_since(Instant::now())).await.ok();
            return Err(MemberError::NotLeader { group, leader });
        }
        let voters = voters.iter().map(|voter| voter.0).collect_set();
        self.commit_membership_change(change, MembershipChange::ReplaceAllVoters(voters), until).await
    }

    /// Whether a member is responsive and holds nearly all of the log, including the entry that added it.
    fn has_caught_up(&self, node: NodeId, named_at: Option<LogId>) -> bool {
        let near = {
            let data = self.inner.raft.data_metrics();
            let data = data.borrow_watched();
            let matched =
                data.replication.as_ref().and_then(|matched| matched.get(&node.0).copied().flatten());
            let last = data.last_log.map_or(0, |id| id.index());
            matched >= named_at && matched.is_some_and(|id| id.index() + ENTRIES_BEHIND_MAX >= last)
        };
        near && self.is_responsive(node)
    }

    async fn wait_until_caught_up(
        &self,
        node: NodeId,
        named_at: Option<LogId>,
        until: Instant,
    ) -> Result<(), MemberError> {
        let group = self.id();
        let mut data = self.inner.raft.data_metrics();
        while !self.has_caught_up(node, named_at) {
            match timeout_at(until, data.changed()).await {
                Err(_) => return Err(MemberError::NotCaughtUp { group, node }),
                Ok(Err(_)) => return Err(self.change_rejected_error("it has stopped")),
                Ok(Ok(())) if self.status().role == RaftRole::Leader => {}
                Ok(Ok(())) => return Err(MemberError::NotLeader { group, leader: self.leader() }),
            }
        }
        Ok(())
    }

    /// Fetches the id of a node's replica of the group, and checks that it is on the expected disk.
    async fn fetch_replica_id(
        &self,
        node: NodeId,
        member: &Member,
        until: Instant,
    ) -> Result<ReplicaIncarnationId, MemberError> {
        let (group, incarnation) = (self.id(), member.incarnation);
        let not_ready = |why: String| MemberError::NotReady { group, node, why };
        let replica = if node == self.inner.node {
            self.inner.replica
        } else {
            let left = until.saturating_duration_since(Instant::now());
            let peer = &member.address.peer;
            let call = self.inner.transport.call_peer_service(
                node,
                peer,
                services::REPLICA,
                encode_group_request(group),
                left,
            );
            let answer = call.await.map_err(|error| not_ready(error.to_string()))?;
            decode_replica_reply(answer).map_err(|error| not_ready(error.to_string()))?
        };
        if replica.incarnation != incarnation {
            return Err(not_ready(format!("its disk is {}, not {incarnation}", replica.incarnation)));
        }
        if !replica.has_lineage_of(self.inner.replica) {
            return Err(not_ready("its replica belongs to another lineage of the group".to_owned()));
        }
        Ok(replica)
    }

    fn change_rejected_error(&self, why: &str) -> MemberError {
        MemberError::Refused { group: self.id(), why: why.to_owned() }
    }

    /// Begins a change, ensuring that no other caller changes the membership from here, this replica leads, and its
    /// membership is committed.
    async fn begin_membership_change(&self, until: Instant) -> Result<MembershipChangeGuard, MemberError> {
        let group = self.id();
        let guard = self.inner.changes.clone().try_lock_owned();
        let guard = guard.map_err(|_| MemberError::UnderWay(group))?;
        // A newly elected leader holds changes that it does not yet know to be committed; it has applied them by the time it
        // can serve reads.
        match timeout_at(until, self.confirm_and_renew_lease()).await {
            Ok(Ok(())) => {}
            Ok(Err(ReadError::NotLeader { leader, .. })) => {
                return Err(MemberError::NotLeader { group, leader });
            }
            Ok(Err(ReadError::Stopped(_))) => return Err(self.change_rejected_error("it has stopped")),
            Ok(Err(ReadError::NoQuorum(_) | ReadError::Overloaded(_))) | Err(_) => {
                return Err(MemberError::NoQuorum(group));
            }
        }
        let (view, settled) = self.membership_and_is_settled().await?;
        if !settled {
            return Err(MemberError::UnderWay(group));
        }
        // A removed leader stays in office briefly to inform the others, and makes no more changes.
        if !view.voters().contains(&self.inner.node) {
            return Err(MemberError::NotLeader { group, leader: None });
        }
        Ok(MembershipChangeGuard { guard, view })
    }

    /// The membership, and whether it is committed and not joint.
    pub(super) async fn membership_and_is_settled(&self) -> Result<(MembershipView, bool), MemberError> {
        let view = self.inner.raft.with_raft_state(|state| {
            let (effective, committed) =
                (state.membership_state.effective(), state.membership_state.committed());
            let membership = effective.membership().clone();
            let settled = effective == committed && membership.get_joint_config().len() == 1;
            (MembershipView { membership, at: *effective.log_id() }, settled)
        });
        view.await.map_err(|fatal| self.change_rejected_error(&fatal.to_string()))
    }

    /// Starts a change and waits for it until the deadline; the change continues after that.
    async fn commit_membership_change(
        &self,
        change: MembershipChangeGuard,
        members: MembershipChange,
        until: Instant,
    ) -> Result<(), MemberError> {
        let group = self.clone();
        let made = common::task::spawn(async move { group.execute_membership_change(change, members).await });
        let unknown = |why: String| MemberError::Unknown { group: self.id(), why };
        match timeout_at(until, made).await {
            Ok(Ok(made)) => made,
            Ok(Err(lost)) => Err(unknown(lost.to_string())),
            Err(_) => Err(unknown("no answer in time".to_owned())),
        }
    }

    async fn execute_membership_change(
        &self,
        MembershipChangeGuard { guard, view }: MembershipChangeGuard,
        members: MembershipChange,
    ) -> Result<(), MemberError> {
        let unchanged = Precondition::LastMembershipLogId { last_membership_log_id: view.at };
        self.inner.quiescence.leader.wake_for_write().await;
        let Err(error) = self.inner.raft.change_membership_if(members, false, [unchanged]).await else {
            return Ok(());
        };
        // The first of the two steps may have happened before the second was rejected.
        let begun = self.membership_and_is_settled().await.map_or(true, |(now, _)| now.at != view.at);
        drop(guard);
        let group = self.id();
        Err(match error {
            error if begun => MemberError::Unknown { group, why: error.to_string() },
            RaftError::APIError(error) => self.to_member_error(error),
            RaftError::Fatal(fatal) => MemberError::Unknown { group, why: fatal.to_string() },
        })
    }

    /// Converts an error for a change that openraft never started.
    fn to_member_error(&self, error: ClientWriteError<TypeConfig>) -> MemberError {
        let group = self.id();
        match error {
            ClientWriteError::ForwardToLeader(forward) => MemberError::NotLeader {
                group,
                leader: crate::consensus::proposer::leader_from_rejection(&forward),
            },
            ClientWriteError::LogEntryDiscarded(_) => {
                MemberError::Unknown { group, why: "leadership was lost".to_owned() }
            }
            ClientWriteError::PreconditionFailed(_)
            | ClientWriteError::ChangeMembershipError(
                ChangeMembershipError::InProgress(_) | ChangeMembershipError::UncommittedLeaderLog(_),
            ) => MemberError::UnderWay(group),
            ClientWriteError::ChangeMembershipError(error) => self.change_rejected_error(&error.to_string()),
        }
    }

    /// Leaves a committed joint configuration; returns whether that is done.
    async fn leave_joint_consensus(&self) -> bool {
        // The change that holds the lock leaves the joint configuration itself.
        let Ok(_guard) = self.inner.changes.clone().try_lock_owned() else { return false };
        let Ok((view, _)) = self.membership_and_is_settled().await else { return true };
        if view.membership.get_joint_config().len() == 1 {
            return true;
        }
        let unchanged = Precondition::LastMembershipLogId { last_membership_log_id: view.at };
        let nothing_more = MembershipChange::AddVoterIds(BTreeSet::new());
        let ended: Result<_, ChangeError> =
            self.inner.raft.change_membership_if(nothing_more, false, [unchanged]).await;
        if let Err(error) = &ended {
            tracing::debug!(group = %self.id(), %error, "joint configuration has not ended yet");
        }
        ended.is_ok()
    }
}

/// Permission to make one membership change.
struct MembershipChangeGuard {
    /// Keeps others from changing the members through this replica.
    guard: OwnedMutexGuard<()>,
    view: MembershipView,
}

/// Activates a replica once peers have confirmed its disk, and lets it campaign once a membership names it; leaves joint
/// configurations while it leads, and logs new leaders. Ends with the group.
///
/// `stored_vote` is the vote on disk at the start. The metrics lack it until openraft's task has first run.
pub(crate) async fn supervise_replica(group: AnyGroup, stored_vote: Option<Vote>) {
    let mut metrics = watch_role(&group.inner.raft);
    let mut leader_log = LeaderChangeLogger::new(group.inner.node, group.id(), stored_vote);
    tokio::select! {
        () = group.establish_once_confirmed() => {}
        _ = group.wait_until_stopped() => return,
    }
    let node = group.inner.node.0;
    let mut named = false;
    loop {
        let abandoned = {
            let metrics = metrics.borrow_and_update();
            leader_log.log_if_new_leader(metrics.vote);
            let membership = metrics.membership_config.membership();
            let own = membership.get_node(&node).is_some_and(|own| own.replica == group.inner.replica);
            if own && !named {
                named = true;
                group.inner.may_campaign.send_replace(true);
            }
            metrics.state == ServerState::Leader
                && membership.get_joint_config().len() > 1
                && metrics.membership_config == metrics.committed_membership_config
        };
        let changed = if abandoned && !group.leave_joint_consensus().await {
            // Whatever happens, check again whether this replica must still leave it.
            tokio::time::timeout(JOINT_RETRY_INTERVAL, metrics.changed()).await.unwrap_or(Ok(()))
        } else {
            metrics.changed().await
        };
        if changed.is_err() {
            return;
        }
    }
}

pub(crate) fn encode_group_request(group: GroupId) -> Bytes {
    Bytes::copy_from_slice(&group.0.to_le_bytes())
}

/// Decodes the group that a request asks about.
pub(crate) fn decode_group_request(mut question: Bytes) -> Result<GroupId, DecodeError> {
    let group = GroupId(take_u64(&mut question, "question")?);
    expect_end(&question, "question", group)
}

pub(crate) fn encode_replica_reply(replica: ReplicaIncarnationId) -> Bytes {
    let mut bytes = BytesMut::with_capacity(24);
    encode_replica_id(&mut bytes, replica);
    bytes.freeze()
}

fn decode_replica_reply(mut answer: Bytes) -> Result<ReplicaIncarnationId, DecodeError> {
    let replica = decode_replica_id(&mut answer)?;
    expect_end(&answer, "replica id", replica)
}

#[cfg(test)]
mod tests {
    use super::*;
    use proto::Incarnation;

    /// A replica id round-trips over the wire, and trailing bytes are rejected.
    #[test]
    fn replica_ids_round_trip() {
        let replica = ReplicaIncarnationId { incarnation: Incarnation(5 << 120 | 7), generation: 2 };
        let encoded = encode_replica_reply(replica);
        assert_eq!(encoded[..], [7, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 5, 2, 0, 0, 0, 0, 0, 0, 0]);
        assert_eq!(decode_replica_reply(encoded.clone()), Ok(replica));
        assert!(decode_replica_reply(encoded.slice(1..)).is_err());
        assert!(decode_replica_reply([&encoded[..], &[0]].concat().into()).is_err());
        assert_eq!(decode_group_request(encode_group_request(GroupId(258))), Ok(GroupId(258)));
        assert!(decode_group_request(Bytes::from_static(b"\0\0\0\0\0\0\0\0\0")).is_err());
    }
}
