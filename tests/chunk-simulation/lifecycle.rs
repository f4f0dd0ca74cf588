//! What an operator's procedures ask of chunk storage: readiness, a true count of copies and losses, room, and quick restarts.

use crate::model::{Model, path, read};
use crate::{SilentFault, SimulatedCluster, run, wait};
use bytes::Bytes;
use chunks::{CHUNK_BYTES, ChunkCensus, Config};
use futures_util::{StreamExt, TryStreamExt};
use proto::{Code, NodeState};
use std::time::Duration;
use tokio::time::Instant;

/// A start lists each slot of its own disk once, to check the files.
const START_LISTINGS: usize = 256;

/// Repairs one of the test's objects in a second.
fn slow_repair() -> Config {
    Config { repair_bytes_per_second: 10_000, ..Config::default() }
}

pub(super) async fn with_objects(cluster: &SimulatedCluster, count: usize) -> Model {
    let model = Model::new(cluster).await;
    model.write_all(cluster, 0..count, 10_000).await;
    cluster.settle().await;
    for node in cluster.nodes_in(NodeState::Up) {
        wait_until_ready(cluster, node).await;
    }
    // The first censuses end, and the nodes save their checkpoints.
    wait(30).await;
    model
}

async fn wait_until_ready(cluster: &SimulatedCluster, node: u64) {
    cluster
        .wait_until("the node is ready", async || cluster.chunks(node).missing_copies().await.is_none())
        .await;
}

async fn wait_for_census(cluster: &SimulatedCluster, condition: impl Fn(&ChunkCensus) -> bool) {
    let holds = async || condition(&cluster.chunks(1).census().await.unwrap());
    cluster.wait_until("the census shows it", holds).await;
}

/// All disks can be replaced in turn, each once the node before is ready, also if a node restarts while it fills its disk.
#[test]
fn a_new_disk_is_ready_only_with_all_copies() {
    for nodes in [3, 5] {
        run(async {
            let cluster = SimulatedCluster::with_config(1, nodes, slow_repair());
            let model = with_objects(&cluster, 40).await;
            for node in 1..=nodes {
                cluster.start_with_empty_disk(node);
                wait(12).await;
                cluster.kill(node);
                cluster.restart_killed();
                wait_until_ready(&cluster, node).await;
                let files = cluster.files();
                assert!(files.len() == 40 && files.values().all(|holders| holders.len() == 3), "{files:?}");
            }
            model.check_settled(&cluster).await;
        });
    }
}

/// A new disk counts all that it lacks before it copies, and fetches the chunks that have one copy first.
#[tokio::test(start_paused = true)]
async fn the_count_is_true_and_the_fewest_copies_come_first() {
    let cluster = SimulatedCluster::with_config(1, 3, slow_repair());
    with_objects(&cluster, 40).await;
    let rare = Vec::from_iter(cluster.files().into_keys().step_by(8));
    rare.iter().for_each(|path| cluster.damage(2, path, SilentFault::Deleted, 0));
    // So n2 cannot mend its own loss meanwhile.
    cluster.limit_disk(2, Some(0), None);
    cluster.start_with_empty_disk(3);
    let held = || Vec::from_iter(cluster.files().into_iter().filter(|it| it.1.contains(&3)).map(|it| it.0));
    let storage = cluster.chunks(3);
    assert!(storage.missing_copies().await.unwrap().contains("being counted"));
    cluster.wait_until("n3 copies", async || storage.status().repaired_chunks > 0).await;
    assert_eq!(storage.status().missing_chunks, 39);
    let progress = storage.missing_copies().await.unwrap();
    assert!(progress.contains("40 lack copies, and 4 of them have only one"), "{progress}");
    cluster.wait_until("n3 has five", async || storage.status().repaired_chunks == 5).await;
    assert_eq!(held(), rare);
}

/// A node that joins a cluster whose chunks have their copies is ready before it has its share.
#[tokio::test(start_paused = true)]
async fn a_joining_node_need_not_wait_for_its_share() {
    let cluster = SimulatedCluster::with_config(1, 3, slow_repair());
    with_objects(&cluster, 40).await;
    cluster.start_with_empty_disk(4);
    wait_until_ready(&cluster, 4).await;
    assert!(cluster.chunks(4).status().missing_chunks > 15);
}

/// After a plain restart a node is ready at once. No listings are compared, and it fetches only what it has missed.
#[tokio::test(start_paused = true)]
async fn a_restart_repeats_no_check() {
    let cluster = SimulatedCluster::new(1, 3);
    let model = with_objects(&cluster, 40).await;
    let (listings, status) = (cluster.slot_listings(), cluster.chunks(3).status());
    cluster.stop(3).await;
    assert!(model.write(&cluster, 1, "missed", Some(10_000)).await);
    assert!(model.write(&cluster, 1, "0", None).await);
    wait(25).await;
    cluster.restart_killed();
    assert_eq!(cluster.chunks(3).missing_copies().await, None);
    model.check_settled(&cluster).await;
    wait(60).await;
    let after = cluster.chunks(3).status();
    assert_eq!((after.chunks, after.bytes, after.unchecked_slots), (status.chunks, status.bytes, 0));
    assert!(
        cluster.slot_listings() <= listings + START_LISTINGS + 3,
        "only the start and the scrubs list slots"
    );
}

/// A full node that lacks chunks is ready after its upgrade, as it was before. With a new disk it is not, and says why.
#[tokio::test(start_paused = true)]
async fn an_upgrade_is_a_plain_restart() {
    let cluster = SimulatedCluster::new(1, 3);
    let model = with_objects(&cluster, 1).await;
    cluster.limit_disk(3, Some(0), None);
    assert!(model.write(&cluster, 1, "late", Some(10_000)).await);
    cluster.stop(3).await;
    cluster.remove_checkpoint(3);
    cluster.restart_killed();
    assert_eq!(cluster.chunks(3).missing_copies().await, None);
    wait_for_census(&cluster, |census| census.under_replicated_chunks() == 1).await;
    cluster.start_with_empty_disk(3);
    cluster.limit_disk(3, Some(0), None);
    wait(60).await;
    assert!(cluster.chunks(3).missing_copies().await.unwrap().ends_with("this disk is full"));
}

/// A chunk that is corrupt everywhere does not keep the other chunks of its slot from being repaired and handed off.
#[tokio::test(start_paused = true)]
async fn a_lost_chunk_holds_up_no_repair() {
    let cluster = SimulatedCluster::new(1, 3);
    let model = Model::new(&cluster).await;
    model.write_all(&cluster, 0..60, 5_000).await;
    cluster.settle().await;
    let paths = Vec::from_iter(cluster.files().into_keys());
    let [lost, other] = paths.array_windows().find(|[one, next]| one[..2] == next[..2]).unwrap();
    (1..=3).for_each(|node| cluster.damage(node, lost, SilentFault::Flipped, 1_000));
    cluster.damage(1, other, SilentFault::Deleted, 0);
    assert_eq!(cluster.chunks(1).is_lost(lost[3..35].parse().unwrap(), 0).await, Ok(true));
    cluster.start_with_empty_disk(3);
    cluster.wait_until("the other is repaired", async || cluster.files()[other] == [1, 2, 3]).await;
    wait_until_only_a_loss_is_left(&cluster, 3).await;
}

/// Fails if the node is ready meanwhile.
async fn wait_until_only_a_loss_is_left(cluster: &SimulatedCluster, node: u64) {
    let names_loss = async || {
        let why = cluster.chunks(node).missing_copies().await.expect("the old disk is still needed");
        why.contains("the only copies of 1 chunks")
    };
    cluster.wait_until("the node names the loss", names_loss).await;
}

/// A node is not ready while the disk that it has replaced may have a chunk's last intact copy. One that joins is.
#[test]
fn a_disk_with_a_last_copy_is_not_released() {
    for fault in [SilentFault::Deleted, SilentFault::Flipped] {
        run(async {
            let cluster = SimulatedCluster::new(1, 2);
            let model = with_objects(&cluster, 1).await;
            cluster.damage(1, cluster.files().keys().next().unwrap(), fault, 1_000);
            cluster.start_with_empty_disk(2);
            wait_until_only_a_loss_is_left(&cluster, 2).await;
            cluster.start_with_empty_disk(3);
            wait_until_ready(&cluster, 3).await;
            assert!(cluster.chunks(2).missing_copies().await.is_some());
            assert!(model.write(&cluster, 1, "0", None).await);
            wait_until_ready(&cluster, 2).await;
        });
    }
}

/// A census that is interrupted continues at its saved slot on another node, and counts every chunk once.
#[tokio::test(start_paused = true)]
async fn a_census_is_continued_and_not_repeated() {
    let cluster = SimulatedCluster::new(1, 3);
    with_objects(&cluster, 40).await;
    let (listings, before) =
        (cluster.slot_listings() + START_LISTINGS, cluster.chunks(1).census().await.unwrap());
    // The crash makes n3 ask for a census, and run it.
    cluster.kill(3);
    cluster.restart_killed();
    while cluster.slot_listings() < listings {
        tokio::time::sleep(Duration::from_millis(1)).await;
    }
    cluster.delay_listings(Duration::from_millis(100));
    let began = Instant::now();
    cluster.wait_until("half is counted", async || cluster.slot_listings() > listings + 3 * 128).await;
    assert!(began.elapsed() > 3 * 128 * Duration::from_millis(100), "the census is paced");
    cluster.stop(3).await;
    wait_for_census(&cluster, |census| census.ended_ms != before.ended_ms).await;
    assert_eq!(cluster.chunks(1).census().await.unwrap().by_copies.iter().sum::<u64>(), 40);
    assert!(cluster.slot_listings() < listings + 3 * 140 + 2 * 140, "{}", cluster.slot_listings() - listings);
}

/// The census finds a chunk that is gone from all disks. The finding survives a power failure, and ends with its owner.
#[tokio::test(start_paused = true)]
async fn a_lost_chunk_is_a_finding_until_its_owner_is_deleted() {
    let cluster =
        SimulatedCluster::with_config(1, 3, Config { sweep_interval_ms: 60_000, ..Config::default() });
    let model = with_objects(&cluster, 1).await;
    let lost = cluster.files().into_keys().next().unwrap();
    assert!(model.write(&cluster, 1, "kept", Some(10_000)).await);
    (1..=3).for_each(|node| cluster.damage(node, &lost, SilentFault::Deleted, 0));
    wait_for_census(&cluster, |census| census.lost_chunks == 1 && census.by_copies == [1, 0, 0, 1]).await;
    (1..=3).for_each(|node| cluster.kill(node));
    cluster.restart_killed();
    read(&cluster, 1, "0").await.unwrap_err();
    wait(20).await;
    assert!(
        (1..=3).all(|node| cluster.chunks(node).status().unchecked_slots == 0),
        "the nodes have come to rest"
    );
    let [(blob, number)] = cluster.chunks(2).lost_chunks().await.unwrap()[..] else { panic!("one is lost") };
    assert_eq!(format!("{blob}.{number}"), lost[3..]);
    assert_eq!(cluster.chunks(2).is_lost(blob, number).await, Ok(true));
    cluster.isolate(&[3]);
    assert_eq!(cluster.chunks(2).is_lost(blob, number).await.unwrap_err().code, Code::Unavailable);
    cluster.isolate(&[]);
    assert!(model.write(&cluster, 1, "0", None).await);
    let began = Instant::now();
    wait_for_census(&cluster, |census| census.lost_chunks == 0).await;
    assert!(began.elapsed() < Duration::from_secs(10), "it does not wait for the grace period");
}

/// A failed read reports the loss of the only copy, which is corrupt. A crash, which forgets the corruption, does not end it.
#[tokio::test(start_paused = true)]
async fn a_corrupt_only_copy_stays_lost() {
    let cluster = SimulatedCluster::new(1, 1);
    with_objects(&cluster, 1).await;
    cluster.damage(1, cluster.files().keys().next().unwrap(), SilentFault::Flipped, 1_000);
    read(&cluster, 1, "0").await.unwrap_err();
    wait_for_census(&cluster, |census| census.lost_chunks == 1).await;
    cluster.kill(1);
    cluster.restart_killed();
    for _ in 0..60 {
        wait(1).await;
        assert_eq!(cluster.chunks(1).census().await.unwrap().lost_chunks, 1);
    }
    assert_eq!(cluster.chunks(1).missing_copies().await, None);
}

/// Chunks are not lost because the counting node is cut off, and those of a dead node are found again when it returns.
#[tokio::test(start_paused = true)]
async fn silence_is_no_loss() {
    let cluster =
        SimulatedCluster::with_config(1, 5, Config { sweep_interval_ms: 10_000, ..Config::default() });
    with_objects(&cluster, 20).await;
    cluster.isolate(&[1, 2, 3, 4, 5]);
    wait_for_census(&cluster, |census| census.is_partial && census.by_copies[0] > 0).await;
    assert_eq!(cluster.chunks(1).lost_chunks().await.unwrap(), []);
    cluster.isolate(&[]);
    let holders = cluster.files().into_values().find(|holders| !holders.contains(&1)).unwrap();
    for &holder in &holders {
        cluster.kill_and_mark_dead(holder);
    }
    wait_for_census(&cluster, |census| census.lost_chunks > 0).await;
    cluster.restart_killed();
    holders.iter().for_each(|holder| cluster.set_state(*holder, NodeState::Up));
    wait_for_census(&cluster, |census| census.lost_chunks == 0 && census.by_copies == [0, 0, 0, 20]).await;
}

/// With two of five nodes dead, each may be removed once the others have all copies.
#[tokio::test(start_paused = true)]
async fn two_dead_nodes_can_be_removed() {
    let cluster = SimulatedCluster::new(1, 5);
    let model = with_objects(&cluster, 20).await;
    for node in [4, 5] {
        cluster.kill_and_mark_dead(node);
    }
    cluster.wait_until_removable(4, 1).await;
    assert!(cluster.files().values().all(|holders| holders.starts_with(&[1, 2, 3])));
    [4, 5].into_iter().for_each(|node| cluster.remove(node));
    model.check_settled(&cluster).await;
}

/// Other nodes take the copies of a node that is out of bytes or inodes: of new chunks, in a repair, and in a drain. The copies
/// move back once it has room.
#[test]
fn a_full_target_is_replaced() {
    for (free_bytes, free_inodes) in [(Some(0), None), (None, Some(64))] {
        run(async {
            let cluster = SimulatedCluster::new(1, 5);
            let model = with_objects(&cluster, 20).await;
            let on_n2 = || cluster.files().values().filter(|holders| holders.contains(&2)).count();
            let held = on_n2();
            cluster.limit_disk(2, free_bytes, free_inodes);
            wait(3).await;
            model.write_all(&cluster, 20..40, 10_000).await;
            wait(1).await;
            assert!(cluster.files().values().all(|holders| holders.len() == 3), "{:?}", cluster.files());
            cluster.set_state(5, NodeState::Draining);
            cluster.wait_until_removable(5, 1).await;
            cluster.remove(5);
            model.check_settled(&cluster).await;
            assert_eq!(on_n2(), held);
            cluster.limit_disk(2, None, None);
            cluster.wait_until("n2 has its share", async || on_n2() > held + 10).await;
            model.check_settled(&cluster).await;
        });
    }
}

/// A chunk that waits for its directory's sync counts against the limit once.
#[tokio::test(start_paused = true)]
async fn a_slow_sync_takes_no_room() {
    let cluster = SimulatedCluster::with_config(1, 1, Config { bytes_max: 10 << 20, ..Config::default() });
    cluster.delay_directory_syncs(Duration::from_secs(3));
    let write_after = async |seconds| {
        wait(seconds).await;
        let mut writer = cluster.chunks(1).create(b"key", None).await?;
        writer.write(cluster.random_bytes(CHUNK_BYTES)).await?;
        writer.finish().await
    };
    let (first, second, third) = tokio::join!(write_after(0), write_after(1), write_after(2));
    let codes = [first, second, third].map(|written| written.err().map(|error| error.code));
    assert_eq!(codes, [None, None, Some(Code::InsufficientStorage)]);
}

/// A full cluster says what its deleted files will free, and frees it within seconds, unless a backup holds them.
#[tokio::test(start_paused = true)]
async fn deleting_makes_room_soon() {
    let cluster = SimulatedCluster::with_config(1, 3, Config { bytes_max: 14 << 20, ..Config::default() });
    let model = Model::new(&cluster).await;
    assert!(model.write(&cluster, 1, "old", Some(8 << 20)).await);
    cluster.chunks(1).hold_collection("backup", Duration::from_secs(30)).await.unwrap();
    assert!(model.write(&cluster, 1, "old", None).await);
    wait(2).await;
    let refusal = async || cluster.chunks(2).create(b"key", Some(12 << 20)).await.err().map(|it| it.message);
    assert!(
        refusal().await.unwrap().contains("8388608 bytes of deleted data are freed when the running backup")
    );
    wait(25).await;
    assert_eq!(cluster.files().len(), 2);
    wait(5).await;
    assert!(refusal().await.unwrap().contains("8388608 bytes of deleted data are about to be freed"));
    wait(10).await;
    assert_eq!((refusal().await, cluster.files().len()), (None, 0));
}

/// Holds are capped. At the cap one can still be renewed, and each that ends or expires makes room.
#[tokio::test(start_paused = true)]
async fn holds_are_capped() {
    let cluster = SimulatedCluster::with_config(1, 1, Config::default());
    let hold = async |holder: u32, seconds| {
        cluster.chunks(1).hold_collection(&holder.to_string(), Duration::from_secs(seconds)).await.is_ok()
    };
    for holder in 0..64 {
        assert!(hold(holder, 30).await);
    }
    assert!(!hold(64, 30).await && hold(0, 30).await);
    assert!(hold(0, 0).await && hold(64, 30).await && !hold(65, 30).await);
    wait(35).await;
    assert!(hold(65, 30).await);
}

/// A download keeps all blobs of its file for as long as it lasts, whichever node collects, and no longer.
#[tokio::test(start_paused = true)]
async fn a_download_keeps_its_blobs() {
    let cluster = SimulatedCluster::new(1, 3);
    let (model, objects) = (Model::new(&cluster).await, cluster.objects(3));
    let parts = [cluster.random_bytes(2 * CHUNK_BYTES), cluster.random_bytes(9_000)];
    crate::objects::put_in_parts(&objects, "a", &parts).await;
    let object = objects.get(&path("a")).await.unwrap();
    let mut download = objects.read(&object, 0..object.info.size);
    let first = download.next().await.unwrap().unwrap();
    assert!(model.write(&cluster, 1, "a", None).await);
    wait(300).await;
    // The collector's questions go unanswered for a while.
    cluster.pause(3, Duration::from_secs(20));
    wait(30).await;
    let rest: Vec<Bytes> = download.try_collect().await.unwrap();
    assert!([first, rest.concat().into()].concat() == parts.concat());
    assert_eq!(cluster.settle().await, 0);
}
