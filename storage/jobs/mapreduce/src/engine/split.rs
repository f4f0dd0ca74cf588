//! Input splits.

use crate::json_bytes::path;
use client::files::FileVersion;
use serde::{Deserialize, Serialize};
use std::path::PathBuf;

/// The maximum number of map tasks for files, and for topics. Larger inputs get larger splits.
pub(crate) const TASKS_MAX: u64 = 4_000;

/// A split of a file: the lines that start at or after `begin` and before `end`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct InputSplit {
    #[serde(with = "path")]
    pub(crate) path: PathBuf,
    /// The version to read, if `path` names a file of the cluster.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) version: Option<FileVersion>,
    pub(crate) begin: u64,
    pub(crate) end: u64,
    /// Whether the lines were exported from a space or a topic: each starts with its key and a tab.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) is_keyed: bool,
}
