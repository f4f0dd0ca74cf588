//! Topics, Kafka, pub/sub and chat.

mod chat;
pub(crate) mod kafka;
mod log_faults;
pub(crate) mod messaging;
mod partitioned_topics;
mod pubsub_log;
mod pubsub_migration;
mod topic_upkeep;
mod topics;
