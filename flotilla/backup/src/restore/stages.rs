//! Writes the keys of the bulk spaces, one [`RestoreStage`] after another.
//!
//! The nodes act on these keys at once. So each batch is fenced and counts itself in the checkpoint: a resumed run, or one that has
//! slept, never brings back a key that the nodes have deleted since, nor one whose blobs were released with an abandoned restore.

use super::checkpoint::{CountedWriter, FencedPut, RestoreCounter, RestoreOwnershipClaim};
use super::contents::{RestoreContents, SpaceHandling};
use crate::error::Result;
use crate::format::manifest::StoredBackup;
use crate::format::merge::SortedEntrySource;
use crate::observer::Stage;
use key_files::backup_entry::{BackupEntryOrTombstone, KeyOrSequenceValue};
use service_host::{RestoreGap, RestoreStage};
use std::time::Duration;
use tokio::task::coop::consume_budget;

/// Restores all stages from the checkpoint on.
pub(super) async fn restore_stages(
    chain: &[StoredBackup],
    contents: &RestoreContents,
    gap: &RestoreGap,
    run: &RestoreOwnershipClaim,
) -> Result<()> {
    if contents.stages.contains(&RestoreStage::Dormant)
        && run.read_count(RestoreCounter::Stage(RestoreStage::Catalog)).await?.is_none()
    {
        run.save_count(RestoreCounter::Stage(RestoreStage::Dormant), 0).await?;
    }
    let progress = contents.observer.begin_stage(Stage::RestoreKeys(contents.excerpts.staged.entry_count));
    for &stage in &contents.stages {
        let mut writer = CountedWriter::resume(run, RestoreCounter::Stage(stage)).await?;
        let mut entries = contents.excerpts.staged.read_entries(chain)?;
        while let Some(BackupEntryOrTombstone { place, held }) = entries.next()? {
            consume_budget().await;
            let (Some(space), Some(KeyOrSequenceValue::Key { value, stay, .. })) =
                (contents.spaces.get(&place.space), held)
            else {
                continue;
            };
            let ttl = stay.ttl_ms(chain[0].manifest.taken_ms).map(Duration::from_millis);
            if space.handling != SpaceHandling::Staged
                || ttl == Some(Duration::ZERO)
                || contents.stage(space, &place.key) != stage
            {
                continue;
            }
            progress.advance(1);
            let keeps_existing = stage != RestoreStage::Dormant;
            let guard = contents.guard(space, &place.key, &value);
            let value = contents.shifted(space, &place.key, value, gap);
            writer
                .put(FencedPut { space: &space.name, key: place.key, value, ttl, keeps_existing, guard })
                .await?;
        }
        writer.flush().await?;
    }
    Ok(())
}
