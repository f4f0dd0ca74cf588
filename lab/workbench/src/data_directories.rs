//! The directories in which nodes keep their state across restarts. They are empty at first, and end with the run.

use crate::history::node_id;
use std::path::PathBuf;
use std::{fs, io};
use tempfile::TempDir;

/// A measurement stops after this many files and directories.
const ENTRIES_MAX: usize = 10_000;

pub(crate) struct DataDirectories(TempDir);

impl DataDirectories {
    pub fn create(nodes: usize) -> io::Result<Self> {
        let directories = Self(TempDir::with_prefix("flotilla-workbench-")?);
        (0..nodes).try_for_each(|node| fs::create_dir(directories.path(node)))?;
        Ok(directories)
    }

    pub fn path(&self, node: usize) -> PathBuf {
        self.0.path().join(node_id(node))
    }

    /// Deletes a node's files.
    pub fn clear(&self, node: usize) -> io::Result<()> {
        fs::remove_dir_all(self.path(node))?;
        fs::create_dir(self.path(node))
    }

    /// The length of a node's files. The node keeps running, so a file that vanishes meanwhile is no error.
    pub fn stored_bytes(&self, node: usize) -> u64 {
        let (mut paths, mut bytes) = (vec![self.path(node)], 0_u64);
        for _ in 0..ENTRIES_MAX {
            let Some(path) = paths.pop() else { break };
            let Ok(metadata) = path.symlink_metadata() else { continue };
            if metadata.is_dir() {
                let entries = fs::read_dir(path).into_iter().flatten().flatten();
                paths.extend(entries.take(ENTRIES_MAX - paths.len()).map(|entry| entry.path()));
            } else {
                bytes = bytes.saturating_add(metadata.len());
            }
        }
        bytes
    }
}
