//! What every port of a node does while the node is cut off. tests/clients/cut_off.py shows that stock clients then move.

use crate::support::{Api, Cli, NodeExt, one_node, until};
use serde_json::json;
use std::collections::BTreeMap;
use tests::{Cluster, Shape, TEST_TIMEOUT, eventually};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::{Instant, timeout_at};

/// The services whose ports close, and those whose ports stay open.
const CLOSING: [&str; 6] = ["kafka", "redis", "s3", "pubsub", "chat", "zookeeper"];
const STAYING: [&str; 8] = ["etcd", "consul", "syslog", "dns", "web", "balancer", "graphite", "statsd"];

const RELP_OPEN: &str = "1 open 30 relp_version=0\ncommands=syslog\n";
const WEBSOCKET: &str = "upgrade: websocket\r\nconnection: upgrade\r\nsec-websocket-version: 13\r\nsec-websocket-key: AAAAAAAAAAAAAAAAAAAAAA==\r\n";
const EVENTS: &str = "accept: text/event-stream\r\n";
const LAST_CHUNK: &str = "\r\n0\r\n\r\n";

/// Stands for a connection that closes without the last chunk.
const BROKEN_OFF: &str = "";

/// A client's connection, all that it has received, and its deadline, which keep-alives do not move.
struct RawConnection(TcpStream, String, Instant);

impl RawConnection {
    async fn send(address: &str, text: &str) -> Self {
        let mut stream = TcpStream::connect(address).await.expect("the port is open");
        stream.write_all(text.as_bytes()).await.expect("the request is sent");
        Self(stream, String::new(), Instant::now() + TEST_TIMEOUT)
    }

    async fn request(address: &str, line: &str, headers: &str) -> Self {
        Self::send(address, &format!("{line} HTTP/1.1\r\nhost: 127.0.0.1\r\n{headers}\r\n")).await
    }

    /// Reads more; false at the end.
    async fn read(&mut self) -> bool {
        let mut bytes = Vec::new();
        let read = timeout_at(self.2, self.0.read_buf(&mut bytes)).await;
        read.unwrap_or_else(|_| panic!("the node keeps the client waiting: {}", self.1)).expect("no reset");
        self.1 += &String::from_utf8_lossy(&bytes);
        !bytes.is_empty()
    }

    async fn until(mut self, text: &str) -> Self {
        while !self.1.contains(text) {
            assert!(self.read().await, "closed without {text:?}: {}", self.1);
        }
        self
    }

    /// Reads until the node closes the connection, and checks that all of `texts` came.
    async fn until_closed(mut self, texts: &[&str]) -> String {
        while self.read().await {}
        assert!(texts.iter().all(|text| self.1.contains(text)), "expected {texts:?}: {}", self.1);
        self.1
    }
}

/// Three nodes, of which the first has all the ports.
async fn start_cluster() -> (Cluster, BTreeMap<&'static str, String>) {
    let mut cluster = Cluster::prepare(&Shape::default());
    let services = CLOSING.into_iter().chain(STAYING);
    let addresses = services.map(|service| (service, cluster.node(1).enable(service))).collect();
    cluster.start_all().await;
    (cluster, addresses)
}

async fn get_text(address: &str, path: &str) -> String {
    Api::new(address).call(&format!("GET {path}"), "").await.text()
}

/// Clients that wait at the node's HTTP port, each with what must end its wait.
async fn start_http_clients(api: &str) -> Vec<(RawConnection, &'static str)> {
    let mut clients = Vec::new();
    for (target, headers, begun, end) in [
        ("/v1/watch?key=k", EVENTS, "progress", BROKEN_OFF),
        ("/v1/pubsub/events?topic=news", EVENTS, "ready", BROKEN_OFF),
        ("/v1/registry/web?watch=true", EVENTS, "data:", BROKEN_OFF),
        ("/v1/pubsub/socket", WEBSOCKET, "101", "cut off"),
        ("/v1/chat/socket", WEBSOCKET, "101", "cut off"),
        ("/v1/topics/orders/socket", WEBSOCKET, "101", "cut off"),
        ("/v1/topics/orders/records?wait=30000", "", "", "cut off"),
    ] {
        clients.push((
            RawConnection::request(api, &format!("GET {target}"), headers).await.until(begun).await,
            end,
        ));
    }
    clients
}

/// What a node that is cut off refuses at once, and what it still serves.
async fn check_new_requests(api: &str, addresses: &BTreeMap<&str, String>) {
    for (line, headers) in [
        ("PUT /v1/kv/k", ""),
        ("GET /v1/kv/k", ""),
        ("GET /v1/watch?key=k&wait=30000", ""),
        ("POST /v1/pubsub/topics/news", ""),
        ("GET /v1/topics/orders", ""),
        ("GET /v1/pubsub/events?topic=news", ""),
        ("GET /v1/pubsub/socket", WEBSOCKET),
    ] {
        RawConnection::request(api, line, headers)
            .await
            .until_closed(&[" 503 ", "cut off", r#""outcome":"none""#])
            .await;
    }
    let events = RawConnection::request(api, "GET /v1/topics/orders/events?from=end", EVENTS).await;
    let events = events.until_closed(&[" 200 ", "chunked", "cut off"]).await;
    assert!(!events.ends_with(LAST_CHUNK), "{events}");
    RawConnection::request(api, "GET /readyz", "").await.until(" 503 ").await;
    assert_eq!(get_text(api, "/v1/kv/stale?consistency=stale").await, "copy");
    assert!(get_text(api, "/metrics").await.contains("\nflotilla_cut_off 1\n"));
    let status = tests::run(["status", "--nodes", api]).await;
    assert!(String::from_utf8_lossy(&status.stdout).contains("n1 is cut off"), "{status:?}");
    for path in ["/v1/status", "/v1/services", "/v1/balancer/status", "/v1/kafka/broker", "/chat", "/"] {
        get_text(api, path).await;
    }

    let consul = &addresses["consul"];
    RawConnection::request(consul, "PUT /v1/kv/k", "")
        .await
        .until_closed(&[" 500 ", "No cluster leader"])
        .await;
    assert_eq!(get_text(consul, "/v1/kv/stale?stale&raw").await, "copy");
    assert_eq!(get_text(consul, "/v1/status/leader").await, r#""""#);
    let refusal =
        RawConnection::send(&addresses["syslog"], RELP_OPEN).await.until_closed(&["serverclose"]).await;
    assert!(!refusal.contains("200 OK"), "{refusal}");
    for service in CLOSING {
        let is_refused = || async { TcpStream::connect(&addresses[service]).await.err() };
        eventually(&format!("{service} refuses connections"), is_refused).await;
    }
    assert!(get_text(&addresses["etcd"], "/metrics").await.contains("\netcd_server_has_leader 0"));
    for service in STAYING {
        TcpStream::connect(&addresses[service]).await.expect(service);
    }
}

/// A node whose peers hang ends every wait, never reports a write in progress as having had no effect, serves what needs no
/// quorum, and takes clients again once the peers are back.
#[tokio::test]
async fn a_cut_off_node_sends_its_clients_away() {
    let (mut cluster, addresses) = start_cluster().await;
    let (api, consul) = (&cluster.node(1).http().to_owned(), &addresses["consul"]);
    for address in [api, consul] {
        Api::new(address).call("PUT /v1/kv/stale", "copy").await;
    }
    Api::new(api).call("POST /v1/topics", json!({"name": "orders", "partitions": 1})).await;
    let http_clients = start_http_clients(api).await;
    let lines =
        RawConnection::request(api, "GET /v1/topics/orders/lines?follow=true", "").await.until(" 200 ").await;
    let blocked =
        RawConnection::send(&addresses["redis"], "PING\r\nBLPOP jobs 0\r\n").await.until("+PONG\r\n").await;
    let subscriber = RawConnection::send(&addresses["pubsub"], "SUB news\n").await.until("OK").await;
    let relp = RawConnection::send(&addresses["syslog"], RELP_OPEN).await.until("200 OK").await;
    let mut syslog = RawConnection::send(&addresses["syslog"], "before\n").await;
    let query = RawConnection::request(consul, "GET /v1/kv/stale?index=99999", "").await;
    let stale_query = RawConnection::request(consul, "GET /v1/kv/stale?index=99999&stale&raw", "").await;
    // Their bodies never arrive, so these writes are in progress however slow the test is.
    let unfinished = "content-length: 1\r\nexpect: 100-continue\r\n";
    let publish =
        RawConnection::request(api, "POST /v1/pubsub/topics/news", unfinished).await.until(" 100 ").await;
    let consul_put = RawConnection::request(consul, "PUT /v1/kv/k", unfinished).await.until(" 100 ").await;

    [2, 3].into_iter().for_each(|node| cluster.node(node).signal("STOP"));
    assert_eq!(blocked.until_closed(&[]).await, "+PONG\r\n");
    subscriber.until_closed(&[]).await;
    relp.until_closed(&["serverclose"]).await;
    for (client, end) in http_clients {
        match end {
            BROKEN_OFF => assert!(!client.until_closed(&[]).await.ends_with(LAST_CHUNK)),
            _ => drop(client.until(end).await),
        }
    }
    assert!(!lines.until_closed(&[]).await.ends_with(LAST_CHUNK), "a part must not pass for the whole topic");
    // Its body is unfinished, so its handler has not begun.
    publish.until("cut off").await.until(r#""outcome":"none""#).await;
    consul_put.until("may have taken effect").await;
    query.until_closed(&[" 500 ", "No cluster leader"]).await;
    stale_query.until_closed(&[" 200 ", "x-consul-knownleader: false", "copy"]).await;
    syslog.0.write_all(b"during the outage\n").await.expect("a sender without acknowledgements stays");
    check_new_requests(api, &addresses).await;

    [2, 3].into_iter().for_each(|node| cluster.node(node).signal("CONT"));
    cluster.node(1).ready().await;
    for service in CLOSING {
        eventually(&format!("{service} listens"), || async {
            TcpStream::connect(&addresses[service]).await.ok()
        })
        .await;
    }
    RawConnection::send(&addresses["redis"], "SET back 1\r\n").await.until("+OK").await;
    let is_stored = async || Api::new(api).page("/v1/logs/export").await.contains("during the outage");
    until("the waiting sender's line is stored", is_stored).await;
    let log = cluster.node(1).log();
    assert!(log.contains("node is cut off") && log.contains("reaches the cluster again"), "{log}");
}

/// An operator's command, which sends its change only once, passes over a node that cannot serve it.
#[tokio::test]
async fn commands_choose_a_ready_node() {
    let mut stranded = Cluster::prepare(&Shape::default());
    stranded.node(1).start();
    let node = &*stranded.node(1);
    eventually("it answers", || node.get_json("/v1/status")).await;
    let mut cluster = Cluster::start(one_node()).await;
    let nodes = format!("{},{}", stranded.node(1).http(), cluster.node(1).http());
    Cli::new(&nodes).expect(0, "space add billing").await;
}
