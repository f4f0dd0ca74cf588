//! When a replica may speak: once enough nodes have vouched for its disk, see [`crate::amnesia::continuity`].
//!
//! These are the voters that its log names. Where all of them were replaced while its node was off, and are gone for good,
//! they never answer; so it asks the other nodes for later members, and these vouch for it as well. They know as much of
//! what this disk has told: members follow one another by agreement alone, and a node tells its present voters.

use super::membership::{View, ask_group};
use super::{Group, Standing};
use crate::codec::{put_stored_membership, take_stored_membership};
use crate::machine::Machine;
use crate::services;
use crate::types::StoredMembership;
use bytes::{Bytes, BytesMut};
use futures_util::future::join_all;
use openraft::async_runtime::WatchReceiver;
use proto::NodeId;
use std::collections::BTreeSet;
use std::sync::atomic::Ordering;
use std::time::Duration;
use tokio::time::sleep;

/// How long the voters that are known have to vouch before the others are asked for later ones, and between two rounds.
const ASK_PACE: Duration = Duration::from_secs(5);

/// How long one answer may take.
const ANSWER_TIME: Duration = Duration::from_secs(1);

impl<M: Machine + ?Sized> Group<M> {
    /// Lets the replica's peers find it as soon as that is safe. One that waits to be made a first member has more to wait
    /// for, see [`Group::bootstrap_pinned`].
    pub(super) async fn establish(&self) {
        let Ok((view, _)) = self.view().await else { return };
        let has_voters = view.membership.voter_ids().next().is_some();
        match (has_voters, self.inner.standing) {
            (true, _) => self.vouched_by_voters(view).await,
            (false, Standing::Learner) => self.inner.continuity.vouched().await,
            (false, Standing::FirstMember) => return,
        }
        self.inner.established.store(true, Ordering::Release);
    }

    async fn vouched_by_voters(&self, mut view: View) {
        loop {
            let configurations = view.membership.get_joint_config().iter();
            let voters: Vec<BTreeSet<NodeId>> =
                configurations.map(|voters| voters.iter().copied().map(NodeId).collect()).collect();
            view = tokio::select! {
                biased;
                () = self.inner.continuity.vouched_by(&voters) => return,
                later = self.later_members(&view) => later,
            };
        }
    }

    /// Asks the other nodes for members that were agreed on after those of `view`, until one knows some.
    async fn later_members(&self, view: &View) -> View {
        let (group, transport) = (self.id(), &self.inner.transport);
        loop {
            sleep(ASK_PACE).await;
            let question = ask_group(group);
            let asked = transport.nodes().into_iter().map(|node| {
                let call = transport.call(node, "", services::MEMBERS, question.clone(), ANSWER_TIME);
                async move { take_stored_membership(&mut call.await.ok()?).ok() }
            });
            let is_later = |told: &StoredMembership| {
                *told.log_id() > view.at && told.membership().voter_ids().next().is_some()
            };
            let later = join_all(asked).await.into_iter().flatten().filter(is_later);
            let Some(told) = later.max_by_key(|told| *told.log_id()) else { continue };
            let others = told.membership().nodes().filter(|(node, _)| **node != self.inner.node.0);
            others.for_each(|(node, member)| transport.locate(NodeId(*node), &member.address.peer));
            let voters: Vec<String> =
                told.membership().voter_ids().map(|id| NodeId(id).to_string()).collect();
            tracing::info!(%group, voters = %voters.join(","), "the replica's voters were replaced while it was off");
            return View { membership: told.membership().clone(), at: *told.log_id() };
        }
    }

    /// The members that a quorum has agreed on, as far as this replica knows, for one that may have missed them.
    pub(super) fn tell_members(&self) -> Bytes {
        let metrics = self.inner.raft.server_metrics();
        let mut bytes = BytesMut::new();
        put_stored_membership(&mut bytes, &metrics.borrow_watched().committed_membership_config);
        bytes.freeze()
    }
}
