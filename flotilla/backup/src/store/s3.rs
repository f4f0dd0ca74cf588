//! Backups in a bucket of another store: one object for each file of a local backup.
//!
//! S3 has neither renames nor file locks. A backup exists once its manifest does, so that is written last and deleted first, and
//! lock objects mark the folders that commands use. The store must list an object as soon as it is written.

#[path = "s3/bucket.rs"]
mod bucket;
#[path = "s3/endpoint.rs"]
mod endpoint;
#[path = "s3/folder.rs"]
mod folder;
#[cfg(test)]
#[path = "s3/tests.rs"]
mod tests;
#[path = "s3/transport.rs"]
mod transport;
#[path = "s3/upload.rs"]
mod upload;

pub(super) use bucket::S3Bucket;
pub(super) use endpoint::{S3Endpoint, VARIABLES};
pub(super) use folder::{S3Folder, S3FolderLock};
pub(super) use upload::S3Upload;
