//! Silent corruption, full disks, pauses and partitions: one at a time, and all together.

use crate::model::{Model, read};
use crate::{SilentFault, SimulatedCluster, run, seeds, wait};
use chunks::{CHUNK_BYTES, Config};
use futures_util::TryStreamExt;
use futures_util::future::{join, join_all};
use proto::{Code, NodeId, NodeState};
use std::cell::Cell;
use std::time::Duration;
use tokio::time::{Instant, sleep, timeout};

const FAULTS: [SilentFault; 4] =
    [SilentFault::Flipped, SilentFault::Torn, SilentFault::Lost, SilentFault::Deleted];

/// A cluster with one object of four blocks, and the path of its chunk.
async fn with_one_object(cluster: &SimulatedCluster) -> (Model, String) {
    let model = Model::new(cluster).await;
    assert!(model.write(cluster, 1, "a", Some(200_000)).await);
    cluster.settle().await;
    wait(3).await;
    (model, cluster.files().into_keys().next().unwrap())
}

/// A damaged copy is never served, and the read that finds it has it repaired.
#[tokio::test(start_paused = true)]
async fn a_read_repairs_a_damaged_copy() {
    let cluster = SimulatedCluster::new(1, 3);
    let (model, path) = with_one_object(&cluster).await;
    for (fault, offset) in FAULTS.into_iter().flat_map(|fault| [(fault, 20), (fault, 150_000)]) {
        cluster.damage(2, &path, fault, offset);
        model.check_object(&cluster, 2, "a").await;
        model.check_settled(&cluster).await;
    }
    assert_eq!(cluster.chunks(2).status().corrupt_chunks, 6);
}

/// The scrub finds damage that nobody reads, and three damaged copies are rebuilt from their intact blocks.
#[tokio::test(start_paused = true)]
async fn the_scrub_combines_intact_blocks() {
    let cluster =
        SimulatedCluster::with_config(1, 3, Config { scrub_interval_ms: 60_000, ..Config::default() });
    let (_, path) = with_one_object(&cluster).await;
    let intact = cluster.file(1, &path);
    (1..=3).for_each(|node| cluster.damage(node, &path, SilentFault::Flipped, 60_000 * node as usize));
    cluster
        .wait_until("all are intact", async || (1..=3).all(|node| cluster.file(node, &path) == intact))
        .await;
}

/// If a block is corrupt everywhere, reading it fails; the other blocks stay readable.
#[tokio::test(start_paused = true)]
async fn a_lost_block_is_an_error() {
    let cluster = SimulatedCluster::new(1, 3);
    let (_, path) = with_one_object(&cluster).await;
    (1..=3).for_each(|node| cluster.damage(node, &path, SilentFault::Flipped, 1_000));
    let error = read(&cluster, 1, "a").await.unwrap_err().to_string();
    assert!(error.contains("lost every intact copy"), "{error}");
    wait(120).await;
    let blob = chunks::Blob { id: path[3..35].parse().unwrap(), length: 200_000 };
    let rest: Vec<_> = cluster.chunks(1).read(blob, 70_000..200_000).try_collect().await.unwrap();
    assert_eq!(rest.concat(), cluster.file(1, &path).unwrap()[70_300..]);
}

/// A draining node keeps its copy while a target's is corrupt, or too few nodes are up.
#[tokio::test(start_paused = true)]
async fn a_copy_is_handed_off_only_to_three_intact_ones() {
    let cluster = SimulatedCluster::new(1, 4);
    let (model, path) = with_one_object(&cluster).await;
    let [leaver, damaged, dead] = cluster.files()[&path][..] else { panic!("three copies") };
    cluster.damage(damaged, &path, SilentFault::Flipped, 1_000);
    cluster.kill_and_mark_dead(dead);
    cluster.set_state(leaver, NodeState::Draining);
    wait(120).await;
    assert!(cluster.chunks(damaged).check_removable(NodeId(leaver)).await.is_err());
    cluster.restart_killed();
    cluster.set_state(dead, NodeState::Up);
    cluster.wait_until("the copy is handed off", async || cluster.file(leaver, &path).is_none()).await;
    assert!(cluster.file(damaged, &path) == cluster.file(dead, &path));
    model.check_settled(&cluster).await;
}

/// A dead node's chunks are copied at the configured rate, and only then may it be removed.
#[tokio::test(start_paused = true)]
async fn a_dead_node_is_replaced_at_the_set_rate() {
    let cluster =
        SimulatedCluster::with_config(1, 3, Config { repair_bytes_per_second: 10_000, ..Config::default() });
    let model = Model::new(&cluster).await;
    model.write_all(&cluster, 0..11, 50_000).await;
    cluster.settle().await;
    cluster.kill_and_mark_dead(3);
    cluster.start_with_empty_disk(4);
    let began = Instant::now();
    cluster.wait_until_removable(3, 1).await;
    assert!((50..60).contains(&began.elapsed().as_secs()), "{:?}", began.elapsed());
    cluster.remove(3);
    assert!(cluster.files().values().all(|holders| holders[..] == [1, 2, 4]));
    model.check_settled(&cluster).await;
}

/// A writer that sleeps past its deadline cannot commit the blob whose chunks were collected meanwhile; one that is merely slow
/// can.
#[tokio::test(start_paused = true)]
async fn a_paused_writer_cannot_commit_collected_chunks() {
    let cluster = SimulatedCluster::new(1, 3);
    for is_paused in [true, false] {
        let mut writer = cluster.chunks(3).create(b"key", None).await.unwrap();
        writer.write(cluster.random_bytes(9)).await.unwrap();
        let staged = writer.finish().await.unwrap();
        cluster.pause(3, Duration::from_secs(if is_paused { 100 } else { 0 }));
        wait(101).await;
        assert_eq!(
            staged.commit_in(cluster.client(3).transaction()).commit().await.unwrap().held,
            !is_paused
        );
        drop(staged);
        assert_eq!(cluster.settle().await, usize::from(!is_paused));
    }
}

/// A blob that cannot fit is refused before its first byte; a disk that fills up halfway leaves nothing behind.
#[tokio::test(start_paused = true)]
async fn a_full_disk_leaves_nothing() {
    let cluster = SimulatedCluster::with_config(1, 3, Config { bytes_max: 20 << 20, ..Config::default() });
    assert_eq!(
        cluster.chunks(1).create(b"key", Some(31 << 20)).await.unwrap_err().code,
        Code::InsufficientStorage
    );
    [1, 2].into_iter().for_each(|node| cluster.set_disk_capacity(node, Some(6 << 20)));
    let mut writer = cluster.chunks(1).create(b"key", None).await.unwrap();
    writer.write(cluster.random_bytes(3 * CHUNK_BYTES)).await.unwrap();
    assert_eq!(writer.finish().await.unwrap_err().code, Code::InsufficientStorage);
    assert_eq!(cluster.settle().await, 0);
}

/// The records that a dropped space no longer has do not make its chunks garbage.
#[tokio::test(start_paused = true)]
async fn dropping_the_space_deletes_no_chunk() {
    let cluster =
        SimulatedCluster::with_config(1, 3, Config { sweep_interval_ms: 10_000, ..Config::default() });
    let (_, path) = with_one_object(&cluster).await;
    cluster.drop_space(chunks::SPACE);
    wait(35).await;
    assert_eq!(cluster.files()[&path], [1, 2, 3]);
}

/// A released blob stays readable for the grace period, and for as long as a backup holds collection.
#[tokio::test(start_paused = true)]
async fn collection_waits_for_grace_and_holds() {
    let cluster = SimulatedCluster::new(1, 3);
    let (model, path) = with_one_object(&cluster).await;
    assert!(model.write(&cluster, 1, "a", None).await);
    wait(19).await;
    cluster.chunks(2).hold_collection("backup", Duration::from_secs(60)).await.unwrap();
    wait(59).await;
    assert_eq!(cluster.files()[&path], [1, 2, 3]);
    assert_eq!(cluster.settle().await, 0);
}

/// With two of five nodes cut off, every write succeeds on the others, and the copies later move to where they belong.
#[tokio::test(start_paused = true)]
async fn other_nodes_stand_in_for_unreachable_targets() {
    let cluster = SimulatedCluster::new(1, 5);
    let model = Model::new(&cluster).await;
    cluster.isolate(&[4, 5]);
    for name in 0..20 {
        assert!(model.write(&cluster, 1, &name.to_string(), Some(5_000)).await);
        model.check_object(&cluster, 2, &name.to_string()).await;
    }
    cluster.isolate(&[]);
    model.check_settled(&cluster).await;
}

/// Repair goes on while the blobs' records cannot be read, and deletes nothing.
#[tokio::test(start_paused = true)]
async fn repair_does_not_wait_for_records() {
    let cluster = SimulatedCluster::new(1, 3);
    let (model, path) = with_one_object(&cluster).await;
    cluster.make_unavailable(Some("blob/"));
    cluster.start_with_empty_disk(3);
    cluster.wait_until("the copy is back", async || cluster.files()[&path] == [1, 2, 3]).await;
    cluster.make_unavailable(None);
    model.check_settled(&cluster).await;
}

/// A chunk on a bad sector is collected like any other.
#[tokio::test(start_paused = true)]
async fn an_unreadable_chunk_is_collected() {
    let cluster = SimulatedCluster::new(1, 3);
    let (model, path) = with_one_object(&cluster).await;
    cluster.damage(2, &path, SilentFault::Unreadable, 0);
    assert!(model.write(&cluster, 1, "a", None).await);
    assert_eq!(cluster.settle().await, 0);
}

/// A dead node cannot be removed while it has the only copy of a chunk, as after a cluster has grown from one node.
#[tokio::test(start_paused = true)]
async fn the_only_holder_is_not_removable() {
    let cluster = SimulatedCluster::new(1, 1);
    with_one_object(&cluster).await;
    cluster.kill_and_mark_dead(1);
    (2..=4).for_each(|node| cluster.start_with_empty_disk(node));
    // As the first request for a file would, this starts the new nodes' chunk storage.
    read(&cluster, 2, "a").await.unwrap_err();
    wait(10).await;
    let refusal = cluster.chunks(2).check_removable(NodeId(1)).await.unwrap_err();
    assert!(refusal.message.contains("the only copies of 1 chunks"), "{refusal}");
}

pub(super) const FAULT_KINDS: usize = 8;

/// Injects one fault of this kind at a random node, and ends it.
pub(super) async fn inject_fault(cluster: &SimulatedCluster, kind: usize) {
    let (node, seconds) = (1 + cluster.below(5) as u64, 1 + cluster.below(12) as u64);
    let files: Vec<_> = cluster.files().into_iter().filter(|(path, _)| !path.starts_with("tmp")).collect();
    match kind {
        0 => cluster.kill(node),
        1 => (1..=5).for_each(|node| cluster.kill(node)),
        2 => cluster.pause(node, Duration::from_secs(4 * seconds)),
        3 => cluster.isolate(&[node, 1 + cluster.below(5) as u64]),
        4 => cluster.set_state(node, NodeState::Draining),
        // The map may be wrong about a node.
        5 => cluster.set_state(node, NodeState::Dead),
        6 => cluster.lose_replies(30),
        _ => {
            // Only one of three equal copies: no design survives damage to all.
            let is_whole = |(path, holders): &&(String, Vec<u64>)| {
                holders.len() >= 3 && cluster.are_copies_equal(path, holders)
            };
            for (path, holders) in files.iter().filter(is_whole).take(3) {
                cluster.damage(
                    holders[cluster.below(3)],
                    path,
                    FAULTS[cluster.below(4)],
                    cluster.below(5_000),
                );
            }
        }
    }
    wait(seconds).await;
    cluster.restart_killed();
    cluster.isolate(&[]);
    cluster.lose_replies(0);
    cluster.set_state(node, NodeState::Up);
}

/// Under random faults, reads return whole objects, nothing acknowledged is lost, and no unreferenced chunk remains.
#[test]
fn random_faults_lose_nothing() {
    for seed in seeds(3, 1) {
        run(async {
            let config = Config {
                grace_ms: 30_000,
                scrub_interval_ms: 120_000,
                sweep_interval_ms: 120_000,
                ..Config::default()
            };
            let cluster = SimulatedCluster::with_config(seed, 5, config);
            let (model, is_over, acknowledged) = (Model::new(&cluster).await, Cell::new(false), Cell::new(0));
            let client = async |id: usize| {
                while !is_over.get() {
                    let (name, node) = (format!("{id}-{}", cluster.below(6)), || 1 + cluster.below(5) as u64);
                    let length = match cluster.below(100) {
                        0 => Some(CHUNK_BYTES + 5_000),
                        1..15 => None,
                        _ => Some(5_000 + cluster.below(100_000)),
                    };
                    let is_acknowledged = model.write(&cluster, node(), &name, length).await;
                    acknowledged.set(acknowledged.get() + usize::from(is_acknowledged));
                    if let Ok(Ok(bytes)) =
                        timeout(Duration::from_secs(3), read(&cluster, node(), &name)).await
                    {
                        model.check_read(&name, bytes.as_deref());
                    }
                    sleep(Duration::from_millis(cluster.below(2_000) as u64)).await;
                }
            };
            let nemesis = async {
                // Random kinds, and then each kind once.
                for kind in (0..12).map(|_| cluster.below(FAULT_KINDS)).chain(0..FAULT_KINDS) {
                    inject_fault(&cluster, kind).await;
                }
                is_over.set(true);
            };
            join(nemesis, join_all((0..6).map(client))).await;
            assert!(acknowledged.get() >= 20, "only {} writes were acknowledged", acknowledged.get());
            // Outlasts every pause.
            wait(50).await;
            model.check_settled(&cluster).await;
        });
    }
}
