//! Finds the files that a source's patterns match, and counts those that it skips.

use crate::skipped::SkipReasonCounts;
use common::glob::{self, is_absent};
use rustix::io::Errno;
use service_work_engine::AttemptError;
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use tokio::fs;

/// The maximum number of files per job; its position lists all of them.
const FILES_MAX: usize = 1_000;

/// An existing file that a pattern matches.
pub(super) struct MatchedFile {
    pub(super) path: String,
    pub(super) inode: u64,
    pub(super) bytes: u64,
}

/// An error about a file, with its name.
pub(super) fn file_error(path: impl AsRef<Path>) -> impl Fn(io::Error) -> AttemptError {
    move |error| AttemptError::Again(format!("cannot read {}: {error}", path.as_ref().display()))
}

/// The files that match the patterns, sorted by path.
pub(super) async fn list_matching_files(
    patterns: &[String],
    skipped: &mut SkipReasonCounts,
) -> Result<Vec<MatchedFile>, AttemptError> {
    let mut paths = Vec::new();
    for pattern in patterns {
        let matches = expand_glob(pattern, skipped).await?;
        if matches.is_empty() {
            skipped.add(&format!("no file matches: {pattern}"));
        }
        paths.extend(matches);
    }
    paths.sort();
    paths.dedup();
    let mut found = Vec::new();
    for path in paths {
        let mut skip = |reason: &str| skipped.add(&format!("{reason}: {}", path.display()));
        match fs::metadata(&path).await {
            Ok(about) if about.is_file() => {
                if about.len() == 0 {
                    skip("empty");
                }
                let path = path.to_string_lossy().into_owned();
                found.push(MatchedFile { path, inode: about.ino(), bytes: about.len() });
            }
            Ok(about) if about.is_dir() => skip("a folder, not a file"),
            Ok(_) => skip("not a regular file"),
            Err(error) if is_absent(&error) => skip("not found"),
            Err(error) if is_unresolvable(&error) => skip(&error.to_string()),
            Err(error) => return Err(AttemptError::Again(format!("{}: {error}", path.display()))),
        }
    }
    if found.len() > FILES_MAX {
        return Err(AttemptError::Never(format!("source has {} files, limit is {FILES_MAX}", found.len())));
    }
    Ok(found)
}

/// A path without wildcards is returned even if it does not exist.
async fn expand_glob(pattern: &str, skipped: &mut SkipReasonCounts) -> Result<Vec<PathBuf>, AttemptError> {
    // Positions name files by their paths, so `.` stays as it is written.
    let mut path = PathBuf::from(if pattern.starts_with('/') { "/" } else { "" });
    path.extend(pattern.split('/').filter(|part| !part.is_empty()));
    if !glob::has_wildcard(pattern) {
        return Ok(vec![path]);
    }
    if path.ends_with("**") {
        path.push("*");
    }
    let found = common::task::spawn_blocking(move || glob::expand(&path, b".")).await;
    let found = found.map_err(io::Error::from)?.map_err(AttemptError::Never)?;
    for path in found.hidden {
        skipped.add(&format!("the name starts with a dot: {}", path.display()));
    }
    for (folder, error) in found.unreadable {
        // Its files would count as gone, and be read from their start once the error passes.
        if error.kind() != io::ErrorKind::PermissionDenied && !is_unresolvable(&error) {
            return Err(file_error(folder)(error));
        }
        skipped.add(&format!("unreadable folder: {}: {error}", folder.display()));
    }
    Ok(found.paths)
}

/// Whether the path has a loop of links or is too long, which no retry changes.
fn is_unresolvable(error: &io::Error) -> bool {
    matches!(Errno::from_io_error(error), Some(Errno::LOOP | Errno::NAMETOOLONG))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// `**` finds files at every depth, also at the end of a pattern.
    #[tokio::test]
    async fn files_are_found_at_any_depth() {
        let root = tempfile::tempdir().unwrap();
        let path = |name: &str| format!("{}/./{name}", root.path().display());
        let files = ["1.log", "a/2.log", "a/b/3.log"].map(path);
        std::fs::create_dir_all(path("a/b")).unwrap();
        files.iter().for_each(|file| std::fs::write(file, "line\n").unwrap());
        for pattern in ["**/*.log", "**/[0-9].log", "**"] {
            let found =
                list_matching_files(&[path(pattern)], &mut SkipReasonCounts::default()).await.unwrap();
            assert_eq!(Vec::from_iter(found.into_iter().map(|file| file.path)), files, "{pattern}");
        }
    }

    /// A link to itself is reported, as a folder or as a file, and the other files are found.
    #[tokio::test]
    async fn a_looping_link_is_skipped() {
        let root = tempfile::tempdir().unwrap();
        let path = |name: &str| format!("{}/{name}", root.path().display());
        std::fs::create_dir(path("a")).unwrap();
        std::fs::write(path("a/1.log"), "line\n").unwrap();
        std::os::unix::fs::symlink("loop.log", path("loop.log")).unwrap();
        for pattern in ["*/*.log", "*/1.log", "**/*.log"] {
            let mut skipped = SkipReasonCounts::default();
            let found = list_matching_files(&[path(pattern)], &mut skipped).await.unwrap();
            assert_eq!((found.len(), skipped.total()), (1, 1), "{pattern}");
        }
    }
}
