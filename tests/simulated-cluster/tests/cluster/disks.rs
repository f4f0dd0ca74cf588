//! Disks that are lost, fail, or belong to a cluster of another shape.

use crate::fleet::{Fleet, eventually};
use crate::settings::{NODES, Settings, keys_of_groups, others};
use kvserver::NodeConfig;
use raftstore::{DiskFault, SimulatedDisk};
use reqwest::Method;
use std::time::Duration;
use tokio::time::timeout;

/// The time within which a node that must stop reports it.
const TEST_TIMEOUT: Duration = Duration::from_secs(20);

/// A node with a wiped disk does not vote while the cluster still counts on the lost disk, and reports what it waits for;
/// the others continue without its vote.
#[tokio::test(flavor = "multi_thread")]
async fn a_wiped_node_stays_out() {
    let fleet = Fleet::start(Settings::default()).await;
    assert!(fleet.http_client(1).put("k", "v").await.is_done());
    fleet.stop_node(2).await;
    fleet.set_disk(2, SimulatedDisk::new());
    fleet.start_node(2).await;
    eventually("n2 says what it waits for", async || {
        let answer = fleet.http_client(2).get("/readyz").await;
        (answer.status == 503 && answer.text().contains("n2 is in use, on the disk")).then_some(())
    })
    .await;
    for node in others(&[2]) {
        assert_eq!(fleet.http_client(node).value("k").await.unwrap(), "v");
        assert!(fleet.http_client(node).put("k", "v").await.is_done());
    }
    fleet.stop_node(3).await;
    let alone = fleet.http_client(1).ask(Method::PUT, "/v1/kv/k?timeout=2000", &[], "w").await;
    assert!(!alone.is_done(), "n1 is one of three, with an old voter whose disk is lost: {alone:?}");
}

/// A wiped node that has rejoined is ready only once every group, including the controller, has three voters again; from
/// then on another node may fail.
#[tokio::test(flavor = "multi_thread")]
async fn a_wiped_node_is_ready_with_its_votes() {
    let fleet = Fleet::start(Settings::groups(2)).await;
    let set =
        fleet.http_client(1).ask(Method::PUT, "/v1/cluster/nodes", &[], r#"{"dead_after_ms":5000}"#).await;
    assert!(set.is_done(), "{set:?}");
    assert!(fleet.http_client(1).put("k", "v").await.is_done());
    fleet.stop_node(2).await;
    fleet.set_disk(2, SimulatedDisk::new());
    fleet.start_node(2).await;
    fleet.ready(2).await;
    fleet.stop_node(3).await;
    let keys = keys_of_groups("k", 2, 1);
    for key in keys.values().flatten() {
        assert!(fleet.http_client(1).put(key, "w").await.is_done(), "{key}");
        assert_eq!(fleet.http_client(2).value(key).await.unwrap(), "w");
    }
    let set =
        fleet.http_client(1).ask(Method::PUT, "/v1/cluster/nodes", &[], r#"{"dead_after_ms":6000}"#).await;
    assert!(set.is_done(), "the controller decides: {set:?}");
}

/// A directory restored from an older copy is emptied only if the other nodes can continue without it when its node starts:
/// until then it may be the last copy.
#[tokio::test(flavor = "multi_thread")]
async fn an_older_copy_is_kept_as_long_as_it_may_be_the_last() {
    let fleet = Fleet::start(Settings::default()).await;
    fleet.stop_node(3).await;
    let older = fleet.disk(3).duplicate();
    fleet.start_all().await;
    assert!(fleet.http_client(1).put("k", "v").await.is_done());
    fleet.stop_node(3).await;
    fleet.set_disk(3, older);
    fleet.start_node(3).await;
    let found_out = async |fleet: &Fleet| {
        let why = timeout(3 * TEST_TIMEOUT, fleet.node(3).failed()).await.expect("it is to be emptied");
        assert!(why.contains("put back from an older copy"), "{why}");
    };
    found_out(&fleet).await;
    fleet.stop_all().await;
    fleet.start_node(3).await;
    assert!(fleet.replica(3, 0).await["last_index"].as_u64() > Some(0), "the data is kept");
    for node in [1, 2] {
        fleet.start_node(node).await;
    }
    found_out(&fleet).await;
    fleet.stop_node(3).await;
    fleet.start_node(3).await;
    eventually("the directory is emptied", async || {
        let answer = fleet.http_client(3).get("/readyz").await;
        answer.text().contains("was put back from an older copy and was emptied").then_some(())
    })
    .await;
}

/// A disk that fails stops its node with the reason, whether it is the leader's or a follower's; what was
/// acknowledged is kept by the others.
#[tokio::test(flavor = "multi_thread")]
async fn a_failed_disk_stops_its_node() {
    for leads in [true, false] {
        let fleet = Fleet::start(Settings::default()).await;
        let leader = fleet.leader(1).await;
        let failing = if leads { leader } else { others(&[leader])[0] };
        let writer = fleet.http_client(others(&[leader, failing])[0]);
        assert!(writer.put("before", "v").await.is_done());
        fleet.disk(failing).fail_sync(0, DiskFault::Failed);
        assert!(writer.put("after", "v").await.is_done());
        let why = timeout(TEST_TIMEOUT, fleet.node(failing).failed()).await.unwrap();
        // Either the log writer or the group that waits for it reports the error first.
        assert!(why.contains("input/output error"), "{why}");
        for key in ["before", "after"] {
            assert_eq!(writer.value(key).await.unwrap(), "v", "{key}");
        }
    }
}

/// Shard and group counts are fixed at bootstrap: a node configured with others fails to start, and starts again with the
/// original ones.
#[tokio::test(flavor = "multi_thread")]
async fn the_shape_of_a_cluster_is_fixed() {
    let fleet = Fleet::start(Settings::groups(2)).await;
    assert!(fleet.http_client(1).put("k", "v").await.is_done());
    fleet.stop_node(3).await;
    let config = fleet.config(3);
    for (changed, field) in [
        (NodeConfig { groups: 3, ..config.clone() }, "groups"),
        (NodeConfig { shards: 32, ..config.clone() }, "shards"),
    ] {
        let error = fleet.try_start(3, changed).await.unwrap_err().to_string();
        assert!(error.contains(field), "{error}");
    }
    fleet.start_node(3).await;
    fleet.all_ready().await;
    assert_eq!(fleet.http_client(3).value("k").await.unwrap(), "v");
}

/// Initial members configured with different group counts never serve a shard twice: a node that disagrees with the
/// bootstrapping node stops with the reason, and the others serve.
#[tokio::test(flavor = "multi_thread")]
async fn initial_members_must_agree_on_the_group_count() {
    let fleet = Fleet::prepare(Settings::groups(2));
    for node in NODES {
        let config = fleet.config(node);
        let groups = if node == 3 { 3 } else { 2 };
        fleet.try_start(node, NodeConfig { groups, ..config }).await.unwrap();
    }
    let born = eventually("the cluster is born", async || {
        let map = fleet.http_client(1).map().await;
        Some(map["groups"].as_array()?.len())
    })
    .await;
    for node in NODES {
        let groups = if node == 3 { 3 } else { 2 };
        if groups == born {
            continue;
        }
        let why = timeout(TEST_TIMEOUT, fleet.node(node).failed()).await.unwrap();
        let expected = format!("groups is {groups} here, the cluster was born with {born}");
        assert!(why.contains(&expected), "n{node}: {why}");
        let status = fleet.http_client(node).get("/v1/status").await.json();
        let open: Vec<_> = status["groups"].as_array().unwrap().iter().map(|group| &group["id"]).collect();
        assert_eq!(open, [0], "it has no part in any group of data");
    }
}

/// A node that restarts alone under load catches up and becomes ready while the load goes on.
#[tokio::test(flavor = "multi_thread")]
async fn a_node_becomes_ready_under_load() {
    let fleet = Fleet::start(Settings::default()).await;
    let back = others(&[fleet.leader(1).await])[0];
    let client = fleet.http_client(others(&[back])[0]);
    fleet.stop_node(back).await;
    let (stop, stopped) = tokio::sync::watch::channel(false);
    let writers: Vec<_> = (0..4)
        .map(|writer| {
            let (client, stopped) = (client.clone(), stopped.clone());
            common::task::spawn(async move {
                for number in (0..).take_while(|_| !*stopped.borrow()) {
                    assert!(client.put(&format!("w{writer}-{number}"), "v").await.is_done());
                }
            })
        })
        .collect();
    fleet.start_node(back).await;
    fleet.ready(back).await;
    stop.send_replace(true);
    for writer in writers {
        writer.await.unwrap();
    }
    assert!(fleet.http_client(back).get("/v1/kv/w0-0?consistency=follower").await.is_done());
}
