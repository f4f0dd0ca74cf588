//! Nodes that join, are drained, removed, die and return, as real processes, while a client appends.

use crate::support::{BackgroundLoad, Cli, ClusterExt, NodeExt, RunExt, until, until_some};
use serde_json::{Value, json};
use std::collections::BTreeSet;
use tests::{Cluster, Node, Shape, rounds, run};

/// How long until a silent node counts as dead, in milliseconds, in tests that wait for that.
const DEAD_AFTER_MS: u64 = 5_000;

fn shape(groups: u32) -> Shape {
    Shape { groups, ..Shape::default() }.with_fast_elections()
}

/// A client that appends numbers to one key, each once; it knows only the nodes that it is given.
struct Writer(BackgroundLoad);

impl Writer {
    async fn start(cluster: &Cluster) -> Self {
        Self(BackgroundLoad::start(
            cluster.patient_client().await,
            1,
            rounds(0, 40),
            |client, _, number| async move {
                client.append("log", format!("{number},")).await.expect("a majority lives on");
            },
        ))
    }

    /// Waits until further appends are acknowledged.
    async fn goes_on(&self) {
        self.0.await_progress(rounds(50, 10)).await;
    }

    /// Stops it; every append is there once, in order, whichever node answers.
    async fn check(self, cluster: &Cluster) {
        let expected: String = (0..self.0.stop().await[0]).map(|number| format!("{number},")).collect();
        for node in cluster.nodes().iter().filter(|node| node.is_running()) {
            assert_eq!(node.api().get("/v1/kv/log").await.text(), expected, "n{}", node.id());
        }
    }
}

/// Drains a node and removes it once nothing is left on it.
async fn drain_and_remove(ask: &Node, id: u64) {
    let cli = Cli::new(ask.http());
    cli.expect(0, &format!("node drain {id}")).await;
    until(&format!("n{id} can be removed"), async || {
        let removed = cli.run(&format!("node remove {id}")).await;
        let waits = removed.stderr.contains("still holds");
        assert!(removed.code() == Some(0) || waits, "{}", removed.stderr);
        removed.code() == Some(0)
    })
    .await;
}

async fn set_dead_after(node: &Node) {
    node.api().send("PUT /v1/cluster/nodes", json!({"dead_after_ms": DEAD_AFTER_MS})).await.expect(200);
}

fn ids(of: &Value) -> Option<BTreeSet<u64>> {
    of.as_array()?.iter().map(Value::as_u64).collect()
}

async fn map(node: &Node) -> Option<Value> {
    node.get_json("/v1/cluster/map").await
}

/// Waits until every group, the controller's own among them, has exactly its wanted voters: three of them,
/// and none of `without`.
async fn settled(node: &Node, without: &[u64]) -> Value {
    until_some("every group has its three voters", || async {
        let map = map(node).await?;
        let own = map.get("controller").filter(|own| own.is_object())?;
        for group in map["groups"].as_array()?.iter().chain([own]) {
            let (replicas, voters) = (ids(&group["replicas"])?, ids(&group["voters"])?);
            let learners = ids(&group["learners"])?;
            let is_rid = without.iter().all(|node| !voters.contains(node));
            if replicas != voters || voters.len() != 3 || !learners.is_empty() || !is_rid {
                return None;
            }
        }
        Some(map)
    })
    .await
}

/// How many data groups each running node reports that it leads.
async fn leaders(cluster: &Cluster) -> Option<Vec<usize>> {
    let mut leaders = Vec::new();
    for node in cluster.nodes().iter().filter(|node| node.is_running()) {
        let status = node.get_json("/v1/status").await?;
        let data = status["groups"].as_array()?.iter().filter(|group| group["id"] != 0);
        leaders.push(data.filter(|group| group["role"] == "leader").count());
    }
    Some(leaders)
}

/// A fourth node joins with one command, is given replicas and leaders, and holds its part of a group that is
/// added; drained and removed, it stops, and nothing that a client appended all the while is lost or doubled.
#[tokio::test(flavor = "multi_thread")]
async fn a_node_joins_and_leaves() {
    let mut cluster = Cluster::start(shape(3)).await;
    let writer = Writer::start(&cluster).await;
    cluster.join(4, &[2, 1]).await;
    writer.goes_on().await;
    Cli::new(cluster.node(1).http()).expect(0, "group add").await;
    let map = settled(&cluster.nodes()[0], &[]).await;
    let groups = map["groups"].as_array().expect("groups");
    assert_eq!(groups.len(), 4);
    for node in 1..=4 {
        let held = groups.iter().filter(|group| ids(&group["voters"]).is_some_and(|ids| ids.contains(&node)));
        assert_eq!(held.count(), 3, "12 replicas on 4 nodes: {map}");
    }
    until_some("every node leads one of the four groups", || async {
        (leaders(&cluster).await? == [1; 4]).then_some(())
    })
    .await;
    // Started again without a word of the others, it finds them by what its directory remembers.
    cluster.node(4).kill().await;
    cluster.node(4).start_and_wait().await;
    drain_and_remove(&cluster.nodes()[0], 4).await;
    settled(&cluster.nodes()[0], &[4]).await;
    let ended = cluster.node(4).ended().await;
    assert_eq!(ended.code(), Some(3), "the systemd unit must not restart it");
    let log = cluster.node(4).log();
    assert!(log.contains("n4 was removed from the cluster"), "{}", cluster.node(4).log_end());
    writer.goes_on().await;
    writer.check(&cluster).await;
}

/// Of four nodes one is killed and stays dead: without any operator its replicas, one of the controller's
/// among them, are rebuilt on the others, so that another death is survived; when it returns, it does no
/// harm.
#[tokio::test(flavor = "multi_thread")]
async fn a_dead_node_is_replaced() {
    let mut cluster = Cluster::start(shape(2)).await;
    cluster.join(4, &[1]).await;
    set_dead_after(&cluster.nodes()[0]).await;
    settled(&cluster.nodes()[0], &[]).await;
    let writer = Writer::start(&cluster).await;
    cluster.node(3).kill().await;
    settled(&cluster.nodes()[0], &[3]).await;
    writer.goes_on().await;
    cluster.node(3).start_and_wait().await;
    let is_up = |map: &Value| {
        map["nodes"].as_array().is_some_and(|nodes| nodes.iter().all(|node| node["state"] == "up"))
    };
    until_some("it lives again", || async {
        map(&cluster.nodes()[0]).await.filter(|map| is_up(map)).map(drop)
    })
    .await;
    writer.goes_on().await;
    writer.check(&cluster).await;
    // The controller too has three voters that live: with one of the others dead it still decides.
    cluster.node(2).kill().await;
    let cli = Cli::new(cluster.node(1).http());
    until("the controller decides", async || cli.run("group add").await.status.success()).await;
}

/// A node that lost its disk rejoins under its id once the lost disk counts as dead, and is a voter again when it reports
/// ready; no acknowledged append is lost.
#[tokio::test(flavor = "multi_thread")]
async fn a_wiped_node_comes_back() {
    let mut cluster = Cluster::start(shape(2)).await;
    set_dead_after(&cluster.nodes()[0]).await;
    let writer = Writer::start(&cluster).await;
    writer.goes_on().await;
    cluster.node(3).kill().await;
    cluster.wipe(3);
    cluster.node(3).start();
    writer.goes_on().await;
    cluster.node(3).ready().await;
    // It is a voter in earnest, at once: with one of the others dead, it makes the quorum.
    cluster.node(1).kill().await;
    writer.goes_on().await;
    assert!(cluster.node(3).log().contains("it joins anew"), "{}", cluster.node(3).log_end());
    writer.check(&cluster).await;
    cluster.patient_client().await.put("after", "kept").await.expect("two of three voters");
}

/// A data directory that is put back from an older copy is recognised, whichever node leads: the node says
/// so, is emptied, and has its votes again when it is ready; no acknowledged append is lost or doubled.
#[tokio::test(flavor = "multi_thread")]
async fn an_older_copy_is_emptied() {
    let mut cluster = Cluster::start(shape(2)).await;
    set_dead_after(&cluster.nodes()[0]).await;
    let writer = Writer::start(&cluster).await;
    writer.goes_on().await;
    cluster.node(3).stop().await;
    cluster.back_up(3);
    cluster.node(3).start_and_wait().await;
    writer.goes_on().await;
    cluster.node(3).stop().await;
    cluster.put_back(3);
    // The leader has forgotten how far its followers were.
    cluster.node(1).kill().await;
    cluster.node(1).start();
    cluster.node(3).start();
    let says_why = async || cluster.api(3).page("/readyz").await.contains("put back from an older copy");
    until("the node says what is wrong with its data", says_why).await;
    writer.goes_on().await;
    cluster.node(3).ready().await;
    cluster.node(1).kill().await;
    writer.goes_on().await;
    assert!(cluster.node(3).log().contains("the node joins anew"), "{}", cluster.node(3).log_end());
    writer.check(&cluster).await;
}

/// All three initial nodes are replaced one by one under load; the cluster continues without them, and a node can still
/// join.
#[tokio::test(flavor = "multi_thread")]
async fn every_node_is_replaced() {
    let mut cluster = Cluster::start(shape(2)).await;
    for id in 4..=6 {
        cluster.join(id, &[1]).await;
    }
    let writer = Writer::start(&cluster).await;
    for id in 1..=3 {
        drain_and_remove(&cluster.nodes()[cluster.nodes().len() - 1], id).await;
        cluster.node(id).ended().await;
        drop(cluster.take(id));
        writer.goes_on().await;
    }
    settled(&cluster.nodes()[0], &[1, 2, 3]).await;
    cluster.join(7, &[4]).await;
    writer.check(&cluster).await;
}

/// A node that cannot join reports why and exits with 1, without harming other nodes: an unknown seed, another cluster's
/// name, an id in use. The same directory works once the settings are corrected.
#[tokio::test(flavor = "multi_thread")]
async fn bad_joins() {
    let mut cluster = Cluster::start(shape(1)).await;
    let before = map(&cluster.nodes()[0]).await.expect("a map")["nodes"].clone();
    let scratch = tempfile::tempdir().expect("a directory");
    let data = scratch.path().join("data").display().to_string();
    let ports = tests::Ports::take(3);
    let (peer, http, unused) = (ports.address(0), ports.address(1), ports.address(2));
    let seed = cluster.peer(1).to_owned();
    let join_args = |join: &str, id: &str, cluster: &str| {
        let own = format!("--data {data} --peer-listen {peer} --http-listen {http} --set cluster={cluster}");
        Vec::from_iter(format!("server --join {join} --node {id} {own}").split(' ').map(str::to_owned))
    };
    for (args, reason) in [
        (join_args(&unused, "4", "flotilla"), format!("no seed has answered: {unused}")),
        (join_args(&seed, "4", "elsewhere"), r#"cluster does not match: you are of "elsewhere""#.to_owned()),
        (join_args(&seed, "3", "flotilla"), "n3 is in use: the cluster hears of it at".to_owned()),
    ] {
        let code = if reason.starts_with("no seed") { 1 } else { 3 };
        run(args).await.expect(code, &[&reason]);
    }
    run(["server", "--join", &seed, "--members", "1=a:1/a:2"])
        .await
        .expect(2, &["join and members exclude each other"]);
    assert_eq!(map(&cluster.nodes()[0]).await.expect("a map")["nodes"], before);
    let args = join_args(&seed, "5", "flotilla")[1..].to_vec();
    let mut joins = Node::new(5, args, http.clone(), scratch.path().join("n5.log"));
    joins.start_and_wait().await;
    cluster.node(3).ready().await;
}
