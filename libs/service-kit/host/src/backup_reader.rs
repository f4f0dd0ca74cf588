//! How the console reads the destination of the cluster's schedules. The node finds the destination itself, so no request names a path.

use futures_util::future::BoxFuture;
use serde::{Deserialize, Serialize};

/// Reads with the node's `[backup]` settings, and changes nothing. Dropping a future ends its work; the caller limits the time.
pub trait BackupReader: Send + Sync {
    /// The node's `backup.enabled`. Without it, the other methods fail.
    fn is_enabled(&self) -> bool;

    /// The scheduled restore points, oldest first.
    fn list_points(&self) -> BoxFuture<'_, Result<Vec<RestorePointSummary>, String>>;

    /// Compares a point with the running cluster, which it reads with `token` alone. Fails while another preview runs.
    fn preview_restore<'a>(
        &'a self,
        request: &'a RestorePreviewRequest,
        token: Option<&'a str>,
    ) -> BoxFuture<'a, Result<RestoreChangeSummary, String>>;
}

/// A point of `flotilla restore-point list`.
#[derive(Clone, Debug, Default, Deserialize)]
pub struct RestorePointSummary {
    /// Its time as `--at` takes it.
    pub taken: String,
    /// The size of its own files.
    pub stored_bytes: u64,
    /// Whether it builds on no other point.
    pub is_full: bool,
    /// Whether it lacks nothing.
    pub is_complete: bool,
    /// Whether retention leaves it.
    pub is_pinned: bool,
    /// Why it cannot be restored.
    pub problem: Option<String>,
}

/// The arguments of a restore. The names of flags are static, so a user's text can only be a value.
#[derive(Debug, Default)]
pub struct RestorePreviewRequest {
    /// The value of `--at`.
    pub at: String,
    /// The flags of the selection and `--as`, without dashes, and their values.
    pub selection: Vec<(&'static str, String)>,
    /// The flag of the mode, without dashes.
    pub mode: Option<&'static str>,
}

impl RestorePreviewRequest {
    /// The arguments except `--at`. Each value shares a word with its flag, so it cannot pass for another flag.
    pub fn to_flags(&self) -> Vec<String> {
        let selection = self.selection.iter().map(|(flag, value)| format!("--{flag}={value}"));
        selection.chain(self.mode.map(|flag| format!("--{flag}"))).collect()
    }
}

/// What a restore would do.
#[derive(Debug, Default, Serialize, Deserialize)]
pub struct RestoreChangeSummary {
    /// The chosen point's folder.
    pub folder: String,
    /// Its time in milliseconds since 1970.
    pub taken_ms: u64,
    /// What only the point has.
    pub created: PreviewedChanges,
    /// What differs.
    pub changed: PreviewedChanges,
    /// What the restore would delete.
    pub deleted: PreviewedChanges,
    /// The number of equal items.
    pub unchanged_items: u64,
    /// The dry run's notes and warnings.
    pub messages: String,
    /// The shell command that restores this very point.
    pub command: String,
}

/// The items that a restore would create, or change, or delete.
#[derive(Debug, Default, Serialize, Deserialize)]
pub struct PreviewedChanges {
    /// Their number.
    pub items: u64,
    /// Their size.
    pub bytes: u64,
    /// The first few.
    pub first: Vec<PreviewedItem>,
}

/// An item as short texts without control characters.
#[derive(Debug, Default, Serialize, Deserialize)]
pub struct PreviewedItem {
    /// Its dataset.
    pub dataset: String,
    /// Its name.
    pub name: String,
    /// What the cluster has.
    pub before: Option<String>,
    /// What the restore would write.
    pub after: Option<String>,
}
