//! The cluster's tokens, as its nodes write and read them.

use crate::fleet::eventually;
use crate::settings::{Settings, at};
use access::{Authenticator, Token, TokenMode};
use kvserver::{Node, NodeConfig, NodeDependencies, fresh_token};
use proto::Code;
use raftstore::{SimulatedDisk, SimulatedNetwork};
use reqwest::{Method, StatusCode};
use serde_json::Value;
use std::sync::Arc;
use std::time::Duration;

const DISK_BYTES: u64 = 64 << 20;

/// Within this time a node that starts is ready.
const READY_TIME: Duration = Duration::from_secs(30);

/// A single-node cluster that requires tokens, and can be restarted.
#[derive(Default)]
struct Machine {
    disk: SimulatedDisk,
    network: SimulatedNetwork,
}

impl Machine {
    /// Starts the node with a first token, and waits until `known` is known there.
    async fn start(&self, first: &Token, known: &Token) -> (Node, Arc<Authenticator>) {
        let (node, authenticator) = self.begin(Settings::default().node_config(1, [1]), first).await;
        knows(&authenticator, known).await;
        (node, authenticator)
    }

    /// Starts a node with a first token.
    async fn begin(&self, config: NodeConfig, first: &Token) -> (Node, Arc<Authenticator>) {
        let own = fresh_token(&format!("node-{}", config.node.0));
        let authenticator = Arc::new(Authenticator::new(TokenMode::Required, Some(own)));
        let parts = NodeDependencies {
            disk: Some(Arc::new(self.disk.clone())),
            // It is on the host on which it listens.
            network: self.network.host(config.peer_listen.split(':').next().unwrap()),
            authenticator: authenticator.clone(),
            first_token: Some(first.clone()),
            ..NodeDependencies::default()
        };
        (Node::start_from(config, parts).await.unwrap(), authenticator)
    }
}

async fn knows(authenticator: &Authenticator, token: &Token) {
    eventually("a token is known", async || {
        authenticator.identify(Some(&token.reveal())).is_ok().then_some(())
    })
    .await;
}

async fn ask(node: &Node, method: Method, path: &str, token: &Token, body: &'static str) -> (u16, Value) {
    let request = crate::http_client::http().request(method, format!("http://{}{path}", node.http_address()));
    let answer = request.bearer_auth(token.reveal()).body(body).send().await.unwrap();
    let (status, body) = (answer.status().as_u16(), answer.bytes().await.unwrap());
    (status, serde_json::from_slice(&body).unwrap_or_default())
}

/// A node of a cluster that takes no new data reads the tokens all the same when it starts, although it cannot write its own.
#[tokio::test(flavor = "multi_thread")]
async fn a_full_cluster_knows_its_tokens() {
    let (machine, first) = (Machine::default(), fresh_token("first"));
    machine.disk.set_capacity(DISK_BYTES);
    let full = StatusCode::INSUFFICIENT_STORAGE.as_u16();
    let put = async |node: &Node| ask(node, Method::PUT, "/v1/kv/k", &first, "v").await.0;
    let (node, _) = machine.start(&first, &first).await;
    machine.disk.fill(u64::MAX);
    eventually("the node takes no new data", async || (put(&node).await == full).then_some(())).await;
    node.shutdown(Duration::from_secs(5)).await.unwrap();
    let (node, _) = machine.start(&first, &first).await;
    assert_eq!(put(&node).await, full);
    node.shutdown(Duration::from_secs(5)).await.unwrap();
}

/// A first token that was given a new secret and revoked stays so, although the file from which nodes take it has that secret.
#[tokio::test(flavor = "multi_thread")]
async fn revoked_tokens_do_not_come_back() {
    let (machine, first) = (Machine::default(), fresh_token("first"));
    let (node, _) = machine.start(&first, &first).await;
    let made = async |path: &str, token: &Token, body| {
        let (status, made) = ask(&node, Method::POST, path, token, body).await;
        assert_eq!(status, 200, "{made}");
        made["token"].as_str().unwrap().parse::<Token>().unwrap()
    };
    let second = made("/v1/tokens", &first, r#"{"name":"second","role":"admin"}"#).await;
    let rotated = made("/v1/tokens/first/rotate", &second, "").await;
    assert_eq!(ask(&node, Method::DELETE, "/v1/tokens/first", &second, "").await.0, 204);
    node.shutdown(Duration::from_secs(5)).await.unwrap();
    let (node, authenticator) = machine.start(&rotated, &second).await;
    let refused = authenticator.identify(Some(&rotated.reveal())).map_err(|error| error.code);
    assert_eq!(refused, Err(Code::Unauthorized));
    node.shutdown(Duration::from_secs(5)).await.unwrap();
}

/// Only a node itself writes its token record: a rejected node with the same id leaves it unchanged, and the node rewrites
/// it if it was removed.
#[tokio::test(flavor = "multi_thread")]
async fn a_node_keeps_its_record() {
    let (settings, first) = (Settings::default(), fresh_token("first"));
    let network = SimulatedNetwork::default();
    let machine = || Machine { disk: SimulatedDisk::default(), network: network.clone() };
    let (one, _) = machine().begin(settings.node_config(1, [1, 2, 3]), &first).await;
    let (two, _) = machine().begin(settings.node_config(2, [1, 2, 3]), &first).await;
    let (three, own) = machine().begin(settings.node_config(3, [1, 2, 3]), &first).await;
    for node in [&one, &two, &three] {
        node.ready(READY_TIME).await.unwrap();
    }
    let path = "/v1/spaces/access/kv/%7Btokens%7D%2Fnode-3";
    let record = async || {
        let (status, record) = ask(&one, Method::GET, path, &first, "").await;
        (status == 200).then_some(record)
    };
    let written = eventually("the node's token is known", record).await;

    // A node that has a leader's own number never reaches that leader, so n3 must not lead any group meanwhile.
    network.partition(&["n3"], &["n1", "n2"]);
    let config = settings.node_config(3, [1, 2, 3]);
    let (other, authenticator) =
        machine().begin(NodeConfig { peer_listen: at("n9").peer, ..config }, &first).await;
    // It has read the tokens, and so had its chance to write.
    knows(&authenticator, &first).await;
    eventually("the number is refused", async || {
        let ready = crate::http_client::http()
            .get(format!("http://{}/readyz", other.http_address()))
            .send()
            .await
            .ok()?;
        ready.text().await.ok()?.contains("n3 is in use, on the disk").then_some(())
    })
    .await;
    assert_eq!(eventually("the record is read", record).await, written);
    other.shutdown(Duration::from_secs(5)).await.unwrap();

    assert_eq!(ask(&one, Method::DELETE, path, &first, "").await.0, 204);
    network.heal();
    let written = eventually("the node's token is written again", record).await;
    let digest = serde_json::to_value(own.own().unwrap().digest()).unwrap();
    assert_eq!(written["secrets"][0]["sha256"], digest);
    for node in [three, two, one] {
        node.shutdown(Duration::from_secs(5)).await.unwrap();
    }
}
