//! Copies of all keys, for backups: what is handed out, and what it says.
//!
//! Like those of single shards these copies are no part of the state that replicas agree on, and are gone with the machine in
//! which they were begun. They have the format of all copies; [`backup_records`] tells of it what matters outside of a group.

use super::KvMachine;
use super::copy::{Copy, Now};
use super::piece::{self, StateRecord};
use super::records::{ALIVE, BOND, Bond, SEQUENCE, Term, number_in, place_in};
use super::shard::Shard;
use super::shard_copy::{SHARD_COPIES_MAX, ShardCopyEnded, ShardCopyRefused};
use proto::{CopyToken, Epoch, KnownSpaces, LeaseId, ShardId, ShardState, SpaceId, Version};
use raftstore::CopyStep;

/// Until when a key stays.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum KeyStay {
    /// As long as this lease is alive.
    Lease(LeaseId),
    /// Until then, by the group's time.
    Until(u64),
}

/// What a backup hears of a group. A later word about the same replaces an earlier one.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum BackupRecord<'a> {
    /// The group's time, in milliseconds.
    Time(u64),
    /// The spaces of which the group was told.
    Spaces(KnownSpaces),
    /// Where a shard stands in its life here.
    Shard(ShardId, ShardState),
    /// Of all that was told of a shard but its state, nothing is here any more.
    Cleared(ShardId),
    /// A key; `None` where it is no more.
    Key {
        /// Its shard.
        shard: ShardId,
        /// Its space.
        space: SpaceId,
        /// The key.
        key: &'a [u8],
        /// Its version and its value.
        held: Option<(Version, &'a [u8])>,
    },
    /// Until when a key stays; `None` where that is as long as nobody removes it.
    Stay {
        /// The key's shard.
        shard: ShardId,
        /// Its space.
        space: SpaceId,
        /// The key.
        key: &'a [u8],
        /// Until when.
        stay: Option<KeyStay>,
    },
    /// How long a lease lasts each time that it is kept alive, in milliseconds; `None` where it has ended.
    Lease(LeaseId, Option<u64>),
    /// The last number of a sequence; `None` where it is forgotten.
    Sequence {
        /// The shard of the prefix.
        shard: ShardId,
        /// The space of its keys.
        space: SpaceId,
        /// What its keys begin with.
        prefix: &'a [u8],
        /// The number.
        last: Option<u64>,
    },
}

impl KvMachine {
    /// Begins a copy of all keys that are here. One that runs goes on.
    ///
    /// # Errors
    /// [`ShardCopyRefused::TooMany`].
    pub fn backup_begin(&self, copy: CopyToken) -> Result<(), ShardCopyRefused> {
        let mut copies = self.copies.of_shards();
        if copies.contains_key(&copy) {
            return Ok(());
        }
        // Backups leave half of the slots to shard moves.
        if copies.len() >= SHARD_COPIES_MAX / 2 {
            return Err(ShardCopyRefused::TooMany);
        }
        copies.insert(copy, Copy::of_keys());
        Ok(())
    }

    /// The next piece of such a copy: about `bytes_max` bytes (more only for a single larger record). Where nothing remains,
    /// all pieces together say how the keys are now.
    ///
    /// # Errors
    /// [`ShardCopyEnded`] where another machine took this one's place.
    pub fn backup_next(&self, copy: CopyToken, bytes_max: usize) -> Result<CopyStep, ShardCopyEnded> {
        let mut copies = self.copies.of_shards();
        let running = copies.get_mut(&copy).ok_or(ShardCopyEnded(copy))?;
        let now = Now { time_ms: self.time_ms, spaces: &self.spaces };
        Ok(running.step(now, &self.shards, bytes_max))
    }

    /// The shards that are served here, each with the move that brought it; `None` while a transaction holds a key of any shard
    /// that is here.
    pub(crate) fn still_shards(&self) -> Option<Vec<(ShardId, Epoch)>> {
        let since = |(id, shard): (ShardId, &Shard)| match shard.state {
            ShardState::Serving { epoch, .. } => Some((id, epoch)),
            _ => None,
        };
        (self.usage().held == 0).then(|| self.serving().filter_map(since).collect())
    }
}

/// What a piece of such a copy says, in its order.
///
/// # Errors
/// Why this build cannot read it.
pub fn backup_records(
    piece: &[u8],
) -> Result<impl Iterator<Item = Result<BackupRecord<'_>, String>>, String> {
    let records = piece::records(piece)?;
    Ok(records.filter_map(|record| record.and_then(|(space, record)| told(space, record)).transpose()))
}

fn told(space: SpaceId, record: StateRecord<'_>) -> Result<Option<BackupRecord<'_>>, String> {
    Ok(match record {
        StateRecord::Time { time_ms } => Some(BackupRecord::Time(time_ms)),
        StateRecord::State { shard, state } => Some(BackupRecord::Shard(shard, state)),
        StateRecord::Cleared { shard } => Some(BackupRecord::Cleared(shard)),
        StateRecord::Key { shard, key, value, version, .. } => {
            told_key(shard, space, key, Some((version, value)))?
        }
        StateRecord::KeyGone { shard, key } | StateRecord::KeyAbsent { shard, key } => {
            told_key(shard, space, key, None)?
        }
        StateRecord::Spaces { known } => {
            Some(BackupRecord::Spaces(proto::decode(known).map_err(|error| error.to_string())?))
        }
        StateRecord::Space { .. }
        | StateRecord::Session { .. }
        | StateRecord::SessionGone { .. }
        | StateRecord::Event { .. }
        | StateRecord::Tail { .. } => None,
    })
}

/// What a key says: one of a caller, or one that the shard keeps for itself.
fn told_key<'a>(
    shard: ShardId,
    space: SpaceId,
    key: &'a [u8],
    held: Option<(Version, &'a [u8])>,
) -> Result<Option<BackupRecord<'a>>, String> {
    if space != SpaceId::SYSTEM {
        return Ok(Some(BackupRecord::Key { shard, space, key, held }));
    }
    let record = held.map(|(_, record)| record);
    let malformed = || "a record of the shard's own is none".to_owned();
    let (kind, rest) = key.split_first().ok_or_else(malformed)?;
    Ok(match *kind {
        BOND => {
            let (space, key) = place_in(rest).ok_or_else(malformed)?;
            let stay =
                record.map(|record| proto::decode::<Bond>(record).map_err(|_| malformed())).transpose()?;
            let stay = stay.map(|bond| match bond {
                Bond::Lease(lease) => KeyStay::Lease(lease),
                Bond::Until(until_ms) => KeyStay::Until(until_ms),
            });
            Some(BackupRecord::Stay { shard, space, key, stay })
        }
        ALIVE => {
            let lease = LeaseId(number_in(rest).ok_or_else(malformed)?);
            let term = record.map(|record| proto::decode::<Term>(record).map_err(|_| malformed()));
            Some(BackupRecord::Lease(lease, term.transpose()?.map(|term| term.ttl_ms)))
        }
        SEQUENCE => {
            let (space, prefix) = place_in(rest).ok_or_else(malformed)?;
            let last = record.map(|record| number_in(record).ok_or_else(malformed)).transpose()?;
            Some(BackupRecord::Sequence { shard, space, prefix, last })
        }
        _ => None,
    })
}
