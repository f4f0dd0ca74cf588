//! A restored cluster continues from the backup's cluster time.
//!
//! Services store deadlines in cluster time, which lags the time of day by as long as their cluster was down. The clock must
//! therefore come before any other key: by a new cluster's own time those deadlines would pass early.

use crate::backup::{self, BackupEntryOrTombstone, KeyOrSequenceValue, SortedEntrySource, StoredBackup};
use client::{Client, Error, WritePrecondition};
use service_cli::Failure;
use service_host::{CLOCK_KEY, CLOCK_SPACE};
use tokio::task::coop::consume_budget;

/// Writes the backup's clock, if it has one. An existing cluster keeps its own, on which its keys depend.
///
/// # Errors
/// If reading the backup or writing to the cluster fails.
pub(super) async fn restore_cluster_time(
    chain: &[StoredBackup],
    client: &Client,
    is_new: bool,
) -> Result<(), Failure> {
    let Some(space) = chain[0].manifest.spaces.iter().find(|space| space.name == CLOCK_SPACE) else {
        return Ok(());
    };
    let mut entries = backup::merge_chain(chain)?;
    while let Some(BackupEntryOrTombstone { place, held }) = entries.next()? {
        consume_budget().await;
        if let Some(KeyOrSequenceValue::Key { value, .. }) = held
            && place.space == space.id
            && place.key == CLOCK_KEY.as_bytes()
        {
            let expect = if is_new { WritePrecondition::Any } else { WritePrecondition::Absent };
            return match client.space(CLOCK_SPACE).put_if(CLOCK_KEY, value, expect).await {
                Ok(_) | Err(Error::VersionMismatch { .. }) => Ok(()),
                Err(error) => Err(error.into()),
            };
        }
    }
    Ok(())
}
