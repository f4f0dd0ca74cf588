//! Shell-style glob patterns: `*`, `?` and `[a-z]` within a name, `**` for folders at any depth. Names are bytes.

use crate::engine::error::Error;
use std::ffi::OsStr;
use std::fs;
use std::os::unix::ffi::OsStrExt;
use std::path::{Component, Path, PathBuf};

/// The maximum number of folders that `**` visits.
const FOLDERS_MAX: usize = 100_000;

/// The paths that match, in order. `skip` gets the hidden ones that would have matched.
pub(super) fn expand_glob(pattern: &Path, skip: &mut dyn FnMut(&Path)) -> Result<Vec<PathBuf>, Error> {
    let mut paths = vec![PathBuf::new()];
    let mut parts = pattern.components().peekable();
    while let Some(part) = parts.next() {
        let name = match part {
            Component::Normal(name) if name.as_bytes().iter().any(|byte| b"*?[".contains(byte)) => name,
            plain => {
                paths.iter_mut().for_each(|path| path.push(plain));
                paths.retain(|path| path.exists());
                continue;
            }
        };
        let mut next = Vec::new();
        for path in paths {
            if name == "**" {
                collect_folders(path, &mut next, skip)?;
                continue;
            }
            for entry in sorted_entries(&path)? {
                let own = entry.file_name().map(OsStr::as_bytes).unwrap_or_default();
                if !matches_glob(name.as_bytes(), own) {
                    continue;
                }
                // A hidden name matches only if the pattern spells out its first character.
                if name.as_bytes().first() == own.first() || !super::is_hidden(&entry) {
                    next.push(entry);
                } else if parts.peek().is_none() || entry.is_dir() {
                    skip(&entry);
                }
            }
        }
        paths = next;
    }
    Ok(paths)
}

/// A folder's sorted entries; empty if it is not a folder.
fn sorted_entries(folder: &Path) -> Result<Vec<PathBuf>, Error> {
    if !folder.is_dir() {
        return Ok(Vec::new());
    }
    let entries = fs::read_dir(folder).map_err(Error::with_path(folder))?;
    let mut entries: Vec<PathBuf> = entries.map(|entry| Ok(entry?.path())).collect::<Result<_, Error>>()?;
    entries.sort_unstable();
    Ok(entries)
}

/// Collects a folder and all its subfolders.
fn collect_folders(
    folder: PathBuf,
    found: &mut Vec<PathBuf>,
    skip: &mut dyn FnMut(&Path),
) -> Result<(), Error> {
    if found.len() >= FOLDERS_MAX {
        return Err(Error::Permanent(format!("more than {FOLDERS_MAX} folders: {}", folder.display())));
    }
    let folders = sorted_entries(&folder)?;
    found.push(folder);
    for folder in folders.into_iter().filter(|path| path.is_dir() && !path.is_symlink()) {
        if super::is_hidden(&folder) {
            skip(&folder);
        } else {
            collect_folders(folder, found, skip)?;
        }
    }
    Ok(())
}

/// Whether a name matches. On a mismatch, only the last `*` needs to backtrack.
fn matches_glob(pattern: &[u8], name: &[u8]) -> bool {
    let (mut at, mut from, mut star) = (0, 0, None);
    while from < name.len() {
        match match_character(&pattern[at..], &name[from..]) {
            _ if pattern.get(at) == Some(&b'*') => {
                star = Some((at, from));
                at += 1;
            }
            Some((taken, letters)) => (at, from) = (at + taken, from + letters),
            None => match &mut star {
                Some((place, begin)) => {
                    *begin += 1;
                    (at, from) = (*place + 1, *begin);
                }
                None => return false,
            },
        }
    }
    pattern[at..].iter().all(|byte| *byte == b'*')
}

/// Matches one character; returns the bytes consumed from the pattern and from the name.
fn match_character(pattern: &[u8], name: &[u8]) -> Option<(usize, usize)> {
    match pattern.first()? {
        // A character may have several bytes.
        b'?' => Some((1, 1 + name[1..].iter().take_while(|byte| (0x80..0xc0).contains(*byte)).count())),
        b'[' => match match_class(&pattern[1..], name[0]) {
            Some((length, is_in)) => is_in.then_some((length + 1, 1)),
            None => (name[0] == b'[').then_some((1, 1)),
        },
        byte => (*byte == name[0]).then_some((1, 1)),
    }
}

/// The length of the character class that starts `set`, and whether it contains `byte`; `None` if it is unterminated.
fn match_class(set: &[u8], byte: u8) -> Option<(usize, bool)> {
    let is_inverse = matches!(set.first(), Some(b'!' | b'^'));
    let begin = usize::from(is_inverse);
    // The first character is always a member, even `]`.
    let end = begin + 1 + set.get(begin + 1..)?.iter().position(|byte| *byte == b']')?;
    let (mut members, mut is_in) = (&set[begin..end], false);
    while let [first, rest @ ..] = members {
        members = match rest {
            [b'-', last, rest @ ..] => {
                is_in |= (*first..=*last).contains(&byte);
                rest
            }
            rest => {
                is_in |= *first == byte;
                rest
            }
        };
    }
    Some((end + 1, is_in != is_inverse))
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
        ] {
            assert_eq!(matches_glob(pattern.as_bytes(), name.as_bytes()), wanted, "{pattern} {name}");
        }
    }
}
