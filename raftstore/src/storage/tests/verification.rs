//! Verification of a running storage's files, on the real disk.

use super::*;
use std::fs;
use std::time::Duration;

async fn verify_log(log: &GroupLog) -> Option<String> {
    for segment in log.segments_to_verify() {
        log.verify_segment(segment).await.unwrap();
    }
    log.damage().map(|damage| damage.to_string())
}

/// Damage to the open segment is found although memory has every record, and is reported until the segment is gone.
#[test]
fn the_open_segment_is_read_from_its_files() {
    // A journal that is cut short, one that has lost its frames, and sled's own file.
    for (name, count, kept_bytes, is_cut) in
        [("journal", 1, 100, true), ("journal", 1, 4, false), ("db", 20, 100, true)]
    {
        run_on_real_disk(|folder| async move {
            let storage = open_real(&folder, StorageConfig::default()).await.unwrap();
            let mut log = storage.group_log(G1);
            append_synced(&mut log, entries(1, 0..count, 50_000)).await;
            assert_eq!(verify_log(&log).await, None);
            let path = folder.path().join("tables/log-00000001").join(name);
            let file = fs::OpenOptions::new().write(true).open(&path).unwrap();
            let length = file.metadata().unwrap().len();
            file.set_len(kept_bytes).unwrap();
            if !is_cut {
                file.set_len(length).unwrap();
            }
            let damage = verify_log(&log).await.unwrap();
            assert!(damage.contains("log-00000001") && !damage.contains("copy"), "{damage}");
            assert_eq!(storage.unrepaired_damage().len(), 1);
            log.purge(id(1, count - 1)).await.unwrap();
            while !storage.unrepaired_damage().is_empty() {
                wait_until_durable(&storage).await;
                tokio::time::sleep(Duration::from_millis(5)).await;
            }
            assert!(!path.exists());
            assert_eq!(verify_log(&log).await, None);
            storage.close().await.unwrap();
        });
    }
}

/// Writes through and past the journals, new segments and the removal of old ones raise no alarm.
#[test]
fn a_busy_log_is_intact() {
    run_on_real_disk(|folder| async move {
        let config = StorageConfig { segment_bytes: 1 << 20, ..StorageConfig::default() };
        let storage = open_real(&folder, config).await.unwrap();
        let (mut log, other) = (storage.group_log(G1), storage.group_log(G2));
        for round in 0..5 {
            let writing = async {
                for index in round * 20..(round + 1) * 20 {
                    let bytes = if index % 20 == 7 { 600_000 } else { 20_000 };
                    append_synced(&mut log, vec![entry(1, index, bytes)]).await;
                }
                log.purge(id(1, round * 20)).await.unwrap();
            };
            let ((), damage, repaired) =
                tokio::join!(writing, verify_log(&other), other.repair_cells_and_mark());
            assert_eq!((damage, repaired.unwrap()), (None, 0));
        }
        storage.close().await.unwrap();
    });
}

/// A cell and the mark are written again, and one that cannot be is reported until it is.
#[test]
fn cells_and_the_mark_are_repaired() {
    run_on_real_disk(|folder| async move {
        let storage = open_real(&folder, StorageConfig::default()).await.unwrap();
        let (log, cell) = (storage.group_log(G1), folder.path().join("cells/identity"));
        wait_until_durable(&storage).await;
        let intact = fs::read(&cell).unwrap();
        fs::write(&cell, "other").unwrap();
        fs::remove_file(folder.path().join("mark")).unwrap();
        assert_eq!(log.repair_cells_and_mark().await.unwrap(), 2);
        assert_eq!(fs::read(&cell).unwrap(), intact);
        wait_until_durable(&storage).await;
        assert_eq!(log.repair_cells_and_mark().await.unwrap(), 0);
        fs::remove_file(&cell).unwrap();
        fs::create_dir(&cell).unwrap();
        log.repair_cells_and_mark().await.unwrap_err();
        assert_eq!(storage.unrepaired_damage().len(), 1);
        fs::remove_dir(&cell).unwrap();
        assert_eq!(log.repair_cells_and_mark().await.unwrap(), 1);
        assert!(storage.unrepaired_damage().is_empty());
        storage.close().await.unwrap();
    });
}

/// A table without journals is read from its files too. The error has none of sled's words, and no copy is left.
#[test]
fn corruption_is_described_plainly() {
    let folder = TempDir::new().unwrap();
    let disk = SledDisk::open(folder.path()).unwrap();
    let _open = disk.create("t", crate::disk::ExpectedSyncFrequency::Seldom).unwrap();
    fs::write(folder.path().join("tables/t/snap.0000000000000060"), "short").unwrap();
    let error = disk.open_uncached("t").unwrap_err();
    assert_eq!(error.to_string(), "table t is damaged: its files are corrupt or cut short");
    assert_eq!(fs::read_dir(folder.path().join("tables")).unwrap().count(), 1);
}
