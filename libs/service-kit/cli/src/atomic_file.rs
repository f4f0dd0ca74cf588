//! A file that replaces another atomically: a reader finds the whole old one or the whole new one. Until then it has no name, or
//! a temporary one if the file system needs that, so an incomplete file leaves nothing behind.

use crate::failure::Failure;
use common::path::parent_folder;
use rustix::fs::{AtFlags, CWD, linkat};
use std::fs::{self, File, OpenOptions, Permissions};
use std::io::{self, BufWriter, Error, ErrorKind, Write};
use std::os::fd::AsRawFd;
use std::os::unix::fs::{MetadataExt, OpenOptionsExt, PermissionsExt, fchown};
use std::path::{Path, PathBuf};
use tempfile::TempPath;

/// The mode of a file that only its owner reads.
pub const SECRET: u32 = 0o600;
/// The mode of a file that every user reads.
pub const OPEN: u32 = 0o644;

/// The flag that opens a file without a name in a folder.
#[cfg(target_os = "linux")]
const UNNAMED: Option<u32> = Some(rustix::fs::OFlags::TMPFILE.bits());
#[cfg(not(target_os = "linux"))]
const UNNAMED: Option<u32> = None;

const TEMPORARY_PREFIX: &str = ".partial-";

/// A file that atomically replaces its target when committed.
#[derive(Debug)]
pub struct AtomicFile {
    /// The target.
    pub place: PathBuf,
    /// The new content.
    pub file: BufWriter<File>,
    /// The temporary name, if there is one. Dropping it removes the file.
    name: Option<TempPath>,
}

impl AtomicFile {
    /// Creates or replaces the file at `path`.
    pub fn write(path: &Path, text: &str, mode: u32) -> Result<(), Failure> {
        let written = Self::create_replacement(path, mode).and_then(|file| file.append_and_commit(text));
        written.map_err(|error| Failure::on_path("write", path, error))
    }

    /// A new file for `place`, which must not be a link.
    pub fn create(place: PathBuf, mode: u32) -> io::Result<Self> {
        if let Some(file) = open_unnamed_file(parent_folder(&place), mode) {
            return Ok(Self { place, file: BufWriter::new(file), name: None });
        }
        let mut builder = tempfile::Builder::new();
        builder.prefix(TEMPORARY_PREFIX).permissions(Permissions::from_mode(mode));
        let (file, name) = builder.tempfile_in(parent_folder(&place))?.into_parts();
        Ok(Self { place, file: BufWriter::new(file), name: Some(name) })
    }

    /// A new file for `place`, or for what `place` links to, with the owner of the old one.
    pub fn create_replacement(place: &Path, mode: u32) -> io::Result<Self> {
        let place = match fs::metadata(place) {
            Ok(found) if found.is_file() => place.canonicalize()?,
            Ok(_) => return Err(Error::new(ErrorKind::InvalidInput, "it is not a file")),
            Err(error) if error.kind() == ErrorKind::NotFound => place.to_path_buf(),
            Err(error) => return Err(error),
        };
        let new = Self::create(place, mode)?;
        copy_owner_if_root(&new.place, new.file.get_ref())?;
        Ok(new)
    }

    /// Appends `text` and durably moves the file into place.
    pub fn append_and_commit(mut self, text: &str) -> io::Result<()> {
        self.file.write_all(text.as_bytes())?;
        let (file, folder) = (self.file.into_inner()?, parent_folder(&self.place));
        file.sync_all()?;
        let link = |path: &Path| Ok(linkat(CWD, descriptor_path(&file), CWD, path, AtFlags::SYMLINK_FOLLOW)?);
        let name = match self.name {
            Some(name) => name,
            None => tempfile::Builder::new().prefix(TEMPORARY_PREFIX).make_in(folder, link)?.into_temp_path(),
        };
        name.persist(&self.place)?;
        File::open(folder)?.sync_all()
    }
}

/// An `O_TMPFILE` file in `folder`; `None` if the system lacks them or cannot link them later.
pub fn open_unnamed_file(folder: &Path, mode: u32) -> Option<File> {
    let flags = i32::try_from(UNNAMED?).ok()?;
    let file = OpenOptions::new().write(true).mode(mode).custom_flags(flags).open(folder).ok()?;
    descriptor_path(&file).exists().then_some(file)
}

fn descriptor_path(file: &File) -> PathBuf {
    format!("/proc/self/fd/{}", file.as_raw_fd()).into()
}

/// Gives `file` the owner of the file at `place` if root replaces that one: a node must still be able to read a key that root
/// has renewed. Not in a directory such as /tmp, where any user may have created the old file to receive the secret.
fn copy_owner_if_root(place: &Path, file: &File) -> io::Result<()> {
    let is_shared = fs::metadata(parent_folder(place))?.mode() & 0o002 != 0;
    if is_shared || !rustix::process::geteuid().is_root() {
        return Ok(());
    }
    match fs::metadata(place) {
        Ok(old) => fchown(file, Some(old.uid()), Some(old.gid())),
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
        Err(error) => Err(error),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The old file stays until the new one, with its own mode, is complete; an uncommitted file leaves nothing.
    #[test]
    fn files_change_at_once() {
        let folder = tempfile::tempdir().expect("a folder");
        let (place, link) = (folder.path().join("token"), folder.path().join("link"));
        fs::write(&place, "old").expect("written");
        std::os::unix::fs::symlink(&place, &link).expect("linked");
        drop(AtomicFile::create_replacement(&place, SECRET).expect("a file beside it"));
        let fresh = AtomicFile::create_replacement(&link, SECRET).expect("a file beside it");
        assert_eq!(fs::read_to_string(&place).expect("read"), "old");
        fresh.append_and_commit("new").expect("put");
        assert_eq!(fs::read_to_string(&link).expect("read"), "new");
        assert_eq!(fs::metadata(&place).expect("it is there").permissions().mode() & 0o777, SECRET);
        assert_eq!(fs::read_dir(&folder).expect("listed").count(), 2);
        assert!(AtomicFile::create_replacement(folder.path(), SECRET).is_err());
    }
}
