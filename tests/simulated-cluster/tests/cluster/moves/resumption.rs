//! A copy is resumed as long as the node that sends it is alive.

use super::world::{Gate, Route, World, filler_keys};
use crate::fleet::eventually;
use kvserver::moves::failpoint::Failpoint;
use proto::{GroupId, NodeId, ShardState};
use reqwest::Method;
use std::time::Duration;

/// Pieces hold at most 128 KiB: one of these values each. A driver is at most four pieces ahead of what it
/// knows to be taken in.
const VALUES: usize = 30;
const VALUE_BYTES: usize = 120 << 10;

/// The destination's new leader resumes the copy that its state machine knows: it starts no new one and imports only what
/// was missing.
#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn a_new_destination_leader_resumes_the_copy() {
    let world = World::start(600).await;
    let route = world.route().await;
    world.fill(route.shard, VALUES, VALUE_BYTES).await;
    let mut gate = world.gate(Failpoint::PieceTaken, route.shard);
    world.move_shard(route.shard, route.to).await;
    gate.reached().await;
    world.fleet.crash(route.destination_leader);
    gate.open();
    world.arrived(route.shard, route.to).await;
    let ended = world.end(route).await;
    assert_eq!((ended.copies, &ended.aborted), (0, &None));
    let total = (VALUES * VALUE_BYTES) as u64;
    assert!(
        (total / 2..total).contains(&ended.copied_bytes),
        "{} of {total} bytes came after the first piece",
        ended.copied_bytes
    );
    world.fleet.start_all().await;
    world.finish().await;
}

/// The source's new leader resumes its predecessor's copy, even if the shard is frozen, and starts no new one. The copy's
/// bookkeeping is dropped when the move ends.
#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn a_new_source_leader_resumes_the_copy() {
    let world = World::start(650).await;
    for point in [Failpoint::PieceTaken, Failpoint::FreezeAnswered] {
        let route = world.route().await;
        world.fill(route.shard, VALUES, VALUE_BYTES).await;
        let mut gate = world.gate(point, route.shard);
        world.move_shard(route.shard, route.to).await;
        gate.reached().await;
        // Appends to the shard, behind and ahead of what was copied, unless it is frozen: then no client gets
        // far.
        if point == Failpoint::PieceTaken {
            world.served(100).await;
        }
        world.fleet.crash(route.source_leader);
        gate.open();
        world.arrived(route.shard, route.to).await;
        let ended = world.end(route).await;
        assert_eq!((ended.copies, &ended.aborted), (1, &None), "{point:?}");
        world.fleet.start_all().await;
        eventually("what was noted is forgotten", async || {
            let noting = |node| world.watch(node).unwrap().exports();
            world.fleet.up().into_iter().all(|node| noting(node).is_empty()).then_some(())
        })
        .await;
    }
    world.finish().await;
}

/// A source leader that transfers leadership keeps sending the copy: no other copy is started, and none is needed after the
/// new leader freezes the shard.
#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn a_copy_outlives_its_nodes_lead() {
    let world = World::start(700).await;
    let route = world.route().await;
    world.fill(route.shard, VALUES, VALUE_BYTES).await;
    let mut gate = world.gate(Failpoint::PieceTaken, route.shard);
    world.move_shard(route.shard, route.to).await;
    gate.reached().await;
    let watch = world.watch(route.source_leader).unwrap();
    let to = NodeId(route.controller_leader);
    watch.hand_over(GroupId(route.from), to, Duration::from_secs(5)).await.unwrap();
    gate.open();
    world.arrived(route.shard, route.to).await;
    let ended = world.end(route).await;
    assert_eq!((ended.copies, &ended.aborted), (1, &None));
    world.finish().await;
}

/// A leader that returns after a takeover does not take its ignored last chunk for the activation.
#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn an_ignored_last_chunk_does_not_end_the_move() {
    let world = World::start(710).await;
    let (route, first_driver) = hold_move_at(&world, Failpoint::BeforeActivate).await;
    world.fleet.crash(route.source_leader);
    let second_driver = hold_takeover_at(&world, route, Failpoint::BeforeActivate).await;
    transfer_destination(&world, route, route.destination_leader).await;
    first_driver.open();
    assert_arrives_whole(&world, route).await;
    second_driver.open();
    world.fleet.start_all().await;
    world.finish().await;
}

/// A leader that returns after a takeover leaves no gap in the shard, although the node of the old copy still sends chunks.
#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn ignored_middle_chunks_leave_no_gap() {
    let world = World::start(720).await;
    let (route, first_driver) = hold_move_at(&world, Failpoint::PieceTaken).await;
    world.fleet.partition(&[route.source_leader]);
    let second_driver = hold_takeover_at(&world, route, Failpoint::PieceTaken).await;
    transfer_destination(&world, route, route.destination_leader).await;
    world.fleet.heal();
    // The takeover has used up eight numbers.
    world
        .all_hold(
            route.to,
            route.shard,
            "the old copy's node is back",
            |view| matches!(view.state, ShardState::Importing { next, .. } if next > 8),
        )
        .await;
    first_driver.open();
    assert_arrives_whole(&world, route).await;
    second_driver.open();
    world.finish().await;
}

/// Fills a shard, starts its move, and holds the driver at `point`.
async fn hold_move_at(world: &World, point: Failpoint) -> (Route, Gate) {
    let route = world.route().await;
    world.fill(route.shard, VALUES, VALUE_BYTES).await;
    let mut gate = world.gate(point, route.shard);
    world.move_shard(route.shard, route.to).await;
    assert_eq!(gate.reached().await, route.destination_leader);
    (route, gate)
}

/// Lets the third node take over a copy whose source node is unreachable, and holds its driver at `point`.
async fn hold_takeover_at(world: &World, route: Route, point: Failpoint) -> Gate {
    let mut gate = world.gate(point, route.shard);
    transfer_destination(world, route, route.controller_leader).await;
    assert_eq!(gate.reached().await, route.controller_leader);
    gate
}

/// Makes `node` the destination's leader as an operator would, so that balancing leaves the group there.
async fn transfer_destination(world: &World, route: Route, node: u64) {
    let (client, path) = (world.fleet.http_client(node), format!("/v1/cluster/groups/{}/lead", route.to));
    eventually("the destination's leadership is transferred", async || {
        let answer = client.ask(Method::POST, &path, &[], format!(r#"{{"node":{node}}}"#)).await;
        answer.is_done().then_some(())
    })
    .await;
}

async fn assert_arrives_whole(world: &World, route: Route) {
    world.arrived(route.shard, route.to).await;
    world
        .all_hold(route.to, route.shard, "the destination serves the shard", |view| {
            matches!(view.state, ShardState::Serving { .. })
        })
        .await;
    let client = world.fleet.http_client(route.destination_leader);
    for key in filler_keys(route.shard).take(VALUES) {
        assert_eq!(client.value(&key).await.map(|value| value.len()), Some(VALUE_BYTES), "{key}");
    }
}
