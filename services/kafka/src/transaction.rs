//! Producer ids and transactions, in the protocol of Kafka 2.8.
//!
//! A transaction's state is one record in the store, which changes only on the condition that it is as it was read. Each
//! step that must agree with the record shares its write:
//!
//! | Step | Written with the record |
//! |---|---|
//! | `AddPartitionsToTxn` | each partition's permission to accept the transaction's batches |
//! | `TxnOffsetCommit` | the mark that makes `OffsetFetch` wait, on the condition that the group's generation lasts |
//! | `EndTxn`, a timeout, a new producer | the removal of that mark and, for a commit, the offsets |
//!
//! The markers follow the decision. They name the transaction by its number, so a late or repeated one does nothing.

mod api;
mod coordinator;
mod listing;
mod machine;
mod offsets;
mod store;
mod sweep;

pub(crate) use api::{TRANSACTION_TIMEOUT_MS_MAX, add_partitions_to_txn, end_txn, init_producer_id};
pub(crate) use listing::{describe_transactions, list_transactions};
pub(crate) use offsets::{add_offsets_to_txn, txn_offset_commit};
pub(crate) use store::{DEADLINES, IDLE_ID_TTL, OFFSET_KEYS, RECORDS, find_commit, plan_abort, record_key};
pub(crate) use sweep::sweep_forever;
