//! Where a fetched file goes on this machine.
//!
//! Keys come from other users. They must never lead out of the folder that this user chose, so every segment is checked, and
//! folders are opened one by one without following symbolic links. Later operations are relative to the open folder, which a
//! link that appears meanwhile cannot redirect.

use super::error::Error;
use super::partial_file::is_partial_name;
use rustix::fs::{AtFlags, FileType, Mode, OFlags, mkdirat, openat, statat};
use rustix::io::Errno;
use service_cli::arguments::parent_folder;
use std::ffi::OsString;
use std::fs::{self, File};
use std::path::{Path, PathBuf};

#[derive(Clone, Debug)]
pub(super) struct LocalTarget {
    /// Chosen by the user, so links in it are followed.
    root: PathBuf,
    /// The checked segments between `root` and `name`.
    folders: Vec<String>,
    pub name: OsString,
}

impl LocalTarget {
    /// The target that the user has named, unless `path` has no file name.
    pub(super) fn exact(path: &Path) -> Option<Self> {
        Some(Self {
            root: parent_folder(path).to_owned(),
            folders: Vec::new(),
            name: path.file_name()?.to_owned(),
        })
    }

    /// The target of the untrusted path `relative` below `root`.
    pub(super) fn below(root: &Path, relative: &str) -> Result<Self, Error> {
        if !relative.split('/').all(is_safe_segment) {
            let why = "this key is not a safe local path; fetch it alone under another name: flotilla file get KEY NAME";
            return Err(Error::File(why.to_owned()));
        }
        let mut folders: Vec<String> = relative.split('/').map(str::to_owned).collect();
        let name = folders.pop().unwrap_or_default().into();
        Ok(Self { root: root.to_owned(), folders, name })
    }

    /// The path, for messages.
    pub(super) fn path(&self) -> PathBuf {
        let mut path = self.root.clone();
        path.extend(&self.folders);
        path.join(&self.name)
    }

    /// Opens the folder that holds the target, and creates it if necessary.
    pub(super) fn open_parent(&self) -> Result<File, Error> {
        let root = fs::create_dir_all(&self.root).and_then(|()| File::open(&self.root));
        let mut folder = root.map_err(|error| Error::on_path("open the folder", &self.root, error))?;
        let mut path = self.root.clone();
        for name in &self.folders {
            path.push(name);
            folder = open_subfolder(&folder, name).map_err(|error| match error {
                Errno::LOOP | Errno::NOTDIR => {
                    Error::on_path("enter", &path, "it is a symbolic link or a file; move it away")
                }
                error => Error::on_path("create the folder", &path, error),
            })?;
        }
        Ok(folder)
    }

    /// Creates the target as a folder.
    pub(super) fn create_as_folder(mut self) -> Result<(), Error> {
        self.folders.push(self.name.to_string_lossy().into_owned());
        self.open_parent().map(drop)
    }

    /// Opens the regular file that already has the target's name in `parent`. Anything else of that name is an error.
    pub(super) fn open_existing(&self, parent: &File) -> Result<Option<File>, Error> {
        let failed = |error| Error::on_path("read", &self.path(), error);
        match statat(parent, &self.name, AtFlags::SYMLINK_NOFOLLOW) {
            Err(Errno::NOENT) => Ok(None),
            Err(error) => Err(failed(error)),
            Ok(stat) if FileType::from_raw_mode(stat.st_mode) == FileType::RegularFile => {
                let flags = OFlags::RDONLY | OFlags::NOFOLLOW | OFlags::NONBLOCK | OFlags::CLOEXEC;
                Ok(Some(openat(parent, &self.name, flags, Mode::empty()).map_err(failed)?.into()))
            }
            Ok(_) => Err(Error::on_path(
                "replace",
                &self.path(),
                "it is a folder, a symbolic link or a special file",
            )),
        }
    }
}

/// A backslash is an ordinary character here, but separates folders on a Windows share. A partial file's name could replace
/// another download after its verification.
pub(super) fn is_safe_segment(segment: &str) -> bool {
    !segment.contains('\0')
        && !is_partial_name(segment)
        && !matches!(segment.chars().next(), None | Some('\\'))
        && segment.split('\\').all(|piece| !matches!(piece, "." | ".."))
}

fn open_subfolder(parent: &File, name: &str) -> Result<File, Errno> {
    match mkdirat(parent, name, Mode::from_raw_mode(0o777)) {
        Ok(()) => rustix::fs::fsync(parent)?,
        Err(Errno::EXIST) => {}
        Err(error) => return Err(error),
    }
    let flags = OFlags::RDONLY | OFlags::DIRECTORY | OFlags::NOFOLLOW | OFlags::CLOEXEC;
    Ok(openat(parent, name, flags, Mode::empty())?.into())
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;
    use std::os::unix::fs::symlink;
    use std::path::Component;

    /// Keys that could leave the folder or pose as a partial file are refused; merely unusual ones are not.
    #[test]
    fn unsafe_keys_are_refused() {
        let is_accepted = |key| LocalTarget::below(Path::new("root"), key).is_ok();
        for key in [
            "",
            ".",
            "..",
            "../a",
            "a/../../b",
            "/etc/a",
            "a//b",
            "a/",
            r"..\a",
            r"\a",
            "a\0",
            "a/.flotilla-0.partial",
        ] {
            assert!(!is_accepted(key), "{key}");
        }
        for key in
            ["a", "a/b", "..a", "...", ".hidden", r"a\\b", r"a\", r"dev-sda\x2d1.device", "new\nline", "ü/é"]
        {
            assert!(is_accepted(key), "{key}");
        }
    }

    /// A symbolic link below the root is followed neither as a folder nor as the file.
    #[test]
    fn links_are_not_followed() {
        let (root, outside) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
        symlink(outside.path(), root.path().join("link")).unwrap();
        assert!(LocalTarget::below(root.path(), "link/a/b").unwrap().open_parent().is_err());
        let link = LocalTarget::below(root.path(), "link").unwrap();
        assert!(link.open_existing(&link.open_parent().unwrap()).is_err());
        assert_eq!(fs::read_dir(outside.path()).unwrap().count(), 0);
    }

    proptest! {
        /// Every accepted key leads strictly below the root.
        #[test]
        fn accepted_keys_stay_below_the_root(key in r"[a./\\\x00]{0,8}") {
            if let Ok(target) = LocalTarget::below(Path::new("root"), &key) {
                let path = target.path();
                prop_assert!(path.starts_with("root") && path.components().count() > 1);
                prop_assert!(path.components().all(|part| matches!(part, Component::Normal(_))));
            }
        }
    }
}
