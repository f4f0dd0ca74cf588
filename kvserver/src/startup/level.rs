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
use proto::FormatLevel;
use raftstore::{Disk, FatalNodeError, Host};
use std::sync::Arc;
use tokio::sync::watch;

pub(super) const IMPLIED: DurableFlag = DurableFlag { cell: "levels", word: b"implied" };

/// Where builds after the first release count a disk's starts.
const STARTS: &str = "position";

/// The level that this disk implies. Must be called before the node's host starts, which writes that cell.
///
/// # Errors
/// [`FatalNodeError::Storage`] where the disk fails or its cell is damaged.
pub(crate) async fn level_implied_by_disk(disk: &Arc<dyn Disk>) -> Result<FormatLevel, FatalNodeError> {
    if !IMPLIED.is_set_on_disk(disk).await? {
        let had_starts = run_disk_task(disk, |disk| Ok(disk.read_cell(STARTS)?.is_some())).await?;
        IMPLIED.store_flag(disk, had_starts).await?;
    }
    Ok(if IMPLIED.is_set(disk).await? { FormatLevel::SPACES } else { FormatLevel::FIRST })
}

/// Stores the cluster's level once it is known.
pub(crate) async fn persist_cluster_level(disk: Arc<dyn Disk>, found: impl Future<Output = FormatLevel>) {
    let is_there = found.await >= FormatLevel::SPACES;
    let kept = async {
        if IMPLIED.is_set(&disk).await? != is_there {
            IMPLIED.store_flag(&disk, is_there).await?;
        }
        Ok::<_, FatalNodeError>(())
    };
    if let Err(fatal) = kept.await {
        tracing::warn!(%fatal, "the disk does not store the cluster's level yet; the write is retried after the next start");
    }
}

/// Lets the host write each level's formats once no node can go back to a release that would not read them.
pub(crate) async fn pass_level_to_host(host: Arc<Host>, mut level: watch::Receiver<FormatLevel>) {
    loop {
        let reached = *level.borrow_and_update();
        host.raise_format_level(reached);
        if reached == FormatLevel::LATEST || level.changed().await.is_err() {
            return;
        }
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
        for (had_starts, level) in [(false, FormatLevel::FIRST), (true, FormatLevel::SPACES)] {
            let disk: Arc<dyn Disk> = Arc::new(SimulatedDisk::new());
            if had_starts {
                disk.write_cell(STARTS, b"1").unwrap();
            }
            assert_eq!(level_implied_by_disk(&disk).await.unwrap(), level);
            disk.write_cell(STARTS, b"2").unwrap();
            assert_eq!(level_implied_by_disk(&disk).await.unwrap(), level);
            for found in [FormatLevel::SPACES, FormatLevel::FIRST] {
                persist_cluster_level(disk.clone(), async move { found }).await;
                assert_eq!(level_implied_by_disk(&disk).await.unwrap(), found);
            }
        }
    }
}
