//! The spaces that a restore writes to, and the one that holds its checkpoint.
//!
//! A missing space is created with the backup's rules, which are its limits and its access mode. An existing space keeps its own.
//! Rules never hinder the restore, because the nodes exempt its requests.

use super::active::ActiveRestore;
use super::checkpoint::{self, RestoreIntent};
use super::rate_limits::restore_rate_limits;
use crate::automation::pauses::BACKUP_PRUNING;
use crate::cluster::connector::Context;
use crate::cluster::space_list::fetch_latest_spaces;
use crate::error::Result;
use crate::format::manifest::BackupManifest;
use crate::kinds::find_space_id;
use client::Client;
use kvserver::service::{AccessJson, NewSpaceJson, SpaceChangeJson, SpaceJson};
use serde_json::json;
use std::collections::BTreeMap;

/// Creates those of the `wanted` spaces that are missing. Each has its id and rules in the backup, and its name in the cluster.
pub(super) async fn create_missing_spaces(
    ActiveRestore { fenced, client, .. }: &ActiveRestore,
    manifest: &BackupManifest,
    wanted: &[SpaceJson],
) -> Result<()> {
    let existing = fetch_latest_spaces(client, fenced).await?;
    let missing =
        Vec::from_iter(wanted.iter().filter(|it| find_space_id(&existing, &it.name).is_none()).cloned());
    // First, because a resumed run could not tell a space that it has created from one that keeps its limits.
    restore_rate_limits(fenced, manifest, &missing, false).await?;
    for space in &missing {
        create_space(fenced, client, space).await?;
    }
    Ok(())
}

/// Closes these of the `loaded` spaces to clients, and creates those that are missing.
pub(super) async fn close_spaces(
    active: &ActiveRestore,
    manifest: &BackupManifest,
    loaded: &[SpaceJson],
    names: &BTreeMap<String, AccessJson>,
) -> Result<()> {
    let closing = loaded.iter().filter(|space| names.contains_key(&space.name));
    let closed =
        Vec::from_iter(closing.map(|space| SpaceJson { access: AccessJson::Closed, ..space.clone() }));
    create_missing_spaces(active, manifest, &closed).await?;
    set_access_modes(active, names.keys().map(|name| (name, &AccessJson::Closed))).await
}

/// Changes nothing else of the spaces.
pub(super) async fn set_access_modes(
    active: &ActiveRestore,
    modes: impl IntoIterator<Item = (&String, &AccessJson)>,
) -> Result<()> {
    for (name, access) in modes {
        active.fenced.put(&format!("/v1/spaces/{name}"), json!({"access": access})).await?;
    }
    Ok(())
}

/// Gives the backup's rules to the spaces of a new cluster that have none, such as those that its services have created.
pub(super) async fn restrict_open_spaces(
    ActiveRestore { fenced, client, .. }: &ActiveRestore,
    wanted: &[SpaceJson],
) -> Result<()> {
    let existing = fetch_latest_spaces(client, fenced).await?;
    for space in wanted.iter().filter(|space| !is_unrestricted(space)) {
        if existing.iter().any(|it| it.name == space.name && is_unrestricted(it)) {
            fenced.put(&format!("/v1/spaces/{}", space.name), json!(rules_of(space))).await?;
        }
    }
    Ok(())
}

/// Creates a space with its rules, unless it exists.
pub(super) async fn create_space(context: &Context, client: &Client, space: &SpaceJson) -> Result<()> {
    let SpaceJson { name, access, keys_max, bytes_max, value_bytes_max, .. } = space.clone();
    let new = NewSpaceJson { name, access, keys_max, bytes_max, value_bytes_max };
    let Err(failure) = context.post("/v1/spaces", json!(new)).await else { return Ok(()) };
    // The reply may be lost, or a service or another restore may have created the space meanwhile.
    match fetch_latest_spaces(client, context).await {
        Ok(existing) if find_space_id(&existing, &space.name).is_some() => Ok(()),
        _ => Err(failure),
    }
}

/// Records the start of a restore; returns false if another command did so first.
pub(super) async fn try_record_restore_start(
    context: &Context,
    id: &str,
    client: &Client,
    intent: &RestoreIntent,
) -> Result<bool> {
    let space = SpaceJson { name: checkpoint::SPACE.to_owned(), ..SpaceJson::default() };
    create_space(context, client, &space).await?;
    checkpoint::try_create_checkpoint(client, id, intent)
        .await
        .inspect_err(|_| warn_of_unfinished_restore(context))
}

/// Ends the restore by removing its space.
///
/// # Errors
/// If the removal is not confirmed.
pub(super) async fn remove_restore_space(
    ActiveRestore { fenced, client, run }: &ActiveRestore,
) -> Result<()> {
    // A run that was superseded before this step must not report success.
    run.check_ownership().await?;
    let Err(failure) = fenced.delete_space(checkpoint::SPACE).await else { return Ok(()) };
    // The removal may have succeeded even if its reply was lost. A space with another id is a later restore's.
    match fetch_latest_spaces(client, fenced).await {
        Ok(existing) if find_space_id(&existing, checkpoint::SPACE) != Some(run.space_id) => Ok(()),
        _ => Err(failure),
    }
}

pub(super) fn warn_of_unfinished_restore(context: &Context) {
    context.observer.warn(&format!(
        "no backup is taken while a restore is unfinished, and what it loads stays closed to clients: if it cannot be resumed, run \
         `flotilla space delete {} --yes`. Old backups and points then pile up, so that you can still go back, until you run \
         `flotilla automation resume {BACKUP_PRUNING}`; `flotilla automation list` shows what else is paused",
        checkpoint::SPACE
    ));
}

fn rules_of(space: &SpaceJson) -> SpaceChangeJson {
    SpaceChangeJson {
        access: Some(space.access),
        keys_max: Some(space.keys_max),
        bytes_max: Some(space.bytes_max),
        value_bytes_max: Some(space.value_bytes_max),
    }
}

fn is_unrestricted(space: &SpaceJson) -> bool {
    rules_of(space) == rules_of(&SpaceJson::default())
}
