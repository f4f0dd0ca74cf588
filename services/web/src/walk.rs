//! Which files of a folder belong to its site.

use crate::rule_file::is_rule_file;
use crate::warnings::BoundedWarnings;
use service_host::Failure;
use std::collections::BTreeMap;
use std::fs::{self, DirEntry};
use std::path::{Path, PathBuf};

/// The most files, and the most folders, of a site.
pub(crate) const FILES_MAX: usize = 100_000;

/// The suffixes of the backup, swap and recovery files of editors and merge tools.
const BACKUP_ENDINGS: [&str; 10] =
    ["~", ".bak", ".kate-swp", ".orig", ".rej", ".save", ".swo", ".swp", "___jb_old___", "___jb_tmp___"];

/// Whether a file or folder is part of a site. Hidden ones are not, except `.well-known`.
fn is_publishable(name: &str) -> bool {
    !name.starts_with('.') || name == ".well-known"
}

/// Whether a file is one that an editor left beside the file it worked on.
fn is_backup(name: &str) -> bool {
    let name = name.to_ascii_lowercase();
    let is_autosave = name.len() > 1 && name.starts_with('#') && name.ends_with('#');
    is_autosave || name.starts_with("~$") || BACKUP_ENDINGS.iter().any(|ending| name.ends_with(ending))
}

/// Whether a site that is served straight from a folder may show the file at `path`, which starts with a slash.
pub(crate) fn is_servable_path(path: &str) -> bool {
    let name = path.rsplit('/').next().unwrap_or_default();
    !name.is_empty() && !is_backup(name) && !is_rule_file(&path[1..]) && path.split('/').all(is_publishable)
}

/// The files of a site, by their paths there.
///
/// # Errors
/// If the folder cannot be read, is too large, or has a link that leads out of it.
pub(crate) fn list_site_files(
    root: &Path,
    warnings: &mut BoundedWarnings,
) -> Result<BTreeMap<String, PathBuf>, Failure> {
    let root = root.canonicalize().map_err(|error| format!("cannot open {}: {error}", root.display()))?;
    // Each folder carries its ancestors, itself last, because links can form cycles.
    let (mut found, mut folders) = (BTreeMap::new(), vec![(String::new(), vec![root.clone()])]);
    let mut folder_count = 0;
    while let Some((path, ancestors)) = folders.pop() {
        let folder = ancestors.last().expect("the list ends with the folder itself");
        for entry in sorted_entries(folder)? {
            let name = entry.file_name().into_string();
            let name =
                name.map_err(|name| format!("a name is not UTF-8: {}", folder.join(name).display()))?;
            if !is_publishable(&name) || (path.is_empty() && is_rule_file(&name)) {
                continue;
            }
            let (path, place) = (format!("{path}/{name}"), entry.path());
            if let Some(cause) = skip_reason(&name, &place) {
                warnings.add(format!("{path}: skipped: {cause}"));
                continue;
            }
            let place =
                place.canonicalize().map_err(|error| format!("cannot open {}: {error}", place.display()))?;
            if !place.starts_with(&root) {
                return Err(format!("{path} is a link that leads out of the folder").into());
            }
            if !place.is_dir() {
                found.insert(path, place);
            } else if !ancestors.contains(&place) {
                folder_count += 1;
                folders.push((path, [ancestors.as_slice(), &[place]].concat()));
            }
            if found.len().max(folder_count) > FILES_MAX {
                return Err(format!("a site has at most {FILES_MAX} files, and as many folders").into());
            }
        }
    }
    Ok(found)
}

fn sorted_entries(folder: &Path) -> Result<Vec<DirEntry>, Failure> {
    let entries = fs::read_dir(folder).and_then(Iterator::collect::<Result<Vec<_>, _>>);
    let mut entries = entries.map_err(|error| format!("cannot read {}: {error}", folder.display()))?;
    entries.sort_by_cached_key(DirEntry::file_name);
    Ok(entries)
}

fn skip_reason(name: &str, place: &Path) -> Option<&'static str> {
    if place.is_dir() {
        None
    } else if is_backup(name) {
        Some("it is an editor's backup")
    } else {
        // Reading one of these may never end.
        (place.exists() && !place.is_file()).then_some("it is a named pipe, a socket or a device")
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::os::unix::fs::symlink;
    use std::os::unix::net::UnixListener;
    use std::process::Command;

    /// Hidden files, backups and special files are skipped, a linked folder is published under both names, and a link that
    /// leads outside is rejected by name.
    #[test]
    fn a_folder_is_walked() {
        let folder = tempfile::tempdir().unwrap();
        let root = folder.path();
        for folder in ["a/b", ".git", ".well-known"] {
            fs::create_dir_all(root.join(folder)).unwrap();
        }
        let backups = ["x.html~", "x.html.swp", "#x.html#", "x.BAK", "_headers~"];
        let others = ["a/b/c~d.js", ".git/x", ".well-known/y", "_Headers", "a/_headers"];
        for name in backups.iter().chain(&others) {
            fs::write(root.join(name), "x").unwrap();
        }
        symlink(root, root.join("a/round")).unwrap();
        symlink(root.join("a/b"), root.join("latest")).unwrap();
        assert!(Command::new("mkfifo").arg(root.join("pipe")).status().unwrap().success());
        let _socket = UnixListener::bind(root.join("socket")).unwrap();
        let mut warnings = BoundedWarnings::default();
        let found: Vec<String> = list_site_files(root, &mut warnings).unwrap().into_keys().collect();
        assert_eq!(found, ["/.well-known/y", "/a/_headers", "/a/b/c~d.js", "/latest/c~d.js"]);
        for name in backups.iter().chain(&["pipe", "socket"]) {
            assert!(warnings.to_string().contains(&format!("/{name}: skipped")), "{name}: {warnings}");
        }
        symlink("/", root.join("out")).unwrap();
        assert!(list_site_files(root, &mut warnings).unwrap_err().to_string().contains("/out"));
    }
}
