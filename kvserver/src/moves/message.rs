//! What a shard's destination asks of its source, on the request lane.

use crate::machine::Held;
use bincode::{Decode, Encode};
use proto::{CopyToken, Epoch, GroupId, LifecycleAnswer, NodeId, ShardId};
use std::fmt;

/// The number of this service on the request lane.
pub(crate) const MOVE_SERVICE: u8 = 18;

/// The most pieces on their way: while some are committed, the next are fetched. Where processors are short,
/// more of them only delay all other work.
pub(super) const WINDOW_PIECES: u64 = 4;

/// About how many bytes are asked for at once: each node's machine is held for less than a millisecond to
/// hand them out or to take them in.
pub(super) const PIECE_BYTES: u32 = 128 << 10;

/// Questions to the leader of the source.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub(super) enum Question {
    /// Export a shard, and begin a copy of it.
    Begin {
        /// The source.
        group: GroupId,
        /// The shard.
        shard: ShardId,
        /// The move.
        epoch: Epoch,
    },
    /// Hand out a piece.
    Next {
        /// The copy.
        copy: CopyToken,
        /// Which piece: one of a window's length from the first that is not known to be taken in.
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
        copy: CopyToken,
    },
    /// Go on with a copy that another node has begun and lost.
    Resume {
        /// The source.
        group: GroupId,
        /// The shard.
        shard: ShardId,
        /// The copy.
        copy: CopyToken,
        /// The piece that comes next: no other node can hand out one of this number or above.
        number: u64,
        /// What has come in of it.
        held: Held,
    },
    /// Say whether the shard is frozen.
    State {
        /// The source.
        group: GroupId,
        /// The shard.
        shard: ShardId,
    },
}

/// What is answered.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub(super) enum Word {
    /// The copy was begun.
    Begun {
        /// About how much there is to copy, in bytes.
        bytes: u64,
        /// The move for which the shard is frozen already.
        frozen: Option<Epoch>,
        /// The copy.
        copy: CopyToken,
    },
    /// A piece.
    Piece {
        /// The bytes, as the machine handed them out.
        bytes: Vec<u8>,
        /// About how many are left.
        remaining: u64,
        /// The move for which the shard is frozen.
        frozen: Option<Epoch>,
    },
    /// The copy is not here, or not at that piece: begin another.
    Ended,
    /// The step was taken, or refused.
    Taken(LifecycleAnswer),
    /// The copy has ended.
    Done,
    /// Ask the leader of the source.
    NotLeader(Option<NodeId>),
    /// Not now: ask again later; the step may have been taken.
    Busy(String),
    /// Whether the shard is frozen.
    State {
        /// The move for which it is.
        frozen: Option<Epoch>,
    },
}

/// For the log, which must not hold a piece's keys and values.
impl fmt::Display for Word {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Begun { .. } => f.write_str("the source has begun a copy"),
            Self::Piece { bytes, .. } => write!(f, "the source sent a piece of {} bytes", bytes.len()),
            Self::Ended => f.write_str("the source no longer has the copy"),
            Self::Taken(Ok(())) => f.write_str("the source took the step"),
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
    use proto::{ClientId, Revision, SpaceId};

    /// What goes over the wire does not drift.
    #[test]
    fn golden_messages() {
        let (group, shard, copy, to, epoch) = (GroupId(1), ShardId(2), CopyToken(3), GroupId(4), Epoch(5));
        let (key, session) = (Some(b"ky".to_vec()), Some(ClientId(9)));
        let held = Held { space: SpaceId::DEFAULT, key, session, revision: Revision(7), bytes: 8 };
        let in_space = Held { space: SpaceId(6), ..held.clone() };
        let questions = [
            (Question::Begin { group, shard, epoch }, vec![1, 0, 1, 2, 5]),
            (Question::Next { copy, number: 6, bytes_max: 7 }, vec![1, 1, 3, 6, 7]),
            (Question::Freeze { group, shard, to, epoch }, vec![1, 2, 1, 2, 4, 5]),
            (Question::End { copy }, vec![1, 3, 3]),
            (
                Question::Resume { group, shard, copy, number: 6, held },
                vec![1, 4, 1, 2, 3, 6, 1, 2, b'k', b'y', 1, 9, 7, 8],
            ),
            (
                Question::Resume { group, shard, copy, number: 6, held: in_space },
                vec![1, 4, 1, 2, 3, 6, 2, 6, 2, b'k', b'y', 1, 9, 7, 8],
            ),
            (Question::State { group, shard }, vec![1, 5, 1, 2]),
        ];
        for (question, bytes) in questions {
            assert_eq!(proto::encode(&question), bytes, "{question:?}");
            assert_eq!(proto::decode::<Question>(&bytes), Ok(question));
        }
        let words = [
            (Word::Begun { bytes: 9, frozen: Some(epoch), copy }, vec![1, 0, 9, 1, 5, 3]),
            (Word::Piece { bytes: vec![8, 9], remaining: 1, frozen: None }, vec![1, 1, 2, 8, 9, 1, 0]),
            (Word::Ended, vec![1, 2]),
            (Word::Taken(Ok(())), vec![1, 3, 0]),
            (Word::NotLeader(Some(NodeId(2))), vec![1, 5, 1, 2]),
            (Word::State { frozen: Some(epoch) }, vec![1, 7, 1, 5]),
        ];
        for (word, bytes) in words {
            assert_eq!(proto::encode(&word), bytes, "{word:?}");
            assert_eq!(proto::decode::<Word>(&bytes), Ok(word));
        }
    }
}
