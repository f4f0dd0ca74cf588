//! Infers the cluster's level from a disk. Some builds had spaces, transactions and leases but no levels, and their clusters
//! show no other sign of that until they have a space. Their callers must keep all those features, even after every disk has
//! been replaced.
//!
//! ```text
//! flag "levels"   "implied" where such a build had the disk before the first one that keeps levels, until the node finds out at
//!                 which level the cluster is; then where that is the level of spaces
//! ```
//!
//! Relies on a cell that each of those builds wrote at startup and the first release never did. That is only a hint: one
//! node may have run such a build for a while beside nodes of the first release.

use super::disk_cell::{DurableFlag, run_disk_task};
use proto::Level;
use raftstore::{Disk, Fatal};
use std::sync::Arc;

pub(super) const IMPLIED: DurableFlag = DurableFlag { cell: "levels", word: b"implied" };

/// Where builds after the first release count a disk's starts.
const STARTS: &str = "position";

/// The level that this disk implies. Must be called before the node's host starts, which writes that cell.
///
/// # Errors
/// [`Fatal::Storage`] where the disk fails or its cell is damaged.
pub(crate) async fn implied_level(disk: &Arc<dyn Disk>) -> Result<Level, Fatal> {
    if !IMPLIED.is_stored(disk).await? {
        let had_starts = run_disk_task(disk, |disk| Ok(disk.read_cell(STARTS)?.is_some())).await?;
        IMPLIED.store_flag(disk, had_starts).await?;
    }
    Ok(if IMPLIED.is_set(disk).await? { Level::SPACES } else { Level::FIRST })
}

/// Stores the cluster's level once it is known.
pub(crate) async fn persist_level(disk: Arc<dyn Disk>, found: impl Future<Output = Level>) {
    let is_there = found.await >= Level::SPACES;
    let kept = async {
        if IMPLIED.is_set(&disk).await? != is_there {
            IMPLIED.store_flag(&disk, is_there).await?;
        }
        Ok::<_, Fatal>(())
    };
    if let Err(fatal) = kept.await {
        tracing::warn!(%fatal, "the disk does not store the cluster's level yet; the write is retried after the next start");
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use raftstore::SimulatedDisk;

    /// A disk implies the features of its earlier build without levels, whatever this build writes later, until the
    /// cluster's level is known.
    #[tokio::test]
    async fn only_earlier_starts_count() {
        for (had_starts, level) in [(false, Level::FIRST), (true, Level::SPACES)] {
            let disk: Arc<dyn Disk> = Arc::new(SimulatedDisk::new());
            if had_starts {
                disk.write_cell(STARTS, b"1").unwrap();
            }
            assert_eq!(implied_level(&disk).await.unwrap(), level);
            disk.write_cell(STARTS, b"2").unwrap();
            assert_eq!(implied_level(&disk).await.unwrap(), level);
            for found in [Level::SPACES, Level::FIRST] {
                persist_level(disk.clone(), async move { found }).await;
                assert_eq!(implied_level(&disk).await.unwrap(), found);
            }
        }
    }
}
