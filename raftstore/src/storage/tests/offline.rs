//! What a stopped node's disk yields without a quorum.

use super::*;
use crate::consensus::commands::encode_commands;
use crate::offline::OfflineDisk;
use crate::types::SnapshotMeta;
use raftstore_machine::{ApplyContext, LoadError, Machine, MachineCopyId, SnapshotChunk};
use std::ops::Range;

/// Holds the first byte of each command, which is its entry's term.
#[derive(Default)]
struct TermList(Vec<u8>);

impl Machine for TermList {
    fn apply(&mut self, at: ApplyContext, command: &[u8]) -> Bytes {
        assert_eq!(at.index, self.0.len() as u64);
        self.0.push(command[0]);
        Bytes::new()
    }
    fn time_ms(&self) -> u64 {
        0
    }
    fn copy_bytes(&self) -> u64 {
        0
    }
    fn copy_begin(&mut self) -> MachineCopyId {
        MachineCopyId(0)
    }
    fn copy_next(&mut self, _: MachineCopyId, _: usize) -> SnapshotChunk {
        SnapshotChunk::default()
    }
    fn copy_end(&mut self, _: MachineCopyId) {}
    fn load(&mut self, piece: &[u8]) -> Result<(), LoadError> {
        self.0.extend(piece);
        Ok(())
    }
}

fn commands(term: u8, indexes: Range<u64>) -> Vec<Entry> {
    let payload = Payload::Normal(LogEntryPayload(encode_commands(0, &[&[term; 300]])));
    indexes.map(|index| Entry { log_id: id(term.into(), index), payload: payload.clone() }).collect()
}

/// The replayed state, and whether damage is reported.
async fn replay(disk: SimulatedDisk) -> Result<(Vec<u8>, bool), StorageError> {
    let (disk, mut machine) = (OfflineDisk::read(Arc::new(disk)).await?, TermList::default());
    disk.replay(G1, &mut machine, &mut |_| ()).await?;
    Ok((machine.0, !disk.damage.is_empty()))
}

/// Entries beyond the commit index are replayed, and a write that a crash has torn is no damage.
#[test]
fn the_tail_of_a_killed_node_is_replayed() {
    run_on_simulated_disk(|disk| async move {
        let storage = open(&disk, tiny_config()).await.unwrap();
        let mut log = storage.group_log(G1);
        append_synced(&mut log, commands(1, 0..2)).await;
        log.save_committed(Some(id(1, 1))).await.unwrap();
        append_synced(&mut log, commands(1, 2..4)).await;
        disk.set_sync_delay(std::time::Duration::from_secs(60));
        let _unsynced = append(&mut log, commands(1, 4..5)).await;
        tokio::time::sleep(std::time::Duration::from_secs(1)).await;
        for seed in 0..30 {
            let (terms, is_damaged) = replay(disk.duplicate().crash(seed)).await.unwrap();
            assert!(terms.len() >= 4 && !is_damaged, "seed {seed}: {terms:?}");
        }
    });
}

/// Whichever bit flips, the result is a state that the log once described, and any loss is reported. Damage that a snapshot
/// covers costs nothing.
#[test]
fn a_damaged_log_yields_an_earlier_state() {
    run_on_simulated_disk(|disk| async move {
        let storage = open(&disk, tiny_config()).await.unwrap();
        let (mut log, snapshots) = (storage.group_log(G1), storage.snapshot_store(G1));
        for index in 0..8 {
            append_synced(&mut log, commands(1, index..index + 1)).await;
        }
        log.save_committed(Some(id(1, 6))).await.unwrap();
        let mut writer = snapshots.create_writer(0).await.unwrap();
        writer.append_chunk(vec![1; 5]).await.unwrap();
        let meta = SnapshotMeta { last_log_id: Some(id(1, 4)), ..SnapshotMeta::default() };
        snapshots.make_current(&writer.finish_without_installing(meta).await.unwrap()).await.unwrap();
        log.truncate_after(Some(id(1, 6))).await.unwrap();
        for index in 7..12 {
            append_synced(&mut log, commands(2, index..index + 1)).await;
        }
        storage.close().await.unwrap();

        let (whole, mut whole_despite_damage) = ([&[1; 7][..], &[2; 5]].concat(), 0);
        for seed in 0..200 {
            let damaged = disk.duplicate();
            let (table, _) = damaged.flip_bit(seed).unwrap();
            let Ok((terms, is_damaged)) = replay(damaged).await else {
                assert!(table.starts_with("snap-"), "seed {seed}: {table}");
                continue;
            };
            assert!(terms == whole || is_damaged && whole.starts_with(&terms), "seed {seed}: {terms:?}");
            whole_despite_damage += u32::from(is_damaged && terms == whole);
        }
        assert!(whole_despite_damage > 0);
    });
}

/// A stopped disk whose log has three entries of term 1 and then `tail`, and is committed up to `committed`.
async fn stopped_with(tail: Vec<Entry>, committed: LogId) -> OfflineDisk {
    let disk = SimulatedDisk::new();
    let storage = open(&disk, tiny_config()).await.unwrap();
    let mut log = storage.group_log(G1);
    append_synced(&mut log, entries(1, 0..3, 10)).await;
    append_synced(&mut log, tail).await;
    log.save_committed(Some(committed)).await.unwrap();
    log.save_vote(&Vote::new(9, 1)).await.unwrap();
    storage.close().await.unwrap();
    OfflineDisk::read(Arc::new(disk)).await.unwrap()
}

/// A log diverges if it lacks a committed entry, whatever its term and length. An uncommitted one counts only after a rollback.
#[tokio::test(start_paused = true)]
async fn diverged_histories_are_told_from_lagging_ones() {
    let intact = stopped_with(entries(2, 3..6, 10), id(2, 4)).await;
    for (what, tail, expected) in [
        ("longer", entries(2, 3..9, 10), [false, false]),
        ("a replaced tail", [entries(2, 3..5, 10), entries(3, 5..7, 10)].concat(), [false, true]),
        ("shorter, in a higher term", entries(3, 3..4, 10), [true, true]),
        ("longer, in a higher term", entries(3, 3..9, 10), [true, true]),
        ("other writes in the same term", entries(2, 3..9, 11), [true, true]),
    ] {
        let ahead = stopped_with(tail, id(1, 2)).await;
        let found = [false, true].map(|is_rolled_back| ahead.diverges_from(&intact, G1, is_rolled_back));
        assert_eq!(found, expected, "{what}");
    }
}
