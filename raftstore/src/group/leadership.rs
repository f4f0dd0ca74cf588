//! Leadership transfer.
//!
//! Nothing aborts a transfer: the leader accepts no more commands and sends no more heartbeats until another is
//! elected, whether or not the target got the request. So leadership is offered only to a responsive voter. If that voter
//! dies at that very moment, the others hold a normal election, and writes pause until then. The caller learns which node
//! leads afterwards.

use super::Group;
use super::status::{GroupStatus, RaftRole};
use crate::consensus::step_down::step_down;
use crate::error::MemberError;
use openraft::Instant as _;
use openraft::async_runtime::WatchReceiver;
use proto::NodeId;
use raftstore_machine::Machine;
use std::time::Duration;

/// The follower with the highest match index among `followers`.
pub(super) fn most_up_to_date<'a>(
    status: &GroupStatus,
    followers: impl Iterator<Item = &'a NodeId>,
) -> Option<NodeId> {
    followers.max_by_key(|follower| status.matched.get(follower).copied().flatten()).copied()
}

impl<M: Machine + ?Sized> Group<M> {
    /// Transfers leadership to `to`, or to the most up-to-date responsive voter; returns once that leads. Does nothing if
    /// this replica is not the leader, or is itself the target.
    ///
    /// # Errors
    /// [`MemberError`] if no voter could take over, none is known to have done so within `deadline`, or a voter other than
    /// `to` did.
    pub async fn hand_over(&self, to: Option<NodeId>, deadline: Duration) -> Result<(), MemberError> {
        if self.status().role != RaftRole::Leader || to == Some(self.inner.node) {
            return Ok(());
        }
        // The successor may have just started, and would resume from the last command's time.
        let timed = tokio::time::timeout(deadline / 2, self.propose_time(Duration::ZERO)).await;
        if !matches!(timed, Ok(Ok(()))) {
            tracing::debug!(group = %self.inner.id, ?timed, "handing leadership over without logging the current time");
        }
        let status = self.status();
        if status.role != RaftRole::Leader {
            return Ok(());
        }
        let refuse = |why: &str| MemberError::Refused { group: self.inner.id, why: why.to_owned() };
        let successors = status.voters.iter().filter(|voter| status.heard.contains(voter));
        let chosen = to.or(most_up_to_date(&status, successors));
        let chosen = chosen.ok_or_else(|| refuse("no other voter is reachable"))?;
        if !status.voters.contains(&chosen) {
            return Err(refuse("leadership goes to voters only"));
        }
        if !status.heard.contains(&chosen) {
            return Err(refuse(&format!("{chosen} is not reachable")));
        }
        let stopped = |error: String| MemberError::Unknown { group: self.inner.id, why: error };
        let (node, group) = (self.inner.node, self.inner.id);
        tracing::info!(%node, %group, term = status.term, to = %chosen, "transferring leadership");
        self.inner.quiescence.leader.wake();
        let result = self.inner.raft.trigger().transfer_leader(chosen.0).await;
        result.map_err(|fatal| stopped(fatal.to_string()))?;
        let successor = tokio::time::timeout(deadline, self.wait_for_next_leader()).await;
        match successor.map_err(|_| refuse("no voter took leadership in time"))? {
            None => Err(stopped("it has stopped".to_owned())),
            Some(leader) if to.is_some_and(|to| to != leader) => {
                Err(refuse(&format!("{chosen} did not take leadership, {leader} leads")))
            }
            Some(_) => Ok(()),
        }
    }

    /// Stops leading `term` at once, for a leader that cannot serve its followers and may never hear from its successor. Offers
    /// leadership to `to`, or else to the most up-to-date voter. Does nothing if this replica does not lead that term.
    pub async fn step_down(&self, term: u64, to: Option<NodeId>) {
        self.inner.quiescence.leader.wake();
        step_down(&self.inner.raft, term, to, Some((&*self.inner.transport, self.inner.id))).await;
    }

    /// Waits until another replica is known to lead; `None` if this one stops first.
    async fn wait_for_next_leader(&self) -> Option<NodeId> {
        let mut metrics = self.inner.raft.server_metrics();
        loop {
            let leader = metrics.borrow_and_update().current_leader.map(NodeId);
            if leader.is_some_and(|leader| leader != self.inner.node) {
                return leader;
            }
            metrics.changed().await.ok()?;
        }
    }

    /// Whether a member replied to this leader within the maximum election timeout and what a slow link adds to it.
    pub(crate) fn is_responsive(&self, node: NodeId) -> bool {
        let timeout = self.inner.election_timeout_max + self.inner.transport.round_trips().allowance(node);
        let quiescent_silence = self.inner.quiescence.leader.silence_of(node, self.term_and_leader().0);
        let data = self.inner.raft.data_metrics();
        let data = data.borrow_watched();
        let last_ack = data.heartbeat.as_ref().and_then(|last_ack| last_ack.get(&node.0).cloned().flatten());
        let mut silences = last_ack.map(|at| at.elapsed()).into_iter().chain(quiescent_silence);
        node == self.inner.node || silences.any(|silence| silence < timeout)
    }
}
