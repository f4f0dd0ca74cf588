//! The folder `values` of a data directory. It is created with its first file.

use super::data_dir;
use super::descriptor_cache::DescriptorCache;
use super::files::{LockedDataDir, io_error_for, open_file};
use super::inode_ballast::InodeBallast;
use crate::disk::{DiskError, FileRange, ValueFolder};
use crate::locks::lock_mutex;
use futures_util::future::{BoxFuture, FutureExt, lazy};
use rustix::fs::{Advice, fadvise};
use std::fs::{self, File};
use std::io::{self, ErrorKind};
use std::num::NonZeroU64;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};

/// See the [module](self).
#[derive(Debug)]
pub(crate) struct RealValueFolder {
    path: PathBuf,
    /// `None` if the folder is only read.
    owner: Option<(Arc<LockedDataDir>, Arc<InodeBallast>)>,
    open: Mutex<DescriptorCache>,
}

impl RealValueFolder {
    pub(super) fn new(root: Arc<LockedDataDir>, inode_ballast: Arc<InodeBallast>) -> Self {
        Self { owner: Some((root.clone(), inode_ballast)), ..Self::read_only(&root.path) }
    }

    /// The folder of a stopped node.
    pub(crate) fn read_only(directory: &Path) -> Self {
        Self { path: directory.join("values"), owner: None, open: Mutex::new(DescriptorCache::for_process()) }
    }

    fn owner(&self) -> Result<&(Arc<LockedDataDir>, Arc<InodeBallast>), DiskError> {
        self.owner.as_ref().ok_or(DiskError::Gone("it was opened for reading"))
    }

    fn open_for_reading(&self, name: &str) -> io::Result<Arc<File>> {
        if let Some(file) = lock_mutex(&self.open).get(name) {
            return Ok(file);
        }
        let file = Arc::new(File::open(self.path.join(name))?);
        fadvise(&*file, 0, None, Advice::Random)?;
        let closed = lock_mutex(&self.open).insert(name, file.clone());
        drop(closed);
        Ok(file)
    }

    fn write_durably(&self, name: &str, offset: u64, bytes: &[u8]) -> Result<(), DiskError> {
        let ((root, inode_ballast), path) = (self.owner()?, self.path.join(name));
        if offset == 0 {
            inode_ballast.make_free(2)?;
        }
        data_dir::create_private_dir(&*root.syncer, &self.path)?;
        let file = open_file(&path)?;
        file.write_all_at(bytes, offset).map_err(io_error_for("write", &path))?;
        root.sync_data(&file, &path)?;
        if offset == 0 { root.sync_folder(&self.path) } else { Ok(()) }
    }

    fn advise(&self, range: &FileRange<'_>) -> io::Result<()> {
        let file = self.open_for_reading(range.file)?;
        Ok(fadvise(&*file, range.offset, NonZeroU64::new(range.length as u64), Advice::WillNeed)?)
    }
}

impl ValueFolder for RealValueFolder {
    fn list(&self) -> Result<Vec<(String, u64)>, DiskError> {
        let entries = match fs::read_dir(&self.path) {
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(Vec::new()),
            entries => entries.map_err(io_error_for("list", &self.path))?,
        };
        let describe = |entry: io::Result<fs::DirEntry>| {
            let entry = entry?;
            Ok((entry.file_name().to_string_lossy().into_owned(), entry.metadata()?.len()))
        };
        entries.map(describe).collect::<io::Result<_>>().map_err(io_error_for("list", &self.path))
    }

    fn write<'a>(
        &'a self,
        file: &'a str,
        offset: u64,
        bytes: &'a [u8],
    ) -> BoxFuture<'a, Result<(), DiskError>> {
        lazy(move |_| self.write_durably(file, offset, bytes)).boxed()
    }

    fn prefetch<'a>(&'a self, ranges: &'a [FileRange<'a>]) -> BoxFuture<'a, ()> {
        // The first read follows at once.
        let advise = move |_: &mut std::task::Context<'_>| {
            if let Err(error) = ranges.iter().skip(1).try_for_each(|range| self.advise(range)) {
                tracing::debug!(%error, "values are read without prefetching");
            }
        };
        lazy(advise).boxed()
    }

    fn read(&self, file: &str, offset: u64, into: &mut [u8]) -> Result<(), DiskError> {
        let read = self.open_for_reading(file).and_then(|file| file.read_exact_at(into, offset));
        read.map_err(|error| io_error_for("read", &self.path.join(file))(error))
    }

    fn remove(&self, file: &str) -> Result<(), DiskError> {
        self.owner()?;
        let closed = lock_mutex(&self.open).remove(file);
        drop(closed);
        let path = self.path.join(file);
        match fs::remove_file(&path) {
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
            removed => removed.map_err(io_error_for("remove", &path)),
        }
    }
}
