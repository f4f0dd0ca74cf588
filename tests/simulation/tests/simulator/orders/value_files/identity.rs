//! Value files that are too short or another replica's, and the files of level 4, which have no id.

use super::power_loss::SingleReplica;
use super::{NODES, TieredCluster};
use proto::FormatLevel;
use raftstore::{Disk, RaftConfig, SimulatedDisk};
use test_support::{TEST_TIMEOUT, eventually_within};

/// The names and contents of a disk's value files.
pub(super) fn read_files(disk: &SimulatedDisk) -> Vec<(String, Vec<u8>)> {
    let folder = disk.value_folder().unwrap();
    let read = |(name, bytes): (String, u64)| {
        let mut content = vec![0; bytes as usize];
        folder.read(&name, 0, &mut content).unwrap();
        (name, content)
    };
    folder.list().unwrap().into_iter().map(read).collect()
}

pub(super) async fn replace_file(disk: &SimulatedDisk, name: &str, content: &[u8]) {
    let folder = disk.value_folder().unwrap();
    folder.remove(name).unwrap();
    folder.write(name, 0, content).await.unwrap();
}

async fn start_at_level_4(disk: &SimulatedDisk) -> SingleReplica {
    let raft = RaftConfig { snapshot_log_bytes_min: 6_000, ..RaftConfig::default() };
    let replica = SingleReplica::start_with(disk, raft, None).await;
    replica.host.raise_format_level(FormatLevel::VALUE_FILES);
    replica
}

/// A follower that starts with its leader's files, or with half of each of its own, replaces them although nobody reads from it.
#[tokio::test(start_paused = true)]
async fn foreign_and_short_files_heal_after_a_start() {
    let store = TieredCluster::start(1).await;
    store.evict_all(&NODES).await;
    let (leader, follower) = (store.leader().await, store.leader().await % 3 + 1);
    for (source, kept_share) in [(leader, 1), (follower, 2)] {
        store.cluster.stop_node(follower).await;
        let own = store.files(follower);
        for (name, content) in read_files(&store.cluster.disk(source)) {
            if own.contains(&(name.clone(), content.len() as u64)) {
                replace_file(&store.cluster.disk(follower), &name, &content[..content.len() / kept_share])
                    .await;
            }
        }
        store.cluster.start_ready(follower).await;
        let is_healed = || store.stats(follower).repaired > 0 && store.stats(follower).damaged_files == 0;
        store.until("the files are replaced", is_healed).await;
        store.verify().await;
    }
}

/// At level 4 too, a start notices a file that lacks a byte, and one of another node whose values have the same lengths.
#[tokio::test(start_paused = true)]
async fn a_start_checks_the_files_of_level_4() {
    let disks = [SimulatedDisk::new(), SimulatedDisk::new()];
    for disk in &disks {
        let replica = start_at_level_4(disk).await;
        replica.fill(1_000).await;
        replica.host.shutdown().await.unwrap();
    }
    let [own, other] = disks.each_ref().map(read_files);
    let disk = disks[0].crash(1);
    replace_file(&disk, &own[0].0, &other[0].1).await;
    replace_file(&disk, &own[1].0, &own[1].1[..1_003]).await;
    assert_eq!(start_at_level_4(&disk).await.host.value_stats().damaged_files, 2);
}

/// Raising the level replaces all files without an id, even in an idle group.
#[tokio::test(start_paused = true)]
async fn files_get_ids_after_the_raise() {
    let disk = SimulatedDisk::new();
    let replica = start_at_level_4(&disk).await;
    let (expected, old) = (replica.fill(1_000).await, read_files(&disk));
    assert!(!old.is_empty());
    replica.host.raise_format_level(FormatLevel::FILE_IDS);
    eventually_within(TEST_TIMEOUT, "the old files are gone", async || {
        read_files(&disk).iter().all(|file| !old.contains(file)).then_some(())
    })
    .await;
    assert_eq!(replica.restart(&disk).await.contents().await, expected);
}
