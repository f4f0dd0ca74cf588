//! The Kafka protocol for the partitioned log.

mod broker;
mod codec;
mod context;
mod dispatch;
mod error_code;
