//! Topics, Kafka, pub/sub and chat.

mod chat;
mod kafka;
mod live_limits;
mod log_faults;

mod partitioned_topics;
mod publish_retries;
mod pubsub_log;
mod pubsub_migration;
mod topic_limits;
mod topic_upkeep;
mod topics;
