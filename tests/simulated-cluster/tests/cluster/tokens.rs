//! The cluster's tokens, as its nodes write and read them.

use crate::fleet::{Fleet, eventually};
use crate::settings::{Settings, at};
use access::{Authenticator, Token, TokenMode};
use kvserver::{Node, NodeConfig, fresh_token};
use proto::Code;
use reqwest::{Method, StatusCode};
use serde_json::Value;
use simulated_cluster::NodeSetup;
use std::sync::Arc;
use std::time::Duration;

const DISK_BYTES: u64 = 64 << 20;

/// Within this time a node that starts is ready.
const READY_TIME: Duration = Duration::from_secs(30);

fn single_node() -> Fleet {
    Fleet::prepare(Settings { nodes: 1, ..Settings::default() })
}

/// Starts n1 with a first token, and waits until `known` is known there.
async fn start(fleet: &Fleet, first: &Token, known: &Token) -> (Node, Arc<Authenticator>) {
    let (node, authenticator) = begin(fleet.setup(1), first).await;
    knows(&authenticator, known).await;
    (node, authenticator)
}

/// Starts a node that requires tokens, with a first token.
async fn begin(mut setup: NodeSetup, first: &Token) -> (Node, Arc<Authenticator>) {
    let own = fresh_token(&format!("node-{}", setup.config.node.0));
    let authenticator = Arc::new(Authenticator::new(TokenMode::Required, Some(own)));
    setup.dependencies.authenticator = authenticator.clone();
    setup.dependencies.first_token = Some(first.clone());
    (setup.start().await.unwrap(), authenticator)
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

/// Waits until the cluster has the token of this run of n1.
async fn wait_for_own_record(node: &Node, authenticator: &Authenticator, admin: &Token) {
    let digest = serde_json::to_value(authenticator.own().unwrap().digest()).unwrap();
    eventually("the node's token is written", async || {
        let (_, record) =
            ask(node, Method::GET, "/v1/spaces/access/kv/%7Btokens%7D%2Fnode-1", admin, "").await;
        (record["secrets"][0]["sha256"] == digest).then_some(())
    })
    .await;
}

/// A node of a cluster that takes no new data reads the tokens all the same when it starts, and replaces its own.
#[tokio::test(flavor = "multi_thread")]
async fn a_full_cluster_knows_its_tokens() {
    let (fleet, first) = (single_node(), fresh_token("first"));
    fleet.disk(1).set_capacity(DISK_BYTES);
    let full = StatusCode::INSUFFICIENT_STORAGE.as_u16();
    let put = async |node: &Node| ask(node, Method::PUT, "/v1/kv/k", &first, "v").await.0;
    let (node, authenticator) = start(&fleet, &first, &first).await;
    wait_for_own_record(&node, &authenticator, &first).await;
    fleet.disk(1).fill(u64::MAX);
    eventually("the node takes no new data", async || (put(&node).await == full).then_some(())).await;
    node.shutdown(Duration::from_secs(5)).await.unwrap();
    let (node, authenticator) = start(&fleet, &first, &first).await;
    wait_for_own_record(&node, &authenticator, &first).await;
    assert_eq!(put(&node).await, full);
    node.shutdown(Duration::from_secs(5)).await.unwrap();
}

/// A first token that was given a new secret and revoked stays so, although the file from which nodes take it has that secret.
#[tokio::test(flavor = "multi_thread")]
async fn revoked_tokens_do_not_come_back() {
    let (fleet, first) = (single_node(), fresh_token("first"));
    let (node, _) = start(&fleet, &first, &first).await;
    let made = async |path: &str, token: &Token, body| {
        let (status, made) = ask(&node, Method::POST, path, token, body).await;
        assert_eq!(status, 200, "{made}");
        made["token"].as_str().unwrap().parse::<Token>().unwrap()
    };
    let second = made("/v1/tokens", &first, r#"{"name":"second","role":"admin"}"#).await;
    let rotated = made("/v1/tokens/first/rotate", &second, "").await;
    assert_eq!(ask(&node, Method::DELETE, "/v1/tokens/first", &second, "").await.0, 204);
    node.shutdown(Duration::from_secs(5)).await.unwrap();
    let (node, authenticator) = start(&fleet, &rotated, &second).await;
    let refused = authenticator.identify(Some(&rotated.reveal())).map_err(|error| error.code);
    assert_eq!(refused, Err(Code::Unauthorized));
    node.shutdown(Duration::from_secs(5)).await.unwrap();
}

/// Only a node itself writes its token record: a rejected node with the same id leaves it unchanged, and the node rewrites
/// it if it was removed.
#[tokio::test(flavor = "multi_thread")]
async fn a_node_keeps_its_record() {
    let (fleet, first) = (Fleet::prepare(Settings::default()), fresh_token("first"));
    let (one, _) = begin(fleet.setup(1), &first).await;
    let (two, _) = begin(fleet.setup(2), &first).await;
    let (three, own) = begin(fleet.setup(3), &first).await;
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
    fleet.partition(&[3]);
    let config = NodeConfig { peer_listen: at("n9").peer, ..fleet.config(3) };
    let (other, authenticator) = begin(fleet.setup_with(9, config), &first).await;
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
    fleet.heal();
    let written = eventually("the node's token is written again", record).await;
    let digest = serde_json::to_value(own.own().unwrap().digest()).unwrap();
    assert_eq!(written["secrets"][0]["sha256"], digest);
    for node in [three, two, one] {
        node.shutdown(Duration::from_secs(5)).await.unwrap();
    }
}
