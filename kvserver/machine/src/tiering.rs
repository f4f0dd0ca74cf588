//! Moves the machine's values between memory and its replica's files, as raftstore asks.
//!
//! Must never change what a command or a reader can observe, so copies are not told of it.

use super::copy::MachineMetadata;
use super::extents::count_unmerged;
use super::index::IndexEntry;
use super::shard::Shard;
use super::state::{ClockHand, KvMachine};
use super::value::{StoredValue, VersionedValue};
use super::value_id::ValueId;
use super::{chunk, stored_chunk};
use proto::{ShardId, SpaceId};
use raftstore_machine::mutation::{Mutation, is_on};
use raftstore_machine::{
    ColdValue, EvictionStep, LoadError, MachineCopyId, MissingValueCause, SnapshotChunk, SnapshotChunkCodec,
    TieredMachine, ValueAppender, ValueDeduplicator, ValueLocation, ValueUsage,
};
use std::ops::{Bound, Range};

/// The most keys that one step of a pass looks at, and the most values that it selects.
const PASSED_KEYS_MAX: usize = 2_048;
const SELECTED_MAX: usize = 256;

/// What the clock's hand is charged for passing a space of a shard, and at least for a value, in bytes of evicted values.
const SWEEP_COST: u64 = 128;

impl KvMachine {
    /// The entry of a key in a shard in any state.
    pub(super) fn find_entry(&self, shard: ShardId, space: SpaceId, key: &[u8]) -> Option<IndexEntry<'_>> {
        self.shards.get(&shard)?.find(space, key)
    }

    /// Runs `change`, which must keep the bytes, on the value of a key, if that exists.
    pub(super) fn move_value(
        &mut self,
        (shard, space, key): (ShardId, SpaceId, &[u8]),
        change: impl FnOnce(&mut StoredValue),
    ) {
        if let Some(shard) = self.shards.get_mut(&shard) {
            self.values -= shard.values;
            shard.change_keys(space, |keys| keys.move_value(key, change));
            self.values += shard.values;
        }
    }

    /// The same for the key of `cold`, which may have another value by now.
    fn move_cold_value(&mut self, cold: &ColdValue, change: impl FnOnce(&mut StoredValue)) {
        let id = ValueId::decode(&cold.id).expect("the id was made by this machine");
        self.move_value((id.shard, id.space, id.key), change);
    }

    /// The keys from a position on, in the order of a copy.
    fn entries_from<'a>(
        &'a self,
        (first, first_space, from): (ShardId, SpaceId, &'a [u8]),
    ) -> impl Iterator<Item = (ShardId, SpaceId, IndexEntry<'a>)> {
        self.shards.range(first..).flat_map(move |(&id, shard)| {
            let spaces = shard.key_maps_from_space(if id == first { first_space } else { SpaceId::DEFAULT });
            spaces.flat_map(move |(space, keys)| {
                let from = if (id, space) == (first, first_space) {
                    Bound::Included(from)
                } else {
                    Bound::Unbounded
                };
                keys.keys_from(from).map(move |found| (id, space, found))
            })
        })
    }
}

impl TieredMachine for KvMachine {
    fn value_usage(&self) -> ValueUsage {
        self.values
    }

    fn enable_extents(&mut self) {
        self.uses_extents = true;
    }

    fn has_stable_locations(&self) -> bool {
        true
    }

    fn evict_values(&mut self, bytes_max: u64, mut append: Option<ValueAppender<'_>>) -> EvictionStep {
        let (mut step, mut budget, hand) =
            (EvictionStep::default(), bytes_max.max(1), std::mem::take(&mut self.hand));
        let uses_extents = self.uses_extents;
        for (&id, shard) in self.shards.range_mut(ShardId(hand.shard)..) {
            let from = if id.0 == hand.shard {
                (SpaceId(hand.space), &hand.key[..])
            } else {
                (SpaceId::DEFAULT, &[][..])
            };
            self.values -= shard.values;
            let stopped = sweep_shard(shard, from, &mut budget, |space, key, entry| {
                let cost = (entry.value.len() as u64).max(SWEEP_COST);
                if let Some(append) = &mut append
                    && let Some(run) = write_tail(&mut entry.value, uses_extents, &mut **append)
                {
                    let name = ValueId::new(id, space, key, entry).encode();
                    step.appended.push(ColdValue::from_extents(name, entry.value.parts().0, run));
                }
                entry.value.uncache();
                cost
            });
            self.values += shard.values;
            if let Some((space, key)) = stopped {
                self.hand = ClockHand { shard: id.0, space: space.0, key };
                return step;
            }
        }
        step.is_round_complete = true;
        step
    }

    fn select_values(
        &self,
        cursor: &[u8],
        bytes_max: u64,
        select: &mut dyn FnMut(ValueLocation) -> bool,
    ) -> (Vec<ColdValue>, Option<Vec<u8>>) {
        let from = ValueId::decode(cursor)
            .map_or((ShardId(0), SpaceId::DEFAULT, &[][..]), |id| (id.shard, id.space, id.key));
        let (mut selected, mut bytes) = (Vec::new(), 0);
        for (passed, (shard, space, IndexEntry { key, entry, .. })) in self.entries_from(from).enumerate() {
            let id = || ValueId::new(shard, space, key, entry).encode();
            if passed == PASSED_KEYS_MAX || selected.len() == SELECTED_MAX || bytes >= bytes_max.max(1) {
                return (selected, Some(id()));
            }
            let (extents, _) = entry.value.written_parts();
            let chosen = (0..extents.len()).filter(|at| select(extents[*at])).map(|at| at..at + 1);
            if let Some(run) = chosen.reduce(|first, last| first.start..last.end) {
                bytes += entry.value.len() as u64;
                selected.push(ColdValue::from_extents(id(), &extents, run));
            }
        }
        (selected, None)
    }

    fn find_value(&self, id: &[u8]) -> Option<(Option<ValueLocation>, &[u8])> {
        let (cold, rest) = self.find_extents(id)?;
        let is_contiguous = cold.as_ref().is_none_or(|cold| cold.extents().count() == 1);
        is_contiguous.then_some((cold.map(|cold| cold.location), rest))
    }

    fn find_extents(&self, id: &[u8]) -> Option<(Option<ColdValue>, &[u8])> {
        let id = ValueId::decode(id)?;
        let found = self.find_entry(id.shard, id.space, id.key).filter(|found| id.names(found.entry))?;
        Some((ValueId::cold_value(id.shard, id.space, id.key, found.entry), found.entry.value.parts().1))
    }

    fn describe_value(&self, id: &[u8]) -> String {
        ValueId::decode(id).map(|id| id.to_string()).unwrap_or_default()
    }

    fn cache_value(&mut self, cold: &ColdValue, bytes: &[u8]) {
        self.move_cold_value(cold, |value| {
            if cold.extents().eq(value.parts().0.iter().copied())
                || is_on(Mutation::CacheOutdatedValue) && value.len() == cold.length()
            {
                value.cache(bytes);
            }
        });
    }

    fn rewrite_value(&mut self, cold: &ColdValue, bytes: &[u8], append: ValueAppender<'_>) {
        self.move_cold_value(cold, |value| {
            let (extents, tail) = value.written_parts();
            let Some(run) = find_run(&extents, cold) else { return };
            let has_tail = run.end == extents.len() && !tail.is_empty();
            let location = if has_tail { append(&[bytes, tail].concat()) } else { append(bytes) };
            value.replace_extents(run, location);
        });
    }

    fn copy_next_to_files(
        &mut self,
        copy: MachineCopyId,
        bytes_max: usize,
        append: ValueAppender<'_>,
    ) -> (SnapshotChunk, Vec<ValueLocation>) {
        let now = MachineMetadata { time_ms: self.time_ms, spaces: &self.spaces };
        let mut piece = chunk::ChunkWriter::referring_to_files(bytes_max, append, self.uses_extents);
        let remaining = self.copies.running_snapshot_copy(copy).fill_chunk(now, &self.shards, &mut piece);
        let (bytes, references) = piece.into_referring_chunk();
        for (shard, space, key, location) in &references.appended {
            let place = (*shard, *space, &bytes[key.clone()]);
            let is_cold = self.is_cold_tree_record(place);
            self.move_value(place, |value| {
                value.push_extent(*location);
                if is_cold {
                    value.uncache();
                }
            });
        }
        (SnapshotChunk { bytes, remaining }, references.locations)
    }

    fn move_values_to_files(&self, chunk: &[u8], store: ValueDeduplicator<'_>) -> Result<Vec<u8>, LoadError> {
        let reuse_or_write = |id: ValueId<'_>, value: Option<&[u8]>| {
            let present =
                self.find_entry(id.shard, id.space, id.key).map(|found| found.entry).filter(|entry| {
                    id.names(entry) || is_on(Mutation::ReuseOutdatedValue) && entry.value.len() == id.length
                });
            // The sender's snapshot may be older than its repair of the value, from this very replica.
            let value = match (value, present.map(|entry| entry.value.parts())) {
                (Some(value), _) | (None, Some(([], value))) => value,
                (None, Some((extents, tail))) => {
                    let kept = Vec::from_iter(extents.iter().map(|extent| store(&[], Some(*extent))));
                    return StoredValue::on_disk(&kept, tail);
                }
                (None, None) => {
                    let marker = ValueLocation::missing(MissingValueCause::Unsent, id.modified.0, id.length);
                    return StoredValue::OnDisk(store(&[], Some(marker)));
                }
            };
            let Some(own) = present.map(|entry| entry.value.written_parts().0).filter(|own| !own.is_empty())
            else {
                return StoredValue::OnDisk(store(value, None));
            };
            let (mut extents, mut rest) = (Vec::new(), value);
            for extent in own.iter() {
                let (bytes, later) = rest.split_at(extent.length as usize);
                extents.push(store(bytes, Some(*extent)));
                rest = later;
            }
            StoredValue::on_disk(&extents, rest)
        };
        stored_chunk::move_values_to_files(chunk, reuse_or_write).map_err(LoadError)
    }

    fn chunk_codec(&self) -> SnapshotChunkCodec {
        SnapshotChunkCodec {
            split: |chunk, bytes_max| stored_chunk::split_for_sending(chunk, bytes_max).map_err(LoadError),
            mark_missing: chunk::mark_value_lost,
        }
    }

    fn load_with_files(&mut self, chunk: &[u8]) -> Result<(), LoadError> {
        chunk::decode_stored_records(chunk).and_then(|records| self.load_records(records)).map_err(LoadError)
    }
}

/// Writes the bytes of an evicted value that no file has, or returns the extents that must be read to merge them with. A cached value
/// is not merged: freeing its cache may be enough.
fn write_tail(
    value: &mut StoredValue,
    uses_extents: bool,
    append: ValueAppender<'_>,
) -> Option<Range<usize>> {
    let (extents, tail) = value.written_parts();
    if tail.is_empty() {
        return None;
    }
    let unmerged = if uses_extents { count_unmerged(&extents, tail.len()) } else { 0 };
    if unmerged < extents.len() {
        return (!value.parts().0.is_empty()).then_some(unmerged..extents.len());
    }
    let location = append(tail);
    value.push_extent(location);
    None
}

/// Where the extents of `cold` are among `extents`. A location is never used twice, so they still have the same bytes.
fn find_run(extents: &[ValueLocation], cold: &ColdValue) -> Option<Range<usize>> {
    let count = cold.extents().count();
    let start = extents.windows(count).position(|run| cold.extents().eq(run.iter().copied()))?;
    Some(start..start + count)
}

/// Moves the hand through a shard; returns where `budget` ran out, if it did.
fn sweep_shard(
    shard: &mut Shard,
    (first, from): (SpaceId, &[u8]),
    budget: &mut u64,
    mut evict: impl FnMut(SpaceId, &[u8], &mut VersionedValue) -> u64,
) -> Option<(SpaceId, Vec<u8>)> {
    let mut next = Some(first);
    while let Some(first_left) = next {
        let (space, _) = shard.key_maps_from_space(first_left).next()?;
        let from = if space == first { from } else { &[] };
        let stopped =
            shard.change_keys(space, |keys| keys.sweep(from, budget, |key, entry| evict(space, key, entry)));
        if let Some(key) = stopped {
            return Some((space, key));
        }
        (*budget, next) = (budget.saturating_sub(SWEEP_COST), space.0.checked_add(1).map(SpaceId));
    }
    None
}
