//! Keeps a scheduled backup from filling its node's disk, and from landing there because a mount is missing.
//!
//! The node's child process makes the checks of the destination, since a dead network mount can block them.

use crate::error::{Error, Result};
use crate::format::draft::PartialBackupGuard;
use crate::observer::Observer;
use crate::store::path::BackupPath;
use common::path::parent_folder;
use common::units::format_bytes;
use std::future::poll_fn;
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::pin::pin;
use std::task::Poll;
use std::time::Duration;

/// The room for clients' writes and one step of the backup: this part of the disk, up to a maximum.
const MARGIN_SHARE: u64 = 8;
const MARGIN_BYTES_MAX: u64 = 256 << 20;

/// Compaction leaves half of the room to new restore points, up to this much.
const POINT_RESERVE_BYTES_MAX: u64 = 1 << 30;

/// How often the free space is measured while the backup waits.
const MEASURE_INTERVAL: Duration = Duration::from_millis(100);

/// The disk of the node that takes a scheduled backup. The default is for any other backup.
#[derive(Clone, Debug, Default)]
pub struct NodeDisk {
    /// The node's data directory.
    pub node_data: Option<PathBuf>,
    /// The space to leave free on its disk.
    pub node_free_bytes_min: u64,
    /// Whether the cluster has written to the backup's folder before.
    pub expect_folder: bool,
}

impl NodeDisk {
    /// Checks the cluster's `folder` within the schedule's destination. A dead network mount blocks this.
    pub fn check_destination(&self, folder: &BackupPath, observer: &dyn Observer) -> Result<()> {
        let (Some(data), None) = (&self.node_data, &folder.bucket) else { return Ok(()) };
        let folder = folder.address.as_path();
        let required = if self.expect_folder { folder } else { parent_folder(parent_folder(folder)) };
        required.metadata().map_err(|error| {
            Error::Failed(format!(
                "mount the disk for backups on this node, or create {}: {error}",
                required.display()
            ))
        })?;
        let existing = folder.ancestors().find_map(|it| it.canonicalize().ok());
        let Some(existing) = existing.filter(|it| is_same_file_system(it, data)) else { return Ok(()) };
        if data.canonicalize().is_ok_and(|data| existing.starts_with(data)) {
            return Err(Error::Failed(format!(
                "backups would be lost with the data directory: schedule them to a place outside {}",
                data.display()
            )));
        }
        observer.warn(&format!(
            "{} is on the disk of the node's data, and would be lost with it",
            folder.display()
        ));
        Ok(())
    }

    /// The data directory, if `draft` or its temporary files are on the same disk.
    pub(crate) fn data_on_disk_of(&self, draft: &PartialBackupGuard) -> Option<&Path> {
        self.data_beside(&[draft.temporary_folder(), draft.folder().address.as_path()])
    }

    /// The data directory, if one of the `folders` is on the same disk.
    pub(crate) fn data_beside(&self, folders: &[&Path]) -> Option<&Path> {
        self.node_data
            .as_deref()
            .filter(|data| folders.iter().any(|folder| is_same_file_system(folder, data)))
    }

    /// Runs `work`, and drops it with its files when the disk of `data` runs short.
    pub(crate) async fn run_while_room<T>(
        &self,
        data: Option<&Path>,
        work: impl Future<Output = Result<T>>,
    ) -> Result<T> {
        run_while_ok(|| data.map_or(Ok(()), |data| self.check_room(data)), work).await
    }

    /// Runs `work`, which rewrites restore points in `folder`, and drops it while new points still have room there.
    pub(crate) async fn run_while_spare_room<T>(
        &self,
        folder: &BackupPath,
        work: impl Future<Output = Result<T>>,
    ) -> Result<T> {
        if folder.is_remote() {
            return work.await;
        }
        let path = folder.address.as_path();
        let measure = || free_and_total_bytes(path).map(|(free, _)| free).map_err(folder.cannot("measure"));
        let node_bytes = self.data_beside(&[path]).map_or(0, |_| self.node_free_bytes_min);
        let free_bytes_min =
            node_bytes + (measure()?.saturating_sub(node_bytes) / 2).min(POINT_RESERVE_BYTES_MAX);
        let check = || {
            if measure()? >= free_bytes_min {
                return Ok(());
            }
            Err(Error::Failed(format!(
                "old points stay until there is room to merge them: free some space on the disk of {}",
                folder.display()
            )))
        };
        run_while_ok(check, work).await
    }

    fn check_room(&self, data: &Path) -> Result<()> {
        let (free, _) = free_and_total_bytes(data).map_err(|error| Error::on_path("measure", data, error))?;
        if free >= self.node_free_bytes_min {
            return Ok(());
        }
        Err(Error::Failed(format!(
            "the backup was cancelled to leave the node {} on its disk: free some space, or use another disk for the \
             destination and for TMPDIR in backup.environment_file",
            format_bytes(self.node_free_bytes_min)
        )))
    }
}

/// The space that a backup must leave on the disk of `data`, where the node refuses keys below `key_reserve_bytes`, and chunks below
/// `chunk_reserve_bytes`. The ballast does not count as free, because a snapshot may take it at any time.
pub fn node_free_bytes_min(data: &Path, key_reserve_bytes: u64, chunk_reserve_bytes: u64) -> io::Result<u64> {
    let (free, total) = free_and_total_bytes(data)?;
    // A disk that takes no chunks anyway still gets its backups.
    let reserve = key_reserve_bytes.max(if free > chunk_reserve_bytes { chunk_reserve_bytes } else { 0 });
    Ok(reserve.saturating_add(MARGIN_BYTES_MAX.min(total / MARGIN_SHARE)))
}

/// Runs `check` before each step of `work`, so that no disk is fast enough to outrun it, and also while `work` waits.
async fn run_while_ok<T>(check: impl Fn() -> Result<()>, work: impl Future<Output = Result<T>>) -> Result<T> {
    let (mut work, mut ticks) = (pin!(work), tokio::time::interval(MEASURE_INTERVAL));
    poll_fn(|context| {
        while ticks.poll_tick(context).is_ready() {}
        match check() {
            Ok(()) => work.as_mut().poll(context),
            Err(failure) => Poll::Ready(Err(failure)),
        }
    })
    .await
}

fn free_and_total_bytes(path: &Path) -> io::Result<(u64, u64)> {
    let disk = rustix::fs::statvfs(path)?;
    Ok((disk.f_bavail.saturating_mul(disk.f_frsize), disk.f_blocks.saturating_mul(disk.f_frsize)))
}

fn is_same_file_system(one: &Path, other: &Path) -> bool {
    matches!((one.metadata(), other.metadata()), (Ok(one), Ok(other)) if one.dev() == other.dev())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::observer::Silent;
    use std::cell::Cell;
    use tokio::time::Instant;

    /// Only the first backup creates the destination, without its parents, and never in the data directory.
    #[test]
    fn a_missing_mount_is_not_created() {
        let root = tempfile::tempdir().unwrap();
        for folder in ["data", "unmounted", "mounted/id"] {
            std::fs::create_dir_all(root.path().join(folder)).unwrap();
        }
        std::os::unix::fs::symlink("data", root.path().join("link")).unwrap();
        for (folder, expect_folder, is_accepted) in [
            ("new/id", false, true),
            ("mounted/id", true, true),
            ("unmounted/id", true, false),
            ("missing/new/id", false, false),
            ("data/new/id", false, false),
            ("link/id", false, false),
        ] {
            let node =
                NodeDisk { node_data: Some(root.path().join("data")), node_free_bytes_min: 0, expect_folder };
            let checked = node.check_destination(&BackupPath::from(root.path()).join(folder), &Silent);
            assert_eq!(checked.is_ok(), is_accepted, "{folder}");
        }
    }

    /// A backup stops at the step that uses up its room, and also if others use it up while the backup waits.
    #[tokio::test(start_paused = true)]
    async fn a_backup_yields_its_room() {
        let require = |has_room: bool| if has_room { Ok(()) } else { Err(Error::Failed("full".into())) };
        let steps = Cell::new(0);
        let writing = async {
            for step in 1..9 {
                steps.set(step);
                tokio::task::yield_now().await;
            }
            Ok(())
        };
        run_while_ok(|| require(steps.get() < 3), writing).await.unwrap_err();
        assert_eq!(steps.get(), 3);
        let full_at = Instant::now() + Duration::from_secs(20);
        run_while_ok::<()>(|| require(Instant::now() < full_at), std::future::pending()).await.unwrap_err();
    }
}
