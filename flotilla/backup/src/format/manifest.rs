//! A backup's folder: its manifest, and its reference to a base backup.
//!
//! ```text
//! monday/manifest.json   what it is
//! monday/part-00001.gz   its entries
//! monday/chunks-00001    the contents of files, if there are any
//! monday/SHA256SUMS      the sums of all of these, as sha256sum writes and checks them
//! ```
//!
//! An encrypted backup has its whole manifest in `manifest.sealed`. Its `manifest.json` has what listing and retention need.

use super::damage::BackupDamage;
use super::merge::EntryMerger;
use super::parts::{BackupPartReader, corruption_error};
use crate::automation::schedules::WaitingBackupSchedules;
use crate::error::{Error, Result};
use crate::kinds::names_blobs;
use crate::store::encryption::EncryptionHeader;
use crate::store::path::{BackupPath, MANIFEST};
use crate::store::point_name::{PointKey, PointName, group_generations};
use crate::store::stream::BackupFileReader;
use kvserver::machine::tree_revision_floor;
use kvserver::service::{RateLimitsJson, SpaceJson};
use proto::{SHARDS_MAX, ShardId, ShardSet};
use serde::{Deserialize, Serialize};
use service_host::cluster_time_of_backup_ms;
use service_host::dataset::ViewTime;
use std::collections::BTreeMap;
use std::fs::{File, TryLockError};
use std::io;
use std::num::NonZeroU64;
use std::path::{Component, Path, PathBuf};
use std::sync::Arc;
use trees::floor::takes_scaled_floor;

pub(crate) const SEALED_MANIFEST: &str = "manifest.sealed";
pub(crate) const SUMS: &str = "SHA256SUMS";

/// The version of a manifest without [`BackupManifest::files`].
pub(crate) const FORMAT: u32 = 1;

/// The version with them. Earlier releases refuse it, where they would restore files without their contents.
pub(crate) const FORMAT_WITH_FILES: u32 = 2;

/// The version with [`BackupManifest::missing_shards`]. Earlier releases refuse it, where they would take it for complete.
pub(crate) const FORMAT_PARTIAL: u32 = 3;

/// The version of the public part of an encrypted backup's manifest.
const FORMAT_ENCRYPTED: u32 = 4;

/// The version with tree values of several records. Earlier releases refuse it, where they would cut those values short.
pub(crate) const FORMAT_LONG_VALUES: u32 = 5;

/// The version of restore points. Earlier releases refuse it: they would not find a base that compaction has rewritten.
pub(crate) const FORMAT_POINT: u32 = 6;

/// How often a point's chain is opened again, in case compaction has just replaced one of its links.
const REOPENINGS_MAX: usize = 3;

/// Maximum length of a chain of incremental backups; all are open while they are read.
pub(crate) const CHAIN_MAX: usize = 100;

/// A backup's metadata.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct BackupManifest {
    pub(crate) format: u32,
    /// A random id, by which later backups refer to this one.
    pub(crate) id: String,
    /// The cluster's name.
    pub(crate) cluster: String,
    /// Its id; `None` if unknown.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) cluster_id: Option<String>,
    /// The highest revision or lease id in its data; 0 in backups of earlier releases, whose clusters counted from 0.
    #[serde(default)]
    pub(crate) highest_revision: u64,
    /// Each shard's revision, where it is known; empty in backups of level 4.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) shard_revisions: Vec<Option<u64>>,
    /// Each tree's revision, by name; empty in backups of earlier releases.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub(crate) tree_revisions: BTreeMap<String, u64>,
    /// The cluster's shard count.
    pub(crate) shards: u32,
    /// The time of the snapshot, in milliseconds since 1970.
    pub taken_ms: u64,
    /// The same time in readable form.
    pub taken: String,
    /// The replicated time of each shard's group, by the first shard of each run with the same time; 0 for missing shards.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub(crate) last_writes_ms: BTreeMap<u32, u64>,
    /// The base, if this backup is incremental.
    pub since: Option<BaseBackupRef>,
    /// The cluster's key count at that time.
    pub keys: u64,
    /// The size of all keys and values.
    pub bytes: u64,
    /// Whether `keys` and `bytes` are the groups' own counts, as in most restore points. They are then only for display.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub has_estimated_totals: bool,
    /// The spaces, with their limits and permissions.
    pub(crate) spaces: Vec<SpaceJson>,
    #[serde(default, skip_serializing_if = "RateLimitsJson::is_empty")]
    pub(crate) rate_limits: RateLimitsJson,
    /// `None` if the cluster had none, and in backups before level 6.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) schedules: Option<WaitingBackupSchedules>,
    pub(crate) parts: Vec<String>,
    /// The position among the folder's dated backups; `None` if not dated, or taken by an earlier build.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) position: Option<BackupOrderPosition>,
    /// `None` unless it is a restore point.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) point: Option<PointPosition>,
    /// The retention rule of a restore point's recorder. The next recorder continues with it, unless it is given another.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) retention: Option<String>,
    /// Whether it was taken `--without-files`; `None` if that was not recorded, as by earlier releases.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) without_files: Option<bool>,
    /// `None` if no file had chunks.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) files: Option<BackupFileContents>,
    /// `None` if the backup is complete.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub damage: Option<BackupDamage>,
    /// The shards whose keys it lacks.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub missing_shards: Vec<u32>,
    /// How many keys it lacks because their values were lost, if any.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub lost_values: Option<NonZeroU64>,
    /// The trees that a restore leaves out, because they were being imported or deleted.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub missing_trees: Vec<String>,
    /// The id of the recovery key that opens its signing key.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub recovery_key: Option<String>,
    /// `None` unless the backup is encrypted.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) encryption: Option<EncryptionHeader>,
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
    /// Its number among the dated backups, or the restore points, of its folder.
    pub fn number(&self) -> Option<u64> {
        self.position.as_ref().map(|position| position.number).or(self.point.map(|point| point.number))
    }

    /// Whether the backup that it was read from needs a passphrase.
    pub fn is_encrypted(&self) -> bool {
        self.encryption.is_some()
    }

    /// Whether it lacks shards.
    pub fn is_partial(&self) -> bool {
        !self.missing_shards.is_empty()
    }

    /// The shards whose keys it lacks.
    pub fn missing_shard_set(&self) -> ShardSet {
        self.missing_shards.iter().copied().filter(|shard| *shard < SHARDS_MAX).map(ShardId).collect()
    }

    /// Whether it has all data of its cluster, apart from files that it was told to leave out.
    pub fn is_complete(&self) -> bool {
        self.damage.is_none() && self.describe_missing_keys().is_none()
    }

    /// Says which shards, which trees and how many other keys it lacks, if any.
    pub fn describe_missing_keys(&self) -> Option<String> {
        let (count, all, shards) = (self.missing_shards.len(), self.shards, self.missing_shard_set());
        let shards = self
            .is_partial()
            .then(|| format!("the backup is partial, and lacks {count} of {all} shards: {shards}"));
        let values =
            self.lost_values.map(|count| format!("the backup lacks {count} keys whose values were lost"));
        let trees = (!self.missing_trees.is_empty()).then(|| {
            format!(
                "the backup lacks trees that were being imported or deleted: {}",
                self.missing_trees.join(", ")
            )
        });
        shards.into_iter().chain(values).chain(trees).reduce(|all, next| format!("{all}; {next}"))
    }

    pub(crate) fn pack_names(&self) -> impl Iterator<Item = &String> {
        self.files.iter().flat_map(|files| &files.packs)
    }

    /// The size of all blobs; `None` without any.
    pub fn file_bytes(&self) -> Option<u64> {
        self.files.as_ref().map(|files| files.bytes)
    }

    /// Whether a restore reads the packs of its chain.
    pub(crate) fn needs_packs(&self) -> bool {
        self.files.is_some()
    }

    /// Whether a bucket or a topic that it lacks is known not to have existed.
    pub(crate) fn covers_files(&self) -> bool {
        self.without_files == Some(false) || self.spaces.iter().any(|space| names_blobs(&space.name))
    }

    /// Whether it has spaces that name blobs, and the cluster had lost none of their chunks.
    pub(crate) fn has_whole_files(&self) -> bool {
        self.damage.is_none()
            && !self.is_partial()
            && self.spaces.iter().any(|space| names_blobs(&space.name))
    }

    /// Whether its cluster had a signing key that a restore cannot bring back.
    pub fn lacks_signing_key(&self) -> bool {
        self.recovery_key.is_none() && self.spaces.iter().any(|space| space.name == access::SIGNING_SPACE)
    }

    /// How many chunks the cluster had lost.
    pub(crate) fn lost_chunks(&self) -> u64 {
        self.damage.as_ref().map_or(0, |damage| damage.chunks)
    }

    /// What an encrypted backup shows without its passphrase: no name of a user's space, token, tree or file.
    pub(crate) fn public_part(&self, header: EncryptionHeader) -> Self {
        let bulk = self.spaces.iter().filter(|space| names_blobs(&space.name));
        Self {
            // Readers check only this part's format.
            format: self.format.max(FORMAT_ENCRYPTED),
            spaces: bulk
                .map(|space| SpaceJson { name: space.name.clone(), ..SpaceJson::default() })
                .collect(),
            damage: self.damage.clone().map(|damage| BackupDamage { names: Vec::new(), ..damage }),
            missing_trees: vec!["(encrypted)".to_owned(); self.missing_trees.len()],
            rate_limits: RateLimitsJson::default(),
            schedules: None,
            tree_revisions: BTreeMap::new(),
            encryption: Some(header),
            ..self.clone()
        }
    }

    /// A revision that the tree `name` cannot have reached by `now_ms`. An unscaled tree follows the shards, and so does one
    /// whose revision is unknown: its keys may all be older than its last jump.
    pub(crate) fn tree_floor(&self, name: &str, now_ms: u64) -> u64 {
        let known = match self.tree_revisions.get(name).copied() {
            Some(known) if takes_scaled_floor(name, known) => known,
            known => known.unwrap_or(0).max(self.highest_revision),
        };
        tree_revision_floor(name, known, self.taken_ms, now_ms)
    }

    /// The time of its snapshot, given the value of the cluster clock's key in it.
    pub(crate) fn time_by(&self, clock: Option<&[u8]>) -> ViewTime {
        let cluster_ms = clock.and_then(|clock| cluster_time_of_backup_ms(clock, self.taken_ms));
        ViewTime { unix_ms: self.taken_ms, cluster_ms: cluster_ms.unwrap_or(self.taken_ms) }
    }

    /// Whether it names a cluster other than `cluster_id`.
    pub(crate) fn is_of_other_cluster(&self, cluster_id: Option<&str>) -> bool {
        self.cluster_id.is_some() && self.cluster_id.as_deref() != cluster_id
    }

    /// The names of its parts and packs.
    pub(crate) fn data_file_names(&self) -> impl Iterator<Item = &String> {
        self.parts.iter().chain(self.pack_names())
    }
}

/// A dated backup's place in its folder.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct BackupOrderPosition {
    /// One more than the highest number in the folder when the backup began.
    pub(crate) number: u64,
    /// As [`PointPosition::recorded_ms`], if it was taken under a rule with tiers.
    #[serde(default)]
    pub(crate) recorded_ms: Option<u64>,
}

/// A restore point's place in its folder.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct PointPosition {
    /// One more than the highest number in the folder when the point began.
    pub(crate) number: u64,
    /// Its time for retention, which leaves out outages and jumps of the clock.
    pub(crate) recorded_ms: u64,
    /// The size of this generation's parts and packs. The commit sets it.
    pub(crate) stored_bytes: u64,
}

/// A reference to a base backup.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct BaseBackupRef {
    pub(crate) id: String,
    /// Its path, relative to this backup's parent folder.
    pub folder: PathBuf,
}

impl BaseBackupRef {
    /// `None` unless the base is a restore point in the same folder. Any generation of that point serves.
    pub(crate) fn point_name(&self) -> Option<PointName> {
        PointName::parse(self.folder.to_str()?)
    }
}

/// An existing backup.
#[derive(Clone, Debug)]
pub(crate) struct StoredBackup {
    pub(crate) folder: BackupPath,
    pub(crate) manifest: BackupManifest,
    /// A lock on a local manifest, which keeps other commands from removing the backup.
    pub(crate) _lock: Option<Arc<File>>,
}

type GenerationListing = BTreeMap<PointKey, Vec<PointName>>;

impl StoredBackup {
    /// Reads the manifest of the backup in `folder`. A restore point is also found by a name that compaction has removed.
    ///
    /// # Errors
    /// If it is missing or damaged.
    pub(crate) fn open_backup(folder: impl Into<BackupPath>) -> Result<Self> {
        let folder: BackupPath = folder.into();
        Self::open_exactly(folder.clone()).or_else(|error| match folder.point_name() {
            Some(name) => Self::open_point(&folder, name.key, &mut None),
            None => Err(error),
        })
    }

    /// Opens the backup in `folder`, and [locks](Self::lock_with_ancestors) it with its ancestors.
    pub(crate) fn open_chain(folder: impl Into<BackupPath>) -> Result<Vec<Self>> {
        Self::open_backup(folder)?.lock_with_ancestors()
    }

    /// Opens the current generation of the point `key`, which was at `path`. `listing` caches the generations in that folder.
    fn open_point(path: &BackupPath, key: PointKey, listing: &mut Option<GenerationListing>) -> Result<Self> {
        let parent = path.parent();
        let listing = match listing {
            Some(listing) => listing,
            None => listing.insert(group_generations(&parent.list()?)),
        };
        let mut failure = Error::Failed(format!("there is no backup in {}", path.display()));
        for name in listing.get(&key).into_iter().flatten() {
            match Self::open_exactly(parent.join(name.to_string())) {
                Ok(point) => return Ok(point),
                Err(error) => failure = error,
            }
        }
        Err(failure)
    }

    /// Reads the manifest in `folder`, and looks for no other generation.
    pub(crate) fn open_exactly(folder: BackupPath) -> Result<Self> {
        let path = folder.join(MANIFEST);
        let text = path.read_plain_file().map_err(|error| match error.kind() {
            io::ErrorKind::NotFound => Error::Failed(format!("there is no backup in {}", folder.display())),
            _ => path.io_failure("read", error),
        })?;
        Self::parse_manifest(folder, &text)
    }

    /// The backup in `folder`, whose manifest is `text`.
    pub(crate) fn parse_manifest(folder: BackupPath, text: &[u8]) -> Result<Self> {
        let path = folder.join(MANIFEST);
        let manifest: BackupManifest =
            serde_json::from_slice(text).map_err(|error| corruption_error(&path, error))?;
        if !(FORMAT..=FORMAT_POINT).contains(&manifest.format) {
            return Err(Error::Failed(format!(
                "{} has format {}, this build reads {FORMAT} to {FORMAT_POINT}",
                path.display(),
                manifest.format
            )));
        }
        let is_name = |name: &String| {
            matches!(&Path::new(name).components().collect::<Vec<_>>()[..], [Component::Normal(_)])
        };
        if let Some(name) = manifest.data_file_names().find(|name| !is_name(name)) {
            return Err(corruption_error(&path, format!("{name:?} is not a file in this folder")));
        }
        Ok(Self { folder, manifest, _lock: None })
    }

    /// How a backup in the same folder refers to it.
    pub(crate) fn sibling_reference(&self) -> BaseBackupRef {
        BaseBackupRef { id: self.manifest.id.clone(), folder: self.folder.file_name().into() }
    }

    /// See [`BackupOrderPosition::number`].
    pub(crate) fn number(&self) -> Option<u64> {
        self.manifest.number()
    }

    /// The backup and its ancestors, latest first, ready to be read. `--keep` removes none of them while they are held.
    ///
    /// # Errors
    /// If an ancestor is missing, or the passphrase does not fit.
    pub(crate) fn lock_with_ancestors(self) -> Result<Vec<Self>> {
        self.map_chain(&|backup| backup.apply_passphrase()?.lock_shared())
    }

    /// The backup and its ancestors, latest first, each passed through `prepare`.
    pub(crate) fn map_chain(self, prepare: &dyn Fn(Self) -> Result<Self>) -> Result<Vec<Self>> {
        let attempt = |backup: Self| -> Result<Vec<Self>> {
            match backup.available_chain() {
                (chain, None) => chain.into_iter().map(prepare).collect(),
                (_, Some(missing)) => Err(missing),
            }
        };
        let path = self.folder.clone();
        let Some(name) = path.point_name() else { return attempt(self) };
        let mut chain = attempt(self);
        for _ in 0..REOPENINGS_MAX {
            chain = chain.or_else(|_| Self::open_point(&path, name.key, &mut None).and_then(attempt));
        }
        chain
    }

    /// Its folder, with the key if it is encrypted.
    pub(crate) fn folder_with_key(&self) -> Result<BackupPath> {
        let refuse = |why: &str| Error::Failed(format!("{} {why}", self.folder.display()));
        let key = match (&self.manifest.encryption, &self.folder.passphrase) {
            (None, None) => None,
            (Some(header), Some(passphrase)) => {
                Some(passphrase.open_key(header).ok_or_else(|| refuse("has another passphrase"))?)
            }
            (Some(_), None) => return Err(refuse("is encrypted: --passphrase-file names its passphrase")),
            // Anybody who can write to the store could have put it there.
            (None, Some(_)) => {
                return Err(refuse("is not encrypted: if you trust it, leave out the passphrase"));
            }
        };
        Ok(BackupPath { key: key.map(Arc::new), ..self.folder.clone() })
    }

    /// Replaces the public part of an encrypted backup's manifest with the authenticated whole.
    fn apply_passphrase(self) -> Result<Self> {
        let folder = self.folder_with_key()?;
        if folder.key.is_none() {
            return Ok(self);
        }
        let path = folder.join(SEALED_MANIFEST);
        let text = BackupFileReader::open(&path).and_then(io::read_to_string).map_err(path.cannot("read"))?;
        let whole: BackupManifest =
            serde_json::from_str(&text).map_err(|error| corruption_error(&path, error))?;
        // The chain was found by the public parts.
        if (&whole.id, &whole.since) != (&self.manifest.id, &self.manifest.since) {
            return Err(corruption_error(&folder.join(MANIFEST), "it is not what was written"));
        }
        Ok(Self {
            folder,
            manifest: BackupManifest { encryption: self.manifest.encryption, ..whole },
            _lock: self._lock,
        })
    }

    /// Keeps other commands from removing this one backup.
    pub(crate) fn lock_shared(mut self) -> Result<Self> {
        let path = self.folder.join(MANIFEST);
        // A removal may also have ended just before the lock was taken.
        let is_removed = match self.folder.s3_folder() {
            Some(remote) => {
                // Credentials that may only read still restore.
                let lock = remote
                    .lock_to_read()
                    .inspect_err(|error| tracing::debug!(%error, "a backup is not locked"));
                self.folder.lock = lock.ok().map(Arc::new);
                remote.is_being_removed()
            }
            None => File::open(&path.address).and_then(|file| {
                // Some file systems lack locks; the backup is still readable.
                let locked = self._lock.insert(Arc::new(file)).try_lock_shared();
                Ok(matches!(locked, Err(TryLockError::WouldBlock)) || !path.address.try_exists()?)
            }),
        };
        match is_removed.map_err(path.cannot("read"))? {
            true => Err(Error::Failed(format!("{} is being removed", self.folder.display()))),
            false => Ok(self),
        }
    }

    /// Whether another command holds a lock on it.
    pub(crate) fn is_in_use(&self) -> Result<bool> {
        let is_locked = match self.folder.s3_folder() {
            Some(remote) => remote.is_locked(),
            None => self.lock_to_remove().map(|lock| lock.is_none()),
        };
        is_locked.map_err(self.folder.cannot("lock"))
    }

    /// Locks a local backup for removal; `None` if another command is reading it.
    ///
    /// # Errors
    /// If the manifest cannot be read.
    pub(crate) fn lock_to_remove(&self) -> io::Result<Option<File>> {
        let file = File::open(self.folder.address.join(MANIFEST))?;
        match file.try_lock() {
            Err(TryLockError::WouldBlock) => Ok(None),
            Ok(()) | Err(TryLockError::Error(_)) => Ok(Some(file)),
        }
    }

    /// The backup and the ancestors that can be found, and the error that ended the chain.
    pub(crate) fn available_chain(self) -> (Vec<Self>, Option<Error>) {
        let (mut chain, mut listing) = (vec![self], None);
        loop {
            match chain[chain.len() - 1].open_base(&mut listing) {
                None => return (chain, None),
                Some(Ok(earlier)) if chain.len() < CHAIN_MAX => chain.push(earlier),
                Some(Ok(earlier)) => {
                    let why = format!("more than {CHAIN_MAX} backups build on {}", earlier.folder.display());
                    return (chain, Some(Error::Failed(why)));
                }
                Some(Err(missing)) => return (chain, Some(missing)),
            }
        }
    }

    /// The base backup, if any.
    fn open_base(&self, listing: &mut Option<GenerationListing>) -> Option<Result<Self>> {
        let since = self.manifest.since.as_ref()?;
        let folder = self.folder.parent().join(&since.folder);
        let missing = |why: &dyn std::fmt::Display| {
            Error::Failed(format!("{} builds on {}: {why}", self.folder.display(), folder.display()))
        };
        let base = match since.point_name() {
            Some(name) => Self::open_point(&folder, name.key, listing),
            None => Self::open_backup(&folder),
        };
        Some(match base {
            Ok(earlier) if earlier.manifest.id == since.id => Ok(earlier),
            Ok(_) => Err(missing(&"it has been replaced by another backup")),
            Err(failure) => Err(missing(&failure)),
        })
    }

    /// Its entries.
    pub(crate) fn read_entries(&self) -> BackupPartReader {
        BackupPartReader::new(&self.folder, &self.manifest.parts)
    }
}

/// Merges a chain of backups, given latest first.
pub(crate) fn merge_chain(chain: &[StoredBackup]) -> Result<EntryMerger<BackupPartReader>> {
    EntryMerger::new(chain.iter().map(StoredBackup::read_entries).collect())
}
