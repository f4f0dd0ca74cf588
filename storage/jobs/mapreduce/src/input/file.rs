//! What planning knows about one input file.

use crate::engine::format::InputFileFormat;
use client::files::FileVersion;
use std::path::PathBuf;

/// A file of the input.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct InputFile {
    pub(crate) path: PathBuf,
    /// The version to read, if `path` names a file of the cluster.
    pub(crate) version: Option<FileVersion>,
    pub(crate) bytes: u64,
    pub(crate) format: InputFileFormat,
}
