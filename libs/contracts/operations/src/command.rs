//! The commands in a group's log, and their bytes.
//!
//! The two commands without an effect have no tags of their own: they are encoded as `Own` without shards.

use crate::codec::field;
use crate::operation::{KeyWrite, Operation};
use crate::step::DecodedStep;
use crate::structure::StructureUpdate;
use bincode::de::BorrowDecoder;
use bincode::enc::Encoder;
use bincode::error::{DecodeError, EncodeError};
use bincode::{BorrowDecode, Encode};
use proto::{
    Epoch, Error, GroupKnownSpaces, LeaseCommand, MoveCommand, SessionStamp, ShardId, ShardSet, SpaceId,
    TransactionId, TransactionResolutionMessage, WritePrecondition,
};
use trees::TreeCommand;
use trees::layout::TreeRoot;

/// The epochs in the encodings of [`Command::AdvanceTime`] and [`Command::Barrier`].
const ADVANCE_TIME_EPOCH: Epoch = Epoch(0);
const BARRIER_EPOCH: Epoch = Epoch(1);

/// A command in a group's log. All but writes are answered with a [`proto::ShardLifecycleResult`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Command<'a> {
    /// A write.
    Write(Write<'a>),
    /// Assigns initial shards to this group. It starts to serve those that it never held, and leaves the others unchanged.
    Own {
        /// The shards.
        shards: ShardSet,
        /// The epoch of the bootstrap.
        epoch: Epoch,
    },
    /// A step of a shard's move.
    Move(MoveCommand<'a>),
    /// The controller's list of spaces. Each such command also frees a bounded number of keys of dropped spaces.
    Spaces(GroupKnownSpaces),
    /// Only brings its entry's time to an idle group.
    AdvanceTime,
    /// Its reply shows that every command proposed before it has been applied.
    Barrier,
}

/// A write in a shard.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Write<'a> {
    /// The space of the operation's key.
    pub space: SpaceId,
    /// The shard of the operation's key.
    pub shard: ShardId,
    /// `None` only if the caller accepts at-least-once semantics.
    pub stamp: Option<SessionStamp>,
    /// Never a read.
    pub operation: Operation<'a>,
}

/// A write in which nothing is left to decode, as locks and the state machine take it.
#[derive(Clone, Copy)]
pub struct DecodedWrite<'a> {
    /// The space of its key.
    pub space: SpaceId,
    /// The shard of its key.
    pub shard: ShardId,
    /// See [`Write::stamp`].
    pub stamp: Option<&'a SessionStamp>,
    /// What it does.
    pub action: &'a WriteAction<'a>,
}

/// What a write does in its shard.
#[allow(
    clippy::large_enum_variant,
    reason = "it lives on the stack, and a box would cost each step an allocation"
)]
#[repr(u8)]
pub enum WriteAction<'a> {
    /// Changes one key, if the condition holds.
    Key(&'a [u8], KeyWrite<'a>, WritePrecondition),
    /// Changes a tree.
    Tree(TreeRoot<'a>, TreeCommand<'a>),
    /// Changes the Redis key whose head has this key.
    Structure(&'a [u8], StructureUpdate<'a>),
    /// Runs a step of a transaction.
    Step(DecodedStep<'a>),
    /// Ends a transaction.
    Conclude(TransactionId, TransactionResolutionMessage),
    /// Runs a lease command.
    Lease(LeaseCommand),
    /// Expires due leases and keys.
    Expire,
    /// A read, with its key. No node proposes one, and the state machine refuses it.
    MisplacedRead(Option<&'a [u8]>),
}

impl<'a> WriteAction<'a> {
    /// Decodes the step, tree command or update in `operation`. A node must do this before it proposes the write, because every replica
    /// stops at one that it cannot decode.
    ///
    /// # Errors
    /// `bad_request` if this build cannot apply it.
    #[inline]
    pub fn decode(operation: &Operation<'a>) -> Result<Self, Error> {
        match *operation {
            Operation::WriteKey { key, write, expect } => Ok(Self::Key(key, write, expect)),
            Operation::TreeCommand(command) => {
                command.decode().map(|(root, command)| Self::Tree(root, command))
            }
            Operation::UpdateStructure(update) => {
                update.decode().map(|decoded| Self::Structure(update.key, decoded))
            }
            Operation::Transact { step, .. } => step.decode().map(Self::Step),
            Operation::Conclude { transaction, word, .. } => {
                Ok(Self::Conclude(TransactionId(u128::from_le_bytes(transaction)), word))
            }
            Operation::Lease { word, .. } => Ok(Self::Lease(word)),
            Operation::Expire { .. } => Ok(Self::Expire),
            Operation::ReadKey { .. }
            | Operation::Scan { .. }
            | Operation::Last { .. }
            | Operation::TreeQuery(_) => Ok(Self::MisplacedRead(operation.key())),
        }
    }

    /// Its transaction step, if it is one.
    #[inline]
    pub fn step(&self) -> Option<&DecodedStep<'a>> {
        if let Self::Step(step) = self { Some(step) } else { None }
    }
}

mod tag {
    /// A variant's position is its number in the log, so variants are only added at the end.
    #[derive(bincode::Encode, bincode::Decode)]
    pub(super) enum Command {
        Write,
        Own,
        Move,
        WriteIn,
        Spaces,
    }
}

impl Encode for Command<'_> {
    fn encode<E: Encoder>(&self, to: &mut E) -> Result<(), EncodeError> {
        use tag::Command as Tag;
        match self {
            Self::Write(Write { space, shard, stamp, operation }) => {
                match *space {
                    SpaceId::DEFAULT => Tag::Write.encode(to)?,
                    space => (Tag::WriteIn, space).encode(to)?,
                }
                (shard, stamp, operation).encode(to)
            }
            Self::Own { shards, epoch } => (Tag::Own, shards, *epoch).encode(to),
            Self::Move(command) => (Tag::Move, command).encode(to),
            Self::Spaces(known) => (Tag::Spaces, known).encode(to),
            Self::AdvanceTime => (Tag::Own, &ShardSet::default(), ADVANCE_TIME_EPOCH).encode(to),
            Self::Barrier => (Tag::Own, &ShardSet::default(), BARRIER_EPOCH).encode(to),
        }
    }
}

impl<'de: 'a, 'a, Context> BorrowDecode<'de, Context> for Command<'a> {
    fn borrow_decode<D: BorrowDecoder<'de, Context = Context>>(from: &mut D) -> Result<Self, DecodeError> {
        use tag::Command as Tag;
        let space = match Tag::borrow_decode(from)? {
            Tag::Write => SpaceId::DEFAULT,
            Tag::WriteIn => field(from)?,
            Tag::Own => return Ok(own_or_no_effect(field(from)?, field(from)?)),
            Tag::Move => return field(from).map(Self::Move),
            Tag::Spaces => return field(from).map(Self::Spaces),
        };
        Ok(Self::Write(Write { space, shard: field(from)?, stamp: field(from)?, operation: field(from)? }))
    }
}

fn own_or_no_effect(shards: ShardSet, epoch: Epoch) -> Command<'static> {
    match (shards.is_empty(), epoch) {
        (true, ADVANCE_TIME_EPOCH) => Command::AdvanceTime,
        (true, BARRIER_EPOCH) => Command::Barrier,
        _ => Command::Own { shards, epoch },
    }
}
