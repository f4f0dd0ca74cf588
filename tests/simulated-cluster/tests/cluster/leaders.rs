//! Readiness: whether a node may be given requests.

use crate::fleet::{Fleet, eventually};
use crate::settings::{Settings, others};
use crate::virtual_time::{self, Connection};
use hyper::Request;
use serde_json::Value;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use tokio::time::Instant;

/// A leader that loses its quorum becomes unready and names the group; so does every node if no quorum is left.
#[tokio::test(flavor = "multi_thread")]
async fn readiness_needs_a_quorum() {
    let fleet = Fleet::start(Settings::groups(2)).await;
    let leader = fleet.leader(1).await;
    fleet.partition(&[leader]);
    eventually("the old leader is not ready, for want of a quorum of g1", async || {
        let answer = fleet.http_client(leader).get("/readyz").await;
        (answer.status == 503 && answer.text().contains("g1 has a leader")).then_some(())
    })
    .await;
    for node in others(&[leader]) {
        fleet.ready(node).await;
    }
    fleet.heal();
    fleet.all_ready().await;
    let stays = others(&[leader])[0];
    for node in others(&[stays]) {
        fleet.stop_node(node).await;
    }
    eventually("the last one is not ready", async || {
        (fleet.http_client(stays).get("/readyz").await.status == 503).then_some(())
    })
    .await;
}

/// What a node says of its replica of g1.
async fn replica(connection: &mut Connection) -> Value {
    let status = connection.get_json("/v1/status").await;
    status["groups"].as_array().unwrap().iter().find(|group| group["id"] == 1).unwrap().clone()
}

/// A node that is ready stays ready under load, although its log always runs ahead of what is committed.
#[tokio::test(start_paused = true)]
async fn load_does_not_make_a_node_unready() {
    raftstore::seed(7);
    let raft = raftstore::RaftConfig::default();
    let fleet = Fleet::prepare(Settings { raft, ..Settings::default() });
    virtual_time::start(&fleet).await;
    // Once the preferred node leads, it keeps the group.
    let leader = eventually("the preferred node leads g1", async || {
        let map = Connection::open(&fleet, 1).await.get_json("/v1/cluster/map").await;
        let preferred = map["groups"][0]["preferred"].as_u64()?;
        (replica(&mut Connection::open(&fleet, preferred).await).await["role"] == "leader")
            .then_some(preferred)
    })
    .await;
    fleet.founders().for_each(|node| fleet.disk(node).set_sync_delay(Duration::from_millis(5)));
    let (stop, mut writers) = (Arc::new(AtomicBool::new(false)), Vec::new());
    for writer in 0..8 {
        let (stop, mut connection) = (stop.clone(), Connection::open(&fleet, leader).await);
        writers.push(common::task::spawn(async move {
            while !stop.load(Ordering::Relaxed) {
                connection.done(Request::put(format!("/v1/kv/w{writer}")), "v").await;
            }
        }));
    }
    let mut prober = Connection::open(&fleet, leader).await;
    let (mut ahead, begin) = (0, Instant::now());
    // More than twice as long as a leader may go without being confirmed.
    while begin.elapsed() < Duration::from_secs(4) {
        prober.done(Request::get("/readyz"), "").await;
        let replica = replica(&mut prober).await;
        ahead += u64::from(replica["last_index"].as_u64() > replica["committed_index"].as_u64());
        tokio::time::sleep(Duration::from_millis(3)).await;
    }
    stop.store(true, Ordering::Relaxed);
    for writer in writers {
        writer.await.unwrap();
    }
    assert!(ahead > 100, "the load was none: the log was ahead {ahead} times");
    drop(prober);
    fleet.tear_down().await;
}
