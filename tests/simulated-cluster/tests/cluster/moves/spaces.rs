//! A shard moves with what it holds of every space.

use super::world::{GROUPS, Role, World, keys};
use crate::fleet::{Fleet, eventually};
use crate::settings::Settings;
use kvserver::moves::failpoint::Failpoint;
use reqwest::Method;

const ROOT: &str = "/v1/spaces/billing/kv";

async fn create(fleet: &Fleet) {
    let client = fleet.http_client(1);
    let created = client.ask(Method::POST, "/v1/spaces", &[], r#"{"name":"billing"}"#).await;
    assert_eq!(created.status, 200, "{}", created.text());
}

/// Clients append in a space while one of its shards moves, there and back, and the destination's leader dies half-way:
/// every append takes effect once, whichever group serves the shard. The same keys in `default` are separate, and stay absent.
#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn a_space_moves_with_its_shards() {
    let world = World::start_at(Settings::groups(GROUPS), 1300, ROOT, create).await;
    let route = world.route().await;
    let mut gate = world.gate(Failpoint::PieceTaken, route.shard);
    world.move_shard(route.shard, route.to).await;
    assert_eq!(gate.reached().await, route.destination_leader);
    world.served(20).await;
    world.fleet.crash(route.node(Role::Destination));
    gate.open();
    world.arrived(route.shard, route.to).await;
    world.fleet.start_all().await;
    world.served(50).await;
    world.move_shard(route.shard, route.from).await;
    world.arrived(route.shard, route.from).await;
    world.served(50).await;
    for key in keys(2) {
        assert_eq!(
            world.fleet.http_client(world.fleet.up()[0]).value(&key).await,
            None,
            "{key} is in the space alone"
        );
    }
    world.finish().await;
}

/// A space is removed while one of its shards is half-way between two groups: what arrives of it is freed there, and what
/// is left of it where it was.
#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn a_space_is_removed_while_its_shard_moves() {
    let world = World::start_at(Settings::groups(GROUPS), 1400, "/v1/kv", create).await;
    let route = world.route().await;
    let client = world.fleet.http_client(world.fleet.up()[0]);
    let put = async |key: &str| client.ask(Method::PUT, &format!("{ROOT}/{key}"), &[], "v").await;
    for key in keys(2) {
        assert_eq!(put(&key).await.status, 201);
    }
    let mut gate = world.gate(Failpoint::PieceTaken, route.shard);
    world.move_shard(route.shard, route.to).await;
    gate.reached().await;
    world.change(Method::DELETE, "/v1/spaces/billing", "").await;
    gate.open();
    world.arrived(route.shard, route.to).await;
    create(&world.fleet).await;
    eventually("nothing of it is left", async || {
        let metrics = client.get("/metrics").await;
        let held = |line: &&str| {
            line.starts_with("flotilla_group_keys{") || line.starts_with("flotilla_space_keys{")
        };
        let counts = |name: &str| -> u64 {
            let of = metrics.text().lines().filter(held).filter(|line| line.starts_with(name));
            of.map(|line| line.rsplit(' ').next().unwrap().parse::<u64>().unwrap()).sum()
        };
        // Keys of a space that was dropped are in their group's count, and in that of no space.
        (counts("flotilla_group_keys") == counts("flotilla_space_keys")).then_some(())
    })
    .await;
    for key in keys(2) {
        let read = client.get(&format!("{ROOT}/{key}")).await;
        assert_eq!(read.status, 404, "{}", read.text());
    }
    world.finish().await;
}
