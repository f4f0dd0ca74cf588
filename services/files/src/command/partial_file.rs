//! An unfinished download, in a hidden file beside its target.
//!
//! ```text
//! | the file's bytes, with holes | 32 bytes for each range: zero, or its receipt |
//! ```
//!
//! A receipt is the SHA-256 of the remote file's version, the range's offset and the range's bytes. It matches only if the
//! bytes are intact and belong to the version that is being fetched. So nothing needs to be synced until the end: after a crash,
//! damage or a change of this layout, the ranges concerned are fetched again.

use super::digest::{Verifier, read_in_pieces};
use crate::wire::{FileInfo, Sha256Digest};
use common::hex;
use rustix::fs::{
    AtFlags, Mode, OFlags, RenameFlags, fstat, openat, renameat, renameat_with, statat, unlinkat,
};
use rustix::io::Errno;
use sha2::{Digest, Sha256};
use std::ffi::{OsStr, OsString};
use std::fs::{File, TryLockError};
use std::io;
use std::ops::Range;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::FileExt;

/// The size of the ranges that are fetched, and held in memory, at once.
pub(super) const RANGE_BYTES: u64 = 8 << 20;

const RECEIPT_BYTES: u64 = size_of::<Sha256Digest>() as u64;
const NAME_PREFIX: &str = ".flotilla-";
const NAME_SUFFIX: &str = ".partial";

pub(super) fn is_partial_name(name: &str) -> bool {
    // Some file systems ignore case.
    let name = name.to_ascii_lowercase();
    name.starts_with(NAME_PREFIX) && name.ends_with(NAME_SUFFIX)
}

/// Holds an exclusive lock on the file.
pub(super) struct PartialFile {
    file: File,
    folder: File,
    name: String,
    final_name: OsString,
    remote: FileInfo,
}

impl PartialFile {
    /// Opens or creates the partial file for `final_name` in `folder`.
    pub(super) fn open(folder: File, final_name: &OsStr, remote: FileInfo) -> io::Result<Self> {
        // A digest, because the final name may already be as long as a name can be.
        let name =
            format!("{NAME_PREFIX}{}{NAME_SUFFIX}", hex::encode(&Sha256::digest(final_name.as_bytes())[..8]));
        let flags = OFlags::RDWR | OFlags::CREATE | OFlags::NOFOLLOW | OFlags::CLOEXEC;
        let file = File::from(openat(&folder, &name, flags, Mode::from_raw_mode(0o666))?);
        let busy = || io::Error::other("another command is fetching the same file");
        file.try_lock().map_err(|error| match error {
            TryLockError::WouldBlock => busy(),
            TryLockError::Error(error) => error,
        })?;
        // The previous holder of the lock may have given the file its final name since we opened it.
        let opened = fstat(&file)?;
        if !statat(&folder, &name, AtFlags::SYMLINK_NOFOLLOW).is_ok_and(|named| named.st_ino == opened.st_ino)
        {
            return Err(busy());
        }
        if opened.st_nlink != 1 {
            return Err(io::Error::other(format!("{name} is a hard link to another file; delete it")));
        }
        file.set_len(remote.size.saturating_add(remote.size.div_ceil(RANGE_BYTES) * RECEIPT_BYTES))?;
        Ok(Self { file, folder, name, final_name: final_name.to_owned(), remote })
    }

    /// Whether an earlier run has left `range` intact.
    pub(super) fn has_range(&self, range: Range<u64>) -> io::Result<bool> {
        let mut receipt = Sha256Digest::default();
        self.file.read_exact_at(&mut receipt, self.receipt_offset(range.start))?;
        if receipt == Sha256Digest::default() {
            return Ok(false);
        }
        let mut hasher = self.receipt_hasher(range.start);
        read_in_pieces(&self.file, range, |piece| hasher.update(piece))?;
        Ok(Sha256Digest::from(hasher.finalize()) == receipt)
    }

    pub(super) fn write_range(&self, offset: u64, bytes: &[u8]) -> io::Result<()> {
        self.file.write_all_at(bytes, offset)?;
        self.file.write_all_at(
            &self.receipt_hasher(offset).chain_update(bytes).finalize(),
            self.receipt_offset(offset),
        )
    }

    /// Whether the bytes on disk match the remote file's checksum; `None` if it has none.
    pub(super) fn verify(&self) -> io::Result<Option<bool>> {
        Verifier::for_file(&self.remote).check_file(&self.file, self.remote.size)
    }

    /// Makes the file durable under its final name. It takes over the permissions of the file `replaced`, and without one
    /// replaces nothing.
    pub(super) fn publish(&self, replaced: Option<&File>) -> io::Result<()> {
        if self.remote.size > RANGE_BYTES {
            // The slow sync comes while the receipts are still there, so that an interruption during it loses nothing.
            self.file.sync_data()?;
        }
        self.file.set_len(self.remote.size)?;
        if let Some(replaced) = replaced {
            let permissions = Mode::from_raw_mode(fstat(replaced)?.st_mode & 0o777);
            rustix::fs::fchmod(&self.file, permissions)?;
        }
        self.file.sync_all()?;
        let flags = if replaced.is_some() { RenameFlags::empty() } else { RenameFlags::NOREPLACE };
        match renameat_with(&self.folder, &self.name, &self.folder, &self.final_name, flags) {
            // NFS does not know the flag. The name was free when the download began.
            Err(Errno::INVAL | Errno::NOSYS) => {
                renameat(&self.folder, &self.name, &self.folder, &self.final_name)?
            }
            renamed => renamed?,
        }
        self.folder.sync_all()
    }

    pub(super) fn discard(&self) -> io::Result<()> {
        Ok(unlinkat(&self.folder, &self.name, AtFlags::empty())?)
    }

    fn receipt_offset(&self, offset: u64) -> u64 {
        self.remote.size + offset / RANGE_BYTES * RECEIPT_BYTES
    }

    fn receipt_hasher(&self, offset: u64) -> Sha256 {
        let FileInfo { etag, size, sha256, .. } = &self.remote;
        Sha256::new_with_prefix(format!("{etag} {} {size} {offset}\n", sha256.as_deref().unwrap_or_default()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::fs;
    use std::path::Path;

    fn open(folder: &Path, etag: &str) -> io::Result<PartialFile> {
        let remote =
            FileInfo { path: "docs/a".into(), size: 5, etag: etag.into(), sha256: None, modified_ms: 0 };
        PartialFile::open(File::open(folder)?, "a".as_ref(), remote)
    }

    /// A range is kept only while it is intact and of the same version.
    #[test]
    fn receipts_cover_bytes_and_version() {
        let folder = tempfile::tempdir().unwrap();
        let has_range = |etag| open(folder.path(), etag).unwrap().has_range(0..5).unwrap();
        assert!(!has_range("v1"));
        open(folder.path(), "v1").unwrap().write_range(0, b"hello").unwrap();
        assert!(has_range("v1") && !has_range("v2"));
        open(folder.path(), "v1").unwrap().file.write_all_at(b"j", 0).unwrap();
        assert!(!has_range("v1"));
    }

    /// Two commands never write the same partial file.
    #[test]
    fn a_partial_file_has_one_writer() {
        let folder = tempfile::tempdir().unwrap();
        let first = open(folder.path(), "v1").unwrap();
        assert!(is_partial_name(&first.name) && open(folder.path(), "v1").is_err());
    }

    /// Publishing drops the receipts, and does not replace a file that appeared during the download.
    #[test]
    fn publishing_replaces_only_what_it_was_told_to() {
        let folder = tempfile::tempdir().unwrap();
        let (partial, target) = (open(folder.path(), "v1").unwrap(), folder.path().join("a"));
        partial.write_range(0, b"hello").unwrap();
        fs::write(&target, "mine").unwrap();
        assert_eq!(partial.publish(None).unwrap_err().kind(), io::ErrorKind::AlreadyExists);
        partial.publish(Some(&File::open(&target).unwrap())).unwrap();
        assert_eq!(fs::read(&target).unwrap(), b"hello");
        assert_eq!(fs::read_dir(folder.path()).unwrap().count(), 1);
    }
}
