//! The ways in which a history can break the log's guarantees. Names follow Jepsen's where it has the same check.

/// Whether two records belong to one operation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Scope {
    /// They are in one poll, or in one transaction.
    Internal,
    /// They are in consecutive operations of one client.
    External,
}

/// A violation of the log's guarantees. The message of each variant explains its fields.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[expect(missing_docs, reason = "the messages describe the variants and their fields")]
pub enum Anomaly {
    #[error(
        "lost write: group {group} read past offset {offset} of partition {partition} without seeing value {value}"
    )]
    LostWrite { group: String, partition: u32, offset: u64, value: u64 },
    #[error(
        "unseen write: group {group} never reached value {value} at offset {offset} of partition {partition}"
    )]
    UnseenWrite { group: String, partition: u32, offset: u64, value: u64 },
    #[error("duplicate: value {value} is at offsets {offsets:?} of partition {partition}")]
    Duplicate { partition: u32, value: u64, offsets: [u64; 2] },
    #[error("inconsistent offset: offset {offset} of partition {partition} holds values {values:?}")]
    InconsistentOffset { partition: u32, offset: u64, values: [u64; 2] },
    #[error(
        "phantom: no producer had sent value {value} when it appeared, or it appeared in another partition"
    )]
    Phantom { value: u64 },
    #[error(
        "offset gap: partition {partition} has {missing} offsets without a record, the first at {first}, but at most {markers} markers"
    )]
    OffsetGap { partition: u32, first: u64, missing: u64, markers: u64 },
    #[error("aborted read (G1a): group {group} saw value {value} of aborted transaction {transaction}")]
    AbortedRead { group: String, value: u64, transaction: u64 },
    #[error(
        "precommitted read: group {group} saw value {value} before the commit of transaction {transaction} began"
    )]
    PrecommittedRead { group: String, value: u64, transaction: u64 },
    #[error("torn transaction: transaction {transaction} committed without value {value}")]
    TornTransaction { transaction: u64, value: u64 },
    #[error(
        "poll skip ({scope:?}): group {group} went from offset {from} to {to} of partition {partition}, past a record"
    )]
    PollSkip { scope: Scope, group: String, partition: u32, from: u64, to: u64 },
    #[error(
        "nonmonotonic poll ({scope:?}): group {group} went from offset {from} back to {to} of partition {partition}"
    )]
    NonmonotonicPoll { scope: Scope, group: String, partition: u32, from: u64, to: u64 },
    #[error(
        "nonmonotonic send ({scope:?}): producer {producer} wrote offset {from} and then {to} of partition {partition}"
    )]
    NonmonotonicSend { scope: Scope, producer: u32, partition: u32, from: u64, to: u64 },
    #[error(
        "stale send: value {value} got offset {offset} of partition {partition}, but was sent after offset {acknowledged} was acknowledged"
    )]
    StaleSend { partition: u32, value: u64, offset: u64, acknowledged: u64 },
    #[error(
        "lost offset commit: group {group} committed offset {committed} of partition {partition}, and later resumed at {resumed}"
    )]
    LostOffsetCommit { group: String, partition: u32, committed: u64, resumed: u64 },
    #[error("not exactly once: committed transactions processed value {value} {count} times")]
    NotExactlyOnce { value: u64, count: usize },
}
