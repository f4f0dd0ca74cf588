//! The spaces that a machine was told of: it takes no write in any other, and frees the keys of those that were dropped.
//!
//! Owns which spaces are known, by [`Command::Spaces`](proto::Command::Spaces): lists merge, so that one that comes late
//! or twice changes nothing. Every such command frees [`FREED_PER_COMMAND_MAX`] keys at most: the leader tells the same
//! list again until [none is left](KvMachine::holds_dropped). Only shards that are served are freed; a frozen one must
//! arrive as it is, and one that comes in is freed once it is served.

use super::KvMachine;
use super::bookkeeping::keep;
use super::bounds::FREED_PER_COMMAND_MAX;
use super::copy::{Copies, Part};
use super::leases::unbind;
use super::records::{BOND, LAST_CHANGE, SEQUENCE, of_space};
use super::shard::Shard;
use super::usage::SpaceUsage;
use proto::{
    Code, Error, KnownSpaces, LifecycleAnswer, LifecycleError, SPACES_MAX, ShardId, ShardState, SpaceId,
    SpaceStanding,
};
use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};

impl KvMachine {
    /// The spaces that it was told of.
    pub fn spaces(&self) -> &KnownSpaces {
        &self.spaces
    }

    /// How much the shards that are served here hold of each space, `default` included, without counting anew.
    pub fn space_usage(&self) -> BTreeMap<SpaceId, SpaceUsage> {
        let mut all = BTreeMap::<SpaceId, SpaceUsage>::new();
        for (_, shard) in self.serving() {
            for (space, keys) in shard.keys_from(SpaceId::DEFAULT).filter(|(id, _)| *id != SpaceId::SYSTEM) {
                *all.entry(space).or_default() += keys.usage();
            }
        }
        all
    }

    /// How much the shards that are served here hold of one space, without counting anew.
    pub(crate) fn usage_in(&self, space: SpaceId) -> SpaceUsage {
        let mut held = SpaceUsage::default();
        self.serving().filter_map(|(_, shard)| shard.keys(space)).for_each(|keys| held += keys.usage());
        held
    }

    /// Whether keys of dropped spaces are left that a further [`Command::Spaces`](proto::Command::Spaces) would free.
    pub fn holds_dropped(&self) -> bool {
        self.dropped().next().is_some()
    }

    /// Refuses a write in a space that does not live, as far as is known here. That of the shards' own records never does.
    pub(super) fn admit(&self, space: SpaceId) -> Result<(), Error> {
        match self.spaces.standing(space) {
            SpaceStanding::Live | SpaceStanding::Dropped if space != SpaceId::SYSTEM => self.show(space),
            _ => Err(Error::new(Code::Unavailable, format!("the group has not heard of {space} yet"))),
        }
    }

    /// Refuses a read in a space that was dropped. One that is not known here yet is read: what a shard brought along is
    /// there, and nothing else was written.
    pub(super) fn show(&self, space: SpaceId) -> Result<(), Error> {
        match self.spaces.standing(space) {
            SpaceStanding::Dropped => Err(Error::new(Code::UnknownSpace, format!("{space} was dropped"))),
            SpaceStanding::Live | SpaceStanding::Unheard => Ok(()),
        }
    }

    /// Takes in a list of spaces, and frees a bounded number of keys of those that were dropped.
    pub(super) fn learn_spaces(&mut self, known: &KnownSpaces) -> LifecycleAnswer {
        if known.live.len() > SPACES_MAX {
            return Err(LifecycleError::Spaces { count: known.live.len() as u64 });
        }
        self.spaces.merge(known);
        let mut left = FREED_PER_COMMAND_MAX;
        let dropped: Vec<(ShardId, SpaceId)> = self.dropped().take(left).collect();
        // Values may be large, and freeing them takes its time: that is left for later.
        let mut freed = Vec::new();
        for (id, space) in dropped {
            self.change(id, |shard, copies| {
                forget_records(id, shard, space, &mut left, copies);
                shard.change_keys(space, |keys| {
                    while left > 0
                        && let Some((key, entry)) = keys.pop_first()
                    {
                        freed.push(entry);
                        copies.mark(id, &Part::Key(space, Cow::Owned(key.into_vec())), true, false);
                        left -= 1;
                    }
                });
            });
        }
        self.leave_entries(freed);
        Ok(())
    }

    pub(super) fn serving(&self) -> impl Iterator<Item = (ShardId, &Shard)> {
        let serves = |(_, shard): &(&ShardId, &Shard)| matches!(shard.state, ShardState::Serving { .. });
        self.shards.iter().filter(serves).map(|(id, shard)| (*id, shard))
    }

    /// The dropped spaces of which shards that are served here hold keys.
    fn dropped(&self) -> impl Iterator<Item = (ShardId, SpaceId)> {
        let is_dropped = |space: &SpaceId| {
            *space != SpaceId::SYSTEM && self.spaces.standing(*space) == SpaceStanding::Dropped
        };
        self.serving().flat_map(move |(id, shard)| {
            let spaces: BTreeSet<SpaceId> =
                shard.spaces.keys().copied().chain(shard.derived.spaces()).collect();
            spaces.into_iter().filter(is_dropped).map(move |space| (id, space))
        })
    }
}

/// Frees what a shard keeps for itself about the keys of a space, `left` records at most.
fn forget_records(id: ShardId, shard: &mut Shard, space: SpaceId, left: &mut usize, copies: &mut Copies) {
    for kind in [BOND, SEQUENCE, LAST_CHANGE] {
        let prefix = of_space(kind, space);
        let records: Vec<Vec<u8>> =
            shard.own_records_of(&prefix).take(*left).map(|(key, _)| key.to_vec()).collect();
        *left -= records.len();
        for record in records {
            match kind {
                BOND => unbind(id, shard, (space, &record[prefix.len()..]), copies),
                _ => keep(id, shard, &record, None, copies),
            }
        }
    }
}
