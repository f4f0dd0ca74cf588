//! A transaction's status in a shard, and the messages that conclude it.

use bincode::{Decode, Encode};

/// The message that an [`Operation::Conclude`](crate::Operation::Conclude) sends to its shard. Every message is idempotent.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub enum TransactionResolutionMessage {
    /// Asks the deciding shard for the outcome. A transaction that it has not committed by now is aborted.
    Ask,
    /// Sends the outcome to a prepared shard.
    Finish {
        /// Whether the transaction committed; otherwise it aborted.
        committed: bool,
    },
    /// Notifies the deciding shard that all other shards have the outcome.
    Forget,
}

/// A transaction's status in a shard.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub enum ShardTransactionStatus {
    /// Its part waits for the decision.
    Prepared,
    /// It has taken effect.
    Committed,
    /// It was aborted and will never take effect.
    CalledOff,
    /// Nothing was done: the sequence is not at the number that the transaction expected.
    Overtaken {
        /// The last number that was taken.
        last: u64,
    },
}
