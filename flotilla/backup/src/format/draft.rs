//! A backup that is being written. It appears atomically: a local folder by a rename, one in a bucket by its manifest.

use super::manifest::{BackupManifest, FORMAT_POINT, SEALED_MANIFEST, SUMS};
use super::parts::FileChecksum;
use crate::error::{Error, Result};
use crate::random_id::random_u64;
use crate::store::encryption::EncryptionHeader;
use crate::store::path::{BackupPath, MANIFEST};
use crate::store::s3::{S3Folder, S3FolderLock};
use crate::store::stream::write_file;
use common::hex;
use common::path::parent_folder;
use sha2::{Digest, Sha256};
use std::fs::{File, Permissions};
use std::io;
use std::os::unix::fs::PermissionsExt;
use std::path::{Component, Path, PathBuf};
use std::sync::Arc;
use tempfile::TempDir;

/// Only the owner may read a backup, since it holds all of the cluster's data.
const MODE: u32 = 0o700;

/// A local draft is named `.NAME.RANDOM.partial`.
const PARTIAL: &str = ".partial";

/// A backup being written; removed on drop.
pub(crate) struct PartialBackupGuard {
    staging: DraftStaging,
    folder: BackupPath,
    final_path: BackupPath,
    temporary_folder: PathBuf,
    encryption: Option<EncryptionHeader>,
}

enum DraftStaging {
    /// Beside the final path.
    Local {
        partial: TempDir,
        /// Tells the folder from one that a killed command has left.
        _lock: Option<File>,
    },
    /// At the final path.
    S3(Arc<S3FolderLock>),
}

impl PartialBackupGuard {
    /// Begins a backup at `place`, which must not exist. It is encrypted if `place` has a passphrase.
    ///
    /// # Errors
    /// If `place` exists or the folder cannot be created.
    pub(crate) fn new(place: impl Into<BackupPath>) -> Result<Self> {
        let final_path: BackupPath = place.into();
        let mut folder = final_path.clone();
        let staging = match final_path.s3_folder() {
            Some(remote) => {
                DraftStaging::S3(folder.lock.insert(claim_s3_folder(&remote, &final_path)?).clone())
            }
            None => {
                let partial = create_partial_folder(&final_path.address)?;
                folder.address = partial.path().to_owned();
                // Where a file system has no locks, no draft counts as abandoned either.
                let lock = File::open(partial.path()).ok().filter(|folder| folder.lock_shared().is_ok());
                DraftStaging::Local { partial, _lock: lock }
            }
        };
        let (encryption, key) = folder.passphrase.as_ref().map(|passphrase| passphrase.create_key()).unzip();
        folder.key = key.map(Arc::new);
        let temporary_folder = folder.scratch_folder();
        Ok(Self { staging, folder, final_path, temporary_folder, encryption })
    }

    /// Where the backup's files go.
    pub(crate) fn folder(&self) -> &BackupPath {
        &self.folder
    }

    /// A local folder for unlinked files.
    pub(crate) fn temporary_folder(&self) -> &Path {
        &self.temporary_folder
    }

    /// The backup's final path.
    pub(crate) fn final_path(&self) -> &BackupPath {
        &self.final_path
    }

    /// Makes the backup appear durably at its final path.
    ///
    /// # Errors
    /// If the write fails, or the path has been taken meanwhile.
    pub(crate) fn commit_backup(mut self, manifest: &BackupManifest, parts: Vec<FileChecksum>) -> Result<()> {
        self.try_commit(manifest, parts).map_err(self.final_path.cannot("complete"))
    }

    fn try_commit(&mut self, manifest: &BackupManifest, mut files: Vec<FileChecksum>) -> io::Result<()> {
        let mut manifest = manifest.clone();
        if let (Some(point), Some(name)) = (&mut manifest.point, self.final_path.point_name()) {
            point.stored_bytes = self.folder.total_file_bytes(files.iter().map(|file| &file.name))?;
            (manifest.format, manifest.taken) = (FORMAT_POINT, name.key.format_time());
        }
        let mut text = serde_json::to_string_pretty(&manifest)? + "\n";
        if let Some(header) = self.encryption.clone() {
            let sha256 = write_file(&self.folder.join(SEALED_MANIFEST), text.as_bytes())?;
            files.push(FileChecksum { name: SEALED_MANIFEST.to_owned(), sha256 });
            text = serde_json::to_string_pretty(&manifest.public_part(header))? + "\n";
        }
        files.push(FileChecksum { name: MANIFEST.to_owned(), sha256: hex::encode(&Sha256::digest(&text)) });
        let sums: String =
            files.iter().map(|FileChecksum { name, sha256 }| format!("{sha256}  {name}\n")).collect();
        write_file(&self.folder.join_plain(SUMS), sums.as_bytes())?;
        match &mut self.staging {
            DraftStaging::S3(lock) => lock.commit_manifest(text.into()),
            DraftStaging::Local { partial, .. } => {
                write_file(&self.folder.join_plain(MANIFEST), text.as_bytes())?;
                File::open(partial.path())?.sync_all()?;
                // The rename replaces only an empty folder.
                std::fs::rename(partial.path(), &self.final_path.address)?;
                partial.disable_cleanup(true);
                self.final_path.sync_parent()
            }
        }
    }
}

/// Checks that `folder` takes a draft with a file.
pub(crate) fn check_writable(folder: &BackupPath) -> Result<()> {
    let draft = PartialBackupGuard::new(folder.join(format!("probe-{:016x}", random_u64())))?;
    // A draft in a bucket has already written its lock.
    if folder.is_remote() {
        return Ok(());
    }
    draft.folder().join("probe").write_plain_file("probe")
}

/// The name that the local draft `name` gets when it is committed.
pub(crate) fn draft_target(name: &str) -> Option<&str> {
    Some(name.strip_prefix('.')?.strip_suffix(PARTIAL)?.rsplit_once('.')?.0)
}

/// Locks a local draft if its writer has died. An empty one may be too new to be locked.
pub(crate) fn lock_abandoned_draft(path: &Path) -> io::Result<Option<File>> {
    let (folder, has_files) = (File::open(path)?, std::fs::read_dir(path)?.next().is_some());
    Ok((has_files && folder.try_lock().is_ok()).then_some(folder))
}

fn claim_s3_folder(folder: &S3Folder, place: &BackupPath) -> Result<Arc<S3FolderLock>> {
    if folder.prefix.is_empty() {
        return Err(Error::Invalid(format!(
            "name a new folder in the bucket, as in {}",
            place.join("monday").display()
        )));
    }
    folder.lock_to_write().map(Arc::new).map_err(|error| match error.kind() {
        io::ErrorKind::AlreadyExists => Error::Invalid(format!("{error}: {}", place.display())),
        _ => place.io_failure("write", error),
    })
}

fn create_partial_folder(place: &Path) -> Result<TempDir> {
    if place.symlink_metadata().is_ok() {
        return Err(Error::Invalid(format!("the path already exists: {}", place.display())));
    }
    let Some(Component::Normal(name)) = place.components().next_back() else {
        return Err(Error::Invalid(format!("not a valid name for a new folder: {}", place.display())));
    };
    let prefix = format!(".{}.", name.to_string_lossy());
    let mut builder = tempfile::Builder::new();
    builder.prefix(&prefix).suffix(PARTIAL).permissions(Permissions::from_mode(MODE));
    builder
        .tempdir_in(parent_folder(place))
        .map_err(|error| Error::on_path("make a folder beside", place, error))
}
