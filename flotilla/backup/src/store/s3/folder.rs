//! The objects of one backup: who uses them, when they become a backup, and their removal.
//!
//! A command holds a lock object, `lock-write-ID` or `lock-read-ID`, and renews it. It expires by the store's clock. A folder with an
//! expired write lock and no manifest is abandoned; other objects that are no backup are never deleted.

use super::bucket::{S3Bucket, S3Listing, none_if_missing};
use super::transport::{S3Payload, header_time_ms};
use crate::store::MANIFEST;
use crate::store::encryption::random_hex;
use bytes::Bytes;
use reqwest::header::{DATE, LAST_MODIFIED};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::io::{self, ErrorKind};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::Mutex;
use tokio::task::AbortHandle;
use tokio::time::{Instant, sleep, sleep_until};

const WRITE_LOCK: &str = "lock-write-";
const READ_LOCK: &str = "lock-read-";
/// A write lock that also keeps readers out.
const REMOVAL_LOCK: &str = "lock-write-removing-";

const LOCK_TTL_MS: u64 = 600_000;
const RENEWAL_INTERVAL: Duration = Duration::from_secs(60);

/// A lock that is younger by the store's clock is confirmed by a read alone.
const REWRITE_AGE_MS: u64 = 10_000;

/// Google Cloud Storage and Cloudflare R2 take one write a second to one name.
const WRITE_GAP: Duration = Duration::from_secs(1);

/// A prefix in a bucket.
#[derive(Clone)]
pub(crate) struct S3Folder {
    pub(crate) bucket: Arc<S3Bucket>,
    /// Empty, or with a slash at its end.
    pub(crate) prefix: String,
}

/// The contents of a lock object.
#[derive(Default, Serialize, Deserialize)]
struct LockRecord {
    ttl_ms: u64,
    /// The id of each open multipart upload, by file. Not every store can list these by prefix.
    uploads: BTreeMap<String, String>,
}

/// A lock object as the store has it.
#[derive(Default)]
struct StoredLock {
    record: LockRecord,
    /// By the store's clock; `None` if the store does not say.
    age_ms: Option<u64>,
}

impl StoredLock {
    /// A lock that cannot be judged is live.
    fn is_live(&self) -> bool {
        self.age_ms.is_none_or(|age_ms| age_ms < self.record.ttl_ms)
    }
}

/// A lock object as its holder wants it.
struct HeldLock {
    record: LockRecord,
    /// When the last write ended.
    written_at: Instant,
}

/// A lock, released on drop. A writer that has not committed also removes its files then.
pub(crate) struct S3FolderLock {
    pub(super) folder: S3Folder,
    name: String,
    /// Held while the object is written, so that an older record cannot replace a newer one.
    held: Arc<Mutex<HeldLock>>,
    draft: Mutex<DraftPhase>,
    renewal: AbortHandle,
}

enum DraftPhase {
    /// The lock's holder has no unfinished backup here.
    Absent,
    /// It has written files of these sizes.
    Writing(BTreeMap<String, u64>),
    /// The manifest may still arrive or go, so the files and the lock must stay.
    Committing,
}

impl S3Folder {
    pub(super) fn object_key(&self, name: &str) -> String {
        format!("{}{name}", self.prefix)
    }

    pub(crate) fn list_entries(&self) -> io::Result<S3Listing> {
        self.bucket.run_blocking(self.bucket.list_prefix(&self.prefix))
    }

    /// Keeps retention from removing the backup.
    pub(crate) fn lock_to_read(&self) -> io::Result<S3FolderLock> {
        self.create_lock(READ_LOCK)
    }

    /// Claims the folder for a new backup. The error is `AlreadyExists` if it holds anything else.
    pub(crate) fn lock_to_write(&self) -> io::Result<S3FolderLock> {
        self.remove_if_abandoned()?;
        // Before the lock, which would mark foreign objects as a partial backup; and after it, for a writer that races this one.
        self.check_has_only(None)?;
        let mut lock = self.create_lock(WRITE_LOCK)?;
        self.check_has_only(Some(&lock.name))?;
        *lock.draft.get_mut() = DraftPhase::Writing(BTreeMap::new());
        Ok(lock)
    }

    /// Removes what a killed command has left of a backup that it was writing or removing.
    pub(crate) fn remove_if_abandoned(&self) -> io::Result<()> {
        self.bucket.run_blocking(async {
            let names = self.file_names().await?;
            let is_abandoned = Self::is_unfinished(&names) && !self.has_live_lock(&names).await?;
            if is_abandoned { self.remove_files(&names).await } else { Ok(()) }
        })
    }

    /// Whether a command is using the backup.
    pub(crate) fn is_locked(&self) -> io::Result<bool> {
        self.has_live_lock_named(&|_| true)
    }

    /// Locks the backup for removal; `None` if a command is using it. A remover and a reader each write their own lock before they
    /// look for the other's, so at least one of them gives way.
    pub(crate) fn lock_to_remove(&self) -> io::Result<Option<S3FolderLock>> {
        // A removal that cannot succeed must not turn further readers away.
        if self.is_locked()? {
            return Ok(None);
        }
        let lock = self.create_lock(REMOVAL_LOCK)?;
        let is_shared = self.has_live_lock_named(&|name| name != lock.name)?;
        Ok((!is_shared).then_some(lock))
    }

    /// Whether a [removal](Self::lock_to_remove) is under way, or has ended.
    pub(crate) fn is_being_removed(&self) -> io::Result<bool> {
        self.bucket.run_blocking(async {
            let mut names = self.file_names().await?;
            let is_gone = names.iter().all(|name| name != MANIFEST);
            names.retain(|name| name.starts_with(REMOVAL_LOCK));
            Ok(is_gone || self.has_live_lock(&names).await?)
        })
    }

    fn has_live_lock_named(&self, is_wanted: &dyn Fn(&str) -> bool) -> io::Result<bool> {
        let names = Vec::from_iter(self.list_entries()?.files.into_keys().filter(|name| is_wanted(name)));
        self.bucket.run_blocking(self.has_live_lock(&names))
    }

    pub(crate) fn is_lock_name(name: &str) -> bool {
        name.starts_with(WRITE_LOCK) || name.starts_with(READ_LOCK)
    }

    async fn file_names(&self) -> io::Result<Vec<String>> {
        Ok(self.bucket.list_prefix(&self.prefix).await?.files.into_keys().collect())
    }

    fn is_unfinished(names: &[String]) -> bool {
        names.iter().any(|name| name.starts_with(WRITE_LOCK)) && names.iter().all(|name| name != MANIFEST)
    }

    fn check_has_only(&self, lock: Option<&String>) -> io::Result<()> {
        let S3Listing { files, folders } = self.list_entries()?;
        let others = Vec::from_iter(files.into_keys().chain(folders).filter(|name| Some(name) != lock));
        let why = match Self::is_unfinished(&others) {
            true => "another command is writing there, or was killed in the last ten minutes",
            false => "the path already exists",
        };
        if others.is_empty() { Ok(()) } else { Err(io::Error::new(ErrorKind::AlreadyExists, why)) }
    }

    fn create_lock(&self, kind: &str) -> io::Result<S3FolderLock> {
        let (name, record) =
            (format!("{kind}{}", random_hex()), LockRecord { ttl_ms: LOCK_TTL_MS, ..LockRecord::default() });
        self.bucket.run_blocking(self.put_lock(&name, &record))?;
        let held = Arc::new(Mutex::new(HeldLock { record, written_at: Instant::now() }));
        let renewal =
            common::task::spawn(self.clone().renew_forever(name.clone(), held.clone())).abort_handle();
        Ok(S3FolderLock { folder: self.clone(), name, held, draft: Mutex::new(DraftPhase::Absent), renewal })
    }

    async fn put_lock(&self, name: &str, record: &LockRecord) -> io::Result<()> {
        self.bucket.put_object(&self.object_key(name), serde_json::to_vec(record)?.into()).await
    }

    /// `None` if the lock is gone.
    async fn read_lock(&self, name: &str) -> io::Result<Option<StoredLock>> {
        let response =
            none_if_missing(self.bucket.get_object(&self.object_key(name), S3Payload::Empty).await)?;
        Ok(response.map(|response| {
            let record = serde_json::from_slice(&response.body)
                .unwrap_or(LockRecord { ttl_ms: LOCK_TTL_MS, ..LockRecord::default() });
            let times =
                header_time_ms(&response.headers, DATE).zip(header_time_ms(&response.headers, LAST_MODIFIED));
            StoredLock { record, age_ms: times.map(|(now_ms, written_ms)| now_ms.saturating_sub(written_ms)) }
        }))
    }

    /// Writes the lock if it has aged, or lacks an upload. An expired lock stays expired, since another command may be removing the
    /// folder.
    async fn renew_lock(&self, name: &str, held: &mut HeldLock) -> io::Result<()> {
        let stored = self.read_lock(name).await?.filter(StoredLock::is_live);
        let stored =
            stored.ok_or_else(|| io::Error::other("this command's lock in the bucket has expired"))?;
        let has_uploads =
            held.record.uploads.iter().all(|(file, id)| stored.record.uploads.get(file) == Some(id));
        if has_uploads && stored.age_ms.is_none_or(|age_ms| age_ms < REWRITE_AGE_MS) {
            return Ok(());
        }
        self.put_lock(name, &held.record).await?;
        held.written_at = Instant::now();
        Ok(())
    }

    async fn renew_forever(self, name: String, held: Arc<Mutex<HeldLock>>) {
        loop {
            sleep(RENEWAL_INTERVAL).await;
            if let Err(error) = self.renew_lock(&name, &mut *held.lock().await).await {
                self.bucket.warn(&format!("cannot renew the lock on {}: {error}", self.prefix));
            }
        }
    }

    /// A lock that has gone since the listing counts as live: its writer may have just committed.
    async fn has_live_lock(&self, names: &[String]) -> io::Result<bool> {
        for name in names {
            if Self::is_lock_name(name) && self.read_lock(name).await?.is_none_or(|lock| lock.is_live()) {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Write locks go last, after their uploads.
    async fn remove_files(&self, names: &[String]) -> io::Result<()> {
        let (locks, files): (Vec<_>, Vec<_>) = names.iter().partition(|name| name.starts_with(WRITE_LOCK));
        for lock in &locks {
            self.abort_uploads(&self.read_lock(lock).await?.unwrap_or_default().record).await?;
        }
        for name in [files, locks].concat() {
            self.bucket.delete_object(&self.object_key(name)).await?;
        }
        Ok(())
    }

    async fn abort_uploads(&self, record: &LockRecord) -> io::Result<()> {
        for (file, id) in &record.uploads {
            self.bucket.abort_upload(&self.object_key(file), id).await?;
        }
        Ok(())
    }
}

impl S3FolderLock {
    /// Makes the folder a backup, if the store has all of its files.
    pub(crate) fn commit_manifest(&self, manifest: Bytes) -> io::Result<()> {
        let folder = &self.folder;
        folder.bucket.run_blocking(async {
            self.confirm_held().await?;
            let (stored, mut draft) =
                (folder.bucket.list_prefix(&folder.prefix).await?.files, self.draft.lock().await);
            let DraftPhase::Writing(written) = &*draft else { unreachable!("a writer commits once") };
            if let Some((name, _)) = written.iter().find(|(name, size)| stored.get(*name) != Some(*size)) {
                return Err(io::Error::other(format!("the store does not have all of {name}")));
            }
            *draft = DraftPhase::Committing;
            folder.bucket.put_object(&folder.object_key(MANIFEST), manifest).await?;
            *draft = DraftPhase::Absent;
            Ok(())
        })
    }

    /// Removes the backup that was [locked for that](S3Folder::lock_to_remove).
    pub(crate) fn remove_backup(self) -> io::Result<()> {
        let folder = &self.folder;
        folder.bucket.run_blocking(async {
            self.confirm_held().await?;
            *self.draft.lock().await = DraftPhase::Committing;
            if let Err(error) = folder.bucket.delete_object(&folder.object_key(MANIFEST)).await {
                // Keys that may not delete can only let the lock expire, so that the backup is readable again.
                folder.put_lock(&self.name, &LockRecord::default()).await?;
                return Err(error);
            }
            folder.remove_files(&folder.file_names().await?).await
        })
    }

    /// Renews the lock; fails if it has expired.
    pub(super) async fn confirm_held(&self) -> io::Result<()> {
        self.folder.renew_lock(&self.name, &mut *self.held.lock().await).await
    }

    /// Records a multipart upload in the lock, so that another command can abort it.
    pub(super) async fn record_upload(&self, file: &str, id: &str) -> io::Result<()> {
        let mut held = self.held.lock().await;
        held.record.uploads.insert(file.to_owned(), id.to_owned());
        // Before the lock is read, so that no wait falls between the check and the write.
        sleep_until(held.written_at + WRITE_GAP).await;
        self.folder.renew_lock(&self.name, &mut held).await
    }

    pub(super) async fn record_finished_file(&self, file: &str, size: u64) {
        self.held.lock().await.record.uploads.remove(file);
        if let DraftPhase::Writing(written) = &mut *self.draft.lock().await {
            written.insert(file.to_owned(), size);
        }
    }

    async fn release_lock(&self) -> io::Result<()> {
        let folder = &self.folder;
        match *self.draft.lock().await {
            DraftPhase::Absent => folder.bucket.delete_object(&folder.object_key(&self.name)).await,
            DraftPhase::Committing => Ok(()),
            DraftPhase::Writing(_) => {
                folder.abort_uploads(&self.held.lock().await.record).await?;
                // Without the lock, the files may be another command's.
                self.confirm_held().await?;
                folder.remove_files(&folder.file_names().await?).await
            }
        }
    }
}

impl Drop for S3FolderLock {
    fn drop(&mut self) {
        self.renewal.abort();
        self.folder.bucket.run_cleanup(self.release_lock());
    }
}
