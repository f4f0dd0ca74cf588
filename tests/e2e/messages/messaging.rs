//! What the tests of topics and of the chat share: a cluster with both, and clients for their line protocols and WebSockets.

use serde_json::Value;
use tests::{Cluster, Ports, Shape, TEST_TIMEOUT, eventually, http};
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::TcpStream;
use tokio::time::timeout;

/// A cluster that runs pubsub and chat.
pub struct Messaging {
    pub cluster: Cluster,
    ports: Ports,
}

impl Messaging {
    /// The cluster, not started yet.
    pub fn prepare(shape: &Shape) -> Self {
        let (mut cluster, ports) = (Cluster::prepare(shape), Ports::take(2 * shape.nodes));
        for node in 0..shape.nodes {
            for (service, port) in [("pubsub", 2 * node), ("chat", 2 * node + 1)] {
                let node = cluster.node(u64::from(node) + 1);
                node.set(&format!("services.{service}.enabled=true"));
                node.set(&format!("services.{service}.listen={}", ports.address(port)));
            }
        }
        Self { cluster, ports }
    }

    pub async fn start(nodes: u16) -> Self {
        let mut messaging = Self::prepare(&Shape { nodes, ..Shape::default() }.with_fast_elections());
        messaging.cluster.start_all().await;
        messaging
    }

    /// The HTTP address of a node; nodes count from 1.
    pub fn http(&self, node: u16) -> &str {
        self.cluster.nodes()[usize::from(node) - 1].http()
    }

    pub async fn pubsub(&self, node: u16) -> Peer {
        Peer::connect(&self.ports.address(2 * node - 2)).await
    }

    pub async fn chat(&self, node: u16) -> Peer {
        Peer::connect(&self.ports.address(2 * node - 1)).await
    }

    /// Stores a topic's setting through node 1.
    pub async fn keep(&self, topic: &str, setting: Value) {
        let url = format!("http://{}/v1/pubsub/settings/{topic}", self.http(1));
        eventually("the setting is stored", async || {
            let put = http().put(&url).header("content-type", "application/json").body(setting.to_string());
            put.send().await.ok()?.status().is_success().then_some(())
        })
        .await;
    }
}

/// A client's connection.
pub struct Peer(BufReader<TcpStream>);

impl Peer {
    pub async fn connect(address: &str) -> Self {
        let stream = eventually("the port is open", async || TcpStream::connect(address).await.ok()).await;
        stream.set_nodelay(true).expect("an open socket");
        Self(BufReader::new(stream))
    }

    pub async fn send(&mut self, line: &str) {
        self.0.write_all(format!("{line}\n").as_bytes()).await.expect("the line is sent");
    }

    /// The next line; `None` once the node has closed the connection.
    pub async fn try_line(&mut self) -> Option<String> {
        let mut line = String::new();
        timeout(TEST_TIMEOUT, self.0.read_line(&mut line)).await.expect("a line in time").expect("UTF-8");
        line.strip_suffix('\n').map(str::to_owned)
    }

    pub async fn line(&mut self) -> String {
        self.try_line().await.expect("the connection is open")
    }

    /// Skips lines up to one that contains `text`, and returns that one.
    pub async fn line_with(&mut self, text: &str) -> String {
        loop {
            let line = self.line().await;
            if line.contains(text) {
                return line;
            }
        }
    }

    pub async fn ask(&mut self, line: &str) -> String {
        self.send(line).await;
        self.line().await
    }

    pub async fn websocket(address: &str, path: &str) -> Self {
        Self::websocket_with_headers(address, path, "").await
    }

    /// Each line of `headers` ends with CR LF.
    pub async fn websocket_with_headers(address: &str, path: &str, headers: &str) -> Self {
        let mut peer = Self::connect(address).await;
        let upgrade = "upgrade: websocket\r\nconnection: Upgrade\r\nsec-websocket-version: 13";
        let key = "sec-websocket-key: AAAAAAAAAAAAAAAAAAAAAA==";
        let status = peer
            .ask(&format!("GET {path} HTTP/1.1\r\nhost: {address}\r\n{headers}{upgrade}\r\n{key}\r\n\r"))
            .await;
        assert!(status.contains(" 101 "), "{status}");
        while peer.line().await != "\r" {}
        peer
    }

    /// Sends a short text frame, masked with zeros.
    pub async fn send_json(&mut self, command: Value) {
        let text = command.to_string();
        let length = u8::try_from(text.len()).ok().filter(|length| *length < 126).expect("a short command");
        let frame = [&[0x81, 0x80 | length, 0, 0, 0, 0], text.as_bytes()].concat();
        self.0.write_all(&frame).await.expect("the frame is sent");
    }

    /// The next frame's opcode and payload.
    async fn frame(&mut self) -> (u8, Vec<u8>) {
        let read = async {
            let [first, second] = self.0.read_u16().await?.to_be_bytes();
            let length = match second & 0x7f {
                126 => self.0.read_u16().await?,
                length => length.into(),
            };
            let mut payload = vec![0; length.into()];
            self.0.read_exact(&mut payload).await?;
            std::io::Result::Ok((first & 0x0f, payload))
        };
        timeout(TEST_TIMEOUT, read).await.expect("a frame in time").expect("the connection is open")
    }

    /// Skips frames up to an object that has `field`, and returns that one.
    pub async fn json_with(&mut self, field: &str) -> Value {
        let found = async {
            loop {
                let object = serde_json::from_slice::<Value>(&self.frame().await.1).ok();
                if let Some(object) = object.filter(|object| object.get(field).is_some()) {
                    return object;
                }
            }
        };
        timeout(TEST_TIMEOUT, found).await.expect("the object in time")
    }

    /// Skips frames up to the one that closes the connection, and returns its status code.
    pub async fn close_code(&mut self) -> u16 {
        const CLOSE: u8 = 8;
        loop {
            if let (CLOSE, payload) = self.frame().await {
                return u16::from_be_bytes(*payload.first_chunk().expect("a status code"));
            }
        }
    }
}
