//! One of three nodes freezes, or its disk stalls: no waiting client is delayed by more than three seconds.

use super::cluster::{Cluster, ClusterShape};
use client::{Client, WatchTarget};
use futures_util::future::join_all;
use hyper::Method;
use kvserver::NodeConfig;
use std::time::Duration;
use test_support::TEST_TIMEOUT;
use tokio::time::{Instant, sleep};

const DELAY_MAX: Duration = Duration::from_secs(3);

/// Each client chooses its nodes by another seed.
const CLIENTS: u64 = 6;

/// Written in each round, to fill the log.
const BALLAST_BYTES: usize = 32 << 10;

const ROUNDS: usize = 20;
const ROUND_INTERVAL: Duration = Duration::from_millis(400);

#[derive(Clone, Copy, Debug)]
enum Fault {
    Freeze,
    /// The log's queue fills up, too, so that the node's replica stops altogether.
    DiskStall,
    /// A snapshot falls due and never ends, so that flow control holds back all writes.
    SnapshotStall,
}

/// Watches, writes and leases go on in time, and each write takes effect once.
#[tokio::test(start_paused = true)]
async fn a_frozen_follower_delays_no_client() {
    check(Fault::Freeze, false).await;
}

/// The same holds across an election.
#[tokio::test(start_paused = true)]
async fn a_frozen_leader_delays_no_client() {
    check(Fault::Freeze, true).await;
}

/// The same holds at a node that answers while its replica applies nothing.
#[tokio::test(start_paused = true)]
async fn a_stalled_follower_delays_no_client() {
    check(Fault::DiskStall, false).await;
}

/// The same holds at a node that never learns that it has been replaced.
#[tokio::test(start_paused = true)]
async fn a_stalled_leader_delays_no_client() {
    check(Fault::DiskStall, true).await;
}

/// The same holds where the leader's heartbeats go on, so that no election comes by itself.
#[tokio::test(start_paused = true)]
async fn a_stalled_snapshot_delays_no_client() {
    check(Fault::SnapshotStall, true).await;
}

/// A long poll that outlasts a second begins with keep-alives, and is JSON all the same.
#[tokio::test(start_paused = true)]
async fn a_long_poll_carries_keep_alives() {
    let cluster = Cluster::start(ClusterShape::default()).await;
    for (wait_ms, keep_alives) in [(500, ""), (5_500, "     ")] {
        let reply = cluster.exchange(1, Method::GET, &format!("/v1/watch?key=k&wait={wait_ms}"), "").await;
        assert_eq!(
            (reply.status.as_u16(), reply.headers["content-type"].to_str().unwrap()),
            (200, "application/json")
        );
        assert!(reply.body.starts_with(format!("{keep_alives}{{").as_bytes()), "{reply:?}");
        let answer: serde_json::Value = serde_json::from_slice(&reply.body).unwrap();
        assert_eq!(answer["changes"], serde_json::json!([]));
    }
}

async fn check(fault: Fault, hits_leader: bool) {
    let configure: fn(&mut NodeConfig) = match fault {
        Fault::Freeze => |_| {},
        Fault::DiskStall => |config| config.storage.queue_bytes_max = 2 * BALLAST_BYTES,
        Fault::SnapshotStall => |config| {
            (config.raft.snapshot_log_bytes_min, config.raft.log_bytes_kept) = (4 * BALLAST_BYTES as u64, 1);
        },
    };
    let cluster = Cluster::start(ClusterShape { configure, ..ClusterShape::default() }).await;
    let clients = join_all((1..=CLIENTS).map(|number| cluster.connect(number))).await;
    let leader = clients[0].cluster().await.unwrap().groups[0].leader.unwrap().0;
    let sick = if hits_leader { leader } else { leader % 3 + 1 };
    // A caller that knows one node only is served by every node that runs.
    let running = (1..=3).filter(|node| *node != sick || !matches!(fault, Fault::Freeze));
    let polls = join_all(running.map(|node| poll_one_node(&cluster, node)));
    let watches = join_all(clients.iter().map(watch));
    let writer = cluster.connect(CLIENTS + 1).await;
    let writes = async {
        sleep(Duration::from_millis(2_100)).await;
        match fault {
            Fault::Freeze => cluster.freeze(sick),
            Fault::DiskStall | Fault::SnapshotStall => cluster.disk(sick).set_sync_delay(10 * TEST_TIMEOUT),
        }
        let others = join_all((CLIENTS + 2..CLIENTS + 6).map(|number| use_leases(&cluster, number)));
        tokio::join!(write(&writer), others).0
    };
    let all = tokio::time::timeout(TEST_TIMEOUT, async { tokio::join!(writes, watches, polls) });
    let (written, watched, polled) = all.await.expect("all changes arrive");
    for received in watched.iter().chain(&polled) {
        assert_eq!(received.len(), ROUNDS, "each change arrives once");
        let delay =
            received.iter().zip(&written).map(|(received, written)| *received - *written).max().unwrap();
        assert!(delay <= DELAY_MAX, "{fault:?} of n{sick}: a change took {delay:?}");
    }
    assert_eq!(writer.get("log").await.unwrap().unwrap().bytes.len(), ROUNDS);
}

/// When each write began.
async fn write(client: &Client) -> Vec<Instant> {
    let mut began = Vec::new();
    for _ in 0..ROUNDS {
        began.push(Instant::now());
        client.put("ballast", vec![0; BALLAST_BYTES]).await.unwrap();
        client.append("log", "x").await.unwrap();
        sleep(ROUND_INTERVAL).await;
    }
    began
}

/// When each change arrived.
async fn watch(client: &Client) -> Vec<Instant> {
    let (mut watch, mut received) = (client.watch(WatchTarget::key("log")).await.unwrap(), Vec::new());
    while received.len() < ROUNDS {
        received.extend(watch.next().await.unwrap().changes.iter().map(|_| Instant::now()));
    }
    received
}

/// The same by plain long polls.
async fn poll_one_node(cluster: &Cluster, node: u64) -> Vec<Instant> {
    let (mut token, mut received) = (String::new(), Vec::new());
    while received.len() < ROUNDS {
        let path = format!("/v1/watch?key=log&wait=20000&from={token}");
        let reply = cluster.exchange(node, Method::GET, &path, "").await;
        assert_eq!(reply.status, 200, "n{node}: {reply:?}");
        let answer: serde_json::Value = serde_json::from_slice(&reply.body).unwrap();
        received.extend(answer["changes"].as_array().unwrap().iter().map(|_| Instant::now()));
        token = answer["token"].as_str().unwrap().to_owned();
    }
    received
}

/// Takes and releases a lock as the recipe does, starting with a new client.
async fn use_leases(cluster: &Cluster, number: u64) {
    let (client, key) = (cluster.connect(number).await, format!("holder{number}"));
    for _ in 0..ROUNDS {
        let began = Instant::now();
        let mut lease = client.lease_near(&key, Duration::from_secs(10)).await.unwrap();
        client.transaction().put_leased(&key, "", lease.id()).commit().await.unwrap();
        lease.keep_alive().await.unwrap();
        lease.revoke().await.unwrap();
        assert!(began.elapsed() <= DELAY_MAX, "a lock took {:?}", began.elapsed());
        sleep(ROUND_INTERVAL).await;
    }
}
