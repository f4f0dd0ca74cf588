//! The cluster's spaces at the time of a backup.
//!
//! The controller knows their names and limits, and the groups know which may hold keys. If the two differ, a change is in
//! progress and neither is trusted.

use super::error::BackupCopyError;
use crate::admin::{self, AdminConnectionArgs, AdminRequest};
use client::Client;
use kvserver::service::{SpaceJson, SpacesJson};
use proto::{GroupKnownSpaces, SpaceId};
use service_cli::{Failure, NodesFlag};
use std::collections::BTreeSet;
use std::time::Duration;

/// How long a node may take to catch up with the controller before the next is tried.
const NODE_TIMEOUT: Duration = Duration::from_secs(2);

/// The current spaces, from the first node that confirms it is up to date. The nodes `named` on the command line come first,
/// since the others may be unreachable from here.
///
/// # Errors
/// If no node is up to date.
pub(super) async fn fetch_latest_spaces(
    client: &Client,
    named: &NodesFlag,
) -> Result<Vec<SpaceJson>, BackupCopyError> {
    let mut nodes = named.seed_addresses()?;
    let others = client.cluster().await?.nodes.into_iter().map(|node| node.http);
    nodes.extend(others.filter(|node| !nodes.contains(node)).collect::<Vec<_>>());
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
    let listed: BTreeSet<SpaceId> = ids.collect();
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
