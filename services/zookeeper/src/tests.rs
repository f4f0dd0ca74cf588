//! The endpoint, served by a node in this process.

mod four_letter_words;
mod logins;
mod pipelines;
mod requests;
mod restores;
mod sessions;
mod watches;

use embedded_node::zookeeper::ZooKeeperConnection;
use embedded_node::{EmbeddedNode, EmbeddedNodeOptions};

/// Returns a node with these settings of the service, and a session.
async fn start(settings: &[&str]) -> (EmbeddedNode, ZooKeeperConnection) {
    let settings = [&["session_timeout_ms_min=100"][..], settings].concat();
    let options = EmbeddedNodeOptions { settings: &settings, ..EmbeddedNodeOptions::default() };
    let node = EmbeddedNode::start(Box::new(crate::service()), options).await;
    let session = node.open_session().await;
    (node, session)
}
