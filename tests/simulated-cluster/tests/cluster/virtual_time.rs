//! Nodes in virtual time, whose clients are on the simulated network too: their timing does not depend on the machine's load.

use crate::fleet::Fleet;
use crate::settings::host;
use bytes::Bytes;
use http_body_util::{BodyExt, Full};
use hyper::client::conn::http1::{SendRequest, handshake};
use hyper::http::request::Builder;
use hyper_util::rt::TokioIo;
use kvserver::{Node, NodeConfig};
use raftstore::{LinkConfig, SimulatedClock};
use serde_json::Value;
use std::sync::Arc;
use std::time::Duration;
use test_support::TEST_TIMEOUT;

/// The host on which a node serves clients.
fn front(node: u64) -> String {
    format!("10.0.0.{node}")
}

/// A message takes up to two milliseconds, a sync takes two, and computation takes no time.
pub(crate) fn add_latency(fleet: &Fleet) {
    let latency = Duration::from_millis(2);
    fleet.network.set_default_link(LinkConfig { delay_max: latency, ..LinkConfig::default() });
    fleet.nodes().for_each(|node| fleet.disk(node).set_sync_delay(latency));
}

/// Starts the nodes of a prepared fleet, and waits until they are ready.
pub(crate) async fn start(fleet: &Fleet) -> Vec<Node> {
    let mut nodes = Vec::new();
    for node in fleet.nodes() {
        let config = NodeConfig { http_listen: format!("{}:80", front(node)), ..fleet.config(node) };
        let (peers, clients) = (fleet.network.host(&host(node)), fleet.network.host(&front(node)));
        let (disk, clock) = (Arc::new(fleet.disk(node)), Arc::new(SimulatedClock::starting_at(1_000_000)));
        nodes.push(Node::start_within(config, disk, peers, clients, clock).await.unwrap());
    }
    for node in &nodes {
        node.ready(TEST_TIMEOUT).await.unwrap();
    }
    nodes
}

pub(crate) async fn stop(nodes: Vec<Node>) {
    for node in nodes {
        node.shutdown(Duration::ZERO).await.unwrap();
    }
}

/// A client's connection to a node.
pub(crate) struct Connection(SendRequest<Full<Bytes>>);

impl Connection {
    pub(crate) async fn open(fleet: &Fleet, node: u64) -> Self {
        let stream = fleet.network.host("client").connect(&format!("{}:80", front(node))).await.unwrap();
        let (sender, driver) = handshake(TokioIo::new(stream)).await.unwrap();
        // Ends with its connection; the caller that waits for an answer hears of it.
        drop(common::task::spawn(driver));
        Self(sender)
    }

    /// The answer to a request, which must be carried out.
    pub(crate) async fn done(&mut self, request: Builder, body: impl Into<Bytes>) -> hyper::Response<Bytes> {
        self.0.ready().await.unwrap();
        let request = request.header("host", "flotilla").body(Full::new(body.into())).unwrap();
        let (head, body) = self.0.send_request(request).await.unwrap().into_parts();
        let body = body.collect().await.unwrap().to_bytes();
        assert!(head.status.is_success(), "{head:?} {body:?}");
        hyper::Response::from_parts(head, body)
    }

    pub(crate) async fn get_json(&mut self, path: &str) -> Value {
        serde_json::from_slice(self.done(hyper::Request::get(path), "").await.body()).unwrap()
    }
}
