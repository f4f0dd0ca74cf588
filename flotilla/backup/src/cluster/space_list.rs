//! The cluster's spaces at the time of a backup.
//!
//! The controller knows their names and limits, and the groups know which may hold keys. If the two differ, a change is in
//! progress and neither is trusted.

use super::connector::Context;
use crate::automation::pauses::fetch_pauses;
use crate::error::{BackupCopyError, Error, Result};
use client::Client;
use common::btree::CollectBTree;
use futures_util::future::join_all;
use kvserver::service::{SpaceJson, SpacesJson};
use proto::{GroupKnownSpaces, SpaceId};
use service_host::RESTORE_SPACE;
use std::cell::Cell;
use std::collections::BTreeSet;
use std::time::Duration;

/// How long a node may take to catch up with the controller before the next is tried.
const NODE_TIMEOUT: Duration = Duration::from_secs(2);

/// How long a backup tries to get a list that the controller confirms.
const CONTROLLER_TIMEOUT: Duration = Duration::from_secs(8);

/// Fetches the spaces for one backup, with or without the controller.
pub(crate) struct SpaceListFetcher<'a> {
    pub(crate) context: &'a Context,
    is_controller_silent: Cell<bool>,
}

impl<'a> SpaceListFetcher<'a> {
    pub(crate) fn new(context: &'a Context) -> Self {
        Self { context, is_controller_silent: Cell::new(false) }
    }

    /// The controller's list, or else the latest that a node knows. The caller compares it with the groups' own.
    pub(crate) async fn fetch(&self, client: &Client) -> Result<Vec<SpaceJson>, BackupCopyError> {
        if !self.is_controller_silent.get() {
            match tokio::time::timeout(CONTROLLER_TIMEOUT, fetch_latest_spaces(client, self.context)).await {
                Ok(Err(BackupCopyError::Transient(_))) | Err(_) => self.is_controller_silent.set(true),
                Ok(result) => return result,
            }
            self.context.observer.warn(
                "the controller does not answer: the backup has the spaces as the nodes last knew them",
            );
        }
        let epochs = self.context.node_addresses(client.cluster().await?)?.into_iter().map(|node| async {
            let asking = self.context.with_timeout(NODE_TIMEOUT, Some(vec![node]));
            let map = asking.fetch_map().await.ok()?;
            Some((map.shard_map.epoch, asking))
        });
        let latest = join_all(epochs).await.into_iter().flatten().max_by_key(|(epoch, _)| *epoch);
        let (_, asking) =
            latest.ok_or_else(|| BackupCopyError::Transient("no node lists the spaces".to_owned()))?;
        let listed = asking.get::<SpacesJson>("/v1/spaces").await;
        Ok(listed.map_err(|failure| BackupCopyError::Transient(failure.to_string()))?.spaces)
    }
}

/// The current spaces, from the first node that confirms it is up to date.
///
/// # Errors
/// If no node is up to date.
pub(crate) async fn fetch_latest_spaces(
    client: &Client,
    context: &Context,
) -> Result<Vec<SpaceJson>, BackupCopyError> {
    let mut nodes = context.node_addresses(client.cluster().await?)?;
    let mut why = String::new();
    for _ in 0..nodes.len() {
        match fetch_spaces_from(context, nodes.clone()).await {
            Ok(spaces) => return Ok(spaces),
            Err(failure) => why = format!("cannot get an up-to-date list of spaces: {failure}"),
        }
        nodes.rotate_left(1);
    }
    Err(BackupCopyError::Transient(why))
}

/// Fails while a restore loads the whole cluster. Restore points go on during any other, which is one more writer to them: an undo
/// of one dataset must not leave all others without points.
pub(crate) async fn check_online(context: &Context, spaces: &[SpaceJson]) -> Result<()> {
    let Err(unfinished) = check_no_restore(spaces) else { return Ok(()) };
    let pauses = fetch_pauses(&context.with_timeout(CONTROLLER_TIMEOUT, None)).await?;
    if pauses.contains(proto::CLIENTS_PAUSE) { Err(unfinished) } else { Ok(()) }
}

/// Fails during a restore, when the data is incomplete.
pub(crate) fn check_no_restore(spaces: &[SpaceJson]) -> Result<()> {
    if spaces.iter().any(|space| space.name == RESTORE_SPACE) {
        return Err(Error::Failed(format!(
            "a restore is under way here, or was interrupted: let it finish, or remove the space {RESTORE_SPACE}, which abandons it \
             half done; `flotilla kv get command --space {RESTORE_SPACE}` prints the command that resumes it"
        )));
    }
    Ok(())
}

/// The spaces according to the first reachable of `nodes`.
async fn fetch_spaces_from(context: &Context, nodes: Vec<String>) -> Result<Vec<SpaceJson>> {
    let asking = context.with_timeout(NODE_TIMEOUT, Some(nodes));
    let latest = asking.fetch_latest_epoch().await?;
    let SpacesJson { epoch, spaces } = asking.get("/v1/spaces").await?;
    match epoch >= latest {
        true => Ok(spaces),
        false => Err(Error::Failed(format!("a node reports epoch {epoch}, the controller is at {latest}"))),
    }
}

/// Checks that the list matches the spaces that the groups knew.
///
/// # Errors
/// If a space was just created or removed and a group has not learned of it.
pub(crate) fn check_matches_known_spaces(
    listed: &[SpaceJson],
    known: &GroupKnownSpaces,
) -> Result<(), BackupCopyError> {
    let ids = listed.iter().map(|space| SpaceId(space.id)).filter(|space| *space != SpaceId::DEFAULT);
    let listed: BTreeSet<SpaceId> = ids.collect_set();
    match listed.symmetric_difference(&known.live).next() {
        None => Ok(()),
        Some(space) => Err(BackupCopyError::Transient(format!(
            "{space} was created or removed, and not all groups knew of it"
        ))),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A list with a missing or an extra space is rejected.
    #[test]
    fn lists_must_agree() {
        let space = |id| SpaceJson { id, ..SpaceJson::default() };
        let known = GroupKnownSpaces::new(SpaceId(3), [SpaceId(1), SpaceId(3)]);
        let is_believed = |ids: &[u32]| {
            check_matches_known_spaces(&ids.iter().copied().map(space).collect::<Vec<_>>(), &known).is_ok()
        };
        assert!(is_believed(&[0, 1, 3]));
        assert!(!is_believed(&[0, 1]) && !is_believed(&[0]) && !is_believed(&[0, 1, 3, 4]));
    }
}
