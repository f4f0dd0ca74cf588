//! Reads that follow a write, while its shard is on its way.

use super::world::{World, keys};
use crate::fleet::eventually;
use crate::settings::{SHARDS, host};
use kvserver::moves::failpoint::Failpoint;
use proto::{GroupId, ShardState};
use reqwest::Method;

/// A read with a write's token sees that write, whichever replicas its node has, even while the shard moves back to a group
/// whose local replica does not know yet that it left.
#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn a_read_that_follows_a_write_sees_it_while_the_shard_moves_back() {
    let world = World::start(4_100).await;
    let route = world.route().await;
    // The shard goes from its home to the group that the controller's leader leads, and back.
    let (shard, home, reader) = (route.shard, route.from, route.destination_leader);
    let away = (1..=3)
        .find(|group| world.fleet.claimed_leader(GroupId(*group)) == Some(route.controller_leader))
        .unwrap();
    let key = keys(3).into_iter().rfind(|key| proto::shard_of(key.as_bytes(), SHARDS).0 == shard).unwrap();
    let path = format!("/v1/kv/{key}");
    let writer = world.fleet.http_client(route.controller_leader);
    assert!(writer.put(&key, "old").await.is_done());
    eventually("the reader has the old value", async || {
        let answer = world.fleet.http_client(reader).get(&format!("{path}?consistency=stale")).await;
        (answer.body == "old").then_some(())
    })
    .await;

    // The reader does not hear any more what the leader of the shard's home says, and all others.
    world.fleet.network.partition(&[&host(reader)], &[&host(route.source_leader)]);
    world.move_shard(shard, away).await;
    eventually("the shard is away", async || {
        let map = writer.map().await;
        (super::world::at_rest(&map, shard) == Some((away, away))).then_some(())
    })
    .await;
    let written = writer.put(&key, "new").await;
    assert!(written.is_done());
    let token = written.header("flotilla-token").unwrap().to_owned();
    let follow = async || {
        let headers = [("flotilla-token", &*token)];
        world.fleet.http_client(reader).ask(Method::GET, &format!("{path}?timeout=2000"), &headers, "").await
    };
    assert_eq!(follow().await.body, "new", "while the shard is away");

    let mut gate = world.gate(Failpoint::Frozen, shard);
    let body = format!(r#"{{"to":{home}}}"#);
    let moved = writer.ask(Method::POST, &format!("/v1/cluster/shards/{shard}/move"), &[], body).await;
    assert!(moved.is_done(), "{moved:?}");
    gate.reached().await;
    eventually("the reader knows that the shard leaves again", async || {
        let view = world.views(away, shard).remove(&reader)?;
        matches!(view.state, ShardState::Frozen { .. }).then_some(())
    })
    .await;
    let answer = follow().await;
    println!("on its way: {} {:?}", answer.status, answer.body);
    assert!(answer.status != 200 || answer.body == "new", "the write is not seen: {answer:?}");
    gate.open();
    world.fleet.heal();
    world.arrived(shard, home).await;
    assert_eq!(follow().await.body, "new", "once it is back");
    world.finish().await;
}
