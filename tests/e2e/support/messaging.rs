//! A cluster that runs pub/sub and the chat.

use super::{Api, ClusterExt, Connection, WebSocket, until};
use serde_json::Value;
use tests::{Cluster, Ports, Shape};

pub struct MessagingCluster {
    pub cluster: Cluster,
    pubsub: Ports,
    chat: Ports,
}

impl MessagingCluster {
    /// The cluster, not started yet.
    pub fn prepare(shape: &Shape) -> Self {
        let mut cluster = Cluster::prepare(shape);
        Self { pubsub: cluster.enable("pubsub"), chat: cluster.enable("chat"), cluster }
    }

    pub async fn start(nodes: u16) -> Self {
        let mut messaging = Self::prepare(&Shape { nodes, ..Shape::default() }.with_fast_elections());
        messaging.cluster.start_all().await;
        messaging
    }

    /// The API of node 1.
    pub fn api(&self) -> Api {
        self.cluster.api(1)
    }

    /// Nodes count from 1.
    pub async fn socket(&self, node: u16, path: &str) -> WebSocket {
        WebSocket::open(self.cluster.nodes()[usize::from(node) - 1].http(), path).await
    }

    pub async fn pubsub(&self, node: u16) -> Connection {
        Connection::open(&self.pubsub.address(node - 1)).await
    }

    pub async fn chat(&self, node: u16) -> Connection {
        Connection::open(&self.chat.address(node - 1)).await
    }

    pub async fn subscribe(&self, node: u16, subscription: &str) -> Connection {
        let mut connection = self.pubsub(node).await;
        assert_eq!(connection.ask(&format!("SUB {subscription}")).await, "OK", "{subscription}");
        connection
    }

    /// Stores a topic's setting.
    pub async fn keep(&self, topic: &str, setting: Value) {
        self.api().retry(&format!("PUT /v1/pubsub/settings/{topic}?confirm=true"), setting).await;
    }

    /// How many messages a persistent topic has.
    pub async fn length(&self, topic: &str) -> Option<u64> {
        let all = self.cluster.nodes()[0].get_json("/v1/pubsub").await?;
        all["kept"].as_array()?.iter().find(|kept| kept["topic"] == topic)?["messages"].as_u64()
    }

    pub async fn await_length(&self, topic: &str, length: u64) {
        until(&format!("{topic} has {length} messages"), async || self.length(topic).await == Some(length))
            .await;
    }
}
