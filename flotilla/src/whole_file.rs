//! A file that takes the place of another at once: who reads it meanwhile has the old one or the new one whole.

use std::fs::{self, File, Permissions};
use std::io::{self, Error, ErrorKind, Write};
use std::os::unix::fs::{MetadataExt, PermissionsExt, fchown};
use std::path::{Path, PathBuf};
use tempfile::NamedTempFile;

/// The permissions of what its owner alone may read, and of what all may.
pub(crate) const SECRET: u32 = 0o600;
pub(crate) const OPEN: u32 = 0o644;

/// See the module. Where it is not [put](Self::put) in its place, nothing is left of it.
#[derive(Debug)]
pub(crate) struct WholeFile {
    place: PathBuf,
    file: NamedTempFile,
}

impl WholeFile {
    /// A new file beside `place`, or beside what `place` links to.
    pub(crate) fn beside(place: &Path, mode: u32) -> io::Result<Self> {
        let place = match fs::metadata(place) {
            Ok(found) if found.is_file() => place.canonicalize()?,
            Ok(_) => return Err(Error::new(ErrorKind::InvalidInput, "it is no file")),
            Err(error) if error.kind() == ErrorKind::NotFound => place.to_path_buf(),
            Err(error) => return Err(error),
        };
        let mut builder = tempfile::Builder::new();
        let file =
            builder.prefix(".new-").permissions(Permissions::from_mode(mode)).tempfile_in(folder(&place))?;
        keep_owner(&place, file.as_file())?;
        Ok(Self { place, file })
    }

    /// Writes it, and puts it in its place, durably.
    pub(crate) fn put(mut self, text: &str) -> io::Result<()> {
        self.file.write_all(text.as_bytes())?;
        self.file.as_file().sync_all()?;
        self.file.persist(&self.place)?;
        File::open(folder(&self.place))?.sync_all()
    }
}

/// Gives `file` the owner of the file at `place` if root replaces that one: a node must still be able to read a key that root
/// has renewed. Not in a directory such as /tmp, where any user may have created the old file to receive the secret.
fn keep_owner(place: &Path, file: &File) -> io::Result<()> {
    let is_shared = fs::metadata(folder(place))?.mode() & 0o002 != 0;
    if is_shared || !rustix::process::geteuid().is_root() {
        return Ok(());
    }
    match fs::metadata(place) {
        Ok(old) => fchown(file, Some(old.uid()), Some(old.gid())),
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
        Err(error) => Err(error),
    }
}

fn folder(place: &Path) -> &Path {
    place.parent().filter(|folder| !folder.as_os_str().is_empty()).unwrap_or(Path::new("."))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A file is as it was until the new one is whole, which its owner alone reads, whatever the old one's permissions; one that
    /// was not put in its place leaves nothing.
    #[test]
    fn files_change_at_once() {
        let folder = tempfile::tempdir().expect("a folder");
        let (place, link) = (folder.path().join("token"), folder.path().join("link"));
        fs::write(&place, "old").expect("written");
        std::os::unix::fs::symlink(&place, &link).expect("linked");
        drop(WholeFile::beside(&place, SECRET).expect("a file beside it"));
        let fresh = WholeFile::beside(&link, SECRET).expect("a file beside it");
        assert_eq!(fs::read_to_string(&place).expect("read"), "old");
        fresh.put("new").expect("put");
        assert_eq!(fs::read_to_string(&link).expect("read"), "new");
        assert_eq!(fs::metadata(&place).expect("it is there").permissions().mode() & 0o777, SECRET);
        assert_eq!(fs::read_dir(&folder).expect("listed").count(), 2);
        assert!(WholeFile::beside(folder.path(), SECRET).is_err());
    }
}
