//! Finds the input files from the user's paths and patterns, and splits them into map tasks.

mod file;
mod sample;
mod topic;

pub(crate) use file::InputFile;
pub(crate) use sample::sample_lines;
pub(crate) use topic::{OffsetRangeSplit, split_offset_ranges};

use crate::engine::cancel::CancelToken;
use crate::engine::error::Error;
use crate::engine::format::InputFileFormat;
use crate::engine::source::InputOpener;
use crate::engine::split::{InputSplit, TASKS_MAX};
use crate::json_bytes::JsonBytes;
use crate::record::PinnedFile;
use crate::skipped::SkippedFiles;
use client::files::FileVersion;
use common::glob;
use serde::{Deserialize, Serialize};
use std::fs;
use std::io::ErrorKind;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};

/// A job skips names that start with one of these.
const HIDDEN_PREFIXES: &[u8] = b"._";

/// The most files that a job reads.
const FILES_MAX: usize = 200_000;

/// The maximum folder depth, because links may form cycles.
const DEPTH_MAX: usize = 64;

/// The approximate size limit of a task's serialised input.
const TASK_BYTES_MAX: usize = 128 << 10;

/// The input of one map task.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct MapTaskInput {
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) parts: Vec<InputSplit>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) keys: Option<KeyRangeSplit>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) records: Option<OffsetRangeSplit>,
}

/// A contiguous key range of a space.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct KeyRangeSplit {
    pub(crate) space: String,
    pub(crate) prefix: JsonBytes,
    /// The exclusive lower bound.
    pub(crate) after: Option<JsonBytes>,
    /// The inclusive upper bound; `None` if the range extends to the end of the prefix.
    pub(crate) last: Option<JsonBytes>,
}

/// The files of the input, and those that were skipped.
#[derive(Debug, Default)]
pub(crate) struct DiscoveredInputFiles {
    pub(crate) files: Vec<InputFile>,
    pub(crate) skipped: SkippedFiles,
}

impl DiscoveredInputFiles {
    fn skip_hidden(&mut self, path: &Path) {
        // Every job's output has this marker.
        if !path.ends_with("_SUCCESS") {
            self.skipped.add(path, "the name starts with . or _");
        }
    }

    /// Adds a file of the cluster that was listed at submission.
    pub(crate) fn add_pinned(&mut self, opener: &InputOpener, file: &PinnedFile) -> Result<(), Error> {
        let path = PathBuf::from(file.version.url());
        if file.is_hidden {
            self.skip_hidden(&path);
            return Ok(());
        }
        self.add_file(opener, &path, Some(&file.version), file.version.size)
    }

    fn add_file(
        &mut self,
        opener: &InputOpener,
        path: &Path,
        version: Option<&FileVersion>,
        bytes: u64,
    ) -> Result<(), Error> {
        if self.files.len() >= FILES_MAX {
            return Err(Error::Permanent(format!("more than {FILES_MAX} files")));
        }
        // A reducer that got no key leaves an empty file.
        if bytes == 0 && !path.file_name().is_some_and(|name| name.as_bytes().starts_with(b"part-")) {
            self.skipped.add(path, "empty");
        }
        let format = InputFileFormat::detect(opener, path, version)?;
        self.files.push(InputFile { path: path.to_owned(), version: version.cloned(), bytes, format });
        Ok(())
    }
}

/// Adds the files that `wanted` names: a file, a folder with its contents, or a pattern for either. Names that start with a
/// dot or an underscore are skipped unless given explicitly.
pub(crate) fn find_input_files(
    wanted: &Path,
    stop: &CancelToken,
    found: &mut DiscoveredInputFiles,
) -> Result<(), Error> {
    let before = found.files.len();
    if wanted.exists() {
        return add_path(wanted, DEPTH_MAX, stop, found);
    }
    let matches = glob::expand(&PathBuf::from_iter(wanted), HIDDEN_PREFIXES).map_err(Error::Permanent)?;
    if let Some((folder, error)) = matches.unreadable.into_iter().next() {
        return Err(Error::with_path(&folder)(error));
    }
    matches.hidden.iter().for_each(|hidden| found.skip_hidden(hidden));
    for path in matches.paths {
        add_entry(&path, DEPTH_MAX, stop, found)?;
    }
    if found.files.len() == before {
        return Err(Error::Permanent(format!(
            "no such file, and no match for the pattern: {}",
            wanted.display()
        )));
    }
    Ok(())
}

fn add_path(
    path: &Path,
    depth: usize,
    stop: &CancelToken,
    found: &mut DiscoveredInputFiles,
) -> Result<(), Error> {
    let about = fs::metadata(path).map_err(Error::with_path(path))?;
    if about.is_dir() {
        stop.check_cancelled()?;
        if depth == 0 {
            return Err(Error::Permanent(format!(
                "folders are too deep, or a symbolic link forms a loop: {}",
                path.display()
            )));
        }
        let names = fs::read_dir(path).map_err(Error::with_path(path))?;
        let mut names: Vec<PathBuf> = names.map(|entry| Ok(entry?.path())).collect::<Result<_, Error>>()?;
        names.sort_unstable();
        for path in names {
            if is_hidden(&path) {
                found.skip_hidden(&path);
            } else {
                add_entry(&path, depth - 1, stop, found)?;
            }
        }
        return Ok(());
    }
    if !about.is_file() {
        return Err(Error::Permanent(format!("not a regular file: {}", path.display())));
    }
    found.add_file(&InputOpener::default(), path, None, about.len())
}

/// Adds what a folder contains or a pattern matches. Broken links, sockets and the like are skipped there.
fn add_entry(
    path: &Path,
    depth: usize,
    stop: &CancelToken,
    found: &mut DiscoveredInputFiles,
) -> Result<(), Error> {
    match fs::metadata(path) {
        Err(error) if error.kind() == ErrorKind::NotFound => found.skipped.add(path, "broken link"),
        Ok(about) if !about.is_dir() && !about.is_file() => found.skipped.add(path, "not a regular file"),
        _ => return add_path(path, depth, stop, found),
    }
    Ok(())
}

fn is_hidden(path: &Path) -> bool {
    path.file_name()
        .is_some_and(|name| name.as_bytes().first().is_some_and(|first| HIDDEN_PREFIXES.contains(first)))
}

/// Groups the files into map tasks of about `split_bytes` each.
pub(crate) fn split_files(files: &[InputFile], split_bytes: u64) -> Vec<MapTaskInput> {
    let total: u64 = files.iter().map(|file| file.bytes).sum();
    let split_bytes = split_bytes.max(total / TASKS_MAX);
    let mut splits = Vec::new();
    let (mut task, mut bytes, mut written) = (MapTaskInput::default(), 0, 0);
    for file in files.iter().filter(|file| file.bytes > 0) {
        let count = if file.format.is_splittable() { file.bytes.div_ceil(split_bytes) } else { 1 };
        let at = |part: u64| (u128::from(file.bytes) * u128::from(part) / u128::from(count)) as u64;
        for part in 0..count {
            let part = InputSplit {
                path: file.path.clone(),
                version: file.version.clone(),
                begin: at(part),
                end: at(part + 1),
                is_keyed: false,
            };
            let length = part.end - part.begin;
            if !task.parts.is_empty() && (bytes + length > split_bytes || written > TASK_BYTES_MAX) {
                splits.push(std::mem::take(&mut task));
                (bytes, written) = (0, 0);
            }
            bytes += length;
            // A path that is not UTF-8 is serialised as numbers.
            written += 4 * part.path.as_os_str().len() + if part.version.is_some() { 150 } else { 50 };
            task.parts.push(part);
        }
    }
    if !task.parts.is_empty() {
        splits.push(task);
    }
    splits
}

#[cfg(test)]
mod tests {
    use super::*;

    fn input_file(name: &str, bytes: u64, is_gzip: bool) -> InputFile {
        InputFile {
            path: name.into(),
            version: None,
            bytes,
            format: InputFileFormat { is_gzip, ..InputFileFormat::default() },
        }
    }

    /// Large files span many tasks, small ones share a task, and compressed ones stay whole.
    #[test]
    fn files_are_split() {
        let files = [
            input_file("a", 10, false),
            input_file("b", 250, false),
            input_file("c", 5, false),
            input_file("d", 500, true),
        ];
        let shown = |split: &MapTaskInput| {
            let part = |part: &InputSplit| format!("{}{}-{}", part.path.display(), part.begin, part.end);
            split.parts.iter().map(part).collect::<Vec<_>>().join(" ")
        };
        let splits: Vec<String> = split_files(&files, 100).iter().map(shown).collect();
        assert_eq!(splits, ["a0-10 b0-83", "b83-166", "b166-250 c0-5", "d0-500"]);
        assert!(split_files(&[input_file("a", 0, false)], 100).is_empty());
        assert!(split_files(&[input_file("a", u64::MAX / 2, false)], 1).len() <= TASKS_MAX as usize + 1);
    }

    /// Folders are scanned in order, and marker files next to a program's output are not input.
    #[test]
    fn folders_are_looked_through() {
        let folder = tempfile::tempdir().unwrap();
        for name in ["b.log", "a/2.log", "a/1.log", "a/_SUCCESS", ".hidden", "a/.x/y"] {
            let path = folder.path().join(name);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, name).unwrap();
        }
        let names = |wanted: &str| {
            let mut found = DiscoveredInputFiles::default();
            find_input_files(&folder.path().join(wanted), &CancelToken::default(), &mut found)?;
            let name =
                |found: InputFile| found.path.strip_prefix(folder.path()).unwrap().display().to_string();
            Ok::<Vec<String>, Error>(found.files.into_iter().map(name).collect())
        };
        assert_eq!(names("").unwrap(), ["a/1.log", "a/2.log", "b.log"]);
        assert_eq!(names("a/_SUCCESS").unwrap(), ["a/_SUCCESS"]);
        assert_eq!(names("*/[!2]*.log").unwrap(), ["a/1.log"]);
        assert_eq!(names("*").unwrap(), ["a/1.log", "a/2.log", "b.log"]);
        assert!(matches!(names("c*"), Err(Error::Permanent(why)) if why.ends_with("c*")));
    }

    /// Each file that a folder or a pattern skips is counted with its reason; what a job leaves in its output is not.
    #[test]
    fn skipped_files_are_reported() {
        let folder = tempfile::tempdir().unwrap();
        for (name, text) in [("a", "x"), ("_b", "x"), ("c", ""), ("_SUCCESS", ""), ("part-00000", "")] {
            fs::write(folder.path().join(name), text).unwrap();
        }
        std::os::unix::fs::symlink("gone", folder.path().join("d")).unwrap();
        for wanted in ["", "*"] {
            let mut found = DiscoveredInputFiles::default();
            find_input_files(&folder.path().join(wanted), &CancelToken::default(), &mut found).unwrap();
            let report = found.skipped.describe(&Default::default()).join("\n");
            let expected = "skipped 1 file: broken link: /d\nskipped 1 file: empty: /c\n\
                skipped 1 file: the name starts with . or _: /_b";
            assert_eq!(report.replace(folder.path().to_str().unwrap(), ""), expected);
        }
    }
}
