//! The repair that follows both `flotilla group give-up` and the restore of a partial backup.

use crate::error::{Error, Result};
use crate::observer::Observer;
use client::Client;
use raftstore::mutation::{Mutation, is_on};
use service_catalog::{all_data_kinds, all_services};
use service_host::{ConsumerOffsets, LostShards, PartitionEndSource};

/// Makes every kind of data consistent again, and warns of what that changes.
pub(crate) async fn repair_lost_shards(
    client: &Client,
    lost: &LostShards,
    observer: &dyn Observer,
) -> Result<()> {
    let kinds = all_data_kinds();
    // First, because a lost partition takes records again once it is repaired.
    if !is_on(Mutation::KeepOffsetsBeyondEnd) {
        ConsumerOffsets::new(&all_services(), &kinds)
            .lower(client, PartitionEndSource::ClusterWithLostPartitions)
            .await?;
    }
    for kind in kinds {
        for note in kind.repair_lost_shards(client, lost).await.map_err(Error::from_error)? {
            observer.warn(&note);
        }
    }
    Ok(())
}
