//! A node with a balancer, and the clients and backends around it.

use crate::edge::balancer::configure;
use crate::support::{ClusterExt, NodeExt, in_time, one_node, until};
use bytes::Bytes;
use h2::client::SendRequest;
use h2::server::SendResponse;
use h2::{RecvStream, SendStream};
use hyper::{Request, Response};
use serde_json::{Map, Value, json};
use tests::{Cluster, Ports};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};

pub const OK: &str = "HTTP/1.1 200 OK\r\ncontent-length: 2\r\n\r\nok";

/// A cluster of one node.
pub struct TestBalancer {
    pub cluster: Cluster,
    /// The balancer's HTTP port and its port `tcp1`.
    pub address: String,
    pub tcp_address: String,
}

impl TestBalancer {
    pub async fn start() -> Self {
        let ports = Ports::take(2);
        let (address, tcp_address) = (ports.address(0), ports.address(1));
        let mut cluster = Cluster::prepare(&one_node());
        cluster.node(1).enable_at("balancer", &format!("http={address},tcp1={tcp_address}"));
        cluster.start_all().await;
        Self { cluster, address, tcp_address }
    }

    /// Stores `config` and waits until the balancer follows it.
    pub async fn configure(&self, config: Value) {
        let (status, stored) = configure(&self.cluster, config).await;
        assert_eq!(status, 200, "{stored}");
        until("the balancer follows the configuration", async || {
            self.status().await["revision"] == stored["revision"]
        })
        .await;
    }

    pub async fn status(&self) -> Value {
        self.cluster.api(1).get("/v1/balancer/status").await.json()
    }

    /// Opens a connection and sends `text`.
    pub async fn send(&self, text: &str) -> TcpStream {
        let mut stream = TcpStream::connect(&self.address).await.expect("the port is open");
        write(&mut stream, text).await;
        stream
    }

    /// Sends a request with `headers` by HTTP/1.1, and returns the whole response.
    pub async fn ask(&self, method: &str, host: &str, headers: &str, body: &str) -> String {
        let length = body.len();
        let request = format!(
            "{method} / HTTP/1.1\r\nhost: {host}\r\n{headers}content-length: {length}\r\nconnection: close\r\n\r\n{body}"
        );
        let (mut stream, mut response) = (self.send(&request).await, String::new());
        in_time(stream.read_to_string(&mut response)).await.expect("a response");
        response
    }

    /// Opens an HTTP/2 connection and sends the head of a request.
    pub async fn send_http2(
        &self,
        method: &str,
        host: &str,
        has_body: bool,
    ) -> (h2::client::ResponseFuture, SendStream<Bytes>) {
        let stream = TcpStream::connect(&self.address).await.expect("the port is open");
        let (mut client, connection): (SendRequest<Bytes>, _) =
            h2::client::handshake(stream).await.expect("HTTP/2");
        common::task::spawn(connection);
        let request =
            Request::builder().method(method).uri(format!("http://{host}/")).header("te", "trailers");
        client.send_request(request.body(()).expect("a request"), !has_body).expect("a stream")
    }
}

/// A configuration with one route for each pool, whose host is the pool's name.
pub fn routed(pools: Map<String, Value>) -> Value {
    let routes: Vec<Value> = pools.keys().map(|name| json!({"host": name, "pool": name})).collect();
    json!({"routes": routes, "pools": pools})
}

/// A socket that holds a port without listening, so that connections to it are refused; and its address.
pub fn refusing() -> (tokio::net::TcpSocket, String) {
    let socket = tokio::net::TcpSocket::new_v4().expect("a socket");
    socket.bind(([127, 0, 0, 1], 0).into()).expect("a free port");
    let address = socket.local_addr().expect("it has one").to_string();
    (socket, address)
}

/// Accepts a connection by HTTP/2 and returns its first request. A task drives the connection from then on.
pub async fn accept_http2(listener: &TcpListener) -> (Request<RecvStream>, SendResponse<Bytes>) {
    let stream = in_time(listener.accept()).await.expect("a connection").0;
    let mut connection = h2::server::handshake(stream).await.expect("HTTP/2");
    let request = in_time(connection.accept()).await.expect("a stream").expect("a request");
    common::task::spawn(async move { while connection.accept().await.is_some() {} });
    request
}

pub fn response(status: u16) -> Response<()> {
    Response::builder().status(status).body(()).expect("a response")
}

pub async fn write(stream: &mut TcpStream, text: &str) {
    stream.write_all(text.as_bytes()).await.expect("the connection is open");
}

/// Reads up to and including `end`; `None` if the connection ends first.
pub async fn read_until(stream: &mut TcpStream, end: &str) -> Option<String> {
    let mut read = Vec::new();
    while !read.ends_with(end.as_bytes()) {
        read.push(stream.read_u8().await.ok()?);
    }
    Some(String::from_utf8_lossy(&read).into_owned())
}

/// Reads up to and including `end`, which must come.
pub async fn expect(stream: &mut TcpStream, end: &str) -> String {
    in_time(read_until(stream, end)).await.unwrap_or_else(|| panic!("the connection ended before {end:?}"))
}
