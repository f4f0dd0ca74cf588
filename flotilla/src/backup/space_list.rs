//! The spaces that a cluster had at a backup's moment.
//!
//! Relies on two witnesses: the controller knows their names and limits, and the groups know in which there were keys. Where they
//! differ something is under way, and neither is believed.

use super::setback::Setback;
use crate::admin::{self, AdminArgs, Asking};
use client::Client;
use kvserver::service::{SpaceJson, SpacesJson};
use proto::{KnownSpaces, SpaceId};
use service_cli::{Failure, Nodes};
use std::collections::BTreeSet;
use std::time::Duration;

/// The space that is there while a restore has not come to its end.
pub(crate) const RESTORE_SPACE: &str = "flotilla-restore";

/// How long a node may take to come up with the controller before another is asked.
const NODE_TIME: Duration = Duration::from_secs(2);

/// All spaces, no earlier than now: one node after the other is asked until one knows that it is up to date, and first of all those
/// that were `named` on the command line. The others may not be within reach from here.
///
/// # Errors
/// Where none is.
pub(super) async fn latest(client: &Client, named: &Nodes) -> Result<Vec<SpaceJson>, Setback> {
    let mut nodes = named.seeds()?;
    let others = client.cluster().await?.nodes.into_iter().map(|node| node.http);
    nodes.extend(others.filter(|node| !nodes.contains(node)).collect::<Vec<_>>());
    let mut why = String::new();
    for _ in 0..nodes.len() {
        match told_by(nodes.join(",")).await {
            Ok(spaces) => return Ok(spaces),
            Err(failure) => why = format!("the spaces are not known for sure: {failure}"),
        }
        nodes.rotate_left(1);
    }
    Err(Setback::Passing(why))
}

/// What the first of `nodes` tells that can be reached.
async fn told_by(nodes: String) -> Result<Vec<SpaceJson>, Failure> {
    let asking = AdminArgs::asking(nodes.into(), NODE_TIME);
    let latest = admin::wait(&asking, NODE_TIME, |_| None).await?.shard_map.epoch;
    let SpacesJson { epoch, spaces } = admin::fetch(&asking, Asking::get("/v1/spaces")).await?;
    match epoch >= latest {
        true => Ok(spaces),
        false => {
            Err(Failure::Failed(format!("a node tells of epoch {epoch}, the controller is at {latest}")))
        }
    }
}

/// Whether the list names just the spaces that the groups knew.
///
/// # Errors
/// Where it does not: one was created or removed at that very time, or a group has not heard of it yet.
pub(super) fn agree(listed: &[SpaceJson], known: &KnownSpaces) -> Result<(), Setback> {
    let ids = listed.iter().map(|space| SpaceId(space.id)).filter(|space| *space != SpaceId::DEFAULT);
    let listed: BTreeSet<SpaceId> = ids.collect();
    match listed.symmetric_difference(&known.live).next() {
        None => Ok(()),
        Some(space) => {
            Err(Setback::Passing(format!("{space} was created or removed, and not all groups knew of it")))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A list that lacks a space of which a group knows is not believed, nor one that names a space of which none has heard.
    #[test]
    fn lists_must_agree() {
        let space = |id| SpaceJson { id, ..SpaceJson::default() };
        let known = KnownSpaces { last: SpaceId(3), live: [SpaceId(1), SpaceId(3)].into() };
        let is_believed =
            |ids: &[u32]| agree(&ids.iter().copied().map(space).collect::<Vec<_>>(), &known).is_ok();
        assert!(is_believed(&[0, 1, 3]));
        assert!(!is_believed(&[0, 1]) && !is_believed(&[0]) && !is_believed(&[0, 1, 3, 4]));
    }
}
