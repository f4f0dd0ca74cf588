//! Nodes in virtual time, whose clients are on the simulated network too: their timing does not depend on the machine's load.

use crate::fleet::Fleet;
use bytes::Bytes;
use http_body_util::{BodyExt, Full};
use hyper::client::conn::http1::{SendRequest, handshake};
use hyper::http::request::Builder;
use hyper_util::rt::TokioIo;
use raftstore::{LinkConfig, SimulatedClock};
use serde_json::Value;
use std::sync::Arc;
use std::time::Duration;

/// The host on which a node serves clients.
fn front(node: u64) -> String {
    format!("10.0.0.{node}")
}

/// A message takes up to two milliseconds, a sync takes two, and computation takes no time.
pub(crate) fn add_latency(fleet: &Fleet) {
    let latency = Duration::from_millis(2);
    fleet.network.set_default_link(LinkConfig { delay_max: latency, ..LinkConfig::default() });
    fleet.founders().for_each(|node| fleet.disk(node).set_sync_delay(latency));
}

/// Starts the nodes of a prepared fleet, and waits until they are ready.
pub(crate) async fn start(fleet: &Fleet) {
    for node in fleet.founders() {
        let mut setup = fleet.setup(node);
        setup.config.http_listen = format!("{}:80", front(node));
        setup.dependencies.clients = fleet.network.host(&front(node));
        setup.dependencies.clock = Arc::new(SimulatedClock::starting_at(1_000_000));
        // Without the fleet's start timeout, whose timer would be part of the seeded run.
        fleet.adopt(node, setup.start().await.unwrap());
    }
    fleet.wait_until_all_ready().await;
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
