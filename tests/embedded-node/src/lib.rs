//! One real node in the test's process, and clients for the endpoints of etcd and ZooKeeper, which `tests/e2e` uses too.
//!
//! A test that needs several nodes, a crash, the node's log or the command line belongs in `tests/e2e`.

#![expect(missing_docs, reason = "only tests use it")]

mod certificates;
pub mod etcd;
pub mod grpc;
mod http_client;
mod node;
pub mod zookeeper;

pub use node::{EmbeddedNode, EmbeddedNodeOptions};
