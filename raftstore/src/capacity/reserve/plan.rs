//! Computes from a disk's free space the ballast size and the space left for new data. Pure.
//!
//! ```text
//!  room     = free + ballast
//!  needed   = the next snapshot, or what is left to be written of those under way · the reserve
//!  spare    = room - needed: for new data, which is written twice, into the log and into the next snapshot
//!
//!  free     ≥ half of the reserve: for the log
//!  ballast  = whatever else of `needed` there is
//! ```

use crate::config::StorageConfig;
use crate::disk::DiskSpace;

/// The part of a device that the reserve takes at most, and what it takes at least on a small one: below that not even
/// the next segment of the log fits.
const RESERVE_SHARE: u64 = 16;
const RESERVE_BYTES_MIN: u64 = 8 << 20;

/// The overhead of a snapshot's tables: a fraction of their contents, plus a fixed size for a table.
const TABLE_SHARE: u64 = 32;
const TABLE_BYTES: u64 = 4 << 20;

/// The fraction of a device below which to warn, if the configured threshold is larger.
const WARNING_SHARE: u64 = 10;

/// The disk space that a snapshot of `data_bytes` takes.
pub(super) fn snapshot_disk_bytes(data_bytes: u64) -> u64 {
    with_table_overhead(data_bytes).saturating_add(TABLE_BYTES)
}

/// The disk space that `bytes` add to a snapshot.
pub(super) fn with_table_overhead(bytes: u64) -> u64 {
    bytes.saturating_add(bytes / TABLE_SHARE)
}

/// The space that snapshots need.
#[derive(Clone, Copy, Debug)]
pub(super) struct SnapshotSpaceNeeds {
    /// The data of the largest group.
    pub(super) data_bytes: u64,
    /// Bytes still to write for the snapshots in progress; `None` if there are none.
    pub(super) lent_bytes: Option<u64>,
}

/// How a disk's space is divided among reserve, ballast and new data.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct DiskSpacePlan {
    /// Space reserved to keep running, in addition to the snapshots.
    pub(super) reserve_bytes: u64,
    /// The space that new data must not use.
    pub(super) needed_bytes: u64,
    /// The space available for new data.
    pub(super) spare_bytes: u64,
    pub(super) ballast_bytes: u64,
    /// Whether to warn, and to free space before it runs out.
    pub(super) is_low: bool,
}

impl DiskSpacePlan {
    pub(super) fn new(config: &StorageConfig, space: DiskSpace, needs: SnapshotSpaceNeeds) -> Self {
        let reserve_bytes = reserve_bytes(config, space);
        let next_bytes = snapshot_disk_bytes(needs.data_bytes);
        let snapshot_bytes = match needs.lent_bytes {
            // Snapshots in progress are written first, and free space when they are done. A small one must not give away what the
            // ballast already holds for the largest group.
            Some(lent) => lent.max(next_bytes.min(space.ballast.saturating_sub(reserve_bytes / 2))),
            None => next_bytes,
        };
        let needed_bytes = reserve_bytes.saturating_add(snapshot_bytes);
        let spare_bytes = space.room().saturating_sub(needed_bytes);
        let ballast_bytes = space.room().min(needed_bytes).saturating_sub(free_bytes_min(reserve_bytes));
        let warning_bytes = config.low_room_bytes.min(space.total / WARNING_SHARE);
        Self {
            reserve_bytes,
            needed_bytes,
            spare_bytes,
            ballast_bytes,
            is_low: spare_bytes < warning_bytes.max(needed_bytes / 4),
        }
    }

    /// Whether there is too little space for new data. Resuming needs more space than rejecting, so that a nearly full disk
    /// does not flap with every write.
    pub(super) fn is_short_of_space(&self, refuses: bool) -> bool {
        self.spare_bytes < spare_bytes_min(self.reserve_bytes, refuses)
    }

    /// How much of the reserve a follower may use for its leader's entries until the next measurement: down to half of the
    /// reserve, counting each byte twice (log and next snapshot), and no more than is free for the log.
    pub(super) fn drawable_bytes(&self, space: DiskSpace) -> u64 {
        let kept_bytes = self.needed_bytes - self.reserve_bytes / 2;
        space.room().saturating_sub(kept_bytes).min(space.free) / 2
    }

    /// Whether the ballast must be resized: the log lacks space, or the size is far from its target.
    pub(super) fn needs_ballast_resize(&self, space: DiskSpace) -> bool {
        let lacks = space.free < low_watermark_bytes(self.reserve_bytes);
        let differs = space.ballast.abs_diff(self.ballast_bytes) > self.ballast_bytes / 8;
        differs || lacks && space.ballast > self.ballast_bytes
    }
}

/// The space reserved on the device in addition to the next snapshot.
pub(super) fn reserve_bytes(config: &StorageConfig, space: DiskSpace) -> u64 {
    config.reserve_bytes.min((space.total / RESERVE_SHARE).max(RESERVE_BYTES_MIN))
}

/// The spare space that new data needs, on a node that `refuses` it already or not.
pub(super) fn spare_bytes_min(reserve_bytes: u64, refuses: bool) -> u64 {
    reserve_bytes / if refuses { 2 } else { 8 }
}

/// The space kept free for the log, which may need it before the next measurement.
pub(super) fn free_bytes_min(reserve_bytes: u64) -> u64 {
    reserve_bytes / 2
}

/// The free space below which the ballast shrinks. It is close to [`free_bytes_min`], because replicas that share a disk all check
/// it and then write the same entry at once.
pub(super) fn low_watermark_bytes(reserve_bytes: u64) -> u64 {
    free_bytes_min(reserve_bytes) / 8 * 7
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: u64 = 1 << 20;

    fn plan(free: u64, ballast: u64, data: u64, lent: Option<u64>) -> DiskSpacePlan {
        let space = DiskSpace { free: free * MIB, ballast: ballast * MIB, total: 100_000 * MIB };
        let needs = SnapshotSpaceNeeds { data_bytes: data * MIB, lent_bytes: lent.map(|lent| lent * MIB) };
        DiskSpacePlan::new(&StorageConfig::default(), space, needs)
    }

    /// With room to spare the ballast holds the next snapshot and half of the reserve, and what it takes changes
    /// nothing.
    #[test]
    fn a_roomy_disk() {
        let first = plan(50_000, 0, 320, None);
        assert_eq!((first.reserve_bytes, first.needed_bytes), (64 * MIB, (64 + 334) * MIB));
        assert_eq!(first.ballast_bytes, (32 + 334) * MIB);
        assert!(!first.is_low && !first.is_short_of_space(false));
        assert_eq!(plan(50_000 - 366, 366, 320, None), first);
    }

    /// As space shrinks, the node first warns, then rejects new data, then shrinks the ballast: the log keeps its share free
    /// as long as there is any.
    #[test]
    fn a_disk_that_fills_up() {
        let low = plan(1_000, 366, 320, None);
        assert!(low.is_low && !low.is_short_of_space(false), "{low:?}");
        let short = plan(39, 366, 320, None);
        assert!(short.is_short_of_space(false) && short.ballast_bytes == 366 * MIB, "{short:?}");
        assert!(
            plan(45, 366, 320, None).is_short_of_space(true)
                && !plan(45, 366, 320, None).is_short_of_space(false)
        );
        // Another program has filled it to the last byte.
        let full = plan(0, 366, 320, None);
        assert_eq!((full.spare_bytes, full.ballast_bytes), (0, 334 * MIB));
        assert!(full.needs_ballast_resize(DiskSpace { ballast: 366 * MIB, ..DiskSpace::default() }));
        assert_eq!(plan(0, 10, 320, None).ballast_bytes, 0);
    }

    /// A follower without room for new data takes entries until half of the reserve is left beside the next snapshot.
    #[test]
    fn half_of_the_reserve_is_kept() {
        let drawn = |free: u64, ballast: u64| {
            let space = DiskSpace { free: free * MIB, ballast: ballast * MIB, total: 100_000 * MIB };
            plan(free, ballast, 320, None).drawable_bytes(space) / MIB
        };
        assert_eq!([drawn(32, 366), drawn(16, 366), drawn(8, 366)], [16, 8, 4]);
        assert_eq!([drawn(0, 366), drawn(32, 334), drawn(0, 398)], [0, 0, 0]);
    }

    /// The ballast holds what a snapshot has yet to write.
    #[test]
    fn a_snapshot_takes_the_ballasts_place() {
        let begins = plan(32, 366, 320, Some(334));
        assert_eq!((begins.ballast_bytes, begins.spare_bytes), (366 * MIB, 0));
        let half_way = plan(32, 32 + 167, 320, Some(167));
        assert_eq!((half_way.ballast_bytes, half_way.spare_bytes), ((32 + 167) * MIB, 0));
    }

    /// A small disk reserves only as much as it needs to keep running.
    #[test]
    fn a_small_disk() {
        let space = DiskSpace { free: 20 * MIB, ballast: 0, total: 24 * MIB };
        let plan = DiskSpacePlan::new(
            &StorageConfig::default(),
            space,
            SnapshotSpaceNeeds { data_bytes: 0, lent_bytes: None },
        );
        assert_eq!((plan.reserve_bytes, plan.spare_bytes), (8 * MIB, 8 * MIB));
    }
}
