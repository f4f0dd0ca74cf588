//! Where an export goes. A file in the making has no name, or a temporary one beside its place where the file system wants
//! one: incomplete, it leaves nothing behind. Only a regular file is ever replaced, a device or a pipe never.

use crate::kv::Failure;
use crate::output::DataWriter;
use rustix::fs::{AtFlags, CWD, linkat};
use std::fs::{File, OpenOptions, Permissions};
use std::io::{self, BufWriter, ErrorKind, Write};
use std::os::fd::AsRawFd;
use std::os::unix::fs::{OpenOptionsExt, PermissionsExt};
use std::path::{Path, PathBuf};
use tempfile::{NamedTempFile, TempPath};

/// An export has the permissions of any file that its user makes.
const MODE: u32 = 0o666;

/// What opens a file without a name in a folder.
#[cfg(target_os = "linux")]
const UNNAMED: Option<u32> = Some(rustix::fs::OFlags::TMPFILE.bits());
#[cfg(not(target_os = "linux"))]
const UNNAMED: Option<u32> = None;

pub(super) enum Target {
    Stdout(BufWriter<DataWriter>),
    File {
        /// Where it goes once it is complete, links resolved.
        place: PathBuf,
        folder: PathBuf,
        file: BufWriter<File>,
        /// Its name until then, if it has one. Removed when dropped.
        name: Option<TempPath>,
    },
}

impl Target {
    pub(super) fn stdout() -> Self {
        Self::Stdout(BufWriter::new(DataWriter::default()))
    }

    /// A file that takes the place of `place`, or of what `place` links to.
    pub(super) fn file(place: &Path) -> Result<Self, Failure> {
        let place = resolve(place)?;
        let folder = match place.parent() {
            Some(parent) if !parent.as_os_str().is_empty() => parent.to_path_buf(),
            _ => PathBuf::from("."),
        };
        let made = match unnamed(&folder) {
            Some(file) => Ok((file, None)),
            None => named(&folder).map(|file| {
                let (file, name) = file.into_parts();
                (file, Some(name))
            }),
        };
        let (file, name) = made.map_err(|error| failed(&place, &error))?;
        Ok(Self::File { place, folder, file: BufWriter::new(file), name })
    }

    pub(super) fn write(&mut self, bytes: &[u8]) -> Result<(), Failure> {
        match self {
            Self::Stdout(stdout) => Ok(stdout.write_all(bytes)?),
            Self::File { place, file, .. } => file.write_all(bytes).map_err(|error| failed(place, &error)),
        }
    }

    /// Puts a file in its place, durably.
    pub(super) fn complete(self) -> Result<(), Failure> {
        let (place, folder, file, name) = match self {
            Self::Stdout(mut stdout) => return Ok(stdout.flush()?),
            Self::File { place, folder, file, name } => (place, folder, file, name),
        };
        let put = || -> io::Result<()> {
            let file = file.into_inner().map_err(io::IntoInnerError::into_error)?;
            file.sync_all()?;
            let name = name.map_or_else(|| give_name(&file, &folder), Ok)?;
            name.persist(&place)?;
            File::open(&folder)?.sync_all()
        };
        put().map_err(|error| failed(&place, &error))
    }
}

/// A file in `folder` that ends with this process, however that ends; nothing where the system has no such files, or no way
/// to name them later.
fn unnamed(folder: &Path) -> Option<File> {
    let flags = i32::try_from(UNNAMED?).ok()?;
    let file = OpenOptions::new().write(true).mode(MODE).custom_flags(flags).open(folder).ok()?;
    way_to(&file).exists().then_some(file)
}

/// Where the system shows a file of this process.
fn way_to(file: &File) -> PathBuf {
    format!("/proc/self/fd/{}", file.as_raw_fd()).into()
}

/// Names a file that has no name, for the moment in which it takes its place.
fn give_name(file: &File, folder: &Path) -> io::Result<TempPath> {
    let link = |path: &Path| Ok(linkat(CWD, way_to(file), CWD, path, AtFlags::SYMLINK_FOLLOW)?);
    Ok(temporary().make_in(folder, link)?.into_temp_path())
}

fn named(folder: &Path) -> io::Result<NamedTempFile> {
    temporary().permissions(Permissions::from_mode(MODE)).tempfile_in(folder)
}

fn temporary() -> tempfile::Builder<'static, 'static> {
    let mut builder = tempfile::Builder::new();
    builder.prefix(".export-").suffix(".partial");
    builder
}

/// Where the file at `place` really lies, or `place` itself where nothing is yet.
fn resolve(place: &Path) -> Result<PathBuf, Failure> {
    let refused = |what| Err(Failure::Usage(format!("expected a file, not {what}: {}", place.display())));
    match place.metadata() {
        Ok(about) if about.is_file() => place.canonicalize().map_err(|error| failed(place, &error)),
        Ok(about) if about.is_dir() => refused("a folder"),
        Ok(_) => refused("a device or a pipe (- writes to standard output)"),
        Err(error) if error.kind() != ErrorKind::NotFound => Err(failed(place, &error)),
        Err(_) if place.is_symlink() => refused("a link to nothing"),
        Err(_) if place.file_name().is_none() => refused("a folder"),
        Err(_) => Ok(place.to_path_buf()),
    }
}

fn failed(place: &Path, error: &io::Error) -> Failure {
    Failure::Failed(format!("{}: {error}", place.display()))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// An export that is given up leaves the earlier file as it was and nothing beside it.
    #[test]
    fn incomplete_exports_leave_nothing() {
        let folder = tempfile::tempdir().unwrap();
        let place = folder.path().join("words");
        std::fs::write(&place, "earlier").unwrap();
        let mut target = Target::file(&place).unwrap();
        target.write(b"new").unwrap();
        let is_seen = unnamed(folder.path()).is_none();
        assert_eq!(std::fs::read_dir(folder.path()).unwrap().count(), 1 + usize::from(is_seen));
        drop(target);
        assert_eq!(std::fs::read(&place).unwrap(), b"earlier");
        assert_eq!(std::fs::read_dir(folder.path()).unwrap().count(), 1);
        let mut target = Target::file(&place).unwrap();
        target.write(b"new").unwrap();
        target.complete().unwrap();
        assert_eq!(std::fs::read(&place).unwrap(), b"new");
        assert_eq!(std::fs::read_dir(folder.path()).unwrap().count(), 1);
    }

    /// Through a link, the file that it names is replaced, and the link stays.
    #[test]
    fn links_are_followed() {
        let (folder, elsewhere) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
        let (link, place) = (folder.path().join("link"), elsewhere.path().join("words"));
        std::fs::write(&place, "earlier").unwrap();
        std::os::unix::fs::symlink(&place, &link).unwrap();
        let mut target = Target::file(&link).unwrap();
        target.write(b"new").unwrap();
        target.complete().unwrap();
        assert!(link.is_symlink());
        assert_eq!(std::fs::read(&place).unwrap(), b"new");
    }

    /// What is there and is no regular file is refused, and stays what it is.
    #[test]
    fn only_regular_files_are_replaced() {
        let folder = tempfile::tempdir().unwrap();
        let (link, socket) = (folder.path().join("link"), folder.path().join("socket"));
        std::os::unix::fs::symlink("nothing", &link).unwrap();
        let _listener = std::os::unix::net::UnixListener::bind(&socket).unwrap();
        for place in [Path::new("/dev/null"), folder.path(), &link, &socket, Path::new("..")] {
            assert!(matches!(Target::file(place), Err(Failure::Usage(_))), "{}", place.display());
        }
        assert_eq!(std::fs::read_dir(folder.path()).unwrap().count(), 2);
    }
}
