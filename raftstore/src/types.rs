//! The types that openraft is instantiated with, and the only names of it that the rest of the crate uses.

use crate::runtime::RaftRuntime;
use bytes::Bytes;
use openraft::raft::responder::Responder;
use openraft::vote::RaftLeaderId;
use openraft::{OptionalSend, RaftTypeConfig};
use proto::{GroupId, Incarnation};
use std::fmt;
use std::sync::Arc;
use tokio::time::Instant;

/// A member's network addresses.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct RaftMemberAddresses {
    /// `host:port` of the node-to-node transport.
    pub peer: String,
    /// `host:port` of the HTTP front end.
    pub http: String,
}

impl fmt::Display for RaftMemberAddresses {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.peer, self.http)
    }
}

/// A node as a member of a group: its addresses, and which of its disks holds the replica.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Member {
    /// Its addresses.
    pub address: RaftMemberAddresses,
    /// Its disk's incarnation; see [`crate::Host::incarnation`].
    pub incarnation: Incarnation,
}

/// Identifies a group's replica on a node; never equal to the id of one whose votes and entries were lost.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct ReplicaIncarnationId {
    /// The disk that holds it.
    pub(crate) incarnation: Incarnation,
    /// How many replicas of the group that disk has dropped before.
    pub(crate) generation: u64,
}

/// The bits of a generation above this one hold the replica's lineage; see [`crate::Host::begin_lineage`].
pub(crate) const LINEAGE_SHIFT: u32 = 32;

impl ReplicaIncarnationId {
    pub(crate) fn has_lineage_of(self, other: Self) -> bool {
        self.generation >> LINEAGE_SHIFT == other.generation >> LINEAGE_SHIFT
    }

    /// The address of frames of `group` for exactly this replica. Two replicas of one group on one disk never share one; any
    /// other two do with a probability of one in 2^64.
    pub(crate) fn frame_group_address(self, group: GroupId) -> GroupId {
        let Incarnation(disk) = self.incarnation;
        let words = [(disk >> 64) as u64, disk as u64, group.0, self.generation];
        GroupId(words.into_iter().fold(0, |hash, word| splitmix64(hash ^ word)))
    }
}

impl fmt::Display for ReplicaIncarnationId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{}", self.incarnation, self.generation)
    }
}

/// SplitMix64's finalizer: different words stay different.
fn splitmix64(word: u64) -> u64 {
    let word = word.wrapping_add(0x9e37_79b9_7f4a_7c15);
    let word = (word ^ (word >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    let word = (word ^ (word >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    word ^ (word >> 31)
}

/// A member's entry in a membership, which is stored in the log.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct MembershipNodeRecord {
    pub(crate) address: RaftMemberAddresses,
    pub(crate) replica: ReplicaIncarnationId,
}

impl fmt::Display for MembershipNodeRecord {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}@{}", self.replica, self.address)
    }
}

/// openraft's node type; shared, because openraft clones it often.
pub(crate) type Node = Arc<MembershipNodeRecord>;

/// An entry's data: replicated time and the commands that were gathered into it, encoded once by the proposer
/// (see [`crate::consensus::commands`]) and never again on the way to disk, wire and machine.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct LogEntryPayload(pub(crate) Bytes);

impl fmt::Display for LogEntryPayload {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}B", self.0.len())
    }
}

/// The replies to one entry's commands.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct EntryReplies {
    /// In the commands' order.
    pub(crate) answers: Vec<Bytes>,
    /// When the entry was committed and the machine began applying it; `None` if no proposer waits for the replies.
    pub(crate) committed: Option<Instant>,
}

/// The one instantiation of openraft in this crate.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct TypeConfig;

impl RaftTypeConfig for TypeConfig {
    type D = LogEntryPayload;
    type R = EntryReplies;
    type NodeId = u64;
    type Node = Node;
    type Term = u64;
    // Standard Raft: one leader a term, so that a log id is a term and an index and nothing else.
    type LeaderId = openraft::impls::leader_id_std::LeaderId<u64, u64>;
    type Vote = openraft::impls::Vote<Self::LeaderId>;
    type Membership = Membership;
    type MembershipEdit = openraft::ChangeMembers<u64, Node>;
    type Payload = Payload;
    type Entry = openraft::impls::Entry<<Self::LeaderId as RaftLeaderId>::Committed, Self::Payload>;
    type AsyncRuntime = RaftRuntime;
    type Responder<T>
        = ProposalCallback<T>
    where
        T: OptionalSend + 'static;
    type Batch<T>
        = openraft::impls::InlineBatch<T>
    where
        T: OptionalSend + 'static;
    type ErrorSource = openraft::impls::BoxedErrorSource;
}

/// openraft calls this with a proposal's outcome, on the task that applied it, so no channel or task stands between a
/// machine's replies and their waiters. Dropped uncalled when the group stops.
pub(crate) struct ProposalCallback<T>(Box<dyn FnOnce(T) + Send>);

impl<T> ProposalCallback<T> {
    pub(crate) fn new(call: impl FnOnce(T) + Send + 'static) -> Self {
        Self(Box::new(call))
    }
}

impl<T: OptionalSend + 'static> Responder<TypeConfig, T> for ProposalCallback<T> {
    fn on_complete(self, result: T) {
        (self.0)(result);
    }
}

pub(crate) type MetricsReceiver =
    openraft::type_config::alias::WatchReceiverOf<TypeConfig, openraft::RaftMetrics<TypeConfig>>;
pub(crate) type ServerMetricsReceiver = openraft::type_config::alias::WatchReceiverOf<
    TypeConfig,
    openraft::metrics::RaftServerMetrics<TypeConfig>,
>;
pub(crate) type LogId = openraft::type_config::alias::LogIdOf<TypeConfig>;
pub(crate) type Vote = openraft::type_config::alias::VoteOf<TypeConfig>;
pub(crate) type CommittedLeaderId = openraft::type_config::alias::CommittedLeaderIdOf<TypeConfig>;
pub(crate) type Entry = openraft::type_config::alias::EntryOf<TypeConfig>;
pub(crate) type Payload = openraft::EntryPayload<LogEntryPayload, Membership>;
pub(crate) type Membership = openraft::Membership<u64, Node>;
pub(crate) type StoredMembership = openraft::type_config::alias::StoredMembershipOf<TypeConfig>;
pub(crate) type SnapshotMeta = openraft::type_config::alias::SnapshotMetaOf<TypeConfig>;
pub(crate) type AppendEntriesRequest = openraft::raft::AppendEntriesRequest<TypeConfig>;
pub(crate) type StreamAppendResult = openraft::raft::AppendResult<TypeConfig>;
pub(crate) type VoteRequest = openraft::raft::VoteRequest<TypeConfig>;
pub(crate) type VoteResponse = openraft::raft::VoteResponse<TypeConfig>;
pub(crate) type SnapshotResponse = openraft::raft::SnapshotResponse<TypeConfig>;
pub(crate) type TransferLeaderRequest = openraft::raft::TransferLeaderRequest<TypeConfig>;
pub(crate) type TransferLeaderResponse = openraft::raft::TransferLeaderResponse<TypeConfig>;

#[cfg(test)]
mod tests {
    use super::*;
    use common::btree::CollectBTree;

    /// A replica's mailbox is its own, and the same on every node of whatever build.
    #[test]
    fn mailboxes_do_not_drift() {
        let of = |disk, group, generation| {
            ReplicaIncarnationId { incarnation: Incarnation(disk), generation }
                .frame_group_address(GroupId(group))
                .0
        };
        assert_eq!(of(1 << 64 | 2, 3, 4), 0xd55c_cd4a_eb3c_cafb);
        let boxes = [of(1, 1, 0), of(1 << 64, 1, 0), of(1, 2, 0), of(1, 1, 1), of(2, 1, 0), of(1, 1, 2)];
        let distinct: std::collections::BTreeSet<u64> = boxes.into_iter().collect_set();
        assert_eq!(distinct.len(), boxes.len());
    }
}
