//! The states of a shard in a group: created or imported, served, frozen, and handed over.
//!
//! ```text
//!            Own                        Freeze                Drop
//!   Absent ───────▶ Serving ◀─────────▶ Frozen ─────────────▶ Dropped
//!     │                ▲        Thaw                             │ a later move
//!     │ ImportBegin    │ Activate, or the last piece             ▼
//!     └──────────▶ Importing ◀──────────────────────────── ImportBegin
//!                      └──────▶ Aborted ─── a later move ───────┘
//!                        Abort
//! ```
//!
//! Every step is a command in a group's log. It names its move by the [`Epoch`] at which the controller started it, and a
//! step of an earlier move changes nothing. Any node may therefore propose any step again, in any order, with one exception:
//! restarting an abandoned copy would reset its piece numbers, and a late piece could pass for the next one. A driver
//! proposes the starts of copies one at a time, and the log keeps that order. Only append variants to these enums: their
//! order is stored on disk.

use crate::{Epoch, GroupId, ShardId};
use bincode::{BorrowDecode, Decode, Encode};
use std::fmt;

/// The id of one attempt to copy a shard to another group. It is never reused.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Encode, Decode)]
pub struct ShardCopyId(pub u64);

impl fmt::Display for ShardCopyId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:016x}", self.0)
    }
}

/// A shard's state in one group. The group answers reads and writes only in [`Serving`](Self::Serving).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub enum ShardState {
    /// The group has never held the shard.
    #[default]
    Absent,
    /// The group holds part of a copy.
    Importing {
        /// The group that serves the shard meanwhile.
        from: GroupId,
        /// The move.
        epoch: Epoch,
        /// The copy being imported.
        copy: ShardCopyId,
        /// The number of the piece that comes next.
        next: u64,
        /// Whether the last piece is in.
        complete: bool,
    },
    /// The group serves the shard.
    Serving {
        /// The epoch of the move or bootstrap that brought the shard here.
        epoch: Epoch,
        /// The latest move that was cancelled here, at least `epoch`. Steps of that move and of earlier ones have no effect.
        fence: Epoch,
    },
    /// The shard is immutable while the destination imports the rest.
    Frozen {
        /// The destination group.
        to: GroupId,
        /// The move.
        epoch: Epoch,
        /// The epoch since which the group had served it.
        since: Epoch,
    },
    /// The shard has moved away and was deleted.
    Dropped {
        /// The group that the shard moved to.
        to: GroupId,
        /// The move.
        epoch: Epoch,
    },
    /// The last move to this group was cancelled.
    Aborted {
        /// The move.
        epoch: Epoch,
    },
}

impl ShardState {
    /// The epoch of the latest known move or of the bootstrap; 0 if there is neither.
    pub fn epoch(&self) -> Epoch {
        match *self {
            Self::Absent => Epoch(0),
            Self::Serving { fence, .. } => fence,
            Self::Importing { epoch, .. }
            | Self::Frozen { epoch, .. }
            | Self::Dropped { epoch, .. }
            | Self::Aborted { epoch } => epoch,
        }
    }

    /// The shard's destination, as far as the group knows.
    pub fn moved_to(&self) -> Option<GroupId> {
        match *self {
            Self::Frozen { to, .. } | Self::Dropped { to, .. } => Some(to),
            Self::Absent | Self::Importing { .. } | Self::Serving { .. } | Self::Aborted { .. } => None,
        }
    }

    /// Whether the shard arrived here with move `epoch`, whatever became of it since.
    pub fn arrived_with(&self, epoch: Epoch) -> bool {
        match *self {
            Self::Serving { epoch: since, .. } | Self::Frozen { since, .. } => since == epoch,
            Self::Absent | Self::Importing { .. } | Self::Dropped { .. } | Self::Aborted { .. } => false,
        }
    }
}

impl fmt::Display for ShardState {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Absent => write!(f, "absent"),
            Self::Importing { from, epoch, next, complete: false, .. } => {
                write!(f, "importing from {from} since {epoch}, at piece {next}")
            }
            Self::Importing { from, epoch, .. } => write!(f, "imported from {from} since {epoch}"),
            Self::Serving { epoch, .. } => write!(f, "serving since {epoch}"),
            Self::Frozen { to, epoch, .. } => write!(f, "frozen for {to} since {epoch}"),
            Self::Dropped { to, epoch } => write!(f, "dropped for {to} at {epoch}"),
            Self::Aborted { epoch } => write!(f, "aborted at {epoch}"),
        }
    }
}

/// A step of one move of one shard.
#[derive(Clone, Debug, PartialEq, Eq, Encode, BorrowDecode)]
pub struct MoveCommand<'a> {
    /// The shard.
    pub shard: ShardId,
    /// The move.
    pub epoch: Epoch,
    /// The step.
    pub step: MoveStep<'a>,
}

/// The steps of a move, each in the log of the destination or of the source.
#[derive(Clone, Debug, PartialEq, Eq, Encode, BorrowDecode)]
pub enum MoveStep<'a> {
    /// Destination: prepares to import the shard. A different copy id discards what it has imported.
    ImportBegin {
        /// The source.
        from: GroupId,
        /// Which copy.
        copy: ShardCopyId,
    },
    /// Destination: imports a piece of the copy.
    ImportPiece {
        /// Which copy.
        copy: ShardCopyId,
        /// Which piece of it, from 0 without a gap.
        number: u64,
        /// Whether this is the last piece, produced after the source froze for this move.
        end: AfterChunkAction,
        /// The piece as the source's state machine produced it; empty if nothing was left.
        bytes: &'a [u8],
    },
    /// Destination: serves the shard from now on. Only after the last piece of the copy.
    Activate {
        /// Which copy.
        copy: ShardCopyId,
    },
    /// Source: stops serving the shard and freezes its contents.
    Freeze {
        /// The destination.
        to: GroupId,
    },
    /// Source: deletes the shard. Allowed only once the destination is known to serve it.
    Drop,
    /// Destination: discards what it has imported, and ensures that this move never takes effect.
    Abort,
    /// Source: serves the shard again, and does not freeze it for this move any more. Only once the
    /// destination is known to have aborted.
    Thaw,
    /// Source: every replica starts to track the shard's changes, so that a new leader can continue the copy. This discards
    /// any earlier tracking.
    Export,
}

/// What follows a chunk of a copy.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub enum AfterChunkAction {
    /// Another piece.
    More,
    /// Nothing: this is the last piece. The shard is served after [`MoveStep::Activate`].
    Last,
    /// Nothing: this is the last piece, and it activates the shard.
    Activate,
}

/// Why a move step failed, grouped by what the driver does next. Only [`Piece`](Self::Piece) changes any state.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode, thiserror::Error)]
pub enum MoveStepError {
    /// Drop the move: the group knows of its end or of a later move.
    #[error("the move is past, the shard is at {epoch}")]
    Stale {
        /// The latest move that is known here.
        epoch: Epoch,
    },
    /// Report to the controller: the move has succeeded, and can be neither restarted nor aborted.
    #[error("active: the shard has arrived")]
    Active,
    /// Read the state again, and check the previous move: the shard's state does not allow this step.
    #[error("the shard is not in the state for this step: {state}")]
    State {
        /// The shard's state.
        state: ShardState,
    },
    /// Continue with this piece of this copy, or start another copy.
    #[error("piece {next} of copy {copy} comes next")]
    Copy {
        /// The copy being imported.
        copy: ShardCopyId,
        /// The number of the next piece; one past the last if all have arrived.
        next: u64,
    },
    /// Start another copy, or abort: the piece is malformed, and the imported data was discarded.
    #[error("the piece is malformed: {why}")]
    Piece {
        /// Why the chunk is malformed.
        why: String,
    },
    /// Correct the command: the shard id is out of range.
    #[error("shard is out of range: {shard}")]
    Invalid {
        /// The shard.
        shard: ShardId,
    },
    /// Correct the command: it lists too many spaces.
    #[error("too many spaces: {count}")]
    Spaces {
        /// The number of spaces listed.
        count: u64,
    },
}

/// The result of every [`Command`](crate::Command) except a write. `Ok` means that the step took effect, now or earlier.
pub type ShardLifecycleResult = Result<(), MoveStepError>;
