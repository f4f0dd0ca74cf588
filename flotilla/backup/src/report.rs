//! What the caller learns about one backup.

use crate::format::manifest::{BackupManifest, StoredBackup};
use std::path::PathBuf;

/// A backup that was written or found.
#[derive(Debug)]
pub struct BackupReport {
    /// Its local path, or its `s3://` address.
    pub folder: PathBuf,
    /// Its manifest; only the public part if it is encrypted and was found without its passphrase.
    pub manifest: BackupManifest,
}

impl From<StoredBackup> for BackupReport {
    fn from(backup: StoredBackup) -> Self {
        Self { folder: backup.folder.address, manifest: backup.manifest }
    }
}
