//! Expands file patterns as a shell does: `*`, `?` and `[a-z]` within a name, `**` for folders at any depth. Braces and
//! backslashes are ordinary characters, and so are the brackets of a name such as `a[1]` where that exists.

use globset::GlobBuilder;
use regex::bytes::Regex;
use std::ffi::OsStr;
use std::fs;
use std::io::{self, ErrorKind};
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};

/// The most folders that `**` visits.
const FOLDERS_MAX: usize = 100_000;

/// What a pattern matches, and what it might have. Callers must report the latter.
#[derive(Debug, Default)]
#[non_exhaustive]
pub struct GlobMatches {
    /// Sorted, each once.
    pub paths: Vec<PathBuf>,
    /// Passed over because of their first character.
    pub hidden: Vec<PathBuf>,
    /// The folders that could not be listed.
    pub unreadable: Vec<(PathBuf, io::Error)>,
}

/// Whether `pattern` can match other paths than itself.
pub fn has_wildcard(pattern: impl AsRef<OsStr>) -> bool {
    pattern.as_ref().as_bytes().iter().any(|byte| b"*?[".contains(byte))
}

/// Whether `error` says that there is nothing at a path.
pub fn is_absent(error: &io::Error) -> bool {
    matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory)
}

/// Finds the existing paths that match. A name that starts with one of `hidden_prefixes` matches only if the pattern spells that
/// character out. `**` descends into no link. Blocks.
///
/// # Errors
/// If the pattern is invalid, or `**` meets too many folders.
pub fn expand(pattern: &Path, hidden_prefixes: &[u8]) -> Result<GlobMatches, String> {
    let mut walk = GlobWalk { hidden_prefixes, found: GlobMatches::default() };
    let mut paths = vec![PathBuf::from(if pattern.has_root() { "/" } else { "" })];
    // Unlike the path's components, this keeps each `.`.
    let parts = pattern.as_os_str().as_bytes().split(|byte| *byte == b'/');
    let mut parts = parts.filter(|part| !part.is_empty()).map(OsStr::from_bytes).peekable();
    while let Some(part) = parts.next() {
        if part == "**" {
            paths = walk.with_subfolders(paths)?;
        } else if has_wildcard(part) {
            paths = walk.matching_entries(&paths, part, parts.peek().is_none())?;
        } else {
            paths.iter_mut().for_each(|path| path.push(part));
            paths.retain(|path| !fs::symlink_metadata(path).is_err_and(|error| is_absent(&error)));
        }
        paths.sort_unstable();
        paths.dedup();
    }
    Ok(GlobMatches { paths, ..walk.found })
}

struct GlobWalk<'a> {
    hidden_prefixes: &'a [u8],
    found: GlobMatches,
}

impl GlobWalk<'_> {
    fn with_subfolders(&mut self, mut pending: Vec<PathBuf>) -> Result<Vec<PathBuf>, String> {
        let mut folders = Vec::new();
        while let Some(folder) = pending.pop() {
            if folders.len() >= FOLDERS_MAX {
                return Err(format!("more than {FOLDERS_MAX} folders: {}", folder.display()));
            }
            for entry in
                self.entries(&folder).into_iter().filter(|entry| entry.is_dir() && !entry.is_symlink())
            {
                if self.is_hidden(&entry) { self.found.hidden.push(entry) } else { pending.push(entry) }
            }
            folders.push(folder);
        }
        Ok(folders)
    }

    fn matching_entries(
        &mut self,
        folders: &[PathBuf],
        part: &OsStr,
        is_last: bool,
    ) -> Result<Vec<PathBuf>, String> {
        let matcher = name_matcher(part);
        let may_be_literal = !part.as_bytes().iter().any(|byte| b"*?".contains(byte));
        let mut matches = Vec::new();
        for folder in folders {
            if may_be_literal && folder.join(part).exists() {
                matches.push(folder.join(part));
                continue;
            }
            let matcher = match &matcher {
                Ok(matcher) => matcher,
                Err(_) if may_be_literal => continue,
                Err(why) => return Err(format!("invalid file pattern {}: {why}", part.display())),
            };
            for entry in self.entries(folder) {
                let name = name_of(&entry);
                if !matcher.is_match(String::from_utf8_lossy(name).as_bytes()) {
                    continue;
                }
                if name.first() == part.as_bytes().first() || !self.is_hidden(&entry) {
                    matches.push(entry);
                } else if is_last || entry.is_dir() {
                    self.found.hidden.push(entry);
                }
            }
        }
        Ok(matches)
    }

    /// Sorted; empty if `folder` is none.
    fn entries(&mut self, folder: &Path) -> Vec<PathBuf> {
        // A relative pattern begins with the empty path.
        let listed = fs::read_dir(Path::new(".").join(folder))
            .and_then(|entries| entries.map(|entry| Ok(folder.join(entry?.file_name()))).collect());
        let mut entries = listed.unwrap_or_else(|error| {
            self.found.unreadable.extend((!is_absent(&error)).then(|| (folder.to_owned(), error)));
            Vec::new()
        });
        entries.sort_unstable();
        entries
    }

    fn is_hidden(&self, path: &Path) -> bool {
        name_of(path).first().is_some_and(|first| self.hidden_prefixes.contains(first))
    }
}

fn name_of(path: &Path) -> &[u8] {
    path.file_name().unwrap_or_default().as_bytes()
}

/// Matches names in UTF-8.
fn name_matcher(part: &OsStr) -> Result<Regex, String> {
    let escaped = part.to_string_lossy().replace('\\', r"\\").replace('{', r"\{").replace('}', r"\}");
    let glob = GlobBuilder::new(&escaped)
        .literal_separator(true)
        .backslash_escape(true)
        .allow_unclosed_class(true)
        .build();
    // globset's wildcards match bytes, but `?` stands for a character.
    let regex = glob.map_err(|error| error.kind().to_string())?.regex().replace("[^/]", "(?u:[^/])");
    Regex::new(&regex).map_err(|error| error.to_string())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Names match as in a shell.
    #[test]
    fn names_match() {
        for (pattern, name, wanted) in [
            ("*", "a", true),
            ("a*b*c", "aXbbYc", true),
            ("a*b*c", "aXbbY", false),
            ("?", "ü", true),
            ("??", "ü", false),
            ("[a-c]x", "bx", true),
            ("[!a-c]x", "bx", false),
            ("[]]", "]", true),
            ("[a-", "[a-", true),
            ("*.log", "x.log.1", false),
            ("", "", true),
            ("*a", "aaaaaaaaaaaaaaaaaaaaaaab", false),
            ("ü*", "üb\ner", true),
            ("**.log", "a.log", true),
            (r"{a,b}\*", r"{a,b}\c", true),
        ] {
            assert_eq!(
                name_matcher(pattern.as_ref()).unwrap().is_match(name.as_bytes()),
                wanted,
                "{pattern} {name}"
            );
        }
    }

    /// `**` finds each file at any depth once, despite a link that forms a loop, and hidden names are reported.
    #[test]
    fn folders_are_searched() {
        let root = tempfile::tempdir().unwrap();
        let paths = |names: &[&str]| Vec::from_iter(names.iter().map(|name| root.path().join(name)));
        for file in paths(&[
            "1.log",
            "a/2.log",
            "a/b[1]/3.log",
            "a/.4.log",
            ".git/5.log",
            "a/x.txt",
            "a/b1/6",
            "[2026-01]/7",
        ]) {
            fs::create_dir_all(file.parent().unwrap()).unwrap();
            fs::write(file, "").unwrap();
        }
        std::os::unix::fs::symlink(root.path(), root.path().join("a/loop")).unwrap();
        let find = |pattern| expand(&root.path().join(pattern), b".");
        assert_eq!(find("**/*.log").unwrap().hidden, paths(&[".git", "a/.4.log"]));
        for (pattern, wanted) in [
            ("**/**/*.log", &["1.log", "a/2.log", "a/b[1]/3.log"][..]),
            ("a/b[1]/[0-9].log", &["a/b[1]/3.log"]),
            ("a/b[1]/*", &["a/b[1]/3.log"]),
            ("[2026-01]/*", &["[2026-01]/7"]),
            ("[2026-02]/*", &[]),
            ("a/b[[]*/3.log", &["a/b[1]/3.log"]),
            ("*/.*", &["a/.4.log"]),
            ("*/x.txt", &["a/x.txt"]),
        ] {
            let found = find(pattern).unwrap();
            assert_eq!((found.paths, found.unreadable.len()), (paths(wanted), 0), "{pattern}");
        }
        assert!(find("[z-a]*").unwrap_err().starts_with("invalid file pattern [z-a]*"));
    }
}
