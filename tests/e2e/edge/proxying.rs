//! What one node's balancer makes of requests and responses, between clients and backends that the tests script.

mod bodies;
mod conformance;
mod multiplexing;
pub(super) mod peers;
mod retries;
mod settings;
mod transcript;
