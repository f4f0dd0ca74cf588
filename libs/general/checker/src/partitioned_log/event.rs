//! What the clients of a partitioned log record. As JSON, an event is an object whose `type` names the variant.

use serde::Deserialize;

/// One step of a client. A request is recorded before it is sent, and a result after it has arrived.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
#[serde(tag = "type", rename_all = "snake_case", deny_unknown_fields)]
pub enum Event {
    /// A producer is about to send a record. Without an [`Ack`](Self::Ack), the outcome is unknown.
    Send {
        /// The producer.
        producer: u32,
        /// The record's partition.
        partition: u32,
        /// The record's value, unique in the history.
        value: u64,
        /// The record's transaction, unique in the history.
        transaction: Option<u64>,
        /// The value that the producer consumed to make this record, and must process exactly once.
        source: Option<u64>,
    },
    /// The log acknowledged a record.
    Ack {
        /// The record's value.
        value: u64,
        /// The offset in the acknowledgement.
        offset: u64,
    },
    /// A producer is about to commit. A transaction without this event counts as aborted.
    Commit {
        /// The transaction.
        transaction: u64,
    },
    /// The log confirmed a commit.
    Committed {
        /// The transaction.
        transaction: u64,
    },
    /// The log confirmed an abort.
    Aborted {
        /// The transaction.
        transaction: u64,
    },
    /// A consumer received a partition, and continues at its group's committed offset.
    Assign {
        /// The consumer's group.
        group: String,
        /// The consumer, unique in its group.
        consumer: u32,
        /// The partition.
        partition: u32,
    },
    /// A consumer received records.
    Poll {
        /// The consumer's group.
        group: String,
        /// The consumer, unique in its group.
        consumer: u32,
        /// The same for all polls of a group.
        isolation: Isolation,
        /// The records' partition.
        partition: u32,
        /// Each record's offset and value, in the order of arrival.
        records: Vec<(u64, u64)>,
    },
    /// The log confirmed a group's offset commit.
    OffsetCommitted {
        /// The group.
        group: String,
        /// The partition.
        partition: u32,
        /// The next offset that the group wants to read.
        offset: u64,
    },
}

/// Which records of transactions a consumer asks for.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Isolation {
    /// Only those of committed transactions.
    ReadCommitted,
    /// All of them.
    ReadUncommitted,
}
