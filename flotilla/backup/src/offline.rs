//! Opens the data directories of stopped nodes through a scratch copy, and keeps all output away from them.

use crate::error::{Error, Result};
use kvserver::offline::{StoppedCluster, ValueVerificationMode};
use proto::{GroupId, SpaceId};
use std::path::{Path, PathBuf};
use tempfile::TempDir;

/// What to read from stopped nodes.
pub struct OfflineOptions<'a> {
    /// The data directories, or copies of them.
    pub directories: &'a [PathBuf],
    /// A folder with room for a temporary copy of their tables.
    pub scratch: &'a Path,
    /// The names of spaces that no directory names.
    pub space_names: &'a [(SpaceId, String)],
    /// The only data group to read.
    pub group: Option<GroupId>,
    /// When values are verified.
    pub values: ValueVerificationMode,
}

/// Returns the scratch copy, and what the directories hold. The copy is removed on drop, and must outlive the cluster.
pub async fn open_stopped_cluster(options: OfflineOptions<'_>) -> Result<(TempDir, StoppedCluster)> {
    let OfflineOptions { directories, scratch: parent, space_names, group, values } = options;
    check_outside(parent, directories)?;
    let scratch = tempfile::Builder::new().prefix(".flotilla-scratch.").suffix(".partial").tempdir_in(parent);
    let scratch = scratch.map_err(|error| Error::on_path("make a folder in", parent, error))?;
    let cluster = StoppedCluster::open(directories, scratch.path(), space_names, group, values).await?;
    Ok((scratch, cluster))
}

/// Refuses a `folder` for output that is within one of the data `directories`.
pub(crate) fn check_outside(folder: &Path, directories: &[PathBuf]) -> Result<()> {
    let resolved = folder.canonicalize().map_err(|error| Error::on_path("write in", folder, error))?;
    match directories
        .iter()
        .find(|directory| directory.canonicalize().is_ok_and(|it| resolved.starts_with(it)))
    {
        None => Ok(()),
        Some(directory) => Err(Error::Invalid(format!(
            "this command writes nothing into a data directory: choose a place outside {}",
            directory.display()
        ))),
    }
}
