//! Many operations in one message: what the Rust client sends, and what nodes forward.

use crate::operation::{Operation, OperationResult};
use bincode::{BorrowDecode, Encode};
use proto::{Consistency, SessionStamp};

/// One operation of a batch.
#[derive(Clone, Debug, PartialEq, Eq, Encode, BorrowDecode)]
pub struct Item<'a> {
    /// For writes: the place in the client's session with the key's shard.
    pub stamp: Option<SessionStamp>,
    /// The operation to execute.
    pub operation: Operation<'a>,
}

/// Independent operations, each answered on its own.
#[derive(Clone, Debug, PartialEq, Eq, Encode, BorrowDecode)]
pub struct BatchRequest<'a> {
    /// The time left to answer, in milliseconds; the receiver drops what it cannot answer by then.
    pub deadline_ms: u32,
    /// For the reads among them.
    pub consistency: Consistency,
    /// One id through answers, logs and traces of every node that the request touches.
    pub request_id: u128,
    /// The operations, at most [`Limits::batch_bytes_max`](proto::Limits::batch_bytes_max) in all.
    pub items: Vec<Item<'a>>,
}

/// The answers, in the order of the items.
#[derive(Clone, Debug, PartialEq, Eq, Encode, BorrowDecode)]
pub struct BatchReply<'a> {
    /// One for each item.
    pub answers: Vec<OperationResult<'a>>,
    /// How far the answering replica was behind the leader, in milliseconds; 0 for linearizable reads.
    pub lag_ms: u64,
}
