//! The address of a backup's folder or file, on this machine or in a bucket, with what it takes to read it.

pub(crate) use super::MANIFEST;
use super::encryption::{BackupKey, FileCipher, Passphrase};
use super::point_name::PointName;
use super::s3::{S3Bucket, S3Folder, S3FolderLock};
use crate::error::{Error, Result};
use bytes::Bytes;
use common::path::parent_folder;
use futures_util::future::{FutureExt, join_all};
use std::fs::File;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::{fmt, io};

/// A folder or file on this machine or in a bucket. It also holds the credentials and the passphrase.
#[derive(Clone, Default)]
pub struct BackupPath {
    /// A local path, or `s3://BUCKET/KEY` if there is a bucket.
    pub(crate) address: PathBuf,
    pub(crate) bucket: Option<Arc<S3Bucket>>,
    pub(crate) passphrase: Option<Arc<Passphrase>>,
    /// Within an encrypted backup that is unlocked or being written.
    pub(crate) key: Option<Arc<BackupKey>>,
    /// Within a backup in a bucket that is locked or being written.
    pub(crate) lock: Option<Arc<S3FolderLock>>,
}

impl BackupPath {
    pub(crate) fn display(&self) -> std::path::Display<'_> {
        self.address.display()
    }

    pub(crate) fn join(&self, name: impl AsRef<Path>) -> Self {
        Self { address: self.address.join(name), ..self.clone() }
    }

    /// A file in this folder that is never encrypted.
    pub(crate) fn join_plain(&self, name: &str) -> Self {
        Self { key: None, ..self.join(name) }
    }

    /// Where temporary plaintext may go: this folder, unless it is remote or meant for ciphertext.
    pub(crate) fn scratch_folder(&self) -> PathBuf {
        if self.bucket.is_some() || self.passphrase.is_some() {
            tempfile::env::temp_dir()
        } else {
            self.address.clone()
        }
    }

    /// Another folder in the same store.
    pub(crate) fn with_address(&self, address: &Path) -> Self {
        Self { address: address.to_owned(), key: None, lock: None, ..self.clone() }
    }

    pub(crate) fn parent(&self) -> Self {
        self.with_address(parent_folder(&self.address))
    }

    pub(crate) fn file_name(&self) -> String {
        self.address.file_name().unwrap_or_default().to_string_lossy().into_owned()
    }

    /// The hidden file or folder beside it that says something of it: `.NAME.SUFFIX`.
    pub(crate) fn marker(&self, suffix: &str) -> Self {
        self.parent().join(format!(".{}{suffix}", self.file_name()))
    }

    /// `None` unless it is the folder of a restore point.
    pub(crate) fn point_name(&self) -> Option<PointName> {
        PointName::parse(&self.file_name())
    }

    /// The address as it holds in any working directory.
    pub(crate) fn absolute_address(&self) -> String {
        let absolute = std::path::absolute(&self.address).ok().filter(|_| self.bucket.is_none());
        absolute.as_ref().unwrap_or(&self.address).display().to_string()
    }

    pub(crate) fn io_failure(&self, action: &str, error: impl fmt::Display) -> Error {
        Error::on_path(action, &self.address, error)
    }

    /// [`io_failure`](Self::io_failure), for `map_err`.
    pub(crate) fn cannot(&self, action: &str) -> impl Fn(io::Error) -> Error {
        move |error| self.io_failure(action, error)
    }

    /// Backups at this path are encrypted under `passphrase`, if there is one.
    #[must_use]
    pub fn with_passphrase(self, passphrase: Option<String>) -> Self {
        Self { passphrase: passphrase.map(|text| Arc::new(Passphrase::new(text))), ..self }
    }

    /// Backups at this path have the passphrase of `other`.
    #[must_use]
    pub fn with_passphrase_of(self, other: &Self) -> Self {
        Self { passphrase: other.passphrase.clone(), ..self }
    }

    /// Whether it is in a bucket.
    pub fn is_remote(&self) -> bool {
        self.bucket.is_some()
    }

    /// Fails the current and all later requests to its bucket. They block their thread, so no dropped future can end them.
    pub fn abort_requests(&self, why: String) {
        if let Some(bucket) = &self.bucket {
            bucket.abort_operations(why);
        }
    }

    /// Lets requests to its bucket try again, unless they were [aborted](Self::abort_requests).
    pub(crate) fn resume_after_outage(&self) {
        if let Some(bucket) = &self.bucket {
            bucket.resume_after_outage();
        }
    }

    /// The same path with a new client of its bucket, which no earlier outage or abort affects.
    pub(crate) fn reconnected(&self) -> Self {
        Self { bucket: self.bucket.as_ref().map(|bucket| Arc::new(bucket.reconnected())), ..self.clone() }
    }

    pub(crate) fn file_cipher(&self) -> Option<FileCipher> {
        Some(self.key.as_ref()?.file_cipher(&self.file_name()))
    }

    /// The key in the bucket.
    pub(crate) fn object_key(&self) -> String {
        Vec::from_iter(self.address.iter().skip(2).map(|part| part.to_string_lossy())).join("/")
    }

    /// `None` for a local path.
    pub(crate) fn s3_folder(&self) -> Option<S3Folder> {
        let (bucket, key) = (self.bucket.clone()?, self.object_key());
        Some(S3Folder { bucket, prefix: if key.is_empty() { key } else { key + "/" } })
    }

    /// Reads a small file that is never encrypted.
    pub(crate) fn read_plain_file(&self) -> io::Result<Bytes> {
        match &self.bucket {
            // Points come and go while a process runs, so a cache would grow and go stale.
            Some(bucket) if self.parent().point_name().is_some() => {
                bucket.run_blocking(bucket.get_uncached_object(&self.object_key()))
            }
            Some(bucket) => bucket.run_blocking(bucket.get_small_object(&self.object_key())),
            None => std::fs::read(&self.address).map(Bytes::from),
        }
    }

    /// Reads such `files` of this store at once, without a cache.
    pub(crate) fn read_plain_files(&self, files: &[Self]) -> io::Result<Vec<io::Result<Bytes>>> {
        let Some(bucket) = &self.bucket else { return Ok(files.iter().map(Self::read_plain_file).collect()) };
        let keys = Vec::from_iter(files.iter().map(Self::object_key));
        let reads = join_all(keys.iter().map(|key| bucket.get_uncached_object(key)));
        bucket.run_blocking(reads.map(Ok))
    }

    /// Durably writes a small file that is never encrypted.
    pub(crate) fn write_plain_file(&self, text: &'static str) -> Result<()> {
        let written = match &self.bucket {
            Some(bucket) => bucket.run_blocking(bucket.put_object(&self.object_key(), text.into())),
            None => std::fs::write(&self.address, text)
                .and_then(|()| File::open(&self.address)?.sync_all())
                .and_then(|()| self.sync_parent()),
        };
        written.map_err(self.cannot("write"))
    }

    /// It may be gone already.
    pub(crate) fn remove_plain_file(&self) -> Result<()> {
        let removed = match &self.bucket {
            Some(bucket) => bucket.run_blocking(bucket.delete_object(&self.object_key())),
            None => ignore_absence(std::fs::remove_file(&self.address)),
        };
        removed.map_err(self.cannot("delete"))
    }

    /// The stored size of these files of this folder.
    pub(crate) fn total_file_bytes<'a>(&self, names: impl Iterator<Item = &'a String>) -> io::Result<u64> {
        let Some(folder) = self.s3_folder() else {
            return names.map(|name| self.address.join(name).metadata().map(|file| file.len())).sum();
        };
        let sizes = folder.list_entries()?.files;
        Ok(names.filter_map(|name| sizes.get(name)).sum())
    }

    /// Whether this folder has all these files.
    pub(crate) fn has_files<'a>(&self, mut names: impl Iterator<Item = &'a String>) -> bool {
        match self.s3_folder() {
            Some(folder) => {
                folder.list_entries().is_ok_and(|listing| names.all(|name| listing.files.contains_key(name)))
            }
            None => names.all(|name| self.address.join(name).is_file()),
        }
    }

    /// Durably creates a local folder and its parents. A bucket needs none.
    pub(crate) fn create_folder(&self) -> Result<()> {
        self.create_with_parents().map_err(self.cannot("create"))
    }

    fn create_with_parents(&self) -> io::Result<()> {
        if self.is_remote() || self.address.file_name().is_none() || self.address.is_dir() {
            return Ok(());
        }
        self.parent().create_with_parents()?;
        match std::fs::create_dir(&self.address) {
            Err(error) if !self.address.is_dir() => Err(error),
            _ => self.sync_parent(),
        }
    }

    pub(crate) fn sync_parent(&self) -> io::Result<()> {
        File::open(parent_folder(&self.address))?.sync_all()
    }

    /// The names of a folder's files and subfolders, in order.
    pub(crate) fn list(&self) -> Result<Vec<String>> {
        let mut names = self.entry_names().map_err(self.cannot("list"))?;
        names.sort_unstable();
        Ok(names)
    }

    /// The same, with none for a folder that does not exist.
    pub(crate) fn list_if_present(&self) -> Result<Vec<String>> {
        if !self.is_remote() && matches!(self.address.try_exists(), Ok(false)) {
            Ok(Vec::new())
        } else {
            self.list()
        }
    }

    fn entry_names(&self) -> io::Result<Vec<String>> {
        if let Some(folder) = self.s3_folder() {
            let listing = folder.list_entries()?;
            return Ok(listing.files.into_keys().chain(listing.folders).collect());
        }
        let names = std::fs::read_dir(&self.address)?.map(|entry| Ok(entry?.file_name().into_string().ok()));
        names.filter_map(Result::transpose).collect()
    }
}

/// Whether the error proves that a path does not exist.
pub(crate) fn is_absent(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::NotFound | io::ErrorKind::NotADirectory)
}

/// Counts a removal as done if the path was gone already.
pub(crate) fn ignore_absence(removal: io::Result<()>) -> io::Result<()> {
    removal.or_else(|error| if is_absent(&error) { Ok(()) } else { Err(error) })
}

/// A local path without a passphrase.
impl<P: AsRef<Path> + ?Sized> From<&P> for BackupPath {
    fn from(path: &P) -> Self {
        Self { address: path.as_ref().to_owned(), ..Self::default() }
    }
}

impl From<&Self> for BackupPath {
    fn from(path: &Self) -> Self {
        path.clone()
    }
}

impl PartialEq for BackupPath {
    fn eq(&self, other: &Self) -> bool {
        self.address == other.address
    }
}

impl fmt::Debug for BackupPath {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.address.fmt(f)
    }
}
