//! Finds the files that a source's patterns match, and counts those that it skips.

use crate::skipped::SkipReasonCounts;
use regex_lite::Regex;
use service_work::AttemptError;
use std::io::{self, ErrorKind};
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
    if paths.len() > FILES_MAX {
        return Err(AttemptError::Never(format!("source has {} files, limit is {FILES_MAX}", paths.len())));
    }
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
            Err(error) => return Err(AttemptError::Again(format!("{}: {error}", path.display()))),
        }
    }
    Ok(found)
}

fn is_absent(error: &io::Error) -> bool {
    matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory)
}

/// Expands a glob. `*` and `?` never match a slash.
async fn expand_glob(pattern: &str, skipped: &mut SkipReasonCounts) -> Result<Vec<PathBuf>, AttemptError> {
    let mut found = vec![PathBuf::from(if pattern.starts_with('/') { "/" } else { "" })];
    let mut has_wildcard = false;
    for part in pattern.split('/').filter(|part| !part.is_empty()) {
        if !part.contains(['*', '?']) {
            found.iter_mut().for_each(|path| path.push(part));
            continue;
        }
        has_wildcard = true;
        let escaped: String = part.chars().map(glob_char_to_regex).collect();
        let names = Regex::new(&format!("^{escaped}$"));
        let names = names
            .map_err(|error| AttemptError::Never(format!("invalid file pattern: {pattern}: {error}")))?;
        let mut below = Vec::new();
        for path in found {
            let mut entries = match fs::read_dir(&path).await {
                Ok(entries) => entries,
                Err(error) if is_absent(&error) => continue,
                Err(error) => {
                    skipped.add(&format!("unreadable folder: {}: {error}", path.display()));
                    continue;
                }
            };
            while let Some(entry) = entries.next_entry().await? {
                let name = entry.file_name();
                if !names.is_match(&name.to_string_lossy()) {
                    continue;
                }
                if name.as_encoded_bytes().starts_with(b".") && !part.starts_with('.') {
                    skipped.add(&format!("the name starts with a dot: {}", entry.path().display()));
                } else {
                    below.push(path.join(name));
                }
            }
        }
        found = below;
    }
    let mut matches = Vec::new();
    for path in found {
        // `*/a.log` does not require that file in every folder.
        if !has_wildcard || !fs::symlink_metadata(&path).await.is_err_and(|error| is_absent(&error)) {
            matches.push(path);
        }
    }
    Ok(matches)
}

fn glob_char_to_regex(letter: char) -> String {
    match letter {
        '*' => ".*".to_owned(),
        '?' => ".".to_owned(),
        letter if letter.is_alphanumeric() || "_-/ ".contains(letter) => letter.to_string(),
        letter => format!("\\x{{{:x}}}", u32::from(letter)),
    }
}
