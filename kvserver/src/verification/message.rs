//! The messages of a verification. Every request is idempotent. Append new variants only: their order is on the wire.

use bincode::{Decode, Encode};
use proto::{NodeId, ShardId};
use raftstore::{VerificationReport, VerificationRequest};
use std::collections::BTreeMap;

/// The peer service for a group's id and a [`VerificationCall`]; the reply is a `Result` with a [`VerificationError`].
pub(crate) const VERIFICATION_SERVICE: u8 = 67;

/// One verification of a group, or of one of its shards.
#[derive(Clone, Copy, Debug, Encode, Decode)]
pub(super) struct VerificationRun {
    pub(super) id: u64,
    pub(super) shard: Option<ShardId>,
}

#[derive(Clone, Copy, Debug, Encode, Decode)]
pub(super) enum VerificationCall {
    /// Asks the leader for the [`GroupMembers`], and to begin the run if there is one.
    Begin(Option<VerificationRun>),
    /// Asks for a [`ReplicaReport`]; see [`raftstore::ReplicaVerifier::report`].
    Report { run: VerificationRun, may_begin: bool },
    /// Has the replica that took part in the run rebuilt. The reply is empty.
    Rebuild(VerificationRun),
    /// See [`raftstore::ReplicaVerifier::confirm`]. The reply is empty.
    Confirm(VerificationRun),
}

/// A group as its confirmed leader sees it.
#[derive(Clone, Debug, Encode, Decode)]
pub(super) struct GroupMembers {
    pub(super) voters: Vec<NodeId>,
    /// The peer addresses of the voters and learners.
    pub(super) addresses: BTreeMap<NodeId, String>,
    /// Whether a log entry begins the group's verifications. Below level 5 each replica begins at its own index.
    pub(super) is_logged: bool,
}

/// See [`VerificationReport`].
#[derive(Clone, Debug, Default, Encode, Decode)]
pub(super) struct ReplicaReport {
    pub(super) hash: Option<IndexedHash>,
    pub(super) is_unconfirmed_copy: bool,
    pub(super) passed_bytes: u64,
    pub(super) total_bytes: u64,
    pub(super) repaired_files: u64,
    pub(super) damage: Option<String>,
    pub(super) interruption: Option<String>,
    pub(super) is_done: bool,
}

/// The hash of a replica's state after the entry at `index`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub(super) struct IndexedHash {
    pub(super) index: u64,
    pub(super) hash: u128,
}

#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode, thiserror::Error)]
pub(super) enum VerificationError {
    #[error("another verification is running")]
    Busy,
    #[error("{0}")]
    Unavailable(String),
    #[error("{0} runs an earlier build, which verifies nothing")]
    EarlierBuild(NodeId),
}

impl VerificationRun {
    pub(super) fn to_request(self) -> VerificationRequest {
        VerificationRequest::new(self.id, self.shard.map(|shard| shard.0))
    }
}

impl From<VerificationReport> for ReplicaReport {
    fn from(report: VerificationReport) -> Self {
        let VerificationReport {
            index,
            hash,
            is_unconfirmed_copy,
            passed_bytes,
            total_bytes,
            repaired_files,
            damage,
            interruption,
            is_done,
            ..
        } = report;
        let hash = hash.map(|hash| IndexedHash { index, hash });
        Self {
            hash,
            is_unconfirmed_copy,
            passed_bytes,
            total_bytes,
            repaired_files,
            damage,
            interruption,
            is_done,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The encodings are stable.
    #[test]
    fn golden_messages() {
        let run = VerificationRun { id: 9, shard: Some(ShardId(3)) };
        assert_eq!(proto::encode(&VerificationCall::Begin(Some(run))), [1, 0, 1, 9, 1, 3]);
        assert_eq!(proto::encode(&VerificationCall::Report { run, may_begin: true }), [1, 1, 9, 1, 3, 1]);
        assert_eq!(proto::encode(&VerificationCall::Rebuild(run)), [1, 2, 9, 1, 3]);
        assert_eq!(proto::encode(&VerificationCall::Confirm(run)), [1, 3, 9, 1, 3]);
        let (voters, addresses) = (vec![NodeId(2)], [(NodeId(2), "a".to_owned())].into());
        let members = GroupMembers { voters, addresses, is_logged: true };
        assert_eq!(proto::encode(&members), [1, 1, 2, 1, 2, 1, b'a', 1]);
        let report = ReplicaReport {
            hash: Some(IndexedHash { index: 4, hash: 5 }),
            is_unconfirmed_copy: false,
            passed_bytes: 6,
            total_bytes: 7,
            repaired_files: 8,
            damage: Some("d".into()),
            interruption: None,
            is_done: true,
        };
        assert_eq!(proto::encode(&report), [1, 1, 4, 5, 0, 6, 7, 8, 1, 1, b'd', 0, 1]);
        assert_eq!(proto::encode(&Err::<(), _>(VerificationError::Busy)), [1, 1, 0]);
    }
}
