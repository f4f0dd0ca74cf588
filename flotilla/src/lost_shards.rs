//! The repair that follows both `flotilla group give-up` and the restore of a partial backup.

use crate::services::all_data_kinds;
use client::Client;
use service_cli::Failure;
use service_host::LostShards;

/// Makes every kind of data consistent again, and warns of what that changes.
pub(crate) async fn repair_lost_shards(client: &Client, lost: &LostShards) -> Result<(), Failure> {
    for kind in all_data_kinds() {
        for note in kind.repair_lost_shards(client, lost).await.map_err(Failure::from_error)? {
            tracing::warn!("{note}");
        }
    }
    Ok(())
}
