//! The reserve on a simulated disk.

use super::*;
use crate::SimulatedDisk;

const MIB: u64 = 1 << 20;

/// A reserve for 100 MiB of data, which keeps 4 MiB free for the log.
fn start() -> (SimulatedDisk, Arc<DiskReserve>) {
    let disk = SimulatedDisk::new();
    disk.set_capacity(256 * MIB);
    let config = StorageConfig { reserve_bytes: 8 * MIB, ..StorageConfig::default() };
    let reserve = DiskReserve::new(Arc::new(disk.clone()), config, || 100 * MIB);
    reserve.measure_and_adjust();
    (disk, reserve)
}

fn space(disk: &SimulatedDisk) -> DiskSpace {
    disk.space().unwrap().unwrap()
}

/// Uses up the free space above `bytes`.
fn leave_free(disk: &SimulatedDisk, bytes: u64) {
    let left = space(disk).free.min(bytes);
    disk.fill(0);
    disk.fill(space(disk).free - left);
}

/// A refusal names the room at which it ends, which is more than that at which it began.
#[tokio::test]
async fn a_refusal_names_the_room_that_ends_it() {
    let (_disk, reserve) = start();
    let space = DiskSpace { free: 21 * MIB, total: 256 * MIB, ballast: 0 };
    let why = reserve.describe_shortage(&DiskSpaceMeasurement { space, needed: 20 * MIB, is_low: true });
    assert!(why.ends_with("and 24.0 MiB are needed to go on"), "{why}");
}

/// A ballast that is only a little above its target still makes way for a copy that the reserve has room for.
#[tokio::test]
async fn the_ballast_makes_way_for_reclamation() {
    let (disk, reserve) = start();
    leave_free(&disk, 15 * MIB / 4);
    reserve.ensure_value_space(2 * MIB).unwrap();
    assert!(reserve.ensure_value_space(4 * MIB).is_err(), "the room for the snapshot stays");
}

/// Other nodes on the disk take all that their logs do not need. The snapshot still fits, and the log keeps its part of the ballast.
#[tokio::test]
async fn peers_cannot_take_the_space_of_a_snapshot() {
    let (disk, reserve) = start();
    let loan = reserve.reserve_for_snapshot(100 * MIB).unwrap();
    for _ in 0..20 {
        leave_free(&disk, 4 * MIB);
        loan.ensure_space(5 * MIB).unwrap();
        leave_free(&disk, space(&disk).free - 5 * MIB);
        reserve.measure_and_adjust();
    }
    assert!(space(&disk).ballast >= 4 * MIB);
}

/// The snapshot of a small group frees none of the space that the largest group needs.
#[tokio::test]
async fn a_small_snapshot_keeps_the_ballast() {
    let (disk, reserve) = start();
    let before = space(&disk).ballast;
    let _loan = reserve.reserve_for_snapshot(MIB).unwrap();
    assert_eq!(space(&disk).ballast, before);
}

/// The ballast shrinks while the free space still suffices for the logs of several nodes.
#[tokio::test]
async fn the_ballast_makes_way_for_the_logs_of_peers() {
    let (disk, reserve) = start();
    leave_free(&disk, 3 * MIB);
    reserve.ensure_log_space(100);
    assert_eq!(space(&disk).free, 4 * MIB);
}
