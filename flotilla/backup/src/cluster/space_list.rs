//! The cluster's spaces at the time of a backup.
//!
//! The controller knows their names and limits, and the groups know which may hold keys. If the two differ, a change is in
//! progress and neither is trusted.

use super::error::BackupCopyError;
use crate::commands::admin::{self, AdminConnectionArgs, AdminRequest};
use client::Client;
use common::btree::CollectBTree;
use futures_util::future::join_all;
use kvserver::service::{ControllerMapJson, SpaceJson, SpacesJson};
use proto::{GroupKnownSpaces, SpaceId};
use service_cli::{Failure, NodesFlag};
use std::cell::Cell;
use std::collections::BTreeSet;
use std::time::Duration;

/// How long a node may take to catch up with the controller before the next is tried.
const NODE_TIMEOUT: Duration = Duration::from_secs(2);

/// How long a backup tries to get a list that the controller confirms.
const CONTROLLER_TIMEOUT: Duration = Duration::from_secs(8);

/// Fetches the spaces for one backup, with or without the controller.
pub(crate) struct SpaceListFetcher<'a> {
    /// The nodes named on the command line.
    named: &'a NodesFlag,
    is_controller_silent: Cell<bool>,
}

impl<'a> SpaceListFetcher<'a> {
    pub(super) fn new(named: &'a NodesFlag) -> Self {
        Self { named, is_controller_silent: Cell::new(false) }
    }

    /// The controller's list, or else the latest that a node knows. The caller compares it with the groups' own.
    pub(super) async fn fetch(&self, client: &Client) -> Result<Vec<SpaceJson>, BackupCopyError> {
        if !self.is_controller_silent.get() {
            match tokio::time::timeout(CONTROLLER_TIMEOUT, fetch_latest_spaces(client, self.named)).await {
                Ok(Err(BackupCopyError::Transient(_))) | Err(_) => self.is_controller_silent.set(true),
                Ok(result) => return result,
            }
            tracing::warn!(
                "the controller does not answer: the backup has the spaces as the nodes last knew them"
            );
        }
        let epochs = node_addresses(client, self.named).await?.into_iter().map(|node| async {
            let asking = AdminConnectionArgs::for_nodes(node.into(), NODE_TIMEOUT);
            let map: ControllerMapJson =
                admin::get_from_any_node(&asking, AdminRequest::new_get("/v1/cluster/map")).await.ok()?;
            Some((map.shard_map.epoch, asking))
        });
        let latest = join_all(epochs).await.into_iter().flatten().max_by_key(|(epoch, _)| *epoch);
        let (_, asking) =
            latest.ok_or_else(|| BackupCopyError::Transient("no node lists the spaces".to_owned()))?;
        let listed =
            admin::get_from_any_node::<SpacesJson>(&asking, AdminRequest::new_get("/v1/spaces")).await;
        Ok(listed.map_err(|failure| BackupCopyError::Transient(failure.to_string()))?.spaces)
    }
}

/// The current spaces, from the first node that confirms it is up to date. The nodes `named` on the command line come first,
/// since the others may be unreachable from here.
///
/// # Errors
/// If no node is up to date.
pub(super) async fn fetch_latest_spaces(
    client: &Client,
    named: &NodesFlag,
) -> Result<Vec<SpaceJson>, BackupCopyError> {
    let mut nodes = node_addresses(client, named).await?;
    let mut why = String::new();
    for _ in 0..nodes.len() {
        match fetch_spaces_from(nodes.join(",")).await {
            Ok(spaces) => return Ok(spaces),
            Err(failure) => why = format!("cannot get an up-to-date list of spaces: {failure}"),
        }
        nodes.rotate_left(1);
    }
    Err(BackupCopyError::Transient(why))
}

async fn node_addresses(client: &Client, named: &NodesFlag) -> Result<Vec<String>, BackupCopyError> {
    let mut nodes = named.seed_addresses()?;
    let others = client.cluster().await?.nodes.into_iter().map(|node| node.http);
    nodes.extend(others.filter(|node| !nodes.contains(node)).collect::<Vec<_>>());
    Ok(nodes)
}

/// The spaces according to the first reachable of `nodes`.
async fn fetch_spaces_from(nodes: String) -> Result<Vec<SpaceJson>, Failure> {
    let asking = AdminConnectionArgs::for_nodes(nodes.into(), NODE_TIMEOUT);
    let latest = admin::wait_for_map(&asking, NODE_TIMEOUT, |_| None).await?.shard_map.epoch;
    let SpacesJson { epoch, spaces } =
        admin::get_from_any_node(&asking, AdminRequest::new_get("/v1/spaces")).await?;
    match epoch >= latest {
        true => Ok(spaces),
        false => Err(Failure::Failed(format!("a node reports epoch {epoch}, the controller is at {latest}"))),
    }
}

/// Checks that the list matches the spaces that the groups knew.
///
/// # Errors
/// If a space was just created or removed and a group has not learned of it.
pub(super) fn check_matches_known_spaces(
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
        let known = GroupKnownSpaces { last: SpaceId(3), live: [SpaceId(1), SpaceId(3)].into() };
        let is_believed = |ids: &[u32]| {
            check_matches_known_spaces(&ids.iter().copied().map(space).collect::<Vec<_>>(), &known).is_ok()
        };
        assert!(is_believed(&[0, 1, 3]));
        assert!(!is_believed(&[0, 1]) && !is_believed(&[0]) && !is_believed(&[0, 1, 3, 4]));
    }
}
