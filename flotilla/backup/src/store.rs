//! Where the files of a backup are: in a folder or in a bucket, encrypted or not.

pub(crate) mod address;
pub(crate) mod encryption;
pub(crate) mod path;
pub(crate) mod point_name;
pub(crate) mod s3;
pub(crate) mod stream;

/// The file whose presence makes a folder a backup.
pub(crate) const MANIFEST: &str = "manifest.json";
