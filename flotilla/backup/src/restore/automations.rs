//! What a restore does before it lets the backup's rules act.

use super::checkpoint::RestoreOwnershipClaim;
use super::contents::RestoreContents;
use crate::automation::pauses::PauseClient;
use crate::automation::tokens::{TOKENS, activate_tokens};
use crate::error::Error;
use client::Client;
use kvserver::service::SpaceJson;
use raftstore::{SystemClock, WallClockSource};
use service_catalog::{all_data_kinds, all_services};
use service_host::{ConsumerOffsets, PartitionEndSource, RestoreGap};
use std::collections::BTreeSet;

/// The automations whose restored rules could delete data that the cluster has in its `spaces`. Merged rules only keep more.
pub(super) async fn find_automations_to_review(
    contents: &RestoreContents,
    client: &Client,
    spaces: &[SpaceJson],
) -> Result<BTreeSet<String>, Error> {
    let mut review = BTreeSet::new();
    for (name, space) in contents.rules.deleting() {
        if !contents.is_merged(space)
            && spaces.iter().any(|it| it.name == space)
            && !contents.node_keys.has_only_node_keys(client, space).await?
        {
            review.insert(name.to_owned());
        }
    }
    Ok(review)
}

/// Offsets and their partitions may come from different backups, and those of `flotilla recover` from different moments.
pub(super) async fn lower_offsets(contents: &RestoreContents, client: &Client) -> Result<(), Error> {
    let offsets = ConsumerOffsets::new(&all_services(), &all_data_kinds());
    if contents.spaces.values().any(|space| offsets.depend_on(&space.name)) {
        offsets.lower(client, PartitionEndSource::Cluster).await?;
    }
    Ok(())
}

/// Writes the tokens, and resumes all that needs no review. Returns whether that included tokens.
pub(super) async fn resume_automations(
    contents: &RestoreContents,
    (client, pauses): (&Client, &PauseClient),
    run: &RestoreOwnershipClaim,
) -> Result<bool, Error> {
    let names = contents.rules.names();
    let has_tokens = names.contains(TOKENS.name);
    if has_tokens {
        contents
            .tokens
            .store_inactive(
                &run.target(client, RestoreGap::default()),
                SystemClock.now_ms(),
                &*contents.observer,
            )
            .await?;
    }
    let held = pauses.report_held().await?;
    let resumes_tokens = has_tokens && !held.contains(TOKENS.name);
    if resumes_tokens {
        activate_tokens(client).await?;
    }
    pauses.resume(&names).await?;
    Ok(resumes_tokens)
}
