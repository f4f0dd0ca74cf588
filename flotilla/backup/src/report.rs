//! What the caller learns about one backup.

use crate::format::manifest::{BackupManifest, StoredBackup};
use crate::store::path::BackupPath;
use shardctrler::BackupRecord;
use std::path::PathBuf;

/// A backup that was written or found.
#[derive(Clone, Debug)]
pub struct BackupReport {
    /// Its local path, or its `s3://` address.
    pub folder: PathBuf,
    /// Its manifest; only the public part if it is encrypted and was found without its passphrase.
    pub manifest: BackupManifest,
}

impl BackupReport {
    /// What the cluster records of it as its last good backup or point, or why it is none.
    pub fn to_record(&self, store: &BackupPath) -> Result<BackupRecord, String> {
        let location = store.with_address(&self.folder).absolute_address();
        if !self.manifest.is_complete() {
            return Err(format!("it lacks data, which `flotilla backup check` names: {location}"));
        }
        Ok(BackupRecord::new(self.manifest.taken_ms, &location))
    }
}

impl From<StoredBackup> for BackupReport {
    fn from(backup: StoredBackup) -> Self {
        Self { folder: backup.folder.address, manifest: backup.manifest }
    }
}
