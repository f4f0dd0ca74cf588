//! Topics, Kafka, pub/sub and chat.

mod chat;
mod kafka;
mod log_faults;

mod partitioned_topics;
mod pubsub_log;
mod pubsub_migration;
mod topic_upkeep;
mod topics;
