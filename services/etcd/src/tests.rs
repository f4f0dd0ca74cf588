//! The endpoint, served by a node in this process.

mod certificates;
mod grpc;
mod probes;
mod requests;
mod robustness;
mod users;
mod values;

use embedded_node::etcd::Gateway;
use embedded_node::{EmbeddedNode, EmbeddedNodeOptions};

/// Returns a node with these settings of the service, and its gateway, once it serves.
async fn start(settings: &[&str]) -> (EmbeddedNode, Gateway) {
    let settings = [&["progress_interval_ms=100"][..], settings].concat();
    let options = EmbeddedNodeOptions { settings: &settings, ..EmbeddedNodeOptions::default() };
    let node = EmbeddedNode::start(Box::new(crate::service()), options).await;
    let gateway = node.gateway();
    gateway.read_all().await;
    (node, gateway)
}
