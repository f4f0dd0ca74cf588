//! Loads a copy of a whole machine, or of a shard that moves here.
//!
//! Owns the validation of copies. Records arrive in the order they were emitted, so each replaces the one at its position. A
//! record that cannot come next is rejected, because chunks were lost, reordered or corrupted. It must never panic on input,
//! nor allocate out of proportion to it.

use super::bounds::{COUNTER_MAX, KEY_BYTES_MAX, SHARDS_MAX, VALUE_BYTES_MAX};
use super::chunk::{self, ChunkReader, MachineStateRecord};
use super::copy::{CopyPositionInShard, CopyTracker};
use super::events::ShardKeyEvent;
use super::keys::SpaceShardKeyMap;
use super::records;
use super::session::{ClientSession, rebase_active_s};
use super::shard::Shard;
use super::state::KvMachine;
use super::value::{StoredValue, VersionedValue};
use proto::{Revision, ShardId, ShardState, SpaceId, Version};
use raftstore_machine::mutation::{Mutation, is_on};
use raftstore_machine::{MissingValueCause, ValueLocation};
use std::borrow::Cow;

type RecordInSpace<'a> = (SpaceId, MachineStateRecord<'a>);

impl KvMachine {
    /// Loads all records of a chunk of a whole-machine copy.
    pub(super) fn load_records(&mut self, mut records: ChunkReader<'_>) -> Result<(), String> {
        if !self.copies.has_no_copies() {
            return Err("the machine is itself being copied".into());
        }
        let mut next = records.next().transpose()?;
        while let Some((space, record)) = next {
            // That mutation decides record by record.
            let run = user_key(space, &record).filter(|_| !is_on(Mutation::RestoreSnapshotWithoutTail));
            next = match run {
                Some((shard, _)) => self.load_key_run(shard, (space, record), &mut records)?,
                None => {
                    if !self.injected_bug_skips_record(space, &record) {
                        self.load_record(space, record)?;
                    }
                    records.next().transpose()?
                }
            };
        }
        Ok(())
    }

    /// Loads the key `first` and those that follow it in the same shard and space, with one update of the shard's counters.
    /// Returns the record after them.
    fn load_key_run<'a>(
        &mut self,
        id: ShardId,
        first: RecordInSpace<'a>,
        rest: &mut ChunkReader<'a>,
    ) -> Result<Option<RecordInSpace<'a>>, String> {
        self.require_shard(id)?;
        let (space, mut next) = (first.0, Some(first));
        let load = |keys: &mut SpaceShardKeyMap| {
            while let Some((of, record)) = &next
                && let Some((shard, key)) = user_key(*of, record)
                && (shard, *of) == (id, space)
            {
                let entry = record.to_entry(space)?;
                check_entry(space, key, &entry)?;
                keys.restore_copied_key(key, entry)?;
                next = rest.next().transpose()?;
            }
            Ok(next)
        };
        self.update_shard(id, |shard, _| shard.change_keys(space, load))
    }

    fn load_record(&mut self, space: SpaceId, record: MachineStateRecord<'_>) -> Result<(), String> {
        match record {
            MachineStateRecord::Time { time_ms } if time_ms < self.time_ms => {
                Err(format!("time goes back from {} to {time_ms}", self.time_ms))
            }
            MachineStateRecord::Time { time_ms } => {
                self.time_ms = time_ms;
                Ok(())
            }
            MachineStateRecord::Spaces { known } => {
                self.set_spaces(proto::decode(known).map_err(|error| error.to_string())?);
                Ok(())
            }
            MachineStateRecord::State { shard, state } => self.restore_shard_state(shard, state),
            MachineStateRecord::Cleared { shard } => {
                self.require_shard(shard)?;
                drop(self.update_shard(shard, |shard, _| shard.take_contents()));
                Ok(())
            }
            MachineStateRecord::SessionGone { shard, client }
                if !self.require_shard(shard)?.sessions.contains_key(&client) =>
            {
                Err("removal of a session that does not exist".into())
            }
            MachineStateRecord::KeyLost { shard, key } => {
                self.mark_missing((shard, space, key), MissingValueCause::Unsent)
            }
            MachineStateRecord::KeyAbsent { .. } => {
                Err("the copy of a machine is made by one machine".into())
            }
            record => {
                let Some(shard) = record.shard() else {
                    return Err("a record that belongs to no shard".into());
                };
                self.require_shard(shard)?;
                self.update_shard(shard, |home, copies| load_shard_record(shard, home, space, record, copies))
            }
        }
    }

    /// Replaces the placeholder that the same chunk has brought.
    fn mark_missing(
        &mut self,
        (id, space, key): (ShardId, SpaceId, &[u8]),
        why: MissingValueCause,
    ) -> Result<(), String> {
        let Some(&VersionedValue { value: StoredValue::Unwritten(ref bytes), version, created, modified }) =
            self.find_entry(id, space, key).map(|found| found.entry)
        else {
            return Err("a lost value without its placeholder".into());
        };
        let value = StoredValue::OnDisk(ValueLocation::missing(why, modified.0, bytes.len()));
        let entry = VersionedValue { value, version, created, modified };
        self.update_shard(id, |shard, _| {
            shard.update_key_and_indexes(space, key, |keys| keys.restore_copied_key(key, entry)).map(drop)
        })
    }

    fn restore_shard_state(&mut self, id: ShardId, state: ShardState) -> Result<(), String> {
        if id.0 >= SHARDS_MAX {
            return Err(format!("shard is out of range: {id}"));
        }
        if matches!(state, ShardState::Absent) {
            return Err(format!("state of a shard that was never here: {id}"));
        }
        self.set_shard_state(id, state);
        Ok(())
    }

    fn require_shard(&self, id: ShardId) -> Result<&Shard, String> {
        self.shards.get(&id).ok_or_else(|| format!("shard has no state: {id}"))
    }

    /// Imports all records of a chunk of shard `id`. If the chunk is malformed, some may already have been imported.
    ///
    /// A session keeps its idle time: its last activity is converted from the source's clock, which the chunk carries, to
    /// this group's.
    pub(super) fn import_chunk(&mut self, id: ShardId, piece: &[u8]) -> Result<(), String> {
        let (mut there_ms, here_ms) = (None, self.time_ms);
        for record in chunk::decode_records(piece)? {
            let (space, record) = record?;
            let rebased;
            let record = match (record, there_ms) {
                (MachineStateRecord::Time { time_ms }, _) => {
                    there_ms = Some(time_ms);
                    continue;
                }
                (MachineStateRecord::Session { .. }, _) if is_on(Mutation::ForgetSessionsInMove) => continue,
                (
                    MachineStateRecord::Session { shard, client, lowest, active_s, answers },
                    Some(there_ms),
                ) => {
                    let active_s = rebase_active_s(active_s, there_ms, here_ms);
                    MachineStateRecord::Session { shard, client, lowest, active_s, answers }
                }
                (
                    MachineStateRecord::Key { shard, key, value, version, created, modified },
                    Some(there_ms),
                ) if space == SpaceId::SYSTEM => {
                    rebased = records::rebase_record_time(key, value, there_ms, here_ms);
                    let value = rebased.as_deref().unwrap_or(value);
                    MachineStateRecord::Key { shard, key, value, version, created, modified }
                }
                (MachineStateRecord::Session { .. }, None) => return Err("a session without a time".into()),
                (MachineStateRecord::State { .. } | MachineStateRecord::Cleared { .. }, _) => {
                    return Err("a shard's copy says where the shard is in its life".into());
                }
                (MachineStateRecord::KeyLost { shard, key }, _) if shard == id => {
                    self.mark_missing((shard, space, key), MissingValueCause::Lost)?;
                    continue;
                }
                (record, _) => record,
            };
            if record.shard() != Some(id) {
                return Err(format!("a record of another shard than {id}"));
            }
            self.update_shard(id, |shard, copies| load_shard_record(id, shard, space, record, copies))?;
        }
        Ok(())
    }
}

/// The shard and the key of a present key that is no system record, and so is in no other index.
fn user_key<'a>(space: SpaceId, record: &MachineStateRecord<'a>) -> Option<(ShardId, &'a [u8])> {
    match *record {
        _ if space == SpaceId::SYSTEM => None,
        MachineStateRecord::Key { shard, key, .. }
        | MachineStateRecord::KeyInFile { shard, key, .. }
        | MachineStateRecord::KeyInExtents { shard, key, .. } => Some((shard, key)),
        _ => None,
    }
}

/// Loads one record into its shard.
fn load_shard_record(
    id: ShardId,
    shard: &mut Shard,
    space: SpaceId,
    record: MachineStateRecord<'_>,
    copies: &mut CopyTracker,
) -> Result<(), String> {
    match record {
        MachineStateRecord::Key { key, .. }
        | MachineStateRecord::KeyInFile { key, .. }
        | MachineStateRecord::KeyInExtents { key, .. } => {
            let entry = record.to_entry(space)?;
            check_entry(space, key, &entry)?;
            if space == SpaceId::SYSTEM {
                records::validate_system_record(key, entry.value.in_memory())?;
            }
            let existed =
                shard.update_key_and_indexes(space, key, |keys| keys.restore_copied_key(key, entry))?;
            copies.record_change(id, &CopyPositionInShard::Key(space, Cow::Borrowed(key)), existed, true);
        }
        MachineStateRecord::KeyGone { key, .. } => {
            if !shard.update_key_and_indexes(space, key, |keys| keys.remove_unconditionally(key)) {
                return Err("removal of a key that does not exist".into());
            }
            copies.record_change(id, &CopyPositionInShard::Key(space, Cow::Borrowed(key)), true, false);
        }
        MachineStateRecord::KeyAbsent { key, .. } => {
            check_key_length(space, key)?;
            if shard.update_key_and_indexes(space, key, |keys| keys.remove_unconditionally(key)) {
                copies.record_change(id, &CopyPositionInShard::Key(space, Cow::Borrowed(key)), true, false);
            }
        }
        MachineStateRecord::Session { client, lowest, active_s, answers, .. } => {
            let existed = shard.put_session(client, ClientSession::decode(lowest, active_s, answers)?);
            copies.record_change(id, &CopyPositionInShard::Session(client), existed, true);
        }
        MachineStateRecord::SessionGone { client, .. } => {
            // An imported session may expire here before it does at the source.
            if shard.remove_session(client) {
                copies.record_change(id, &CopyPositionInShard::Session(client), true, false);
            }
        }
        MachineStateRecord::Event { revision, change, key, .. } => {
            check_key_length(space, key)?;
            shard.events.restore_copied_event(&ShardKeyEvent { revision, change, space, key })?;
            copies.record_change(id, &CopyPositionInShard::Tail, true, true);
        }
        MachineStateRecord::Tail { floor, revision, .. } => {
            shard.events.verify_copied_events(floor, revision)?
        }
        MachineStateRecord::Time { .. }
        | MachineStateRecord::KeyLost { .. }
        | MachineStateRecord::State { .. }
        | MachineStateRecord::Cleared { .. }
        | MachineStateRecord::Space { .. }
        | MachineStateRecord::Spaces { .. } => {
            return Err("a record that is not part of a shard's contents".into());
        }
    }
    Ok(())
}

/// How much longer a system key may be than the user key it refers to.
const SYSTEM_KEY_OVERHEAD_BYTES: usize = 16;

/// Rejects an entry that no machine can have emitted.
fn check_entry(space: SpaceId, key: &[u8], entry: &VersionedValue) -> Result<(), String> {
    check_key_length(space, key)?;
    let VersionedValue { ref value, version, created, modified } = *entry;
    if value.len() > VALUE_BYTES_MAX {
        return Err(format!("value is too long: {} bytes of {VALUE_BYTES_MAX}", value.len()));
    }
    if version < Version(1) || version > Version(COUNTER_MAX) || created < Revision(1) || modified < created {
        return Err(format!("key at version {version}, created at {created}, modified at {modified}"));
    }
    Ok(())
}

fn check_key_length(space: SpaceId, key: &[u8]) -> Result<(), String> {
    let more = if space == SpaceId::SYSTEM { SYSTEM_KEY_OVERHEAD_BYTES } else { 0 };
    if key.len() > KEY_BYTES_MAX + more {
        return Err(format!("key is too long: {} bytes of {KEY_BYTES_MAX}", key.len()));
    }
    Ok(())
}
