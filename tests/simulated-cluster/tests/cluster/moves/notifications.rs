//! Watches while a shard's former group cannot commit that the shard has left.

use super::world::{World, keys};
use crate::settings::SHARDS;
use kvserver::moves::failpoint::Failpoint;
use std::time::Duration;
use tokio::time::{sleep, timeout};

/// A watch goes on where its shard is served, also while its former group has no quorum to drop it.
#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn a_watch_follows_its_shard_whatever_becomes_of_its_former_group() {
    let world = World::start(4_200).await;
    let route = world.route().await;
    let of_shard = |key: &String| proto::shard_of(key.as_bytes(), SHARDS).0 == route.shard;
    // No other client writes to it.
    let key = keys(3).into_iter().rfind(of_shard).unwrap();
    let client = world.fleet.http_client(route.controller_leader);
    let token = client.get(&format!("/v1/watch?key={key}&wait=0")).await.json()["token"].clone();
    let watching = common::task::spawn({
        let (client, path) =
            (client.clone(), format!("/v1/watch?key={key}&wait=20000&from={}", token.as_str().unwrap()));
        async move { client.get(&path).await.json() }
    });
    sleep(Duration::from_millis(300)).await;
    // As if the source had lost its quorum once the shard was served elsewhere.
    let mut gate = world.gate(Failpoint::BeforeDrop, route.shard);
    world.move_shard(route.shard, route.to).await;
    gate.reached().await;
    assert!(client.put(&key, "v").await.is_done(), "it is served");
    let response = timeout(Duration::from_secs(10), watching).await;
    println!("told within ten seconds: {response:?}");
    gate.open();
    let response =
        response.expect("the watch hears nothing of a write that was answered ten seconds ago").unwrap();
    assert_eq!(response["changes"].as_array().map(Vec::len), Some(1), "{response}");
    world.arrived(route.shard, route.to).await;
    world.finish().await;
}
