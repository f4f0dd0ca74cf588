//! The messages between a move's destination and its source, on the request lane.

use bincode::{Decode, Encode};
use kvserver_machine::CopyResumePoint;
use proto::{Epoch, GroupId, NodeId, ShardCopyId, ShardId, ShardLifecycleResult};
use std::fmt;

/// The number of this service on the request lane.
pub(crate) const MOVE_SERVICE: u8 = 18;

/// The most chunks in flight: while some are committed, the next are fetched. With few CPUs, a larger window only delays
/// other work.
pub(super) const WINDOW_CHUNKS: u64 = 4;

/// The approximate chunk size, which locks each node's machine for less than a millisecond.
pub(super) const CHUNK_BYTES: u32 = 128 << 10;

/// A request to the source's leader.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub(super) enum MoveSourceRequest {
    /// Export a shard, and begin a copy of it.
    Begin {
        /// The source.
        group: GroupId,
        /// The shard.
        shard: ShardId,
        /// The move.
        epoch: Epoch,
    },
    /// Send a chunk.
    Next {
        /// The copy.
        copy: ShardCopyId,
        /// The chunk's number: within one window of the first that is not known to be imported.
        number: u64,
        /// About how large, in bytes.
        bytes_max: u32,
    },
    /// Freeze the shard.
    Freeze {
        /// The source.
        group: GroupId,
        /// The shard.
        shard: ShardId,
        /// The destination.
        to: GroupId,
        /// The move.
        epoch: Epoch,
    },
    /// The copy is not needed any more.
    End {
        /// The copy.
        copy: ShardCopyId,
    },
    /// Resume a copy that another node began and lost.
    Resume {
        /// The source.
        group: GroupId,
        /// The shard.
        shard: ShardId,
        /// The copy.
        copy: ShardCopyId,
        /// The next chunk's number; no other node can send this or a higher one.
        number: u64,
        /// How much of the copy has been imported.
        held: CopyResumePoint,
    },
    /// Report whether the shard is frozen.
    State {
        /// The source.
        group: GroupId,
        /// The shard.
        shard: ShardId,
    },
}

/// The source's reply.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub(super) enum MoveSourceReply {
    /// The copy was begun.
    Begun {
        /// About how much there is to copy, in bytes.
        bytes: u64,
        /// The move for which the shard is frozen already.
        frozen: Option<Epoch>,
        /// The copy.
        copy: ShardCopyId,
    },
    /// A chunk.
    Piece {
        /// The bytes, as the machine emitted them.
        bytes: Vec<u8>,
        /// About how many are left.
        remaining: u64,
        /// The move for which the shard is frozen.
        frozen: Option<Epoch>,
    },
    /// The copy is not here, or not at that chunk: begin another.
    Ended,
    /// The step was applied or rejected.
    Taken(ShardLifecycleResult),
    /// The copy has ended.
    Done,
    /// Ask the leader of the source.
    NotLeader(Option<NodeId>),
    /// Retry later; the step may have been applied.
    Busy(String),
    /// Whether the shard is frozen.
    State {
        /// The move for which it is.
        frozen: Option<Epoch>,
    },
}

/// For the log, which must not contain a chunk's keys and values.
impl fmt::Display for MoveSourceReply {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Begun { .. } => f.write_str("the source has begun a copy"),
            Self::Piece { bytes, .. } => write!(f, "the source sent a chunk of {} bytes", bytes.len()),
            Self::Ended => f.write_str("the source no longer has the copy"),
            Self::Taken(Ok(())) => f.write_str("the source applied the step"),
            Self::Taken(Err(error)) => write!(f, "the source refused the step: {error}"),
            Self::Done => f.write_str("the source has ended the copy"),
            Self::NotLeader(_) => f.write_str("the node does not lead the source"),
            Self::Busy(why) => write!(f, "the source is busy: {why}"),
            Self::State { frozen: Some(id) } => write!(f, "the shard is frozen for move {id}"),
            Self::State { frozen: None } => f.write_str("the shard is not frozen"),
        }
    }
}

#[cfg(test)]
mod hostile;

#[cfg(test)]
mod tests {
    use super::*;
    use proto::{ClientSessionId, Revision, SpaceId};

    /// The wire encoding matches its golden bytes.
    #[test]
    fn golden_messages() {
        let (group, shard, copy, to, epoch) = (GroupId(1), ShardId(2), ShardCopyId(3), GroupId(4), Epoch(5));
        let (key, session) = (Some(b"ky".to_vec()), Some(ClientSessionId(9)));
        let held = CopyResumePoint { space: SpaceId::DEFAULT, key, session, revision: Revision(7), bytes: 8 };
        let in_space = CopyResumePoint { space: SpaceId(6), ..held.clone() };
        let questions = [
            (MoveSourceRequest::Begin { group, shard, epoch }, vec![1, 0, 1, 2, 5]),
            (MoveSourceRequest::Next { copy, number: 6, bytes_max: 7 }, vec![1, 1, 3, 6, 7]),
            (MoveSourceRequest::Freeze { group, shard, to, epoch }, vec![1, 2, 1, 2, 4, 5]),
            (MoveSourceRequest::End { copy }, vec![1, 3, 3]),
            (
                MoveSourceRequest::Resume { group, shard, copy, number: 6, held },
                vec![1, 4, 1, 2, 3, 6, 1, 2, b'k', b'y', 1, 9, 7, 8],
            ),
            (
                MoveSourceRequest::Resume { group, shard, copy, number: 6, held: in_space },
                vec![1, 4, 1, 2, 3, 6, 2, 6, 2, b'k', b'y', 1, 9, 7, 8],
            ),
            (MoveSourceRequest::State { group, shard }, vec![1, 5, 1, 2]),
        ];
        for (question, bytes) in questions {
            assert_eq!(proto::encode(&question), bytes, "{question:?}");
            assert_eq!(proto::decode::<MoveSourceRequest>(&bytes), Ok(question));
        }
        let words = [
            (MoveSourceReply::Begun { bytes: 9, frozen: Some(epoch), copy }, vec![1, 0, 9, 1, 5, 3]),
            (
                MoveSourceReply::Piece { bytes: vec![8, 9], remaining: 1, frozen: None },
                vec![1, 1, 2, 8, 9, 1, 0],
            ),
            (MoveSourceReply::Ended, vec![1, 2]),
            (MoveSourceReply::Taken(Ok(())), vec![1, 3, 0]),
            (MoveSourceReply::NotLeader(Some(NodeId(2))), vec![1, 5, 1, 2]),
            (MoveSourceReply::State { frozen: Some(epoch) }, vec![1, 7, 1, 5]),
        ];
        for (word, bytes) in words {
            assert_eq!(proto::encode(&word), bytes, "{word:?}");
            assert_eq!(proto::decode::<MoveSourceReply>(&bytes), Ok(word));
        }
    }
}
