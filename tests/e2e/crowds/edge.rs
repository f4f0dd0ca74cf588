//! Consul's keys, the registry and DNS.

use super::connector::open_socket;
use super::driver::{CrowdCluster, TargetNode, reconnect_all};
use super::http_clients::{HttpConnection, PendingResponse, get_all, read_to_end};
use super::payload::{ITEM_BYTES, ITEMS, PAYLOAD_BYTES, PayloadCounter, filler};
use crate::support::{Api, until};
use serde_json::json;
use std::ops::Range;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

/// Consul sends values in base64, where these bytes are `++++`.
const CONSUL_FILLER: [u8; 3] = [0xfb, 0xef, 0xbe];
const CONSUL_COUNTER: PayloadCounter = PayloadCounter::WHOLE.with_byte(b'+');

async fn put_consul_keys(nodes: &CrowdCluster, items: Range<usize>) {
    let (consul, value) = (Api::new(&nodes.address), CONSUL_FILLER.repeat(ITEM_BYTES / 4));
    for item in items {
        consul.call(&format!("PUT /v1/kv/big/{item}"), &value).await;
    }
}

/// Every Consul client gets all keys of a prefix.
#[tokio::test(flavor = "multi_thread")]
async fn all_list_consul_keys() {
    let nodes = CrowdCluster::start(TargetNode::Single, Some("consul")).await;
    put_consul_keys(&nodes, 0..ITEMS).await;
    get_all(&nodes, "/v1/kv/big/?recurse", CONSUL_COUNTER).await;
}

/// One write ends all blocking queries, and each gets all keys of its prefix.
#[tokio::test(flavor = "multi_thread")]
async fn all_block_on_consul_keys() {
    let nodes = CrowdCluster::start(TargetNode::Single, Some("consul")).await;
    put_consul_keys(&nodes, 1..ITEMS).await;
    let listing = Api::new(&nodes.address).call("GET /v1/kv/big/?recurse", "").await;
    let path = format!("/v1/kv/big/?recurse&wait=10m&index={}", listing.header("x-consul-index"));
    let queries =
        reconnect_all(async |_| HttpConnection::open(&nodes.connector, &nodes.address).await.get(&path))
            .await;
    let read = async |query: PendingResponse| read_to_end(query.body().await, CONSUL_COUNTER).await;
    tokio::join!(nodes.serve(&path, queries, read), put_consul_keys(&nodes, 0..1));
}

/// Every client gets all instances of a service.
#[tokio::test(flavor = "multi_thread")]
async fn all_list_the_registry() {
    const INSTANCES: usize = 16;
    let nodes = CrowdCluster::start(TargetNode::Single, None).await;
    let meta = json!({"notes": filler(PAYLOAD_BYTES / INSTANCES)});
    for id in 0..INSTANCES {
        let instance = json!({"address": "127.0.0.1", "port": 80, "ttl_ms": 0, "meta": meta});
        nodes.api.retry(&format!("PUT /v1/registry/big/{id}"), instance).await;
    }
    get_all(&nodes, "/v1/registry/big", PayloadCounter::WHOLE).await;
}

/// A service that exceeds the memory for one listing arrives whole through both APIs, each instance with its own health.
#[tokio::test(flavor = "multi_thread")]
async fn a_large_service_is_streamed() {
    const INSTANCES: usize = 600;
    let nodes = CrowdCluster::start(TargetNode::Single, Some("consul")).await;
    let instance =
        json!({"address": "127.0.0.1", "port": 80, "ttl_ms": 0, "meta": {"notes": filler(60_000)}});
    for id in 0..INSTANCES {
        nodes.api.retry(&format!("PUT /v1/registry/big/{id}"), instance.clone()).await;
    }
    let consul = Api::new(&nodes.address);
    let failing = json!({"Name": "big", "ID": "3x", "Port": 80, "Check": {"TTL": "1h"}});
    consul.call("PUT /v1/agent/service/register", failing).await;
    for (api, line, count) in [
        (&nodes.api, "GET /v1/registry/big", INSTANCES + 1),
        (&consul, "GET /v1/health/service/big?passing", INSTANCES),
        (&consul, "GET /v1/health/state/critical", 1),
        (&consul, "GET /v1/health/node/flotilla", 2),
        (&consul, "GET /v1/catalog/nodes?stale", 1),
    ] {
        assert_eq!(api.call(line, "").await.json().as_array().map(Vec::len), Some(count), "{line}");
    }
    assert_eq!(consul.call("GET /v1/catalog/services", "").await.json(), json!({"big": [], "consul": []}));
    for (path, pointer, count) in [
        ("catalog/node/Flotilla", "/Services", INSTANCES + 1),
        ("catalog/node-services/flotilla", "/Services", INSTANCES + 1),
        ("agent/services", "", INSTANCES + 1),
        ("agent/checks", "", 1),
        ("agent/members", "", 1),
    ] {
        let json = consul.call(&format!("GET /v1/{path}"), "").await.json();
        let rows = json.pointer(pointer).unwrap();
        let members = rows.as_object().map(serde_json::Map::len);
        assert_eq!(rows.as_array().map(Vec::len).or(members), Some(count), "{path}");
    }
    assert_eq!(consul.call("GET /v1/agent/self", "").await.json()["Stats"]["agent"]["checks"], "1");
    assert_eq!(consul.send("GET /v1/agent/service/unknown", "").await.status, 404);
    assert_eq!(consul.send("GET /v1/agent/health/service/name/big?format=text", "").await.status, 503);
    assert_eq!(nodes.api.call("GET /v1/registry", "").await.json()["big"]["instances"], INSTANCES + 1);
    assert_eq!(consul.send("PUT /v1/agent/check/pass/unknown", "").await.status, 404);
    consul.call("PUT /v1/catalog/deregister", json!({"Node": "Flotilla", "ServiceID": "3x"})).await;
    assert_eq!(nodes.api.call("GET /v1/registry", "").await.json()["big"]["instances"], INSTANCES);
}

/// Nodes that exceed the memory of one request are listed whole.
#[tokio::test(flavor = "multi_thread")]
async fn many_nodes_are_streamed() {
    const NODES: usize = 600;
    let nodes = CrowdCluster::start(TargetNode::Single, Some("consul")).await;
    let consul = Api::new(&nodes.address);
    for id in 0..NODES {
        let node =
            json!({"Node": format!("n{id}"), "Address": "127.0.0.1", "NodeMeta": {"notes": filler(60_000)}});
        consul.retry("PUT /v1/catalog/register", node).await;
    }
    assert_eq!(
        consul.call("GET /v1/catalog/nodes", "").await.json().as_array().map(Vec::len),
        Some(NODES + 1)
    );
    assert_eq!(consul.call("GET /v1/catalog/node/n1", "").await.json()["Node"]["Node"], "n1");
}

/// A transaction reads and deletes a tree that exceeds the memory of one request.
#[tokio::test(flavor = "multi_thread")]
async fn transaction_results_are_streamed() {
    const KEYS: usize = 72;
    let nodes = CrowdCluster::start(TargetNode::Single, Some("consul")).await;
    let (consul, value) = (Api::new(&nodes.address), CONSUL_FILLER.repeat(170_000));
    for key in 0..KEYS {
        consul.call(&format!("PUT /v1/kv/big/{key}"), &value).await;
    }
    for (verb, count) in [("get-tree", KEYS), ("delete-tree", 0), ("get-tree", 0)] {
        let reply = consul.call("PUT /v1/txn", json!([{"KV": {"Verb": verb, "Key": "big/"}}])).await.json();
        let lengths =
            reply["Results"].as_array().unwrap().iter().map(|row| row["KV"]["Value"].as_str().map(str::len));
        assert_eq!(Vec::from_iter(lengths), vec![Some(680_000); count], "{verb}");
    }
}

/// Jobs of several pages form one streamed list.
#[tokio::test(flavor = "multi_thread")]
async fn jobs_are_streamed() {
    let nodes = CrowdCluster::start(TargetNode::Single, None).await;
    let program = format!("cat # {}", "x".repeat(1_000));
    for id in 0..40 {
        let job = json!({"map": {"program": program}, "input": ["/in"], "output": format!("/out/{id}")});
        nodes.api.retry(&format!("PUT /v1/mapreduce/jobs/j{id}"), job).await;
    }
    let list = nodes.api.call("GET /v1/mapreduce", "").await;
    assert_eq!(list.header("transfer-encoding"), "chunked");
    assert_eq!(list.json()["jobs"].as_array().map(Vec::len), Some(40));
}

/// Sessions that exceed the memory of one request are listed whole.
#[tokio::test(flavor = "multi_thread")]
async fn many_sessions_are_streamed() {
    const SESSIONS: usize = 600;
    let nodes = CrowdCluster::start(TargetNode::Single, Some("consul")).await;
    let consul = Api::new(&nodes.address);
    consul.retry("GET /v1/session/list", "").await;
    for _ in 0..SESSIONS {
        consul.call("PUT /v1/session/create", json!({"Name": filler(60_000)})).await;
    }
    for (line, count) in [("GET /v1/session/list", SESSIONS), ("GET /v1/session/node/other", 0)] {
        assert_eq!(consul.call(line, "").await.json().as_array().map(Vec::len), Some(count), "{line}");
    }
}

/// Every resolver gets all SRV records over TCP. DNS limits a response to 64 KiB, so together these stay below the memory limit.
#[tokio::test(flavor = "multi_thread")]
async fn all_resolve_a_service() {
    const INSTANCES: u16 = 200;
    let nodes = CrowdCluster::start(TargetNode::Single, Some("dns")).await;
    for id in 0..INSTANCES {
        let instance =
            json!({"address": format!("a{id:060}.b{id:060}.c{id:060}.test"), "port": 80, "ttl_ms": 0});
        nodes.api.retry(&format!("PUT /v1/registry/big/{id}"), instance).await;
    }
    until("DNS has all instances", async || {
        count_srv_records(open_socket(&nodes.address).await).await == INSTANCES
    })
    .await;
    let sockets = reconnect_all(async |_| open_socket(&nodes.address).await).await;
    nodes.serve("SRV", sockets, async |socket| assert_eq!(count_srv_records(socket).await, INSTANCES)).await;
}

async fn count_srv_records(mut socket: TcpStream) -> u16 {
    const QUERY: &[u8] = b"\0\x07\0\0\0\x01\0\0\0\0\0\0\x03big\x07service\x06consul\0\0\x21\0\x01";
    let frame = [&(QUERY.len() as u16).to_be_bytes()[..], QUERY].concat();
    socket.write_all(&frame).await.expect("the connection is open");
    let mut response = vec![0; socket.read_u16().await.expect("a response").into()];
    socket.read_exact(&mut response).await.expect("a whole response");
    u16::from_be_bytes([response[6], response[7]])
}
