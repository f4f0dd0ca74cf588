//! Segments: begun, emptied, removed.

use super::*;
use crate::storage::log::queue::{QueuedWrite, WriteCompletionCallback};
use crate::storage::log::record::LogWriteOperation;
use std::time::Duration;

fn config() -> StorageConfig {
    StorageConfig {
        segment_bytes: 10_000,
        slack_bytes: 30_000,
        tail_bytes_max: 5_000,
        ..StorageConfig::default()
    }
}

fn segments(disk: &SimulatedDisk) -> Vec<String> {
    disk.tables().unwrap().into_iter().filter(|name| name.starts_with("log-")).collect()
}

/// The log continues in a new segment when one is full, and reads cross the boundary.
#[test]
fn segments_follow_each_other() {
    run_on_simulated_disk(|disk| async move {
        let storage = open(&disk, config()).await.unwrap();
        let mut log = storage.group_log(G1);
        for index in 0..100 {
            append_synced(&mut log, vec![entry(1, index, 1_000)]).await;
        }
        assert_eq!(all_entries(&log).await, entries(1, 0..100, 1_000));
        storage.close().await.unwrap();
        assert_eq!(segments(&disk).len(), 10);
        let storage = open(&disk, config()).await.unwrap();
        assert_eq!(all_entries(&storage.group_log(G1)).await, entries(1, 0..100, 1_000));
    });
}

/// The next segment's table is made while the active one fills, from its half on, and is the one that is gone
/// on with: no write waits until it is made. A clean stop takes it away again.
#[test]
fn the_next_segments_table_is_made_in_advance() {
    run_on_simulated_disk(|disk| async move {
        let storage = open(&disk, config()).await.unwrap();
        let mut log = storage.group_log(G1);
        for index in 0..4 {
            append_synced(&mut log, vec![entry(1, index, 1_000)]).await;
            wait_until_durable(&storage).await;
            assert_eq!(segments(&disk), ["log-00000001"]);
        }
        append_synced(&mut log, entries(1, 4..6, 1_000)).await;
        wait_until_durable(&storage).await;
        assert_eq!(segments(&disk), ["log-00000001", "log-00000002"]);
        assert_eq!(storage.stats().segments, 1);
        while storage.stats().segments == 1 {
            let next = log.group.lock_state().view.last.unwrap().index() + 1;
            append_synced(&mut log, vec![entry(1, next, 1_000)]).await;
        }
        // Another of that name cannot be made, and one of another name was not.
        assert_eq!(segments(&disk), ["log-00000001", "log-00000002"]);
        let next = log.group.lock_state().view.last.unwrap().index() + 1;
        append_synced(&mut log, entries(1, next..next + 6, 1_000)).await;
        wait_until_durable(&storage).await;
        assert_eq!(segments(&disk), ["log-00000001", "log-00000002", "log-00000003"]);
        storage.close().await.unwrap();
        assert_eq!(segments(&disk), ["log-00000001", "log-00000002"]);
    });
}

/// A table preallocated before a power loss is an empty segment at the next start: no data is missing, the log continues
/// after it, and it is removed in its turn.
#[test]
fn a_table_made_in_advance_may_stay_empty() {
    run_on_simulated_disk(|disk| async move {
        let storage = open(&disk, config()).await.unwrap();
        append_synced(&mut storage.group_log(G1), entries(1, 0..6, 1_000)).await;
        wait_until_durable(&storage).await;
        let found = disk.duplicate();
        assert_eq!(segments(&found), ["log-00000001", "log-00000002"]);
        let storage = open(&found, config()).await.unwrap();
        let mut log = storage.group_log(G1);
        assert_eq!(all_entries(&log).await, entries(1, 0..6, 1_000));
        append_synced(&mut log, entries(1, 6..8, 1_000)).await;
        assert_eq!(segments(&found), ["log-00000001", "log-00000002", "log-00000003"]);
        log.purge(id(1, 6)).await.unwrap();
        wait_until_durable(&storage).await;
        wait_until_durable(&storage).await;
        assert_eq!(segments(&found), ["log-00000003"]);
        storage.close().await.unwrap();
        let storage = open(&found, config()).await.unwrap();
        assert_eq!(all_entries(&storage.group_log(G1)).await, entries(1, 7..8, 1_000));
    });
}

/// Purged entries give their disk space back.
#[test]
fn a_purge_gives_space_back() {
    run_on_simulated_disk(|disk| async move {
        let storage = open(&disk, config()).await.unwrap();
        let mut log = storage.group_log(G1);
        for index in 0..200 {
            append_synced(&mut log, vec![entry(1, index, 1_000)]).await;
        }
        let full = storage.handle.shared.disk.bytes().unwrap();
        assert!(full > 200_000);
        log.purge(id(1, 195)).await.unwrap();
        wait_until_durable(&storage).await;
        wait_until_durable(&storage).await;
        let purged = storage.handle.shared.disk.bytes().unwrap();
        assert!(purged < 20_000, "{purged} of {full}");
        assert_eq!(storage.stats().live_bytes, 4 * 1_021);
        assert_eq!(log.unpurged_bytes(), 4 * 1_021);
        assert_eq!(all_entries(&log).await, entries(1, 196..200, 1_000));
        storage.close().await.unwrap();
        let storage = open(&disk, config()).await.unwrap();
        assert_eq!(all_entries(&storage.group_log(G1)).await, entries(1, 196..200, 1_000));
    });
}

/// A group that hardly ever writes does not hold the segments of a busy one: its entries move on, its vote
/// stays known, and the disk stays within twice what is needed and the slack.
#[test]
fn a_quiet_group_does_not_pin_segments() {
    run_on_simulated_disk(|disk| async move {
        let storage = open(&disk, config()).await.unwrap();
        let (mut quiet, mut busy) = (storage.group_log(G1), storage.group_log(G2));
        quiet.save_vote(&Vote::new_committed(9, 3)).await.unwrap();
        append_synced(&mut quiet, entries(9, 0..3, 100)).await;
        quiet.save_committed(Some(id(9, 1))).await.unwrap();
        for index in 0..1_000 {
            append_synced(&mut busy, vec![entry(1, index, 1_000)]).await;
            if index > 5 {
                busy.purge(id(1, index - 5)).await.unwrap();
            }
            let stats = storage.stats();
            let bound = 2 * stats.live_bytes + 30_000 + 10_000 + 2_000;
            assert!(stats.segment_bytes <= bound, "{stats:?}");
        }
        let stats = storage.stats();
        assert!(stats.bytes_carried > 0 && stats.segments_removed > 80, "{stats:?}");
        assert_eq!(all_entries(&quiet).await, entries(9, 0..3, 100));
        storage.close().await.unwrap();
        let storage = open(&disk, config()).await.unwrap();
        let mut quiet = storage.group_log(G1);
        assert_eq!(all_entries(&quiet).await, entries(9, 0..3, 100));
        assert_eq!(quiet.read_vote().await.unwrap(), Some(Vote::new_committed(9, 3)));
        assert_eq!(quiet.read_committed().await.unwrap(), Some(id(9, 1)));
    });
}

/// Entries that were truncated while they were being moved do not come back.
#[test]
fn carried_entries_do_not_undo_a_truncation() {
    run_on_simulated_disk(|disk| async move {
        let storage = open(&disk, StorageConfig { slack_bytes: 0, ..config() }).await.unwrap();
        let (mut log, mut busy) = (storage.group_log(G1), storage.group_log(G2));
        append_synced(&mut log, entries(1, 0..8, 100)).await;
        disk.set_sync_delay(Duration::from_millis(1));
        for index in 0..300 {
            append_synced(&mut busy, vec![entry(1, index, 1_000)]).await;
            busy.purge(id(1, index)).await.unwrap();
            // The log of the group changes its tail all the time, while the rest of it is moved.
            log.truncate_after(Some(id(1, 3))).await.unwrap();
            drop(append(&mut log, entries(index + 2, 4..8, 100)).await);
        }
        let mut want = entries(1, 0..4, 100);
        want.extend(entries(301, 4..8, 100));
        assert!(storage.stats().bytes_carried > 0);
        assert_eq!(all_entries(&log).await, want);
        storage.close().await.unwrap();
        let storage = open(&disk, config()).await.unwrap();
        assert_eq!(all_entries(&storage.group_log(G1)).await, want);
    });
}

/// A record larger than a value is written in parts and read back whole.
#[test]
fn large_records_go_in_parts() {
    run_on_simulated_disk(|disk| async move {
        let config = StorageConfig { tail_bytes_max: 0, ..StorageConfig::default() };
        let storage = open(&disk, config.clone()).await.unwrap();
        let mut log = storage.group_log(G1);
        append_synced(&mut log, entries(1, 0..3, 1 << 20)).await;
        append_synced(&mut log, entries(1, 3..4, 100)).await;
        assert_eq!(all_entries(&log).await, [entries(1, 0..3, 1 << 20), entries(1, 3..4, 100)].concat());
        storage.close().await.unwrap();
        let storage = open(&disk, config).await.unwrap();
        assert_eq!(all_entries(&storage.group_log(G1)).await.len(), 4);
    });
}

/// Entries on their way out of an old segment, as the log stood when they were read.
fn carried(log: &GroupLog, moved: Vec<Entry>) -> QueuedWrite {
    let origin = log.group.lock_state().durable.index.first_run().copied().unwrap();
    let item =
        QueuedWrite::new(&log.group, LogWriteOperation::Carry(moved), WriteCompletionCallback::Unawaited);
    QueuedWrite { origin: Some(Box::new(origin)), ..item }
}

/// A carry describes the log before its batch, wherever it was in the queue, and omits entries that an earlier batch
/// truncated.
#[test]
fn a_carry_yields_to_a_truncation_beside_it_and_before_it() {
    for beside in [true, false] {
        run_on_simulated_disk(|disk| async move {
            let storage = open(&disk, tiny_config()).await.unwrap();
            let mut log = storage.group_log(G1);
            append_synced(&mut log, entries(1, 0..8, 10)).await;
            let carry = carried(&log, entries(1, 0..8, 10));
            disk.set_sync_delay(Duration::from_millis(1));
            // While this is being synced, the next batch gathers.
            let busy = append(&mut storage.group_log(G2), entries(1, 0..1, 10)).await;
            tokio::task::yield_now().await;
            log.truncate_after(Some(id(1, 3))).await.unwrap();
            let flushed = append(&mut log, entries(2, 4..6, 10)).await;
            if !beside {
                flushed.await.unwrap().unwrap();
            }
            assert!(storage.handle.shared.queue.push(carry).is_ok());
            storage.handle.shared.queue.wake_writer();
            busy.await.unwrap().unwrap();
            wait_until_durable(&storage).await;
            assert!(storage.stats().bytes_carried > 0);
            storage.close().await.unwrap();
            let storage = open(&disk, StorageConfig { tail_bytes_max: 0, ..tiny_config() }).await.unwrap();
            let want = [entries(1, 0..4, 10), entries(2, 4..6, 10)].concat();
            assert_eq!(all_entries(&storage.group_log(G1)).await, want);
        });
    }
}

/// One small entry of an idle group does not keep the slack filled with another group's purged entries.
#[test]
fn an_idle_group_holds_few_dead_segments() {
    run_on_simulated_disk(|disk| async move {
        let storage = open(&disk, config()).await.unwrap();
        append_synced(&mut storage.group_log(G2), vec![entry(1, 0, 10)]).await;
        // The restart leaves the entry in a short segment.
        storage.close().await.unwrap();
        let storage = open(&disk, StorageConfig { slack_bytes: 100_000, ..config() }).await.unwrap();
        let mut busy = storage.group_log(G1);
        for index in 0..75 {
            append_synced(&mut busy, vec![entry(1, index, 1_000)]).await;
        }
        busy.purge(id(1, 73)).await.unwrap();
        tokio::time::sleep(Duration::from_secs(5)).await;
        assert_eq!(storage.stats().segments, 1);
        storage.close().await.unwrap();
        let storage = open(&disk, config()).await.unwrap();
        assert_eq!(all_entries(&storage.group_log(G2)).await, entries(1, 0..1, 10));
    });
}
