//! Finds the local files that `put` and `send` store, and reports everything that they leave out.

use super::error::Error;
use super::local_target::is_safe_segment;
use super::partial_file::is_partial_name;
use super::remote_path::RemotePath;
use super::report::Report;
use service_cli::Failure;
use service_cli::escape::escape_line;
use std::collections::HashSet;
use std::fs;
use std::io;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};

const NOT_UTF8: &str = "the name is not UTF-8, so it cannot be a key; rename it, or store an archive";
const NOT_FETCHABLE: &str = "`get` and `receive` would refuse this name; rename it, or store an archive";

/// A local file and where it goes.
pub(super) struct SourceFile {
    pub local: PathBuf,
    pub remote: RemotePath,
    pub size: u64,
}

/// Lists the files in `arguments`. One argument gets the name `destination`, unless that can only be a folder. Otherwise each
/// goes below `destination` under its own name.
pub(super) fn find_sources(
    arguments: &[PathBuf],
    destination: &RemotePath,
    report: &Report,
) -> Result<Vec<SourceFile>, Failure> {
    let (mut files, mut taken) = (Vec::new(), HashSet::new());
    for local in arguments {
        if local.as_os_str() == "-" {
            return Err(Failure::Usage(
                "standard input needs a name: flotilla file put - BUCKET/KEY".to_owned(),
            ));
        }
        // Unlike links inside folders, a link that the user names is followed.
        let metadata = fs::metadata(local).map_err(|error| Failure::on_path("read", local, error))?;
        let keeps_name = arguments.len() > 1 || destination.is_folder();
        // `.` and `..` have no name, and stand for their contents as they do for cp.
        let remote = match local.file_name().filter(|_| keeps_name) {
            None => destination.clone(),
            Some(name) if name.to_str().is_some_and(|name| !is_safe_segment(name)) => {
                return Err(Failure::on_path("store", local, NOT_FETCHABLE));
            }
            Some(name) => {
                destination.join(name.to_str().ok_or_else(|| Failure::on_path("store", local, NOT_UTF8))?)
            }
        };
        if metadata.is_dir() {
            walk(local, remote, &mut files, report)?;
        } else if metadata.is_file() {
            files.push(SourceFile { local: local.clone(), remote, size: metadata.len() });
        } else {
            let why =
                "it is not a regular file or folder; `flotilla file put - BUCKET/KEY` reads standard input";
            return Err(Failure::on_path("store", local, why));
        }
    }
    if let Some(twice) = files.iter().find(|file| !taken.insert(&file.remote.key)) {
        let message = format!("two files would get the same name; store them separately: {}", twice.remote);
        return Err(Failure::Usage(escape_line(message)));
    }
    Ok(files)
}

fn walk(
    root: &Path,
    remote: RemotePath,
    files: &mut Vec<SourceFile>,
    report: &Report,
) -> Result<(), Failure> {
    let shown = |path: &Path| escape_line(path.as_os_str().as_bytes());
    let skip = |path: &Path, what: &str| report.note(&format!("skipped {}: {what}", shown(path)));
    let mut folders = vec![(root.to_owned(), remote)];
    while let Some((folder, remote)) = folders.pop() {
        let mut entries = match fs::read_dir(&folder).and_then(Iterator::collect::<io::Result<Vec<_>>>) {
            Ok(entries) => entries,
            Err(error) => {
                report.failed(&shown(&folder), Error::File(format!("cannot list the folder: {error}")))?;
                continue;
            }
        };
        if entries.is_empty() {
            skip(&folder, "an empty folder");
        }
        entries.sort_by_cached_key(fs::DirEntry::file_name);
        for entry in entries {
            let local = entry.path();
            match (entry.file_name().to_str(), entry.metadata()) {
                (_, Err(error)) => report.failed(&shown(&local), Error::File(error.to_string()))?,
                (_, Ok(metadata)) if metadata.is_symlink() => skip(&local, "a symbolic link"),
                (_, Ok(metadata)) if !metadata.is_dir() && !metadata.is_file() => {
                    skip(&local, "a special file")
                }
                (None, _) => report.failed(&shown(&local), Error::File(NOT_UTF8.to_owned()))?,
                (Some(name), _) if is_partial_name(name) => skip(&local, "an unfinished download"),
                (Some(name), _) if !is_safe_segment(name) => {
                    report.failed(&shown(&local), Error::File(NOT_FETCHABLE.to_owned()))?
                }
                (Some(name), Ok(metadata)) if metadata.is_dir() => folders.push((local, remote.join(name))),
                (Some(name), Ok(metadata)) => {
                    files.push(SourceFile { local, remote: remote.join(name), size: metadata.len() })
                }
            }
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use service_cli::output::OutputFormat;

    /// A source takes the destination's name only if it is alone and the destination has no trailing slash. Two files never
    /// share a key.
    #[test]
    fn destinations_depend_only_on_the_arguments() {
        let root = tempfile::tempdir().unwrap();
        fs::create_dir_all(root.path().join("d/e")).unwrap();
        for file in ["f", "d/f"] {
            fs::write(root.path().join(file), "x").unwrap();
        }
        let keys = |arguments: &[&str], destination: &str| {
            let arguments = Vec::from_iter(arguments.iter().map(|name| root.path().join(name)));
            let files =
                find_sources(&arguments, &destination.parse().unwrap(), &Report::new(OutputFormat::Text));
            files.ok().map(|files| Vec::from_iter(files.into_iter().map(|file| file.remote.key)).join(" "))
        };
        assert_eq!(keys(&["f"], "docs").unwrap(), "f");
        assert_eq!(keys(&["f"], "docs/x").unwrap(), "x");
        assert_eq!(keys(&["d"], "docs/x").unwrap(), "x/f");
        assert_eq!(keys(&["d"], "docs/x/").unwrap(), "x/d/f");
        assert_eq!(keys(&["f", "d"], "docs/x").unwrap(), "x/f x/d/f");
        assert_eq!(keys(&["d/e/.."], "docs").unwrap(), "f");
        assert_eq!(keys(&["f", "d/f"], "docs"), None);
        assert_eq!(keys(&["missing"], "docs"), None);
    }
}
