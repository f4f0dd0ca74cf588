//! Items that a node pops and never sends return to their list.

use crate::support::{Api, ClusterExt, RedisConnection, until, until_some};
use client::{Client, Range};
use serde_json::json;
use std::time::Duration;
use tests::{Cluster, Ports, ProxiedPeerNetwork, Shape};
use tokio::time::timeout;

const RECEIPTS: &str = "lane/receipts/";

/// How late a follower learns of its commits.
const DELAY: Duration = Duration::from_millis(200);

/// Three nodes that Sentinel clients use. Consumers connect to the victim, a follower that hears from the others late.
struct Scene {
    cluster: Cluster,
    ports: Ports,
    victim: u64,
    leader: u64,
    producer: RedisConnection,
    store: Client,
    network: ProxiedPeerNetwork,
}

impl Scene {
    async fn start() -> Self {
        let mut cluster = Cluster::prepare(&Shape::default());
        let (network, ports) = (ProxiedPeerNetwork::interpose(&mut cluster).await, cluster.enable("redis"));
        cluster.start_all().await;
        let leader = cluster.leader(1).await;
        let victim = leader % 3 + 1;
        let mut producer = RedisConnection::open(&ports.address(leader as u16 - 1)).await;
        producer.call_until("SET warm up", "+OK").await;
        let store = Client::connect([cluster.node(leader).http()]).await.expect("a client").space("redis");
        network.change(|_, to, link| link.delay = if to == victim { DELAY } else { Duration::ZERO });
        Self { cluster, ports, victim, leader, producer, store, network }
    }

    async fn consumer(&self) -> RedisConnection {
        let mut consumer = RedisConnection::open(&self.ports.address(self.victim as u16 - 1)).await;
        consumer.call("SENTINEL MASTERS").await;
        consumer
    }

    /// Stops the victim after it has popped the list's only item, and before it has replied.
    async fn pause_before_reply(&mut self, list: &str) -> RedisConnection {
        loop {
            let mut consumer = self.consumer().await;
            assert_eq!(self.producer.call(&format!("LPUSH {list} job")).await, ":1");
            consumer.send(&format!("BRPOP {list} 0")).await;
            self.producer.call_until(&format!("LLEN {list}"), ":0").await;
            self.cluster.node(self.victim).signal("STOP");
            let Ok(reply) = timeout(2 * DELAY, consumer.reply()).await else { return consumer };
            // This process was too slow.
            assert_eq!(reply, format!("{list} job"));
            self.cluster.node(self.victim).signal("CONT");
            self.wait_until_settled().await;
            self.producer.integer(&format!("DEL {list}")).await;
        }
    }

    async fn receipt_ids(store: &Client) -> Option<Vec<String>> {
        let page = store.scan(Range::prefix(RECEIPTS)).next_page().await.ok()?;
        let id = |key: &[u8]| String::from_utf8_lossy(&key[RECEIPTS.len()..][..32]).into_owned();
        Some(page.iter().flat_map(|page| &page.records).map(|record| id(&record.key)).collect())
    }

    async fn wait_until_settled(&self) {
        until("no receipt is left", async || {
            Self::receipt_ids(&self.store).await.is_some_and(|ids| ids.is_empty())
        })
        .await;
    }
}

/// A node that dies between a pop and its reply loses no item, and one that dies after the reply repeats none.
#[tokio::test(flavor = "multi_thread")]
async fn a_killed_node_loses_no_item_and_repeats_none() {
    let mut scene = Scene::start().await;
    let _consumer = scene.pause_before_reply("unsent").await;
    scene.cluster.node(scene.victim).kill().await;
    scene.producer.call_until("LRANGE unsent 0 -1", "job").await;

    scene.cluster.node(scene.victim).start();
    scene.cluster.node(scene.victim).ready().await;
    let (mut consumer, witness) = (scene.consumer().await, Api::new(scene.cluster.node(scene.leader).http()));
    // The leader must follow the restarted node's bus.
    let mut subscriber = RedisConnection::open(&scene.ports.address(scene.leader as u16 - 1)).await;
    subscriber.call("SUBSCRIBE probe").await;
    consumer.call_until("PUBLISH probe hello", ":1").await;
    assert_eq!(scene.producer.call("LPUSH sent job").await, ":1");
    // The victim's deletion of the receipt is late too.
    let victim = scene.victim;
    scene.network.change(|from, _, link| link.delay = if from == victim { DELAY } else { link.delay });
    assert_eq!(consumer.call("BRPOP sent 0").await, "sent job");
    scene.network.change(|from, _, link| link.is_cut = from == victim);
    let receipts = until_some("the receipts", || Scene::receipt_ids(&scene.store)).await;
    until("the leader has the notice", async || {
        let states = witness.retry("POST /v1/redis/deliveries", json!({ "receipts": receipts })).await.json();
        states == json!(vec!["delivered"; receipts.len()])
    })
    .await;
    scene.cluster.node(scene.victim).kill().await;
    scene.wait_until_settled().await;
    assert_eq!(scene.producer.call("LLEN sent").await, ":0");
}

/// A node that resumes does not deliver an item that has returned meanwhile, nor to a client that has left. `FLUSHDB` removes receipts.
#[tokio::test(flavor = "multi_thread")]
async fn a_paused_node_delivers_no_stale_item() {
    let mut scene = Scene::start().await;
    let mut consumer = scene.pause_before_reply("returned").await;
    scene.producer.call_until("RPOP returned", "job").await;
    scene.cluster.node(scene.victim).signal("CONT");
    assert_eq!(scene.producer.call("LPUSH returned next").await, ":1");
    assert_eq!(consumer.reply().await, "returned next");

    drop(scene.pause_before_reply("abandoned").await);
    scene.cluster.node(scene.victim).signal("CONT");
    scene.producer.call_until("LRANGE abandoned 0 -1", "job").await;

    let _consumer = scene.pause_before_reply("flushed").await;
    scene.cluster.node(scene.victim).kill().await;
    scene.producer.call_until("FLUSHDB", "+OK").await;
    assert_eq!(Scene::receipt_ids(&scene.store).await, Some(Vec::new()));
}
