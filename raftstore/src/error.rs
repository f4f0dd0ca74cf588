//! This crate's errors, split by what the caller does next.

use crate::disk::DiskError;
use proto::{GroupId, NodeId};
use std::io;

/// Why a proposal was not answered.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ProposeError {
    /// Not this node's to do: ask the leader. The proposal had no effect and will have none.
    #[error("not the leader of {group}, leader is {}", leader_name(*leader))]
    NotLeader {
        /// The group.
        group: GroupId,
        /// Who leads it, where known.
        leader: Option<NodeId>,
    },
    /// The proposer's queue is full. The proposal had no effect and will have none.
    #[error("proposals of {0} queue up to their limit")]
    Overloaded(GroupId),
    /// The command is larger than an entry may be. It had no effect and will have none.
    #[error("command of {bytes} bytes exceeds the limit of {bytes_max}")]
    TooLarge {
        /// The command's length.
        bytes: usize,
        /// The longest that is taken.
        bytes_max: usize,
    },
    /// This node, or most of the group's, takes no new data. It had no effect and will have none.
    #[error("{group} takes no new data: {why}")]
    NoRoom {
        /// The group.
        group: GroupId,
        /// What there is too little of, and where.
        why: String,
    },
    /// Leadership changed, or the node stopped, while the proposal was in the log: it may have taken effect, or
    /// may still.
    #[error("outcome of the proposal to {group} is unknown: {why}")]
    Unknown {
        /// The group.
        group: GroupId,
        /// What happened.
        why: &'static str,
    },
}

/// Why a read could not be confirmed; reads have no effect, so all may be sent again.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ReadError {
    /// Ask the leader.
    #[error("not the leader of {group}, leader is {}", leader_name(*leader))]
    NotLeader {
        /// The group.
        group: GroupId,
        /// Who leads it, where known.
        leader: Option<NodeId>,
    },
    /// A quorum did not confirm the leader in time.
    #[error("leadership of {0} was not confirmed by a quorum in time")]
    NoQuorum(GroupId),
    /// Too many reads wait already.
    #[error("reads of {0} queue up to their limit")]
    Overloaded(GroupId),
    /// The group stopped.
    #[error("{0} has stopped")]
    Stopped(GroupId),
}

/// Why a change of members or of the leader was not made. All but [`Unknown`](Self::Unknown) promise that it had no
/// effect and will have none.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum MemberError {
    /// Ask the leader.
    #[error("not the leader of {group}, leader is {}", leader_name(*leader))]
    NotLeader {
        /// The group.
        group: GroupId,
        /// Who leads it, where known.
        leader: Option<NodeId>,
    },
    /// Another change of members is under way: ask again once it has ended.
    #[error("members of {0} are changing already")]
    UnderWay(GroupId),
    /// A majority of the voters, of now or of after the change, was not heard from: the change could not end, and
    /// nothing could be written meanwhile.
    #[error("no majority of the voters of {0} was heard from")]
    NoQuorum(GroupId),
    /// The node does not answer, or has no replica of the group: ask again once it has.
    #[error("{node} is not ready for {group}: {why}")]
    NotReady {
        /// The group.
        group: GroupId,
        /// The node that should become a member.
        node: NodeId,
        /// The reason.
        why: String,
    },
    /// The learner is too far behind to be given a vote: ask again later.
    #[error("{node} has not caught up with {group}")]
    NotCaughtUp {
        /// The group.
        group: GroupId,
        /// The learner.
        node: NodeId,
    },
    /// The node is a member with a replica that is gone for good: it must be removed before it can be added.
    #[error("{node} is a member of {group} with a replica that is gone: remove it first")]
    Former {
        /// The group.
        group: GroupId,
        /// The node.
        node: NodeId,
    },
    /// The group would be left without a voter.
    #[error("{0} would be left without a voter")]
    NoVoter(GroupId),
    /// The change makes no sense.
    #[error("members of {group} cannot change so: {why}")]
    Refused {
        /// The group.
        group: GroupId,
        /// The reason.
        why: String,
    },
    /// The time ran out, the group stopped, or leadership was lost half-way: the change may have been made, or may
    /// still be; it is never left half. Asking the leader for it again is no error.
    #[error("outcome of the change to {group} is unknown: {why}")]
    Unknown {
        /// The group.
        group: GroupId,
        /// What happened.
        why: String,
    },
}

fn leader_name(leader: Option<NodeId>) -> String {
    leader.map_or_else(|| "unknown".to_owned(), |leader| leader.to_string())
}

/// Why a node or one of its groups cannot start or go on. The node stops.
#[derive(Clone, Debug, thiserror::Error)]
pub enum Fatal {
    /// The configuration contradicts itself.
    #[error("configuration: {0}")]
    Config(String),
    /// The disk, or what stands on it.
    #[error("storage: {0}")]
    Storage(String),
    /// The disk is full: a write failed for want of room. What was acknowledged is there, and the node can be started
    /// again, which has it go on from the room that it had set aside.
    #[error("storage: {0}")]
    Full(String),
    /// This node's disk is new, yet the cluster has met this node before: the votes that it gave and the
    /// entries that it acknowledged are lost with the old disk, and voting anew could lose what the cluster
    /// has acknowledged.
    #[error(
        "data directory of {node} is new, but {by} has known {node} by an older one: bring that one back"
    )]
    Amnesia {
        /// This node.
        node: NodeId,
        /// The member that remembers.
        by: NodeId,
    },
    /// The data directory was put back from an older copy, and this node found out after it had taken part in its
    /// groups. When it starts again it keeps silent.
    #[error("{why}")]
    Outdated {
        /// This node.
        node: NodeId,
        /// Who knew it how much further on.
        why: String,
    },
    /// The network address cannot be listened on.
    #[error("{why}")]
    Listen {
        /// The address.
        address: String,
        /// The network's reason, which names the address.
        why: String,
    },
    /// The group's own machinery stopped.
    #[error("{group} stopped: {why}")]
    Group {
        /// The group.
        group: GroupId,
        /// The reason.
        why: String,
    },
}

/// Phrases of the storage errors that every start on the same directory meets again. [`Fatal`] keeps only their text.
const PERMANENT_STORAGE_ERRORS: [&str; 5] = [
    "data directory belongs to",
    "has format version",
    " is damaged",
    "records are lost",
    "table is missing",
];

impl Fatal {
    /// Whether a restart with the same configuration and data directory fails in the same way.
    pub fn is_permanent(&self) -> bool {
        match self {
            Self::Config(_) | Self::Amnesia { .. } => true,
            Self::Storage(why) | Self::Group { why, .. } => {
                PERMANENT_STORAGE_ERRORS.iter().any(|phrase| why.contains(phrase))
            }
            Self::Full(_) | Self::Outdated { .. } | Self::Listen { .. } => false,
        }
    }
}

impl From<DiskError> for Fatal {
    fn from(error: DiskError) -> Self {
        if error.is_full() { Self::Full(error.to_string()) } else { Self::Storage(error.to_string()) }
    }
}

impl From<StorageError> for Fatal {
    fn from(error: StorageError) -> Self {
        if error.is_full() { Self::Full(error.to_string()) } else { Self::Storage(error.to_string()) }
    }
}

/// Why the storage cannot start, or has stopped. Once it has, every waiting and every later call gets the first
/// such error; nothing is retried on the same files.
#[derive(Clone, Debug, thiserror::Error)]
pub enum StorageError {
    /// The disk failed, is in use, or is damaged below the log.
    #[error(transparent)]
    Disk(#[from] DiskError),
    /// The data directory belongs to another node or cluster.
    #[error("data directory belongs to {found}, not to {wanted}; each node has one of its own (--data)")]
    Foreign {
        /// Whose it is.
        found: String,
        /// Whose it should be.
        wanted: String,
    },
    /// The data directory was written by a newer build.
    #[error("data directory has format version {found}, this build reads up to {known}")]
    Version {
        /// The version found.
        found: u8,
        /// The newest version known.
        known: u8,
    },
    /// The log is not what was written, at a place that was durable.
    #[error("log is damaged in {place}: {why}")]
    Damaged {
        /// The segment and the record, or the group.
        place: String,
        /// What is wrong there.
        why: String,
    },
    /// The log ends before its mark: records that were acknowledged are lost.
    #[error("log ends at record {last}, but record {mark} was durable; acknowledged records are lost: {why}")]
    Lost {
        /// The last record found.
        last: u64,
        /// The last record known to have been durable.
        mark: u64,
        /// What is known about the loss.
        why: String,
    },
    /// A snapshot is not what was written.
    #[error("snapshot {snapshot} is damaged: {why}")]
    Snapshot {
        /// Its name.
        snapshot: String,
        /// What is wrong with it.
        why: String,
    },
    /// A snapshot was not written, or no further, for it would have taken the room that the log needs to go on.
    #[error("disk has no room for a snapshot: {0}")]
    NoRoom(String),
    /// The caller broke the contract; nothing was written.
    #[error("refused: {0}")]
    Refused(String),
    /// The storage was closed.
    #[error("storage is closed")]
    Closed,
}

impl StorageError {
    /// Whether there was no room on the disk.
    pub fn is_full(&self) -> bool {
        match self {
            Self::Disk(error) => error.is_full(),
            Self::NoRoom(_) => true,
            _ => false,
        }
    }
}

impl From<StorageError> for io::Error {
    fn from(error: StorageError) -> Self {
        Self::other(error)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A foreign, newer or damaged data directory is a permanent failure; one that is in use, full or failing is not.
    #[test]
    fn permanent_failures() {
        let text = String::new;
        let io = |kind: io::ErrorKind| DiskError::io("write")(kind.into()).into();
        let errors: [(StorageError, bool); 10] = [
            (StorageError::Foreign { found: text(), wanted: text() }, true),
            (StorageError::Version { found: 9, known: 1 }, true),
            (StorageError::Damaged { place: text(), why: text() }, true),
            (StorageError::Lost { last: 1, mark: 2, why: text() }, true),
            (StorageError::Snapshot { snapshot: text(), why: text() }, true),
            (DiskError::damaged("cell", "checksum").into(), true),
            (DiskError::Missing(text()).into(), true),
            (DiskError::InUse(text()).into(), false),
            (io(io::ErrorKind::StorageFull), false),
            (io(io::ErrorKind::TimedOut), false),
        ];
        for (error, is_permanent) in errors {
            assert_eq!(Fatal::from(error.clone()).is_permanent(), is_permanent, "{error}");
        }
    }
}
