//! Reads the files that a user names for a task.

use bytes::Bytes;
use service_cli::Failure;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;

/// Reads a file to upload with a task: its bytes, and whether it is executable.
pub async fn read_file(path: &Path) -> Result<(Bytes, bool), Failure> {
    let unreadable = |error| Failure::Failed(format!("cannot read {}: {error}", path.display()));
    let bytes = tokio::fs::read(path).await.map_err(unreadable)?;
    let mode = tokio::fs::metadata(path).await.map_err(unreadable)?.permissions().mode();
    Ok((bytes.into(), mode & 0o111 != 0))
}
