//! Nodes that serve the etcd endpoint, and the links between them.

use super::gateway::{Gateway, number, revision};
use crate::support::{ClusterExt, ShapeExt, one_node, until};
use client::tree::Tree;
use serde_json::{Value, json};
use tests::{Cluster, ProxiedPeerNetwork, Shape};

/// Values leave memory all the time, and a node that is a few hundred writes behind needs a snapshot.
const SMALL_LIMITS: [&str; 3] =
    ["value_memory_bytes_max=16384", "raft.snapshot_log_bytes_min=65536", "raft.log_bytes_kept=0"];

pub struct EtcdCluster {
    pub cluster: Cluster,
    pub network: ProxiedPeerNetwork,
    pub gateways: Vec<Gateway>,
}

impl EtcdCluster {
    pub async fn prepare(shape: Shape) -> Self {
        let mut cluster = Cluster::prepare(&shape.with(&["services.etcd.progress_interval_ms=100"]));
        let (network, ports) = (ProxiedPeerNetwork::interpose(&mut cluster).await, cluster.enable("etcd"));
        let gateways =
            (0..).zip(cluster.nodes()).map(|(at, _)| Gateway { address: ports.address(at), token: None });
        Self { gateways: gateways.collect(), cluster, network }
    }

    pub async fn start(shape: Shape) -> Self {
        let mut prepared = Self::prepare(shape).await;
        prepared.start_all().await;
        prepared
    }

    pub async fn start_one() -> (Self, Gateway) {
        let cluster = Self::start(one_node()).await;
        let gateway = cluster.node(1);
        (cluster, gateway)
    }

    /// Three nodes, for faults.
    pub async fn start_three(groups: u32) -> Self {
        Self::start(Shape { groups, ..Shape::default() }.with_fast_elections().with(&SMALL_LIMITS)).await
    }

    /// Starts the nodes that do not run, and waits until all serve.
    pub async fn start_all(&mut self) {
        self.cluster.start_all().await;
        for gateway in &self.gateways {
            gateway.retry("kv/range", json!({"key": "any"})).await;
        }
    }

    pub async fn kill_and_restart_all(&mut self) {
        self.cluster.kill_all().await;
        self.start_all().await;
    }

    pub fn node(&self, id: u64) -> Gateway {
        self.gateways[id as usize - 1].clone()
    }

    /// The endpoint's tree through the Rust client, which writes large values far faster than JSON in a debug build.
    pub async fn tree(&self) -> Tree {
        self.cluster.patient_client().await.tree("etcd").expect("a valid name")
    }

    /// The leader of the first group, and the two other nodes.
    pub async fn roles(&self) -> [u64; 3] {
        let leader = self.cluster.leader(1).await;
        [leader, leader % 3 + 1, (leader + 1) % 3 + 1]
    }

    /// `None` heals the partition.
    pub fn cut_off(&self, node: Option<u64>) {
        self.network
            .change(|from, to, link| link.is_cut = node.is_some_and(|node| [from, to].contains(&node)));
    }

    /// Writes through `writer` until the node that is cut off can only catch up by a snapshot. Returns the last revision.
    pub async fn outrun_log(&self, writer: u64) -> u64 {
        let api = self.cluster.api(writer);
        let snapshot = async || api.get("/v1/status").await.json()["groups"][1]["snapshot"].take();
        let (gateway, filler) = (self.node(writer), json!({"key": "filler", "value": "x".repeat(20_000)}));
        // The first may have begun before the partition.
        for _ in 0..2 {
            let before = snapshot().await;
            until("the writer takes a snapshot", async || {
                gateway.retry("kv/put", filler.clone()).await;
                snapshot().await != before
            })
            .await;
        }
        revision(&gateway.retry("kv/put", filler).await)
    }

    /// Each node's own replica has the same revision, keys and checksum. Returns the keys.
    pub async fn assert_replicas_agree(&self) -> Value {
        let mut seen = Vec::new();
        for gateway in &self.gateways {
            let (all, hash) =
                (gateway.read_all().await, gateway.retry("maintenance/hashkv", json!({})).await);
            seen.push((
                revision(&all),
                all["kvs"].clone(),
                number(&hash["hash"]),
                hash["compact_revision"].clone(),
            ));
        }
        assert!(seen.iter().all(|it| *it == seen[0]), "{:.2000}", format!("{seen:?}"));
        seen.swap_remove(0).1
    }
}
