//! Every sync of a file or directory on the real disk goes through here, so that a test can count syncs, inspect the file
//! meanwhile, and inject failures.

use std::fmt;
use std::fs::File;
use std::io;
use std::path::Path;

/// See the [module](self).
pub(crate) trait FileSyncer: fmt::Debug + Send + Sync {
    /// Makes a file's bytes durable, and its length with them.
    fn sync_data(&self, file: &File, path: &Path) -> io::Result<()>;

    /// Makes a new file, or the names in a folder, durable.
    fn sync_all(&self, file: &File, path: &Path) -> io::Result<()>;
}

/// Syncs through the operating system.
#[derive(Debug)]
pub(super) struct SystemSyncer;

impl FileSyncer for SystemSyncer {
    fn sync_data(&self, file: &File, _path: &Path) -> io::Result<()> {
        file.sync_data()
    }

    fn sync_all(&self, file: &File, _path: &Path) -> io::Result<()> {
        file.sync_all()
    }
}
