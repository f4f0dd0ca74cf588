//! Transactions: the client's request, and the steps sent to the participating shards.
//!
//! ```text
//!              one shard          several shards: the last of them decides
//!   caller ─▶   Commit      or     Prepare ─▶ every other one ─▶ Commit ─▶ the last ─▶ Finish ─▶ every other one
//!
//!              several shards that one group serves
//!         ─▶   CommitTogether
//! ```
//!
//! A prepared shard locks the keys of its part until it learns the outcome. The deciding shard stores the outcome until all
//! others have it, and aborts any unknown transaction that it is asked about. Any node can therefore finish a transaction
//! that its coordinator abandoned.

use crate::{KeyExpiry, LeaseDependency, LeaseId, Revision, ShardId, SpaceId, Version, WritePrecondition};
use bincode::{BorrowDecode, Decode, Encode};
use std::fmt;

/// A transaction's id: 128 random bits chosen by the coordinating node.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Encode, Decode)]
pub struct TransactionId(pub u128);

impl fmt::Display for TransactionId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:032x}", self.0)
    }
}

/// A transaction as callers send it: if all conditions hold, `then` is executed atomically, else `otherwise`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, BorrowDecode)]
pub struct TransactionRequest<'a> {
    /// The time left to answer, in milliseconds.
    pub deadline_ms: u32,
    /// One id through answers, logs and traces of every node that the request touches.
    pub request_id: u128,
    /// Leases that must be alive: otherwise nothing is done at all.
    pub leases: Vec<LeaseId>,
    /// The preconditions.
    pub conditions: Vec<Condition<'a>>,
    /// The actions to execute if all conditions hold.
    pub then: Vec<TransactionAction<'a>>,
    /// The actions to execute if a condition fails.
    pub otherwise: Vec<TransactionAction<'a>>,
}

/// A key with its space.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Encode, BorrowDecode)]
pub struct QualifiedKeyRef<'a> {
    /// The name of the key's space; none for that of the request.
    pub space: Option<&'a str>,
    /// The key, any bytes.
    pub key: &'a [u8],
}

/// A condition on a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, BorrowDecode)]
pub struct Condition<'a> {
    /// The key.
    pub place: QualifiedKeyRef<'a>,
    /// The check.
    pub test: ConditionPredicate<'a>,
}

/// See [`Condition`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, BorrowDecode)]
pub enum ConditionPredicate<'a> {
    /// It exists or not, or is at a version.
    Is(WritePrecondition),
    /// It has this value.
    Holds(&'a [u8]),
}

/// One action of a transaction.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, BorrowDecode)]
pub enum TransactionAction<'a> {
    /// Reads a value, as it was before the transaction.
    Get(QualifiedKeyRef<'a>),
    /// Creates or replaces a value and sets the key's expiry.
    Put(QualifiedKeyRef<'a>, &'a [u8], KeyExpiry),
    /// Removes a key if it exists.
    Delete(QualifiedKeyRef<'a>),
}

/// The result of a transaction.
#[derive(Clone, Debug, PartialEq, Eq, Encode, BorrowDecode)]
pub struct TransactionResultRef<'a> {
    /// Whether all conditions held.
    pub held: bool,
    /// The value that each executed action read, in order.
    pub results: Vec<Option<TransactionReadValue<'a>>>,
}

/// A value that a transaction read.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, BorrowDecode)]
pub struct TransactionReadValue<'a> {
    /// The bytes.
    pub value: &'a [u8],
    /// The key's version.
    pub version: Version,
    /// The shard's revision at the key's last change.
    pub revision: Revision,
}

/// A precondition on a key that must hold until the transaction takes effect.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, BorrowDecode)]
pub struct KeyPrecondition<'a> {
    /// The key's space.
    pub space: SpaceId,
    /// The key.
    pub key: &'a [u8],
    /// The required state.
    pub expect: WritePrecondition,
}

/// A transaction's write to one key.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, BorrowDecode)]
pub struct KeyMutation<'a> {
    /// The key's space.
    pub space: SpaceId,
    /// The key.
    pub key: &'a [u8],
    /// Its value from then on; `None` where it is removed.
    pub value: Option<&'a [u8]>,
    /// The key's expiry.
    pub stay: KeyExpiry,
}

/// A transaction's preconditions and writes in one shard. No key is written twice.
#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, BorrowDecode)]
pub struct ShardTransactionPart<'a> {
    /// The preconditions.
    pub guards: Vec<KeyPrecondition<'a>>,
    /// The writes.
    pub effects: Vec<KeyMutation<'a>>,
    /// Leases of this shard.
    pub ties: Vec<LeaseDependency>,
    /// Sequences of this shard.
    pub tallies: Vec<SequenceAdvance<'a>>,
}

/// A number of a sequence that a transaction takes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, BorrowDecode)]
pub struct SequenceAdvance<'a> {
    /// The sequence's space.
    pub space: SpaceId,
    /// The prefix of its keys.
    pub prefix: &'a [u8],
    /// The last number that was taken before; 0 for none.
    pub last: u64,
    /// The number that is taken, above `last`; 0 forgets the sequence.
    pub next: u64,
}

/// The step that an [`Operation::Transact`](crate::Operation::Transact) requests from its shard.
#[derive(Clone, Debug, PartialEq, Eq, Encode, BorrowDecode)]
pub enum TransactionStep<'a> {
    /// Applies the part if all guards hold. This is the transaction's commit point.
    Commit {
        /// The transaction's id.
        transaction: TransactionId,
        /// This shard's part.
        part: ShardTransactionPart<'a>,
        /// The other shards that take part: all of them have prepared.
        others: Vec<ShardId>,
    },
    /// Locks the keys of the part if all guards hold.
    Prepare {
        /// The transaction's id.
        transaction: TransactionId,
        /// This shard's part.
        part: ShardTransactionPart<'a>,
        /// The shard that decides.
        decider: ShardId,
    },
    /// Applies the parts of several shards if all their guards hold. If the group does not serve all these shards, nothing
    /// is done and the transaction is [aborted](crate::ShardTransactionStatus::CalledOff).
    CommitTogether {
        /// This shard's part.
        part: ShardTransactionPart<'a>,
        /// Those of the others.
        others: Vec<(ShardId, ShardTransactionPart<'a>)>,
    },
}

impl<'a> TransactionStep<'a> {
    /// The shard's part.
    pub fn part(&self) -> &ShardTransactionPart<'a> {
        match self {
            Self::Commit { part, .. } | Self::Prepare { part, .. } | Self::CommitTogether { part, .. } => {
                part
            }
        }
    }

    /// The parts of other shards that are applied with it.
    pub fn parts_elsewhere(&self) -> &[(ShardId, ShardTransactionPart<'a>)] {
        match self {
            Self::Commit { .. } | Self::Prepare { .. } => &[],
            Self::CommitTogether { others, .. } => others,
        }
    }
}
