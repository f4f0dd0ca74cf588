//! Keeps recreated shards from harming the others: their old rules from deleting newer data, and their shorter partitions from making
//! consumers skip records. Both must be done before they serve.

use super::source::ShardSource;
use crate::automation::pauses::{BACKUP_PRUNING, PauseClient};
use crate::automation::rules::RestoredRules;
use crate::automation::tokens::{TOKENS, list_token_names};
use crate::cluster::connector::Context;
use crate::error::Result;
use crate::observer::Observer;
use client::Client;
use common::btree::CollectBTree;
use raftstore::mutation::{Mutation, is_on};
use raftstore::{SystemClock, WallClockSource};
use service_catalog::{all_data_kinds, all_services};
use service_host::{ConsumerOffsets, LostShards, PartitionEndSource};
use shardctrler::BackupScheduleKind;
use std::time::Duration;

/// How long an offset in another lost group is waited for.
const OFFSET_TIMEOUT: Duration = Duration::from_secs(5);

/// The controller ends the pauses with the give-up, except those of all that deletes.
pub(super) async fn pause_automations(
    (admin, pauses): (&Context, &PauseClient),
    rules: &RestoredRules,
    source: &ShardSource,
) -> Result<()> {
    let mut review = rules.deleting().into_iter().map(|(name, _)| name.to_owned()).collect_set();
    if has_later_backup(admin, source).await? {
        review.insert(BACKUP_PRUNING.to_owned());
    }
    pauses.pause(&rules.names(), &review).await
}

/// Names the tokens of the recreated shard. Those that the nodes have stored as inactive get a pause, so that `doctor` recalls them.
pub(super) async fn report_tokens(
    client: &Client,
    pauses: &PauseClient,
    observer: &dyn Observer,
) -> Result<()> {
    let [valid, inactive] = list_token_names(client).await?.map(|names| names.join(" "));
    if !valid.is_empty() {
        observer.warn(&format!("these tokens stay valid: {valid}"));
    }
    if inactive.is_empty() {
        return Ok(());
    }
    observer.warn(&format!(
        "these tokens may have been revoked, and wait for `flotilla automation resume tokens`; first revoke any that must not return: {inactive}"
    ));
    let names = [TOKENS.name.to_owned()].collect_set();
    pauses.pause(&names, &names).await
}

/// Whether the last good backup or restore point may be the only copy of data that does not return.
async fn has_later_backup(admin: &Context, source: &ShardSource) -> Result<bool> {
    let now_ms = SystemClock.now_ms();
    let mut last_ms = None;
    for kind in BackupScheduleKind::ALL {
        let status = admin.fetch_status(kind).await?;
        let age_ms = status.last_good().and(status.age_ms);
        last_ms = last_ms.max(age_ms.map(|age_ms| now_ms.saturating_sub(age_ms)));
    }
    // A partial backup may come from a stale replica, whatever its date.
    let whole = source.backup().filter(|backup| !backup.manifest.is_partial());
    Ok(last_ms > whole.map(|backup| backup.manifest.taken_ms))
}

/// Lowers the offsets in other shards to the ends that the partitions of the `waiting` shards will have.
pub(super) async fn lower_offsets(
    client: &Client,
    source: &ShardSource,
    waiting: &LostShards,
    observer: &dyn Observer,
) -> Result<()> {
    if is_on(Mutation::KeepOffsetsBeyondEnd) {
        return Ok(());
    }
    let offsets = ConsumerOffsets::new(&all_services(), &all_data_kinds());
    let (ends, client) = (source.find_ends(waiting, &offsets).await?, client.with_deadline(OFFSET_TIMEOUT)?);
    // A transaction with the lost group may lock an offset until the shards serve, so this must not keep them from it.
    if let Err(error) = offsets.lower(&client, PartitionEndSource::Backup(&waiting.shards, &ends)).await {
        observer.warn(&format!(
            "some offsets are lowered only when the shards serve, and their consumers skip what is produced until then: {error}"
        ));
    }
    Ok(())
}
