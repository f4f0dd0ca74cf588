//! Short and foreign tables at a start, and the life of a quarantine.

use super::*;
use crate::amnesia::disk_reset::reset_disk;
use crate::amnesia::replica_generation::ReplicaGenerationTable;
use crate::consensus::commands::encode_commands;
use crate::consensus::ticker::tests::StubMachine;
use crate::disk::{ExpectedSyncFrequency, InterruptedOperationOutcome, SimulatedDisk, SledDisk};
use crate::host::config::HostConfig;
use crate::offline::OfflineDisk;
use crate::storage::NodeStorage;
use crate::types::{
    CommittedLeaderId, Entry, LogEntryPayload, LogId, Payload, SnapshotMeta, TypeConfig, Vote,
};
use crate::{RaftConfig, SimulatedNetwork, StorageConfig, SystemClock, TransportConfig};
use openraft::storage::{IOFlushed, RaftLogStorage};
use openraft::type_config::TypeConfigExt;
use proto::{FormatLevel, NodeId};
use std::sync::Arc;
use std::time::Duration;

const G1: GroupId = GroupId(1);
const G2: GroupId = GroupId(2);
const SEGMENT: &str = "log-00000001";
const SNAPSHOTS: [&str; 2] = ["snap-g1-00000001-p0000", "snap-g2-00000002-p0000"];

async fn start(disk: impl Disk) -> Arc<Host> {
    let config = HostConfig {
        cluster: "test".into(),
        node: NodeId(1),
        listen: "a:1".into(),
        raft: RaftConfig::default(),
        storage: StorageConfig::default(),
        transport: TransportConfig::default(),
    };
    let network = SimulatedNetwork::new().host("a");
    Host::start_tolerating_damage(config, Arc::new(disk), network, Arc::new(SystemClock)).await.unwrap()
}

/// Stores the same two replicas on every disk, each with a snapshot and an entry after it. The last record is a vote.
async fn fill(host: &Host, state: &str) {
    let id = |index| LogId::new(CommittedLeaderId::new(1), index);
    let payload = Payload::Normal(LogEntryPayload(encode_commands(0, &[&[7; 10]])));
    for group in [G1, G2] {
        let (mut log, snapshots) = (host.storage.group_log(group), host.storage.snapshot_store(group));
        let (flushed, is_flushed) = TypeConfig::oneshot();
        let entries = [0, 1].map(|index| Entry { log_id: id(index), payload: payload.clone() });
        log.append(entries, IOFlushed::<TypeConfig>::signal(flushed)).await.unwrap();
        is_flushed.await.unwrap().unwrap();
        let mut writer = snapshots.create_writer(0).await.unwrap();
        writer.append_chunk(state).await.unwrap();
        let meta = SnapshotMeta { last_log_id: Some(id(0)), ..SnapshotMeta::default() };
        snapshots.make_current(&writer.finish_without_installing(meta).await.unwrap()).await.unwrap();
        log.save_vote(&Vote::new(1, 1)).await.unwrap();
    }
}

async fn filled_disk(level: FormatLevel) -> SimulatedDisk {
    let disk = SimulatedDisk::new();
    let host = start(disk.clone()).await;
    host.raise_format_level(level);
    fill(&host, "state").await;
    host.shutdown().await.unwrap();
    disk
}

/// A copy of `disk` whose table `name` is that of `source`, less its last `lost` values.
async fn with_table(disk: &SimulatedDisk, name: &str, source: &SimulatedDisk, lost: usize) -> SimulatedDisk {
    let (copy, values) = (disk.duplicate(), source.open(name).unwrap().scan(0, usize::MAX).unwrap());
    copy.remove(name).unwrap();
    let table = copy.create(name, ExpectedSyncFrequency::Seldom).unwrap();
    values[..values.len() - lost].iter().for_each(|(key, value)| table.put(*key, value).unwrap());
    table.sync().await.unwrap();
    copy
}

/// A snapshot or segment that is short, missing or another disk's keeps exactly its replicas closed, and no table changes.
#[tokio::test(start_paused = true)]
async fn short_and_foreign_tables_are_noticed() {
    let (own, peer) = (filled_disk(FormatLevel::FILE_IDS).await, filled_disk(FormatLevel::FILE_IDS).await);
    for (name, groups) in [(SNAPSHOTS[0], vec![G1]), (SEGMENT, vec![G1, G2])] {
        let missing = own.duplicate();
        missing.remove(name).unwrap();
        for disk in [with_table(&own, name, &own, 1).await, with_table(&own, name, &peer, 0).await, missing] {
            let (tables, host) = (disk.tables().unwrap(), start(disk.clone()).await);
            assert!(host.open_learner(G1, || StubMachine(None)).await.is_err());
            assert_eq!(Vec::from_iter(host.damaged_replicas().into_keys()), groups, "{name}");
            assert!(!host.request_replacement(G1).await, "no group has replaced it");
            host.shutdown().await.unwrap();
            assert_eq!(disk.tables().unwrap(), tables);
        }
    }
    let foreign = OfflineDisk::read(Arc::new(with_table(&own, SEGMENT, &peer, 0).await)).await.unwrap();
    assert!(foreign.replicas().next().is_none() && foreign.damage[0].contains("another disk"));
}

/// A peer's journal is noticed, although its records continue the log up to the mark.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_foreign_journal_is_noticed() {
    let folder = tempfile::tempdir().unwrap();
    let [own, peer, killed] = ["own", "peer", "killed"].map(|name| folder.path().join(name));
    let hosts = [start(SledDisk::open(&own).unwrap()).await, start(SledDisk::open(&peer).unwrap()).await];
    for host in &hosts {
        host.raise_format_level(FormatLevel::FILE_IDS);
        host.storage.group_log(G1).save_vote(&Vote::new(1, 1)).await.unwrap();
    }
    // A copy of a running node's directory is what a kill leaves.
    crate::disk::copy_to_scratch(&own, &killed).await.unwrap();
    let journal = format!("tables/{SEGMENT}/journal");
    std::fs::copy(peer.join(&journal), killed.join(&journal)).unwrap();
    let restarted = start(SledDisk::open(&killed).unwrap()).await;
    assert!(restarted.replica_damage(G1).unwrap().contains("another disk wrote it"));
    for host in hosts.into_iter().chain([restarted]) {
        host.shutdown().await.unwrap();
    }
}

/// Level 4 writes its own formats. Its log continues at level 5, and stays there after a start that has not learned the level yet.
#[tokio::test(start_paused = true)]
async fn records_name_their_owner_from_level_five_on() {
    let disk = filled_disk(FormatLevel::VALUE_FILES).await;
    for level in [FormatLevel::FILE_IDS, FormatLevel::FIRST, FormatLevel::FIRST] {
        let host = start(disk.clone()).await;
        assert_eq!(host.storage.snapshot_store(G1).current_snapshot().unwrap().manifest().id, 0);
        host.raise_format_level(level);
        host.storage.group_log(G1).save_vote(&Vote::new(1, 1)).await.unwrap();
        host.shutdown().await.unwrap();
    }
    let version = |name: &str| disk.open(name).unwrap().scan(0, 1).unwrap()[0].1[0];
    assert_eq!([SEGMENT, "log-00000002", "log-00000004"].map(version), [1, 2, 2]);
}

/// Wherever power fails while one replica leaves the quarantine, it never returns under its old id, and the other's data stays
/// readable. The old tables go with the last replica.
#[tokio::test(start_paused = true)]
async fn a_quarantine_keeps_each_replica_until_it_is_dropped() {
    let whole = filled_disk(FormatLevel::FILE_IDS).await;
    let traceless = GroupId(3);
    for at in 0.. {
        let disk = with_table(&whole, SEGMENT, &whole, 1).await;
        let host = start(disk.clone()).await;
        assert!(!host.request_replacement(traceless).await);
        disk.die_at(at, InterruptedOperationOutcome::Done);
        let is_dropped = host.quarantine_log().await.is_ok() && host.drop_group(G1).await.is_ok();
        let disk = disk.crash(at);
        drop(host.shutdown().await);

        let host = start(disk.clone()).await;
        let generation = host.generations.lock().await.generation(G1).number;
        assert!(host.replica_damage(G1).is_some() || generation == 1, "{at}");
        assert!(host.replica_damage(G2).is_some() && host.replica_damage(traceless).is_some(), "{at}");
        let offline = OfflineDisk::read(Arc::new(disk.duplicate())).await.unwrap();
        assert!(
            offline.replicas().any(|it| (it.group, it.last_index) == (G2, 1)) && !offline.damage.is_empty()
        );
        assert!(disk.open(SNAPSHOTS[1]).is_ok(), "{at}");

        host.quarantine_log().await.unwrap();
        for group in [G1, G2, traceless] {
            host.drop_group(group).await.unwrap();
        }
        assert_eq!(host.generations.lock().await.generation(G1).number, 1);
        tokio::time::sleep(Duration::from_secs(1)).await;
        host.shutdown().await.unwrap();
        assert!([SEGMENT, SNAPSHOTS[0], SNAPSHOTS[1]].iter().all(|name| disk.open(name).is_err()), "{at}");
        let host = start(disk).await;
        assert!(host.stored_groups().is_empty() && !host.is_quarantine_pending(), "{at}");
        host.shutdown().await.unwrap();
        if is_dropped {
            break;
        }
    }
}

/// Whether a release of level 4 starts on `disk`: it reads only the first version of the identity, and replays all segments.
async fn opens_in_earlier_release(disk: &SimulatedDisk) -> bool {
    let (copy, identity) = (Arc::new(disk.duplicate()), NodeIdentity::load(disk).unwrap());
    disk.read_cell("identity").unwrap().unwrap()[0] == 1
        && NodeStorage::open_storage(copy, identity, StorageConfig::default()).await.is_ok()
}

/// Wherever power fails in a rebuild, an earlier release starts only if no replica can return under its old id. It starts
/// after the rebuild, even if the log had left no trace of any replica.
#[tokio::test(start_paused = true)]
async fn a_downgrade_is_refused_until_the_rebuild_ends() {
    let whole = filled_disk(FormatLevel::VALUE_FILES).await;
    let short = with_table(&whole, SEGMENT, &whole, 1).await;
    for missing in [&[][..], &[SEGMENT], &[SEGMENT, SNAPSHOTS[0], SNAPSHOTS[1]]] {
        for at in 0.. {
            let disk = short.duplicate();
            missing.iter().for_each(|name| disk.remove(name).unwrap());
            let host = start(disk.clone()).await;
            let groups = host.stored_groups();
            disk.die_at(at, InterruptedOperationOutcome::Done);
            let mut has_ended = host.quarantine_log().await.is_ok();
            for group in &groups {
                has_ended = has_ended && host.drop_group(*group).await.is_ok();
            }
            let disk = disk.crash(at);
            drop(host.shutdown().await);

            let opens = opens_in_earlier_release(&disk).await;
            let disk: Arc<dyn Disk> = Arc::new(disk);
            let generations = ReplicaGenerationTable::load(&disk).await.unwrap();
            assert!(
                !opens || groups.iter().all(|group| generations.generation(*group).number == 1),
                "{missing:?} {at}"
            );
            if has_ended {
                assert!(opens, "{missing:?}");
                break;
            }
        }
    }
}

/// A disk that is emptied in the middle of a rebuild has no quarantine.
#[tokio::test(start_paused = true)]
async fn a_reset_ends_the_quarantine() {
    let disk = filled_disk(FormatLevel::VALUE_FILES).await;
    disk.remove(SEGMENT).unwrap();
    let host = start(disk.clone()).await;
    host.quarantine_log().await.unwrap();
    host.shutdown().await.unwrap();
    let shared: Arc<dyn Disk> = Arc::new(disk.clone());
    reset_disk(&shared).await.unwrap();
    assert!(opens_in_earlier_release(&disk).await);
}

/// A snapshot that the machine refuses is damaged, and so is a log that is ahead of its vote. A later build's snapshot is only named.
#[tokio::test(start_paused = true)]
async fn intact_checksums_hide_no_damage() {
    for (state, term, cause, is_damage) in [
        ("!nonsense", 1, "nonsense", true),
        ("state", 0, "its log is corrupt", true),
        ("?it is of version 9", 1, "version 9", false),
        ("!a key named has format version", 1, "a key named", true),
    ] {
        let host = start(SimulatedDisk::new()).await;
        fill(&host, state).await;
        host.storage.group_log(G1).save_vote(&Vote::new(term, 1)).await.unwrap();
        assert!(host.open_learner(G1, StubMachine::default).await.is_err());
        assert!(host.replica_open_error(G1).unwrap().contains(cause), "{cause}");
        assert_eq!(host.replica_damage(G1).is_some(), is_damage, "{cause}");
        host.drop_group(G1).await.unwrap();
        assert!(host.open_learner(G1, StubMachine::default).await.is_ok());
        assert_eq!(host.replica_open_error(G1), None);
        host.shutdown().await.unwrap();
    }
}

/// A snapshot's table that has lost its marker looks like a leftover, but may be the best copy.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_snapshot_without_its_marker_is_kept() {
    let folder = tempfile::tempdir().unwrap();
    let [own, copy] = ["own", "copy"].map(|name| folder.path().join(name));
    let host = start(SledDisk::open(&own).unwrap()).await;
    fill(&host, "state").await;
    host.shutdown().await.unwrap();
    crate::disk::copy_to_scratch(&own, &copy).await.unwrap();
    let table = copy.join("tables").join(SNAPSHOTS[0]);
    std::fs::remove_file(table.join("made")).unwrap();
    let host = start(SledDisk::open(&copy).unwrap()).await;
    assert!(host.open_learner(G1, StubMachine::default).await.is_err());
    assert!(host.replica_damage(G1).is_some() && table.join("db").exists());
    host.shutdown().await.unwrap();
}
