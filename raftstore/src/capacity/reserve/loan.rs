//! Lends reserved space to a snapshot.
//!
//! The space stays in the ballast, which shrinks just before each write. Must never free it earlier: other nodes on the disk would
//! take it for their own ballast and for new data.

use super::plan::{snapshot_disk_bytes, with_table_overhead};
use super::{DiskReserve, DiskSpaceMeasurement, format_space_left};
use crate::disk::DiskError;
use crate::error::StorageError;
use crate::locks::lock_mutex;
use common::units::format_bytes;
use std::fmt;
use std::sync::Arc;

/// Disk space reserved for a snapshot that is being written; released on drop.
pub(crate) struct SnapshotSpaceGuard {
    reserve: Arc<DiskReserve>,
    number: u64,
}

impl DiskReserve {
    /// Reserves space for a snapshot of `data_bytes`. Blocks.
    ///
    /// # Errors
    /// [`StorageError::NoRoom`] if there is not as much.
    pub(crate) fn reserve_for_snapshot(
        self: &Arc<Self>,
        data_bytes: u64,
    ) -> Result<SnapshotSpaceGuard, StorageError> {
        self.measure_and_adjust();
        if let Some(short) = self.inodes().filter(|it| !it.fits_snapshot(&self.config, data_bytes)) {
            return Err(StorageError::NoRoom(short.describe()));
        }
        let bytes = snapshot_disk_bytes(data_bytes);
        let number = {
            let mut keeping = lock_mutex(&self.state);
            if let Some(DiskSpaceMeasurement { space, .. }) = *self.watch_headroom.borrow() {
                let taken = keeping.lent.values().sum::<u64>().saturating_add(self.log_headroom_bytes(space));
                if space.room() < bytes.saturating_add(taken) {
                    let why = format!("it takes {}, {}", format_bytes(bytes), format_space_left(space));
                    return Err(StorageError::NoRoom(why));
                }
            }
            keeping.next_loan += 1;
            let number = keeping.next_loan;
            keeping.lent.insert(number, bytes);
            number
        };
        let loan = SnapshotSpaceGuard { reserve: Arc::clone(self), number };
        self.measure_and_adjust();
        Ok(loan)
    }
}

impl SnapshotSpaceGuard {
    /// Ensures that `bytes` can be written without using the space that the log needs, and counts them against this. Blocks.
    pub(crate) fn ensure_space(&self, bytes: u64) -> Result<(), StorageError> {
        self.reserve.ensure_log_space(0);
        self.draw_from_ballast(with_table_overhead(bytes))?;
        self.reserve.ensure_free(bytes)
    }

    /// Frees up to `bytes` of the loan, even if the disk reports enough free space: a quota may not show there.
    fn draw_from_ballast(&self, bytes: u64) -> Result<(), DiskError> {
        let (disk, mut state) = (&self.reserve.disk, lock_mutex(&self.reserve.state));
        let Some(lent) = state.lent.get_mut(&self.number) else { return Ok(()) };
        let drawn = bytes.min(*lent);
        *lent -= drawn;
        let is_measured = self.reserve.watch_headroom.borrow().is_some();
        if is_measured && let Some(space) = disk.space()?.filter(|space| space.ballast > 0) {
            disk.set_ballast(space.ballast.saturating_sub(drawn))?;
        }
        Ok(())
    }
}

impl Drop for SnapshotSpaceGuard {
    fn drop(&mut self) {
        lock_mutex(&self.reserve.state).lent.remove(&self.number);
        self.reserve.due.notify_one();
    }
}

impl fmt::Debug for SnapshotSpaceGuard {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Loan").field(&self.number).finish()
    }
}
