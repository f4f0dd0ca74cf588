//! The file operations that chunk storage uses, so that a simulation can tear, lose and corrupt them.

mod local;

pub use local::LocalDisk;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use std::io;
use std::ops::Range;

/// A directory tree. Paths are relative to its root, which is the empty path. Nothing is durable until it is synced.
pub trait Disk: Send + Sync + 'static {
    /// Creates the root and these directories in it, where they are missing, and makes them durable.
    fn create_directories(&self, names: Vec<String>) -> BoxFuture<'static, io::Result<()>>;

    /// The names and sizes of a directory's entries; none if it does not exist.
    fn list(&self, directory: &str) -> BoxFuture<'static, io::Result<Vec<(String, u64)>>>;

    /// Creates an empty file.
    fn create(&self, path: &str) -> BoxFuture<'static, io::Result<Box<dyn DiskFile>>>;

    /// Reads two ranges of the same file. A range that exceeds the file is cut short.
    fn read(&self, path: &str, ranges: [Range<u64>; 2]) -> BoxFuture<'static, io::Result<[Bytes; 2]>>;

    /// Renames a file atomically; returns the size of the file that it replaced.
    fn rename(&self, from: &str, to: &str) -> BoxFuture<'static, io::Result<Option<u64>>>;

    /// Makes the entries of a directory durable.
    fn sync_directory(&self, directory: &str) -> BoxFuture<'static, io::Result<()>>;

    /// Removes a file; returns its size, or `None` if it did not exist.
    fn remove(&self, path: &str) -> BoxFuture<'static, io::Result<Option<u64>>>;

    /// The free space of the file system, in bytes.
    fn free_bytes(&self) -> BoxFuture<'static, io::Result<u64>>;
}

/// A file that is being written.
pub trait DiskFile: Send + Sync + 'static {
    /// Appends `data`.
    fn append(&self, data: Bytes) -> BoxFuture<'static, io::Result<()>>;

    /// Makes the file's content durable.
    fn sync(&self) -> BoxFuture<'static, io::Result<()>>;

    /// Reserves the space of a new file that will have exactly this size, so that later writes change less metadata.
    fn allocate(&self, _bytes: u64) -> BoxFuture<'static, io::Result<()>> {
        Box::pin(std::future::ready(Ok(())))
    }

    /// As [`append`](Self::append), but hands the data to the device now, which leaves little for the next sync.
    fn append_direct(&self, data: Bytes) -> BoxFuture<'static, io::Result<()>> {
        self.append(data)
    }
}
