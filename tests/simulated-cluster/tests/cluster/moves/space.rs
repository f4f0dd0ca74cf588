//! A shard's memory and disk space are freed at the group that it left.

use super::world::{GROUPS, World};
use crate::fleet::eventually;
use crate::settings::Settings;
use kvserver::machine::{ShardSummary, StoreUsage};
use proto::{GroupId, ShardState};
use raftstore::{Disk, RaftConfig};

/// What the records of clients may add meanwhile, in bytes.
const CLIENTS_BYTES: u64 = 1 << 20;

/// Once a shard has left, every replica of its source holds nothing of it, counts its bytes no more, and has
/// freed them; every replica of its destination holds them.
#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn a_shard_that_left_takes_no_memory() {
    let world = World::start(1100).await;
    let route = world.route().await;
    let filled: u64 = 64 * (90 << 10);
    world.fill(route.shard, 64, 90 << 10).await;
    let bytes = |group: u64| -> Vec<u64> {
        let live = world.fleet.up().into_iter();
        let replicas = live.map(|node| world.watch(node).unwrap().replicas());
        let of = replicas.map(|seen| seen.into_iter().find(|seen| seen.group == GroupId(group)).unwrap());
        of.filter(|seen| seen.is_swept).map(|seen| seen.usage.bytes).collect()
    };
    assert!(bytes(route.from).into_iter().max().unwrap() >= filled);
    world.move_shard(route.shard, route.to).await;
    world.arrived(route.shard, route.to).await;
    let is_gone = |view: &ShardSummary| {
        matches!(view.state, ShardState::Dropped { .. }) && view.usage == StoreUsage::default()
    };
    world.all_hold(route.from, route.shard, "nothing is held where it left", is_gone).await;
    eventually("its memory is freed", async || {
        let left = bytes(route.from);
        (left.len() == world.fleet.up().len() && left.iter().all(|left| *left <= CLIENTS_BYTES)).then_some(())
    })
    .await;
    eventually("it is held where it arrived", async || {
        bytes(route.to).iter().all(|there| *there >= filled).then_some(())
    })
    .await;
    world.finish().await;
}

/// After a shard has left, its source frees the disk space although no writes trigger a snapshot: each replica's snapshot,
/// value files and log take at most the clients' records plus twice the minimum log size for a snapshot.
#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn a_shard_that_left_takes_no_disk() {
    const LEAST_LOG: u64 = 1 << 20;
    const BOUND: u64 = CLIENTS_BYTES + 2 * LEAST_LOG;
    let groups = Settings::groups(GROUPS);
    let raft = RaftConfig { snapshot_log_bytes_min: LEAST_LOG, log_bytes_kept: 0, ..groups.raft.clone() };
    let world = World::start_with(Settings { raft, ..groups }, 1200).await;
    let route = world.route().await;
    let filled: u64 = 128 * (90 << 10);
    // Twice: data that grows is in the log for the most part, data that is overwritten in a snapshot.
    for _ in 0..2 {
        world.fill(route.shard, 128, 90 << 10).await;
    }
    // For each replica, the bytes of its snapshot with the value files, and of its log.
    let replicas = |group: u64| -> Vec<(u64, u64)> {
        let sizes = |node| {
            let status = world.watch(node).unwrap().status(GroupId(group)).unwrap();
            let files = world.fleet.disk(node).value_folder().unwrap().list().unwrap();
            let own = files.iter().filter(|(name, _)| name.starts_with(&format!("values-g{group}-")));
            (status.snapshot_bytes + own.map(|(_, bytes)| bytes).sum::<u64>(), status.log_bytes)
        };
        world.fleet.up().into_iter().map(sizes).collect()
    };
    let hold_it = |group: u64| replicas(group).iter().all(|(stored, _)| *stored >= filled / 2);
    assert!(filled / 2 > BOUND, "a snapshot that holds it is beyond the bound");
    eventually("snapshots hold it", async || hold_it(route.from).then_some(())).await;
    world.move_shard(route.shard, route.to).await;
    world.arrived(route.shard, route.to).await;
    eventually("its room is given back", async || {
        let taken = replicas(route.from).into_iter().map(|(stored, log)| stored + log);
        (taken.max() <= Some(BOUND)).then_some(())
    })
    .await;
    world.fill(route.shard, 128, 90 << 10).await;
    eventually("snapshots hold it where it went", async || hold_it(route.to).then_some(())).await;
    world.finish().await;
}
