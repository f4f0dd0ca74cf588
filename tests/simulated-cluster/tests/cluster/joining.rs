//! Nodes join a running cluster, and are drained, removed, wiped, replaced, and restarted at other addresses.

use crate::fleet::{Fleet, eventually};
use crate::http_client::NodeHttpClient;
use crate::settings::{NODES, SHARDS, Settings, address, at};
use crate::watching::event;
use common::btree::CollectBTree;
use kvserver::{JoinConfig, NodeConfig, StartError};
use proto::NodeId;
use raftstore::SimulatedDisk;
use reqwest::Method;
use serde_json::Value;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;
use tokio::task::JoinHandle;
use tokio::time::timeout;

/// How long until a silent node counts as dead in these tests, in milliseconds: several heartbeats.
const DEAD_AFTER_MS: u64 = 5_000;

/// The configuration of a node that joins by asking `seeds`.
fn joiner(fleet: &Fleet, node: u64, seeds: &[u64]) -> NodeConfig {
    let seeds = seeds.iter().map(|seed| address(*seed).peer).collect();
    // What the cluster was born with is the others' to say.
    NodeConfig {
        members: BTreeMap::new(),
        join: Some(JoinConfig { seeds, address: address(node) }),
        groups: 1,
        shards: 7,
        ..fleet.config(node)
    }
}

async fn join(fleet: &Fleet, node: u64, seeds: &[u64]) {
    let config = joiner(fleet, node, seeds);
    fleet.try_start(node, config).await.unwrap_or_else(|error| panic!("n{node}: {error}"));
    fleet.node(node).ready(Duration::from_secs(60)).await.unwrap();
}

/// Why a node does not join; it stays out.
async fn refused(fleet: &Fleet, node: u64, config: NodeConfig) -> String {
    fleet.set_disk(node, SimulatedDisk::new());
    match fleet.try_start(node, config).await {
        Err(StartError::Join(why)) => why,
        other => panic!("n{node} should have been refused: {other:?}"),
    }
}

async fn ask(http_client: &NodeHttpClient, method: Method, path: &str, body: &'static str) -> (u16, Value) {
    let answer = http_client.ask(method, path, &[], body).await;
    (answer.status, answer.json())
}

async fn dead_after(http_client: &NodeHttpClient, body: &'static str) {
    assert_eq!(ask(http_client, Method::PUT, "/v1/cluster/nodes", body).await.0, 200);
}

fn ids(of: &Value) -> BTreeSet<u64> {
    of.as_array().unwrap().iter().map(|id| id.as_u64().unwrap()).collect_set()
}

/// Waits until all groups, the controller's own among them, have exactly these voters, and no other members.
async fn voters_are(http_client: &NodeHttpClient, voters: &[u64]) -> Value {
    eventually(&format!("the voters of all groups are {voters:?}"), async || {
        let map = http_client.map().await;
        let own = map.get("controller").filter(|own| own.is_object())?;
        let settled = map["groups"].as_array()?.iter().chain([own]).all(|group| {
            ids(&group["voters"]) == voters.iter().copied().collect() && ids(&group["learners"]).is_empty()
        });
        settled.then_some(map)
    })
    .await
}

/// Removes a node once no group needs it, including the controller.
async fn remove(http_client: &NodeHttpClient, node: u64) {
    eventually(&format!("n{node} can be removed"), async || {
        let (status, answer) =
            ask(http_client, Method::DELETE, &format!("/v1/cluster/nodes/{node}"), "").await;
        match status {
            200 => Some(()),
            _ => {
                assert_eq!(answer["code"], "node_in_use", "{answer}");
                None
            }
        }
    })
    .await;
}

/// A client that appends numbers one by one, each once whatever happens.
struct Writer {
    stop: Arc<AtomicBool>,
    done: Arc<AtomicUsize>,
    task: JoinHandle<()>,
}

impl Writer {
    fn start(http_client: &NodeHttpClient, key: &str) -> Self {
        let (stop, done) = (Arc::new(AtomicBool::new(false)), Arc::new(AtomicUsize::new(0)));
        let (stopped, count) = (stop.clone(), done.clone());
        let (http_client, path, key) = (http_client.clone(), format!("/v1/kv/{key}"), key.to_owned());
        let task = common::task::spawn(async move {
            while !stopped.load(Ordering::Relaxed) {
                let number = count.load(Ordering::Relaxed);
                let stamp = format!("{key}-{number}");
                loop {
                    let headers = [("Idempotency-Key", stamp.as_str())];
                    let answer = http_client.ask(Method::POST, &path, &headers, format!("{number},")).await;
                    if [200, 201].contains(&answer.status) {
                        break;
                    }
                    tokio::time::sleep(Duration::from_millis(20)).await;
                }
                count.fetch_add(1, Ordering::Relaxed);
                tokio::time::sleep(Duration::from_millis(10)).await;
            }
        });
        Self { stop, done, task }
    }

    /// Waits until `more` further appends are acknowledged.
    async fn goes_on(&self, more: usize) {
        let before = self.done.load(Ordering::Relaxed);
        eventually("the writer goes on", async || {
            (self.done.load(Ordering::Relaxed) >= before + more).then_some(())
        })
        .await;
    }

    /// Stops the writer; returns the key's expected value.
    async fn finish(self) -> String {
        self.stop.store(true, Ordering::Relaxed);
        self.task.await.unwrap();
        (0..self.done.load(Ordering::Relaxed)).map(|number| format!("{number},")).collect()
    }
}

/// A node joins through one seed, gets replicas and leaderships by placement, serves every key, and restarts from its disk
/// although its seed is gone.
#[tokio::test(flavor = "multi_thread")]
async fn a_node_joins_and_returns() {
    let fleet = Fleet::start(Settings::groups(4)).await;
    assert!(fleet.http_client(1).put("k", "v").await.is_done());
    join(&fleet, 4, &[3]).await;
    assert_eq!(fleet.http_client(4).value("k").await.unwrap(), "v");
    let map = eventually("every node has its share of replicas and leaders", async || {
        let map = fleet.http_client(4).map().await;
        let groups = map["groups"].as_array()?.clone();
        for node in 1..=4 {
            let held = groups.iter().filter(|group| ids(&group["voters"]).contains(&node)).count();
            let status = fleet.http_client(node).get("/v1/status").await.json();
            let data = status["groups"].as_array()?.iter().filter(|group| group["id"] != 0);
            let led = data.filter(|group| group["role"] == "leader").count();
            if (held, led) != (3, 1) {
                return None;
            }
        }
        Some(map)
    })
    .await;
    assert_eq!(map["shards"], u64::from(SHARDS), "the cluster's, not its own");
    fleet.stop_node(4).await;
    fleet.stop_node(3).await;
    let alone = joiner(&fleet, 4, &[9]);
    fleet.try_start(4, alone).await.unwrap();
    fleet.node(4).ready(Duration::from_secs(60)).await.unwrap();
    assert!(fleet.http_client(4).put("k", "w").await.is_done());
}

/// A bad join is rejected before anything is stored, and the map is unchanged: an unresponsive seed, another cluster, an id
/// in use on another disk, another node's address.
#[tokio::test(flavor = "multi_thread")]
async fn bad_joins_are_refused() {
    let fleet = Fleet::start(Settings::default()).await;
    let before = fleet.http_client(1).map().await["nodes"].clone();
    let no_seed = joiner(&fleet, 4, &[9]);
    let other_cluster = NodeConfig { cluster: "other".into(), ..joiner(&fleet, 4, &[1]) };
    let mut taken_address = joiner(&fleet, 4, &[1]);
    taken_address.join.as_mut().unwrap().address.peer = "n2:1".into();
    let mut taken_http = joiner(&fleet, 4, &[1]);
    taken_http.join.as_mut().unwrap().address.http =
        fleet.http_client(1).map().await["nodes"][1]["http"].as_str().unwrap().to_owned();
    for (config, reason) in [
        (no_seed, "no seed has answered: n9:1"),
        (other_cluster, r#"n1:1: cluster does not match: you are of "other", this node is of "test""#),
        (taken_address, "the address n2:1 is already used by n2"),
        (taken_http, "is already used by n2"),
    ] {
        let why = refused(&fleet, 4, config).await;
        assert!(why.contains(reason), "{why}");
    }
    // A second process under the id of each node, elsewhere on the network: one of them leads the controller.
    for taken in NODES {
        let mut taken_id = joiner(&fleet, taken, &[taken % 3 + 1]);
        taken_id.peer_listen = "n4:1".into();
        taken_id.join.as_mut().unwrap().address.peer = "n4:1".into();
        let why = refused(&fleet, 9, taken_id).await;
        let reason = format!("n{taken} is in use: the cluster hears of it at n{taken}:1");
        assert!(why.contains(&reason), "{why}");
    }
    assert_eq!(fleet.http_client(1).map().await["nodes"], before);
    fleet.node(3).ready(Duration::from_secs(30)).await.unwrap();
    // The disk that was refused belongs to no node: another id takes it.
    fleet.set_disk(5, fleet.disk(4));
    join(&fleet, 5, &[1]).await;
}

/// A drain that would leave a group without enough nodes, and the removal of a node that is in use, are
/// refused with the reason, and the map stays as it was.
#[tokio::test(flavor = "multi_thread")]
async fn bad_drains_and_removals_are_refused() {
    let fleet = Fleet::start(Settings::default()).await;
    let http_client = fleet.http_client(2);
    let before = voters_are(&http_client, &NODES).await;
    for (method, path, code) in [
        (Method::POST, "/v1/cluster/nodes/1/drain", "no_place"),
        (Method::POST, "/v1/cluster/nodes/9/drain", "unknown_node"),
        (Method::DELETE, "/v1/cluster/nodes/1", "node_in_use"),
        (Method::DELETE, "/v1/cluster/groups/0", "invalid"),
    ] {
        let (status, answer) = ask(&http_client, method, path, "").await;
        assert!(status >= 400 && answer["code"] == code && answer["outcome"] == "none", "{path}: {answer}");
    }
    let after = http_client.map().await;
    assert_eq!((&after["nodes"], &after["shard_runs"]), (&before["nodes"], &before["shard_runs"]));
    voters_are(&http_client, &NODES).await;
}

/// All initial nodes are replaced one by one, including the controller's replicas, while a client writes: nothing is lost or
/// duplicated, and a removed node stops and cannot return.
#[tokio::test(flavor = "multi_thread")]
async fn every_node_is_replaced() {
    let fleet = Fleet::start(Settings::groups(2)).await;
    for node in 4..=6 {
        join(&fleet, node, &[1, 2]).await;
    }
    let http_client = fleet.http_client(4);
    let writer = Writer::start(&http_client, "log");
    for node in NODES {
        let (status, answer) =
            ask(&http_client, Method::POST, &format!("/v1/cluster/nodes/{node}/drain"), "").await;
        assert_eq!(status, 200, "{answer}");
        remove(&http_client, node).await;
        let why = timeout(Duration::from_secs(30), fleet.node(node).failed()).await.unwrap();
        assert!(why.contains(&format!("n{node} was removed from the cluster")), "{why}");
        fleet.stop_node(node).await;
        writer.goes_on(20).await;
    }
    let last = voters_are(&http_client, &[4, 5, 6]).await;
    assert_eq!(last["nodes"].as_array().unwrap().len(), 3);
    let expected = writer.finish().await;
    for node in 4..=6 {
        assert_eq!(fleet.http_client(node).value("log").await.unwrap(), expected, "n{node}");
    }
    // One more change of each kind: the controller has moved with its nodes.
    assert_eq!(ask(&http_client, Method::POST, "/v1/cluster/groups", r#"{"count":1}"#).await.0, 200);
    let config = fleet.config(1);
    fleet.try_start(1, config).await.unwrap();
    let why = timeout(Duration::from_secs(30), fleet.node(1).failed()).await.unwrap();
    assert!(why.contains("n1 was removed from the cluster"), "{why}");
    assert!(http_client.map().await["nodes"].as_array().unwrap().iter().all(|node| node["id"] != 1));
}

/// A first member whose disk was lost comes back by itself once its old disk counts as dead: as a learner
/// first, then a voter again, of the controller too, and everything that was acknowledged is there.
#[tokio::test(flavor = "multi_thread")]
async fn a_wiped_node_comes_back() {
    let fleet = Fleet::start(Settings::groups(2)).await;
    dead_after(&fleet.http_client(1), r#"{"dead_after_ms":5000}"#).await;
    let writer = Writer::start(&fleet.http_client(1), "log");
    writer.goes_on(20).await;
    fleet.stop_node(3).await;
    fleet.set_disk(3, SimulatedDisk::new());
    fleet.start_node(3).await;
    fleet.node(3).ready(Duration::from_secs(60)).await.unwrap();
    voters_are(&fleet.http_client(3), &NODES).await;
    writer.goes_on(20).await;
    let expected = writer.finish().await;
    // With the new disk a quorum by itself of either other: n3's voice counts again.
    fleet.stop_node(2).await;
    eventually("n1 and n3 serve alone", async || {
        fleet.http_client(3).put("k", "v").await.is_done().then_some(())
    })
    .await;
    assert_eq!(fleet.http_client(3).value("log").await.unwrap(), expected);
    let changed =
        ask(&fleet.http_client(3), Method::PUT, "/v1/cluster/nodes", r#"{"dead_after_ms":60000}"#).await;
    assert_eq!(changed.0, 200, "the controller has a quorum: {}", changed.1);
}

/// Gives `node` a new disk and `members`, and waits until it is ready and votes in every group beside the other members.
async fn replace_disk(fleet: &Fleet, node: u64, members: [u64; 3]) {
    fleet.stop_node(node).await;
    fleet.set_disk(node, SimulatedDisk::new());
    fleet.try_start(node, fleet.settings.node_config(node, members)).await.unwrap();
    fleet.ready(node).await;
    voters_are(&fleet.http_client(node), &members).await;
}

/// Disks can be replaced after the last of the first ones is gone, and the lowest id forms no second cluster then.
#[tokio::test(flavor = "multi_thread")]
async fn every_first_disk_is_replaced() {
    let fleet = Fleet::start(Settings::default()).await;
    dead_after(&fleet.http_client(1), r#"{"dead_after_ms":5000}"#).await;
    assert!(fleet.http_client(1).put("k", "v").await.is_done());
    for node in [1, 2, 3, 1] {
        replace_disk(&fleet, node, NODES).await;
    }
    fleet.stop_node(2).await;
    assert_eq!(fleet.http_client(1).value("k").await.unwrap(), "v");
}

/// A founder that returns on a new disk keeps no replica of a controller that has gone on without it. That one would lag for ever.
#[tokio::test(flavor = "multi_thread")]
async fn a_replaced_founder_closes_its_controller_replica() {
    let fleet = Fleet::start(Settings::default()).await;
    dead_after(&fleet.http_client(1), r#"{"dead_after_ms":5000}"#).await;
    join(&fleet, 4, &[1]).await;
    fleet.stop_node(3).await;
    voters_are(&fleet.http_client(1), &[1, 2, 4]).await;
    fleet.set_disk(3, SimulatedDisk::new());
    fleet.try_start(3, fleet.settings.node_config(3, NODES)).await.unwrap();
    fleet.ready(3).await;
    eventually("n3 has no replica of the controller", async || {
        fleet.node(3).watch().log_outline(proto::GroupId::CONTROLLER, 0).is_none().then_some(())
    })
    .await;
}

/// Once other nodes have replaced all founders, `members` may name them: such a node comes back on a new disk, and a node that the
/// cluster does not know is sent to `--join`.
#[tokio::test(flavor = "multi_thread")]
async fn members_may_name_the_successors_of_the_founders() {
    let fleet = Fleet::start(Settings::default()).await;
    dead_after(&fleet.http_client(1), r#"{"dead_after_ms":5000}"#).await;
    assert!(fleet.http_client(1).put("k", "v").await.is_done());
    for node in NODES {
        join(&fleet, node + 3, &[node]).await;
        let drain = format!("/v1/cluster/nodes/{node}/drain");
        assert_eq!(ask(&fleet.http_client(4), Method::POST, &drain, "").await.0, 200);
        remove(&fleet.http_client(4), node).await;
        fleet.stop_node(node).await;
    }
    replace_disk(&fleet, 4, [4, 5, 6]).await;
    assert_eq!(fleet.http_client(4).value("k").await.unwrap(), "v");
    fleet.set_disk(7, SimulatedDisk::new());
    fleet.try_start(7, fleet.settings.node_config(7, [5, 6, 7])).await.unwrap();
    let why = timeout(Duration::from_secs(60), fleet.node(7).failed()).await.unwrap();
    assert!(why.contains("start it with --join n4:1"), "{why}");
}

/// A node that its `members` wrongly call a founder leaves no trace in the map or on its disk, even if it runs on after the
/// refusal: the same settings are refused again, and a new disk joins under its id at once.
#[tokio::test(flavor = "multi_thread")]
async fn a_refused_founder_leaves_no_trace() {
    let fleet = Fleet::start(Settings::default()).await;
    fleet.set_disk(4, SimulatedDisk::new());
    for start in ["first", "second"] {
        fleet.try_start(4, fleet.settings.node_config(4, [1, 2, 3, 4])).await.unwrap();
        let why = timeout(Duration::from_secs(60), fleet.node(4).failed()).await.expect(start);
        assert!(why.contains("formed the cluster without n4"), "{why}");
        // Longer than the pause between two attempts to join.
        tokio::time::sleep(Duration::from_millis(1_500)).await;
        fleet.stop_node(4).await;
        assert_eq!(fleet.http_client(1).map().await["nodes"].as_array().unwrap().len(), 3, "{start}");
    }
    fleet.set_disk(4, SimulatedDisk::new());
    join(&fleet, 4, &[1]).await;
}

/// A node that was partitioned until a node with another disk and address replaced it stops when it learns of that, and
/// leaves its id to the successor.
#[tokio::test(flavor = "multi_thread")]
async fn a_node_that_was_replaced_stops() {
    let fleet = Fleet::start(Settings::groups(2)).await;
    dead_after(&fleet.http_client(1), r#"{"dead_after_ms":5000}"#).await;
    fleet.partition(&[3]);
    let old = fleet.take(3);
    fleet.set_disk(3, SimulatedDisk::new());
    let elsewhere = at("elsewhere");
    let join = Some(JoinConfig { seeds: vec![address(1).peer], address: elsewhere.clone() });
    let config = NodeConfig { peer_listen: elsewhere.peer, join, ..joiner(&fleet, 3, &[1]) };
    fleet.try_start(3, config).await.unwrap();
    fleet.node(3).ready(Duration::from_secs(60)).await.unwrap();
    voters_are(&fleet.http_client(1), &NODES).await;
    fleet.heal();
    let why = timeout(Duration::from_secs(60), old.failed()).await.unwrap();
    assert!(why.contains("n3 was removed from the cluster"), "{why}");
    old.shutdown(Duration::from_secs(5)).await.unwrap();
    assert!(fleet.http_client(3).put("k", "v").await.is_done());
}

/// A data directory from when its node was a cluster by itself is emptied once the others find that node, and
/// it has its votes again; what they acknowledged without it stays.
#[tokio::test(flavor = "multi_thread")]
async fn a_copy_from_when_a_node_was_alone_is_emptied() {
    let fleet = Fleet::prepare(Settings::default());
    let config = fleet.settings.node_config(1, [1]);
    fleet.try_start(1, config.clone()).await.unwrap();
    fleet.node(1).ready(Duration::from_secs(60)).await.unwrap();
    assert!(fleet.http_client(1).put("k", "old").await.is_done());
    fleet.stop_node(1).await;
    let copy = fleet.disk(1).duplicate();
    fleet.try_start(1, config.clone()).await.unwrap();
    for node in [2, 3] {
        join(&fleet, node, &[1]).await;
    }
    voters_are(&fleet.http_client(2), &NODES).await;
    dead_after(&fleet.http_client(2), r#"{"dead_after_ms":5000}"#).await;
    assert!(fleet.http_client(2).put("k", "new").await.is_done());
    fleet.stop_node(1).await;

    fleet.set_disk(1, copy);
    for what in ["it finds out", "the others go on without it"] {
        fleet.try_start(1, config.clone()).await.unwrap();
        let why = timeout(Duration::from_secs(60), fleet.node(1).failed()).await.expect(what);
        assert!(why.contains("put back from an older copy"), "{what}: {why}");
        fleet.stop_node(1).await;
    }
    fleet.try_start(1, config).await.unwrap();
    fleet.node(1).ready(Duration::from_secs(60)).await.unwrap();
    voters_are(&fleet.http_client(1), &NODES).await;
    assert_eq!(fleet.http_client(1).value("k").await.unwrap(), "new");
}

/// A node on a new disk is not ready until its lost replicas are rebuilt, even if that happens on another node, and even if
/// it restarts after the cluster has recorded the new disk.
#[tokio::test(flavor = "multi_thread")]
async fn a_wiped_node_that_is_started_again_waits() {
    let fleet = Fleet::start(Settings::default()).await;
    join(&fleet, 4, &[1]).await;
    voters_are(&fleet.http_client(1), &NODES).await;
    dead_after(&fleet.http_client(1), r#"{"dead_after_ms":5000}"#).await;
    // What n3 loses is rebuilt on n4, which comes to hold none of it.
    fleet.disk(4).set_sync_delay(Duration::from_secs(3_600));
    fleet.stop_node(3).await;
    fleet.set_disk(3, SimulatedDisk::new());
    for start in ["first", "second"] {
        fleet.start_node(3).await;
        eventually(&format!("n3 waits at its {start} start"), async || {
            let answer = fleet.http_client(3).get("/readyz").await;
            (answer.status == 503 && answer.text().contains("g1 has 2 of 3 voters")).then_some(())
        })
        .await;
        assert_eq!(ids(&fleet.http_client(3).map().await["groups"][0]["replicas"]), [1, 2, 4].into());
        fleet.stop_node(3).await;
    }
}

/// A node that had joined and lost its disk joins again as it did at first: it waits until the lost disk counts as dead,
/// and is given replicas anew.
#[tokio::test(flavor = "multi_thread")]
async fn a_wiped_newcomer_comes_back() {
    let fleet = Fleet::start(Settings::groups(4)).await;
    dead_after(&fleet.http_client(1), r#"{"dead_after_ms":5000}"#).await;
    join(&fleet, 4, &[1]).await;
    assert!(fleet.http_client(4).put("k", "v").await.is_done());
    fleet.stop_node(4).await;
    fleet.set_disk(4, SimulatedDisk::new());
    join(&fleet, 4, &[1]).await;
    eventually("it is a voter again", async || {
        let map = fleet.http_client(4).map().await;
        let held = map["groups"].as_array()?.iter().filter(|group| ids(&group["voters"]).contains(&4));
        (held.count() == 3).then_some(())
    })
    .await;
    assert_eq!(fleet.http_client(4).value("k").await.unwrap(), "v");
}

/// The cluster replaces a node that stays dead for too long by itself, in the controller's group as well;
/// when it returns, nothing depends on it, and it takes no place that was given to another.
#[tokio::test(flavor = "multi_thread")]
async fn a_dead_node_is_replaced() {
    let fleet = Fleet::start(Settings::groups(2)).await;
    join(&fleet, 4, &[1]).await;
    let http_client = fleet.http_client(1);
    dead_after(&http_client, r#"{"dead_after_ms":5000}"#).await;
    assert_eq!(http_client.map().await["settings"]["dead_after_ms"], DEAD_AFTER_MS);
    let writer = Writer::start(&http_client, "log");
    writer.goes_on(20).await;
    fleet.stop_node(2).await;
    voters_are(&http_client, &[1, 3, 4]).await;
    writer.goes_on(20).await;
    fleet.start_node(2).await;
    eventually("it lives again", async || {
        let map = http_client.map().await;
        map["nodes"].as_array()?.iter().any(|node| node["id"] == 2 && node["state"] == "up").then_some(())
    })
    .await;
    writer.goes_on(20).await;
    let expected = writer.finish().await;
    for node in 1..=4 {
        assert_eq!(fleet.http_client(node).value("log").await.unwrap(), expected, "n{node}");
    }
}

/// Once all is reported an idle cluster writes nothing, after a change of leaders too, which changes no map.
#[tokio::test(flavor = "multi_thread")]
async fn an_idle_cluster_writes_nothing() {
    let raft = raftstore::RaftConfig::default();
    let fleet = Fleet::start(Settings { raft, ..Settings::groups(3) }).await;
    // The node that led the most leads no more, for as long as it is away; then the preferred nodes lead
    // again.
    let leader = fleet.leader(1).await;
    fleet.stop_node(leader).await;
    fleet.start_node(leader).await;
    fleet.all_ready().await;
    let entries = async || {
        let mut sum = 0;
        for node in NODES {
            let page = fleet.http_client(node).get("/metrics").await;
            let line = page.text().lines().find_map(|line| line.strip_prefix("flotilla_log_entries_total "));
            sum += line.unwrap().parse::<u64>().unwrap();
        }
        sum
    };
    // Several of the paces at which groups, nodes and leaders are looked after, and more than a leader keeps
    // its group before it hands leadership to the preferred node.
    let quiet = Duration::from_secs(6);
    eventually("nothing is written", async || {
        let before = entries().await;
        tokio::time::sleep(quiet).await;
        (entries().await == before).then_some(())
    })
    .await;
    // And it stays so: one write would not be the last one.
    let before = entries().await;
    tokio::time::sleep(quiet).await;
    assert_eq!(entries().await, before);
}

/// The configuration of an initial member that restarts on `host` and knows only the others' original addresses.
fn moved(fleet: &Fleet, node: u64, host: &str) -> NodeConfig {
    let mut config = fleet.config(node);
    config.members.insert(NodeId(node), at(host));
    NodeConfig { peer_listen: at(host).peer, ..config }
}

/// Starts nodes that were stopped.
async fn come_back(fleet: &Fleet, configs: Vec<NodeConfig>) {
    for config in configs {
        let node = config.node.0;
        fleet.try_start(node, config).await.unwrap_or_else(|error| panic!("n{node}: {error}"));
    }
}

/// Waits until the map has each node where it is now, then shows that each of them counts: with any one of them stopped,
/// the others go on.
async fn all_are_found(fleet: &Fleet, hosts: [&str; 3], configs: [NodeConfig; 3]) {
    for looker in NODES {
        eventually(&format!("n{looker} knows every address"), async || {
            let map = fleet.http_client(looker).map().await;
            let peers = map["nodes"].as_array()?.iter().map(|node| node["peer"].as_str().unwrap().to_owned());
            (peers.collect::<Vec<_>>() == hosts.map(|host| at(host).peer)).then_some(())
        })
        .await;
    }
    fleet.all_ready().await;
    for config in configs {
        let node = config.node.0;
        fleet.stop_node(node).await;
        let other = fleet.http_client(node % 3 + 1);
        eventually("two of three serve", async || other.put("k", "v").await.is_done().then_some(())).await;
        fleet.try_start(node, config).await.unwrap();
        fleet.all_ready().await;
    }
}

/// A node that restarts at another address with its disk and id announces the address to all others itself. Its old address
/// does not respond, not even with a refusal.
#[tokio::test(flavor = "multi_thread")]
async fn a_node_comes_back_elsewhere() {
    let fleet = Fleet::start(Settings::groups(2)).await;
    let writer = Writer::start(&fleet.http_client(1), "log");
    writer.goes_on(20).await;
    fleet.stop_node(3).await;
    fleet.network.partition(&["n3"], &["n1", "n2", "m3"]);
    let config = moved(&fleet, 3, "m3");
    come_back(&fleet, vec![config.clone()]).await;
    writer.goes_on(20).await;
    let configs = [fleet.config(1), fleet.config(2), config];
    let expected = writer.finish().await;
    all_are_found(&fleet, ["n1", "n2", "m3"], configs).await;
    for node in NODES {
        assert_eq!(fleet.http_client(node).value("log").await.unwrap(), expected, "n{node}");
    }
}

/// Two of three nodes restart at new addresses at once, so no quorum is at the known ones. No node is configured with the
/// others' new addresses; the third node reconnects them.
#[tokio::test(flavor = "multi_thread")]
async fn two_nodes_come_back_elsewhere_at_once() {
    let fleet = Fleet::start(Settings::groups(2)).await;
    assert!(fleet.http_client(1).put("before", "v").await.is_done());
    fleet.stop_node(2).await;
    fleet.stop_node(3).await;
    let configs = vec![moved(&fleet, 2, "m2"), moved(&fleet, 3, "m3")];
    come_back(&fleet, configs.clone()).await;
    let configs = [fleet.config(1), configs[0].clone(), configs[1].clone()];
    all_are_found(&fleet, ["n1", "m2", "m3"], configs).await;
    assert_eq!(fleet.http_client(2).value("before").await.unwrap(), "v");
}

/// Restarts all three nodes at once on `hosts`, with configurations changed by `told`; they find each other and keep their
/// data.
async fn all_come_back(hosts: [&str; 3], configure: impl Fn(NodeConfig) -> NodeConfig) {
    let fleet = Fleet::start(Settings::groups(2)).await;
    assert!(fleet.http_client(1).put("before", "v").await.is_done());
    fleet.stop_all().await;
    let configs = NODES.map(|node| configure(moved(&fleet, node, hosts[node as usize - 1])));
    come_back(&fleet, configs.to_vec()).await;
    all_are_found(&fleet, hosts, configs).await;
    assert_eq!(fleet.http_client(2).value("before").await.unwrap(), "v");
}

/// The same, with all new addresses in `members`.
async fn all_come_back_with_new_members(hosts: [&str; 3]) {
    let members = NODES.map(NodeId).into_iter().zip(hosts.map(at)).collect_map();
    all_come_back(hosts, |config| NodeConfig { members: members.clone(), ..config }).await;
}

/// All three come back elsewhere at once: `members` that were written anew are enough.
#[tokio::test(flavor = "multi_thread")]
async fn all_nodes_come_back_elsewhere_with_new_members() {
    all_come_back_with_new_members(["m1", "m2", "m3"]).await;
}

/// All three come back elsewhere at once: seeds without numbers are enough, the same list for each, with the
/// node's own address among them or not, and without that of every node.
#[tokio::test(flavor = "multi_thread")]
async fn all_nodes_come_back_elsewhere_with_seeds() {
    let seeds = vec![at("m2").peer, at("m3").peer];
    all_come_back(["m1", "m2", "m3"], |config| {
        let join = Some(JoinConfig { seeds: seeds.clone(), address: config.members[&config.node].clone() });
        NodeConfig { members: BTreeMap::new(), join, ..config }
    })
    .await;
}

/// All three restart at each other's old addresses, as when an address pool is reassigned: none is mistaken for its
/// predecessor there, and the map follows.
#[tokio::test(flavor = "multi_thread")]
async fn nodes_come_back_in_each_others_places() {
    all_come_back_with_new_members(["n2", "n3", "n1"]).await;
}

/// An address that is taken is named once, with the reason.
#[tokio::test(flavor = "multi_thread")]
async fn a_taken_address_is_named() {
    let fleet = Fleet::prepare(Settings::default());
    fleet.start_node(1).await;
    let second = NodeConfig { peer_listen: address(1).peer, ..fleet.config(2) };
    let error = fleet.try_start(2, second).await.unwrap_err();
    assert_eq!(error.to_string(), "cannot listen on n1:1: address in use");
}

/// A stream at a node goes on when the node gives up its replicas.
#[tokio::test(flavor = "multi_thread")]
async fn streams_outlive_replicas() {
    let fleet = Fleet::start(Settings::default()).await;
    join(&fleet, 4, &[1, 2]).await;
    let url = format!("http://{}/v1/watch?key=k", fleet.node(3).http_address());
    let (mut stream, mut read) = (crate::http_client::http().get(url).send().await.unwrap(), String::new());
    assert_eq!(event(&mut stream, &mut read).await.0, "progress");
    let http_client = fleet.http_client(1);
    assert_eq!(ask(&http_client, Method::POST, "/v1/cluster/nodes/3/drain", "").await.0, 200);
    voters_are(&http_client, &[1, 2, 4]).await;
    eventually("n3 has no replica", async || {
        let status = fleet.http_client(3).get("/v1/status").await.json();
        status["groups"].as_array()?.is_empty().then_some(())
    })
    .await;
    assert!(http_client.put("k", "v").await.is_done());
    let next_message = async { while event(&mut stream, &mut read).await.0 != "message" {} };
    timeout(Duration::from_secs(30), next_message).await.unwrap();
}
