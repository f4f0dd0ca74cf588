//! Tells a new leader where a voter's log ends.
//!
//! A follower that lacks the leader's last entry refuses its first append. Without a hint, openraft then bisects the whole
//! log, with a round trip for each probe. The refusal carries no hint on the wire, but the follower's vote has named the end
//! of its log. A hint only chooses the next probe: it acknowledges nothing.

use super::append::AppendItem;
use crate::locks::lock_mutex;
use crate::types::{LogId, VoteResponse};
use openraft::raft::{AppendError, ConflictHint};
use proto::{GroupId, NodeId};
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};

/// A node, and the address of its replica.
type Voter = (NodeId, GroupId);

/// What the votes for one replica have shown. Its clients share it.
#[derive(Clone, Default)]
pub(crate) struct VoterLogs(Arc<Mutex<LatestElection>>);

#[derive(Default)]
struct LatestElection {
    term: u64,
    last_log_ids: BTreeMap<Voter, Option<LogId>>,
}

impl VoterLogs {
    pub(super) fn record_vote(&self, voter: Voter, response: &VoteResponse) {
        let (term, mut latest) = (response.vote.leader_id().term, lock_mutex(&self.0));
        if !response.vote_granted || term < latest.term {
            return;
        }
        if term > latest.term {
            *latest = LatestElection { term, last_log_ids: BTreeMap::new() };
        }
        latest.last_log_ids.insert(voter, response.last_log_id);
    }

    /// Adds the hint to a voter's first refusal.
    pub(super) fn add_hint(&self, voter: Voter, mut reply: AppendItem) -> AppendItem {
        if let Ok(Err(AppendError::Conflict { hint, .. })) = &mut reply {
            let last = lock_mutex(&self.0).last_log_ids.remove(&voter);
            *hint = last.map(|last| ConflictHint::new(Vec::from_iter(last)));
        }
        reply
    }
}
