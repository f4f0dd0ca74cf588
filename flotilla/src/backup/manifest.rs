//! A backup's folder: its manifest, its reference to a base backup, and its checksums.
//!
//! ```text
//! monday/manifest.json   what it is
//! monday/part-00001.gz   its entries
//! monday/chunks-00001    the contents of files, if there are any
//! monday/SHA256SUMS      the sums of all of these, as sha256sum writes and checks them
//! ```
//!
//! A folder appears atomically: it is filled under another name and then renamed.

use super::damage::BackupDamage;
use super::kinds::names_blobs;
use super::parts::{BackupPartReader, PartChecksum, file_sha256};
use kvserver::service::SpaceJson;
use serde::{Deserialize, Serialize};
use service_cli::Failure;
use service_cli::arguments::parent_folder;
use std::collections::HashMap;
use std::fs::{File, Permissions, TryLockError};
use std::io;
use std::os::unix::fs::PermissionsExt;
use std::path::{Component, Path, PathBuf};
use std::sync::Arc;
use tempfile::TempDir;

const MANIFEST: &str = "manifest.json";
const SUMS: &str = "SHA256SUMS";

/// The version of a manifest without [`BackupManifest::files`].
pub(super) const FORMAT: u32 = 1;

/// The version with them. Earlier releases refuse it, where they would restore files without their contents.
pub(super) const FORMAT_WITH_FILES: u32 = 2;

/// Maximum length of a chain of incremental backups; all are open while they are read.
pub(super) const CHAIN_MAX: usize = 100;

/// Only the owner may read a backup, since it holds all of the cluster's data.
const MODE: u32 = 0o700;

/// A backup's metadata.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct BackupManifest {
    pub(crate) format: u32,
    /// A random id, by which later backups refer to this one.
    pub(crate) id: String,
    /// The cluster's name.
    pub(crate) cluster: String,
    /// The cluster's shard count.
    pub(crate) shards: u32,
    /// The time of the snapshot, in milliseconds since 1970.
    pub(crate) taken_ms: u64,
    /// The same time in readable form.
    pub(crate) taken: String,
    /// The base, if this backup is incremental.
    pub(crate) since: Option<BaseBackupRef>,
    /// The cluster's totals at that time.
    pub(crate) keys: u64,
    pub(crate) bytes: u64,
    /// The spaces, with their limits and permissions.
    pub(crate) spaces: Vec<SpaceJson>,
    pub(crate) parts: Vec<String>,
    /// The position among the folder's dated backups; `None` if not dated, or taken by an earlier build.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) position: Option<BackupOrderPosition>,
    /// `None` if no file had chunks.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) files: Option<BackupFileContents>,
    /// `None` if the backup is complete.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) damage: Option<BackupDamage>,
    /// The id of the recovery key that opens its signing key.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) recovery_key: Option<String>,
}

/// The contents of a backup's files.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct BackupFileContents {
    /// The size of all blobs, including those whose chunks are in earlier backups.
    pub(crate) bytes: u64,
    /// This folder's files of chunks.
    pub(crate) packs: Vec<String>,
}

impl BackupManifest {
    pub(super) fn pack_names(&self) -> impl Iterator<Item = &String> {
        self.files.iter().flat_map(|files| &files.packs)
    }

    /// The size of all blobs; `None` without any.
    pub(crate) fn file_bytes(&self) -> Option<u64> {
        self.files.as_ref().map(|files| files.bytes)
    }

    /// Whether a restore reads the packs of its chain.
    pub(crate) fn needs_packs(&self) -> bool {
        self.files.is_some()
    }

    /// Whether it has spaces that name blobs, and the cluster had lost none of their chunks.
    pub(super) fn has_whole_files(&self) -> bool {
        self.damage.is_none() && self.spaces.iter().any(|space| names_blobs(&space.name))
    }

    /// How many chunks the cluster had lost.
    pub(super) fn lost_chunks(&self) -> u64 {
        self.damage.as_ref().map_or(0, |damage| damage.chunks)
    }

    /// The names of its parts and packs.
    fn data_file_names(&self) -> impl Iterator<Item = &String> {
        self.parts.iter().chain(self.pack_names())
    }
}

/// A dated backup's place in its folder.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct BackupOrderPosition {
    /// One more than the highest number in the folder when the backup began.
    pub(crate) number: u64,
    /// The ids of the dated backups without a number that the folder held then: they are older.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) unnumbered: Vec<String>,
}

/// A reference to a base backup.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct BaseBackupRef {
    pub(crate) id: String,
    /// Its path, relative to this backup's parent folder.
    pub(crate) folder: PathBuf,
}

/// A backup being written beside its final path; removed on drop.
pub(crate) struct PartialBackupGuard {
    folder: TempDir,
    final_path: PathBuf,
}

impl PartialBackupGuard {
    /// Creates a temporary folder for a backup at `place`, which must not exist.
    ///
    /// # Errors
    /// If `place` exists or the folder cannot be created.
    pub(crate) fn new(place: &Path) -> Result<Self, Failure> {
        if place.symlink_metadata().is_ok() {
            return Err(Failure::Usage(format!("the path already exists: {}", place.display())));
        }
        let Some(Component::Normal(name)) = place.components().next_back() else {
            return Err(Failure::Usage(format!("not a valid name for a new folder: {}", place.display())));
        };
        let prefix = format!(".{}.", name.to_string_lossy());
        let mut builder = tempfile::Builder::new();
        builder.prefix(&prefix).suffix(".partial").permissions(Permissions::from_mode(MODE));
        let folder = builder
            .tempdir_in(parent_folder(place))
            .map_err(|error| Failure::on_path("make a folder beside", place, error))?;
        Ok(Self { folder, final_path: place.to_owned() })
    }

    pub(crate) fn temporary_folder(&self) -> &Path {
        self.folder.path()
    }

    /// The backup's final path.
    pub(super) fn final_path(&self) -> &Path {
        &self.final_path
    }

    /// Durably moves the backup to its final path.
    ///
    /// # Errors
    /// If the write fails, or the path has been taken meanwhile.
    pub(crate) fn commit_backup(
        self,
        manifest: &BackupManifest,
        parts: Vec<PartChecksum>,
    ) -> Result<(), Failure> {
        let (folder, place) = (self.folder.path(), &self.final_path);
        let put = || -> io::Result<()> {
            let path = folder.join(MANIFEST);
            std::fs::write(&path, serde_json::to_string_pretty(manifest)? + "\n")?;
            let sums = parts.into_iter().map(|PartChecksum { name, sha256 }| (name, sha256));
            let sums = sums.chain([(MANIFEST.to_owned(), file_sha256(&path)?)]);
            let sums: String = sums.map(|(name, sum)| format!("{sum}  {name}\n")).collect();
            std::fs::write(folder.join(SUMS), sums)?;
            for path in [path, folder.join(SUMS), folder.to_owned()] {
                File::open(path)?.sync_all()?;
            }
            // The rename replaces only an empty folder.
            std::fs::rename(folder, place)?;
            File::open(parent_folder(place))?.sync_all()
        };
        put().map_err(|error| Failure::on_path("complete", place, error))?;
        // The folder has been renamed.
        drop(self.folder.keep());
        Ok(())
    }
}

/// An existing backup.
#[derive(Clone, Debug)]
pub(crate) struct StoredBackup {
    pub(crate) folder: PathBuf,
    pub(crate) manifest: BackupManifest,
    /// A lock on the manifest, which keeps other commands from removing the backup.
    pub(crate) _lock: Option<Arc<File>>,
}

impl StoredBackup {
    /// Reads the manifest of the backup in `folder`.
    ///
    /// # Errors
    /// If it is missing or damaged.
    pub(crate) fn open_backup(folder: &Path) -> Result<Self, Failure> {
        let path = folder.join(MANIFEST);
        let text = std::fs::read(&path).map_err(|error| match error.kind() {
            io::ErrorKind::NotFound => Failure::Failed(format!("there is no backup in {}", folder.display())),
            _ => Failure::on_path("read", &path, error),
        })?;
        let damaged = |why: String| Failure::Failed(format!("{} is damaged: {why}", path.display()));
        let manifest: BackupManifest =
            serde_json::from_slice(&text).map_err(|error| damaged(error.to_string()))?;
        if ![FORMAT, FORMAT_WITH_FILES].contains(&manifest.format) {
            let why =
                format!("has format {}, this build reads {FORMAT} and {FORMAT_WITH_FILES}", manifest.format);
            return Err(Failure::Failed(format!("{} {why}", path.display())));
        }
        let is_name = |name: &String| {
            matches!(&Path::new(name).components().collect::<Vec<_>>()[..], [Component::Normal(_)])
        };
        if let Some(name) = manifest.data_file_names().find(|name| !is_name(name)) {
            return Err(damaged(format!("{name:?} is not a file in this folder")));
        }
        Ok(Self { folder: folder.to_owned(), manifest, _lock: None })
    }

    /// The name of its folder.
    pub(super) fn folder_name(&self) -> String {
        self.folder.file_name().unwrap_or_default().to_string_lossy().into_owned()
    }

    /// See [`BackupOrderPosition::number`].
    pub(super) fn number(&self) -> Option<u64> {
        self.manifest.position.as_ref().map(|position| position.number)
    }

    /// The backup and its ancestors, latest first. `--keep` removes none of them while they are held.
    ///
    /// # Errors
    /// If an ancestor is missing.
    pub(crate) fn lock_with_ancestors(self) -> Result<Vec<Self>, Failure> {
        match self.available_chain() {
            (chain, None) => chain.into_iter().map(Self::lock_shared).collect(),
            (_, Some(missing)) => Err(missing),
        }
    }

    fn lock_shared(self) -> Result<Self, Failure> {
        let path = self.folder.join(MANIFEST);
        let file = File::open(&path).map_err(|error| Failure::on_path("read", &path, error))?;
        match file.try_lock_shared() {
            Ok(()) => {}
            Err(TryLockError::WouldBlock) => {
                return Err(Failure::Failed(format!("{} is being removed", self.folder.display())));
            }
            // Some file systems lack locks; the backup is still readable.
            Err(TryLockError::Error(error)) => {
                tracing::debug!(path = %path.display(), %error, "a backup is not locked");
            }
        }
        Ok(Self { _lock: Some(Arc::new(file)), ..self })
    }

    /// Locks the backup for removal; `None` if another command is reading it.
    ///
    /// # Errors
    /// If the manifest cannot be read.
    pub(super) fn lock_to_remove(&self) -> io::Result<Option<File>> {
        let file = File::open(self.folder.join(MANIFEST))?;
        match file.try_lock() {
            Err(TryLockError::WouldBlock) => Ok(None),
            Ok(()) | Err(TryLockError::Error(_)) => Ok(Some(file)),
        }
    }

    /// The backup and the ancestors that can be found, and the error that ended the chain.
    pub(super) fn available_chain(self) -> (Vec<Self>, Option<Failure>) {
        let mut chain = vec![self];
        loop {
            match chain[chain.len() - 1].open_base() {
                None => return (chain, None),
                Some(Ok(earlier)) if chain.len() < CHAIN_MAX => chain.push(earlier),
                Some(Ok(earlier)) => {
                    let why = format!("more than {CHAIN_MAX} backups build on {}", earlier.folder.display());
                    return (chain, Some(Failure::Failed(why)));
                }
                Some(Err(missing)) => return (chain, Some(missing)),
            }
        }
    }

    /// The base backup, if any.
    fn open_base(&self) -> Option<Result<Self, Failure>> {
        let since = self.manifest.since.as_ref()?;
        let folder = parent_folder(&self.folder).join(&since.folder);
        let missing = |why: &dyn std::fmt::Display| {
            Failure::Failed(format!("{} builds on {}: {why}", self.folder.display(), folder.display()))
        };
        Some(match Self::open_backup(&folder) {
            Ok(earlier) if earlier.manifest.id == since.id => Ok(earlier),
            Ok(_) => Err(missing(&"it has been replaced by another backup")),
            Err(failure) => Err(missing(&failure)),
        })
    }

    /// Its entries.
    pub(crate) fn read_entries(&self) -> BackupPartReader {
        BackupPartReader::new(self.manifest.parts.iter().map(|name| self.folder.join(name)).collect())
    }

    /// Whether it and its ancestors still have all their files. It reads only manifests.
    pub(super) fn has_all_files(&self) -> bool {
        let (chain, missing) = self.clone().available_chain();
        let has_files = |it: &Self| it.manifest.data_file_names().all(|name| it.folder.join(name).is_file());
        missing.is_none() && chain.iter().all(has_files)
    }

    /// Whether it and its ancestors have what was written. It reads them to their last byte.
    pub(super) fn is_intact(&self) -> bool {
        let ((chain, missing), with_packs) = (self.clone().available_chain(), self.manifest.needs_packs());
        let is_intact =
            |it: &Self| it.verify_files(with_packs).is_ok_and(|mut files| files.all(|it| it.is_none()));
        missing.is_none() && chain.iter().all(is_intact)
    }

    /// Verifies the files' checksums one by one, yielding each file's problem, if any.
    ///
    /// # Errors
    /// If the checksums cannot be read.
    pub(crate) fn verify_files(
        &self,
        with_packs: bool,
    ) -> Result<impl Iterator<Item = Option<String>>, Failure> {
        let path = self.folder.join(SUMS);
        let text = std::fs::read_to_string(&path).map_err(|error| Failure::on_path("read", &path, error))?;
        let lines = text.lines().filter_map(|line| line.split_once("  "));
        let sums: HashMap<String, String> =
            lines.map(|(sum, name)| (name.to_owned(), sum.to_owned())).collect();
        let data = self.manifest.parts.iter().chain(self.manifest.pack_names().filter(move |_| with_packs));
        let names = [MANIFEST].into_iter().chain(data.map(String::as_str));
        Ok(names.map(move |name| match sums.get(name) {
            Some(sum) => self.verify_file(name, sum),
            None => Some(format!("{} is damaged: it lacks the checksum of {name}", path.display())),
        }))
    }

    fn verify_file(&self, name: &str, sum: &str) -> Option<String> {
        let path = self.folder.join(name);
        match file_sha256(&path) {
            Ok(found) if found == sum => None,
            Ok(_) => Some(format!("{} is damaged: it is not what was written", path.display())),
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                Some(format!("{} is missing", path.display()))
            }
            Err(error) => Some(format!("{} cannot be read: {error}", path.display())),
        }
    }
}
