//! The reserve on a simulated disk.

use super::*;
use crate::SimulatedDisk;

/// A ballast that is only a little above its target still makes way for a copy that the reserve has room for.
#[tokio::test]
async fn the_ballast_makes_way_for_reclamation() {
    const MIB: u64 = 1 << 20;
    let disk = SimulatedDisk::new();
    disk.set_capacity(256 * MIB);
    let config = StorageConfig { reserve_bytes: 8 * MIB, ..StorageConfig::default() };
    let reserve = DiskReserve::new(Arc::new(disk.clone()), config, || 100 * MIB);
    reserve.measure_and_adjust();
    disk.fill(disk.space().unwrap().unwrap().free - 5 * MIB / 2);
    reserve.ensure_value_space(MIB).unwrap();
    assert!(reserve.ensure_value_space(3 * MIB).is_err(), "the room for the snapshot stays");
}
