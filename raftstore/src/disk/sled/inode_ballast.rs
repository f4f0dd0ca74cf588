//! The inode ballast: a folder of empty files, which the disk removes when it needs an inode and none is free.
//!
//! They are released only at that moment, because a program that has used up all inodes would take these too.

use super::files::{io_error_for, open_file};
use crate::disk::{DiskError, DiskInodes};
use crate::locks::lock_mutex;
use std::fs::{self, DirBuilder};
use std::io::ErrorKind;
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use std::sync::Mutex;

/// See the [module](self).
#[derive(Debug)]
pub(super) struct InodeBallast {
    root: PathBuf,
    folder: PathBuf,
    /// The numbers that name the files, ascending.
    files: Mutex<Vec<u64>>,
}

impl InodeBallast {
    /// Finds the files that an earlier process left in the data directory `root`.
    pub(super) fn load(root: &Path) -> Result<Self, DiskError> {
        let folder = root.join("ballast.inodes");
        let mut files = Vec::new();
        match fs::read_dir(&folder) {
            Err(error) if error.kind() == ErrorKind::NotFound => {}
            entries => {
                for entry in entries.map_err(io_error_for("list", &folder))? {
                    let name = entry.map_err(io_error_for("list", &folder))?.file_name();
                    files.extend(name.to_str().and_then(|name| name.parse::<u64>().ok()));
                }
            }
        }
        files.sort_unstable();
        Ok(Self { root: root.to_path_buf(), folder, files: Mutex::new(files) })
    }

    pub(super) fn path(&self) -> &Path {
        &self.folder
    }

    /// `None` on a file system that reports no total, such as btrfs.
    pub(super) fn measure(&self) -> Result<Option<DiskInodes>, DiskError> {
        self.measure_with(&lock_mutex(&self.files))
    }

    fn measure_with(&self, files: &[u64]) -> Result<Option<DiskInodes>, DiskError> {
        let device = rustix::fs::statvfs(&self.root)
            .map_err(|error| io_error_for("measure", &self.root)(error.into()))?;
        let inodes = DiskInodes { free: device.f_favail, total: device.f_files, ballast: files.len() as u64 };
        Ok((inodes.total > 0).then_some(inodes))
    }

    /// Holds `count` inodes, or as many as are free.
    pub(super) fn resize(&self, count: u64) -> Result<(), DiskError> {
        let mut files = lock_mutex(&self.files);
        self.shrink(&mut files, count)?;
        match self.grow(&mut files, count) {
            Err(error) if error.is_full() => Ok(()),
            grown => grown,
        }
    }

    /// Releases inodes until `count` are free, or none is held.
    pub(super) fn make_free(&self, count: u64) -> Result<(), DiskError> {
        let mut files = lock_mutex(&self.files);
        if files.is_empty() {
            return Ok(());
        }
        let Some(inodes) = self.measure_with(&files)? else { return Ok(()) };
        self.shrink(&mut files, inodes.room().saturating_sub(count))
    }

    fn grow(&self, files: &mut Vec<u64>, count: u64) -> Result<(), DiskError> {
        while (files.len() as u64) < count {
            if files.is_empty() {
                let created = DirBuilder::new().recursive(true).mode(0o700).create(&self.folder);
                created.map_err(io_error_for("create", &self.folder))?;
            }
            let number = files.last().map_or(0, |last| last.wrapping_add(1));
            open_file(&self.folder.join(number.to_string()))?;
            files.push(number);
        }
        Ok(())
    }

    fn shrink(&self, files: &mut Vec<u64>, count: u64) -> Result<(), DiskError> {
        while let Some(number) = files.last().filter(|_| files.len() as u64 > count) {
            let path = self.folder.join(number.to_string());
            match fs::remove_file(&path) {
                Err(error) if error.kind() != ErrorKind::NotFound => {
                    return Err(io_error_for("remove", &path)(error));
                }
                _ => files.pop(),
            };
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A file system that reports no inodes at all, as btrfs and procfs do, has no shortage of them.
    #[cfg(target_os = "linux")]
    #[test]
    fn no_total_is_no_shortage() {
        assert_eq!(InodeBallast::load(Path::new("/proc")).unwrap().measure().unwrap(), None);
    }

    /// The ballast has a file for each inode, and the next process finds them, also if a crash left gaps.
    #[test]
    fn it_grows_shrinks_and_is_found_again() {
        let root = tempfile::tempdir().unwrap();
        let ballast = InodeBallast::load(root.path()).unwrap();
        let count_files = || fs::read_dir(ballast.path()).unwrap().count() as u64;
        for count in [5, 12, 7] {
            ballast.resize(count).unwrap();
            assert_eq!(count_files(), count);
        }
        fs::remove_file(ballast.path().join("2")).unwrap();
        let ballast = InodeBallast::load(root.path()).unwrap();
        for count in [9, 0] {
            ballast.resize(count).unwrap();
            assert_eq!(count_files(), count);
        }
    }
}
