//! Backups in a bucket of another store: one object for each file of a local backup.
//!
//! S3 has neither renames nor file locks. A backup exists once its manifest does, so that is written last and deleted first, and
//! lock objects mark the folders that commands use. The store must list an object as soon as it is written.

mod bucket;
mod endpoint;
mod folder;
#[cfg(test)]
pub(crate) mod memory_store;
#[cfg(test)]
mod tests;
mod transport;
mod upload;

pub(crate) use bucket::S3Bucket;
pub use endpoint::S3_VARIABLES;
pub(crate) use endpoint::S3Endpoint;
pub(crate) use folder::{S3Folder, S3FolderLock};
pub(crate) use upload::S3Upload;
