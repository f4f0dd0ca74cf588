//! The version at which a new key starts. In users' spaces it is none that an earlier key of that name has had, so that no condition
//! holds for a value that its caller never saw.
//!
//! A shard cannot remember each deleted key, so it remembers only that users have deleted one. From then on its new keys start
//! [above all earlier versions](Version::above_predecessors). They also do where earlier keys left no trace in the shard: after a
//! restore or a give-up has raised its revision, and in a space that may replace a dropped one. Until then they start at 1.
//!
//! The services' spaces always count from 1: services show such versions, and their own conditions name revisions where keys return.

use super::copy::CopyTracker;
use super::records::USER_DELETION;
use super::revision_floor::REVISION_FLOOR_MIN;
use super::shard::Shard;
use super::system_writes::set_system_record;
use proto::{GroupKnownSpaces, Revision, ShardId, SpaceId, Version};
use std::collections::BTreeSet;

/// What that takes of a group's list of spaces.
#[derive(Debug, Default)]
pub(super) struct UserSpaces {
    ids: BTreeSet<SpaceId>,
    /// The lowest id that was dropped. A later space may have its name.
    first_dropped: Option<SpaceId>,
}

impl UserSpaces {
    pub(super) fn new(known: &GroupKnownSpaces) -> Self {
        let first_dropped = (1..=known.last.0).map(SpaceId).find(|space| !known.live.contains(space));
        Self { ids: known.of_users.clone(), first_dropped }
    }
}

/// The version of a key that is created in `space` at `revision`.
pub(super) fn first_version(shard: &Shard, space: SpaceId, revision: Revision) -> Version {
    let Some(users) = shard.user_spaces.as_ref().filter(|users| users.ids.contains(&space)) else {
        return Version(1);
    };
    let may_have_predecessor = revision.0 >= REVISION_FLOOR_MIN
        || users.first_dropped.is_some_and(|dropped| dropped < space)
        || shard.derived.has_user_deletion;
    if may_have_predecessor { Version::above_predecessors(revision) } else { Version(1) }
}

/// Must follow each deletion of a key in `space`.
pub(super) fn note_deletion(id: ShardId, shard: &mut Shard, space: SpaceId, copies: &mut CopyTracker) {
    if !shard.derived.has_user_deletion
        && shard.user_spaces.as_ref().is_some_and(|it| it.ids.contains(&space))
    {
        set_system_record(id, shard, &[USER_DELETION], Some(&[]), copies);
    }
}
