//! Items that a node pops and never sends return to their list.

use crate::support::{Api, ClusterExt, RedisConnection, one_node, start_redis, until, until_some};
use client::{Client, Range, Record};
use serde_json::json;
use std::time::Duration;
use tests::{Cluster, Ports, ProxiedPeerNetwork, Shape};
use tokio::time::timeout;

const RECEIPTS: &str = "lane/receipts/";

/// How late a follower learns of its commits.
const DELAY: Duration = Duration::from_millis(200);

const ATTEMPTS_MAX: usize = 100;

/// Three nodes that Sentinel clients use. Consumers connect to the victim, a follower that hears from the others late.
struct SlowFollowerCluster {
    cluster: Cluster,
    ports: Ports,
    victim: u64,
    leader: u64,
    producer: RedisConnection,
    store: Client,
    _network: ProxiedPeerNetwork,
}

impl SlowFollowerCluster {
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
        Self { cluster, ports, victim, leader, producer, store, _network: network }
    }

    async fn consumer(&self) -> RedisConnection {
        let mut consumer = RedisConnection::open(&self.ports.address(self.victim as u16 - 1)).await;
        consumer.call("SENTINEL MASTERS").await;
        consumer
    }

    /// Stops the victim after it has popped the list's only item, and before it has replied.
    async fn pause_before_reply(&mut self, list: &str) -> RedisConnection {
        for _ in 0..ATTEMPTS_MAX {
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
        panic!("the victim has always replied before it was stopped");
    }

    async fn receipts(&self) -> Vec<Record> {
        let scan = async || self.store.scan(Range::prefix(RECEIPTS)).next_page().await.ok();
        until_some("a scan of the receipts", scan).await.map(|page| page.records).unwrap_or_default()
    }

    async fn wait_until_settled(&self) {
        until("no receipt is left", async || self.receipts().await.is_empty()).await;
    }
}

/// A node that dies between a pop and its reply loses no item, and one that dies after the reply repeats none.
#[tokio::test(flavor = "multi_thread")]
async fn a_killed_node_loses_no_item_and_repeats_none() {
    let mut scene = SlowFollowerCluster::start().await;
    // The leader must follow the victim's bus.
    let mut subscriber = RedisConnection::open(&scene.ports.address(scene.leader as u16 - 1)).await;
    subscriber.call("SUBSCRIBE probe").await;
    scene.consumer().await.call_until("PUBLISH probe hello", ":1").await;
    let mut consumer = scene.pause_before_reply("sent").await;
    let [receipt]: [Record; 1] = scene.receipts().await.try_into().expect("one receipt");
    scene.cluster.node(scene.victim).signal("CONT");
    assert_eq!(consumer.reply().await, "sent job");
    let witness = Api::new(scene.cluster.node(scene.leader).http());
    let query = json!({ "receipts": [String::from_utf8_lossy(&receipt.key[RECEIPTS.len()..][..32])] });
    let state = async || witness.retry("POST /v1/redis/deliveries", query.clone()).await.json();
    until("the leader has the notice", async || state().await == json!(["delivered"])).await;
    scene.wait_until_settled().await;

    let _consumer = scene.pause_before_reply("unsent").await;
    scene.cluster.node(scene.victim).kill().await;
    // As if the victim had died before it deleted the first receipt.
    scene.store.put(&receipt.key, &receipt.value).await.expect("stored");
    scene.wait_until_settled().await;
    assert_eq!(scene.producer.call("LRANGE unsent 0 -1").await, "job");
    assert_eq!(scene.producer.call("LLEN sent").await, ":0");
}

/// A node that resumes does not deliver an item that has returned meanwhile, nor to a client that has left. `FLUSHDB` removes receipts.
#[tokio::test(flavor = "multi_thread")]
async fn a_paused_node_delivers_no_stale_item() {
    let mut scene = SlowFollowerCluster::start().await;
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
    assert_eq!(scene.receipts().await.len(), 1);
    scene.producer.call_until("FLUSHDB", "+OK").await;
    assert!(scene.receipts().await.is_empty());
}

/// A database above its quota has no room for a receipt. Its queue can still be emptied, and that evicts nothing.
#[tokio::test(flavor = "multi_thread")]
async fn a_full_database_pops_without_a_receipt() {
    let settings = vec!["services.redis.redelivery=always".to_owned()];
    let (cluster, ports) = start_redis(Shape { settings, ..one_node() }).await;
    let mut redis = RedisConnection::open(&ports.address(0)).await;
    redis.call_until("SET cached 1", "+OK").await;
    assert_eq!(redis.call("LPUSH jobs a b c").await, ":3");
    cluster.flotilla(0, "space set redis --bytes-max 1").await;
    let probe = async || {
        RedisConnection::open(&ports.address(0)).await.call("LPUSH probe x").await.starts_with("-OOM")
    };
    until("the quota is in effect", probe).await;
    assert_eq!(redis.call("BRPOP jobs 0").await, "jobs a");
    assert_eq!(redis.call("CONFIG SET maxmemory-policy allkeys-random").await, "+OK");
    assert_eq!(redis.call("BRPOP jobs 0").await, "jobs b");
    assert_eq!(redis.call("EXISTS cached jobs").await, ":2");
}
