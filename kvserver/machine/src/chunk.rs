//! The chunk format of copies.
//!
//! A chunk is a version byte followed by records in bincode 2 (standard configuration: little-endian, variable-length
//! integers), each starting with its kind. Byte strings borrow from the chunk, so decoding allocates no more than the input
//! justifies. Golden tests pin the layout; kinds are only added at the end.
//!
//! A key's record does not name its space: a separate record precedes the first key of each space, and a chunk starts in
//! `default`.
//!
//! A chunk of a stored snapshot may refer to its replica's value files, and then has a flag in its version byte. Such a chunk never
//! leaves the node, and is refused wherever chunks arrive.

use super::events::KeyEventKind;
use super::extents::{checked_extent, decode_extents, encode_extents, is_worth_an_extent, total_length};
use super::records::{AUTHOR, LAST_CHANGE};
use super::value::{StoredValue, VersionedValue};
use super::value_id::ValueId;
use bincode::config::{Configuration, standard};
use bincode::{BorrowDecode, Encode};
use proto::{ClientSessionId, GroupKnownSpaces, Revision, Sequence, ShardId, ShardState, SpaceId, Version};
use raftstore_machine::{LoadError, PartialChunk, ValueAppender, ValueLocation};
use std::ops::Range;

/// The version of a chunk with no space but `default`. Before version 2, shards had no states. A new kind of record needs a
/// new version, so that a machine that does not know it stops.
pub(super) const VERSION: u8 = 2;

/// The version of a chunk with a record that spaces introduced; used only for such chunks.
pub(super) const SPACES_VERSION: u8 = 3;

/// The version of a chunk with [system records](super::records) or cached replies of transactions and leases; used only for
/// such chunks.
pub(super) const SYSTEM_RECORDS_VERSION: u8 = 4;

/// The version of a chunk with the author of a change; used only for such chunks.
pub(super) const AUDIT_VERSION: u8 = 5;

/// Added to the version of a chunk that refers to value files.
const REFERS_TO_FILES: u8 = 0x80;

/// The kinds of [`MachineStateRecord::Key`], [`MachineStateRecord::KeyInFile`] and [`MachineStateRecord::KeyInExtents`].
const KEY_KIND: u32 = 1;
const KEY_IN_FILE_KIND: u32 = 12;
const KEY_IN_EXTENTS_KIND: u32 = 13;

const CONFIG: Configuration = standard();

/// The largest size of a record without its byte strings.
pub(super) const RECORD_OVERHEAD_BYTES: usize = 64;

/// One record of a machine's state. A later record at the same position replaces an earlier one.
#[derive(Clone, Debug, PartialEq, Eq, Encode, BorrowDecode)]
pub(super) enum MachineStateRecord<'a> {
    /// The machine's replicated time.
    Time { time_ms: u64 },
    /// A key that is present.
    Key {
        shard: ShardId,
        key: &'a [u8],
        value: &'a [u8],
        version: Version,
        created: Revision,
        modified: Revision,
    },
    /// A key that was emitted earlier and has been deleted.
    KeyGone { shard: ShardId, key: &'a [u8] },
    /// A session; `answers` as in [`ClientSession::encode_cached_replies`](super::session::ClientSession::encode_cached_replies).
    Session { shard: ShardId, client: ClientSessionId, lowest: Sequence, active_s: u64, answers: &'a [u8] },
    /// A session that was emitted earlier and has been removed.
    SessionGone { shard: ShardId, client: ClientSessionId },
    /// An event of the shard's window.
    Event { shard: ShardId, revision: Revision, change: KeyEventKind, key: &'a [u8] },
    /// The end of a shard's events: those above `floor` and up to `revision` have been emitted.
    Tail { shard: ShardId, floor: Revision, revision: Revision },
    /// A shard's lifecycle state; precedes its other records. A single-shard copy has none.
    State { shard: ShardId, state: ShardState },
    /// Discards all earlier records of a shard except its state.
    Cleared { shard: ShardId },
    /// An absent key that may or may not have been emitted: a replica that took over the copy cannot know.
    KeyAbsent { shard: ShardId, key: &'a [u8] },
    /// The space of the keys and events that follow in this chunk.
    Space { space: SpaceId },
    /// The known spaces: a [`GroupKnownSpaces`] encoded with [`proto::encode`]. A single-shard copy has none.
    Spaces { known: &'a [u8] },
    /// A key whose value is the `length` bytes at `address` of this replica's value files, followed by `tail`.
    KeyInFile {
        shard: ShardId,
        key: &'a [u8],
        address: u64,
        length: u32,
        tail: &'a [u8],
        version: Version,
        created: Revision,
        modified: Revision,
    },
    /// The same for a value in several [extents](encode_extents), from level 5 on.
    KeyInExtents {
        shard: ShardId,
        key: &'a [u8],
        extents: &'a [u8],
        tail: &'a [u8],
        version: Version,
        created: Revision,
        modified: Revision,
    },
    /// The key's value earlier in this chunk is a placeholder for one that the sender could not read. In the chunks of a backup, and
    /// from level 6 on in all that travel.
    KeyLost { shard: ShardId, key: &'a [u8] },
}

impl MachineStateRecord<'_> {
    /// The record's shard; `None` for records of the whole machine.
    pub(super) fn shard(&self) -> Option<ShardId> {
        match *self {
            Self::Time { .. } | Self::Space { .. } | Self::Spaces { .. } => None,
            Self::Key { shard, .. }
            | Self::KeyInFile { shard, .. }
            | Self::KeyInExtents { shard, .. }
            | Self::KeyGone { shard, .. }
            | Self::KeyAbsent { shard, .. }
            | Self::KeyLost { shard, .. }
            | Self::Session { shard, .. }
            | Self::SessionGone { shard, .. }
            | Self::Event { shard, .. }
            | Self::Tail { shard, .. }
            | Self::State { shard, .. }
            | Self::Cleared { shard } => Some(shard),
        }
    }

    /// The bytes of its byte strings, with a value that is in a file.
    pub(super) fn payload_bytes(&self) -> usize {
        match *self {
            Self::Key { key, value, .. } => key.len() + value.len(),
            Self::KeyInFile { key, length, tail, .. } => key.len() + length as usize + tail.len(),
            Self::KeyInExtents { key, extents, tail, .. } => {
                key.len() + total_length(&decode_extents(extents).unwrap_or_default()) + tail.len()
            }
            Self::KeyGone { key: bytes, .. }
            | Self::KeyAbsent { key: bytes, .. }
            | Self::KeyLost { key: bytes, .. }
            | Self::Event { key: bytes, .. }
            | Self::Session { answers: bytes, .. }
            | Self::Spaces { known: bytes } => bytes.len(),
            _ => 0,
        }
    }

    /// The entry that the record of a present key in `space` describes.
    pub(super) fn to_entry(&self, space: SpaceId) -> Result<VersionedValue, String> {
        const MISPLACED: &str = "a value in a file where none can be";
        match *self {
            Self::Key { value, version, created, modified, .. } => {
                let value = if space == SpaceId::SYSTEM {
                    StoredValue::resident(value)
                } else {
                    StoredValue::new(value)
                };
                Ok(VersionedValue { value, version, created, modified })
            }
            Self::KeyInFile { address, length, tail, version, created, modified, .. } => {
                let head =
                    checked_extent(address, length).filter(|_| space != SpaceId::SYSTEM).ok_or(MISPLACED)?;
                Ok(VersionedValue { value: StoredValue::on_disk(&[head], tail), version, created, modified })
            }
            Self::KeyInExtents { extents, tail, version, created, modified, .. } => {
                let extents =
                    decode_extents(extents).filter(|_| space != SpaceId::SYSTEM).ok_or(MISPLACED)?;
                Ok(VersionedValue { value: StoredValue::on_disk(&extents, tail), version, created, modified })
            }
            _ => Err("a record that is not that of a key".into()),
        }
    }

    /// Appends the record's bytes.
    pub(super) fn encode(&self, bytes: &mut Vec<u8>) {
        encode_fields(self, bytes);
    }
}

fn encode_fields(fields: impl Encode, bytes: &mut Vec<u8>) {
    bincode::encode_into_std_write(fields, bytes, CONFIG).expect("writing to memory does not fail");
}

/// The locations in a chunk that refers to files.
#[derive(Debug, Default)]
pub(super) struct ChunkReferences {
    pub(super) locations: Vec<ValueLocation>,
    /// Those that were written for the chunk, each with the bytes of the chunk that are its key.
    pub(super) appended: Vec<(ShardId, SpaceId, Range<usize>, ValueLocation)>,
}

/// Builds one chunk of a copy.
pub(super) struct ChunkWriter<'a> {
    chunk: PartialChunk,
    bytes_max: usize,
    /// The bytes of the values in its gaps, and of those that were appended to files for it.
    gap_bytes: usize,
    appended_bytes: usize,
    /// Whether it holds a record yet. The first always fits, so that every step makes progress.
    begun: bool,
    /// The space of the keys that come next.
    space: SpaceId,
    /// Set if the chunk refers to files instead of having gaps.
    append: Option<ValueAppender<'a>>,
    /// Whether a tail may become an extent of its own.
    uses_extents: bool,
    references: ChunkReferences,
}

impl<'a> ChunkWriter<'a> {
    /// An empty chunk that holds about `bytes_max` bytes. It starts small, because a copy's last steps often are.
    pub(super) fn new(bytes_max: usize) -> Self {
        let mut chunk = PartialChunk::default();
        chunk.bytes.push(VERSION);
        let (gap_bytes, appended_bytes, references) = Default::default();
        Self {
            chunk,
            bytes_max,
            gap_bytes,
            appended_bytes,
            begun: false,
            space: SpaceId::DEFAULT,
            append: None,
            uses_extents: false,
            references,
        }
    }

    /// One for a stored snapshot; `append` gets the values that are in no file yet.
    pub(super) fn referring_to_files(
        bytes_max: usize,
        append: ValueAppender<'a>,
        uses_extents: bool,
    ) -> Self {
        Self { append: Some(append), uses_extents, ..Self::new(bytes_max) }
    }

    /// One that can take any of `records`.
    pub(super) fn continuing(records: &ChunkReader<'_>, bytes_max: usize) -> Self {
        let mut writer = Self::new(bytes_max);
        writer.raise_format_version(records.version);
        writer
    }

    pub(super) fn refers_to_files(&self) -> bool {
        self.append.is_some()
    }

    /// Whether a record with `length` bytes of byte strings still fits.
    pub(super) fn has_capacity(&self, length: usize) -> bool {
        !self.begun
            || self.len_bytes() + self.appended_bytes + length + RECORD_OVERHEAD_BYTES <= self.bytes_max
    }

    /// Adds a present key. Where its value is on disk, the chunk has a gap or refers to the file.
    pub(super) fn push_entry(
        &mut self,
        (shard, space, key): (ShardId, SpaceId, &[u8]),
        entry: &VersionedValue,
    ) {
        let VersionedValue { ref value, version, created, modified } = *entry;
        let (extents, tail) = value.written_parts();
        let writes_tail = match value {
            StoredValue::Unwritten(_) => true,
            StoredValue::Appended(_) => self.uses_extents && is_worth_an_extent(&extents, tail.len()),
            _ => false,
        };
        match &mut self.append {
            Some(append) if writes_tail => {
                let location = append(tail);
                let key = match &*extents {
                    [] => self.push_reference((shard, space, key), entry, &[location], &[]),
                    earlier => {
                        self.push_reference((shard, space, key), entry, &[earlier, &[location]].concat(), &[])
                    }
                };
                self.references.appended.push((shard, space, key, location));
                self.appended_bytes += tail.len();
            }
            Some(_) if !extents.is_empty() => {
                self.push_reference((shard, space, key), entry, &extents, tail);
            }
            _ => match ValueId::cold_value(shard, space, key, entry) {
                None => {
                    let value = value.in_memory();
                    self.push_key(
                        space,
                        &MachineStateRecord::Key { shard, key, value, version, created, modified },
                    );
                }
                Some(cold) => {
                    self.enter_space(space);
                    encode_fields((KEY_KIND, shard, key, value.len()), &mut self.chunk.bytes);
                    self.gap_bytes += cold.length();
                    self.chunk.gaps.push((self.chunk.bytes.len(), cold));
                    self.chunk.bytes.extend_from_slice(value.parts().1);
                    encode_fields((version, created, modified), &mut self.chunk.bytes);
                    self.begun = true;
                }
            },
        }
    }

    /// Adds a key whose value is in one extent or more; returns the bytes of the chunk that are its key.
    pub(super) fn push_reference(
        &mut self,
        (shard, space, key): (ShardId, SpaceId, &[u8]),
        entry: &VersionedValue,
        extents: &[ValueLocation],
        tail: &[u8],
    ) -> Range<usize> {
        self.enter_space(space);
        let bytes = &mut self.chunk.bytes;
        bytes[0] |= REFERS_TO_FILES;
        let kind = if extents.len() == 1 { KEY_IN_FILE_KIND } else { KEY_IN_EXTENTS_KIND };
        encode_fields((kind, shard, key), bytes);
        let key = bytes.len() - key.len()..bytes.len();
        match extents {
            [only] => encode_fields((only.address.to_bits(), only.length), bytes),
            _ => encode_fields(encode_extents(extents), bytes),
        }
        encode_fields((tail, entry.version, entry.created, entry.modified), bytes);
        self.references.locations.extend_from_slice(extents);
        self.begun = true;
        key
    }

    /// Adds a record.
    pub(super) fn push_record(&mut self, record: &MachineStateRecord<'_>) {
        record.encode(&mut self.chunk.bytes);
        self.begun = true;
    }

    /// Adds a record about a key of `space`.
    pub(super) fn push_key(&mut self, space: SpaceId, record: &MachineStateRecord<'_>) {
        self.enter_space(space);
        if let (SpaceId::SYSTEM, MachineStateRecord::Key { key: [LAST_CHANGE | AUTHOR, ..], .. }) =
            (space, record)
        {
            self.raise_format_version(AUDIT_VERSION);
        }
        self.push_record(record);
    }

    /// Adds the known spaces. Like the time, they do not count as the first record, so any record fits after them.
    pub(super) fn push_spaces(&mut self, known: &GroupKnownSpaces) {
        self.push_with_version(SPACES_VERSION, &MachineStateRecord::Spaces { known: &proto::encode(known) });
    }

    /// Raises the chunk's format version to at least `version`.
    pub(super) fn raise_format_version(&mut self, version: u8) {
        let first = &mut self.chunk.bytes[0];
        *first = *first & REFERS_TO_FILES | (*first & !REFERS_TO_FILES).max(version);
    }

    fn enter_space(&mut self, space: SpaceId) {
        if space != self.space {
            self.space = space;
            self.push_with_version(format_version_for_space(space), &MachineStateRecord::Space { space });
        }
    }

    fn push_with_version(&mut self, version: u8, record: &MachineStateRecord<'_>) {
        self.raise_format_version(version);
        record.encode(&mut self.chunk.bytes);
    }

    /// Adds the time, which is small and does not count as the first record.
    pub(super) fn push_time(&mut self, time_ms: u64) {
        MachineStateRecord::Time { time_ms }.encode(&mut self.chunk.bytes);
    }

    /// Whether it holds any record but the time.
    pub(super) fn has_records(&self) -> bool {
        self.begun
    }

    /// How many bytes it has, once its gaps are filled.
    pub(super) fn len_bytes(&self) -> usize {
        self.chunk.bytes.len() + self.gap_bytes
    }

    /// The encoded chunk; empty if no record was added.
    pub(super) fn into_partial_chunk(self) -> PartialChunk {
        if self.chunk.bytes.len() > 1 { self.chunk } else { PartialChunk::default() }
    }

    /// The same for a chunk without gaps.
    pub(super) fn into_bytes(self) -> Vec<u8> {
        whole_chunk(self.into_partial_chunk())
    }

    /// The same with the locations in it.
    pub(super) fn into_referring_chunk(mut self) -> (Vec<u8>, ChunkReferences) {
        let references = std::mem::take(&mut self.references);
        (self.into_bytes(), references)
    }
}

/// Adds to a whole `chunk` that the value with this `id` in it is only a placeholder.
pub(super) fn mark_value_lost(chunk: &mut Vec<u8>, id: &[u8]) {
    let ValueId { shard, space, key, .. } = ValueId::decode(id).expect("the id was made by this machine");
    if let Some(version) = chunk.first_mut() {
        *version = format_version_for_space(space).max(*version);
    }
    MachineStateRecord::Space { space }.encode(chunk);
    MachineStateRecord::KeyLost { shard, key }.encode(chunk);
}

/// # Panics
/// If the chunk has gaps.
pub(super) fn whole_chunk(chunk: PartialChunk) -> Vec<u8> {
    assert!(chunk.gaps.is_empty(), "a value that is on disk is read through its replica");
    chunk.bytes
}

/// The format version that introduced keys of `space`.
fn format_version_for_space(space: SpaceId) -> u8 {
    if space == SpaceId::SYSTEM { SYSTEM_RECORDS_VERSION } else { SPACES_VERSION }
}

/// Iterates over a chunk's records; an empty chunk has none.
pub(super) fn decode_records(piece: &[u8]) -> Result<ChunkReader<'_>, String> {
    check_format_version(piece)?;
    decode_stored_records(piece)
}

/// The same for a chunk of this replica's own snapshot, which may refer to files.
pub(super) fn decode_stored_records(piece: &[u8]) -> Result<ChunkReader<'_>, String> {
    let (first, rest) = piece.split_first().unwrap_or((&VERSION, &[]));
    let version = first & !REFERS_TO_FILES;
    check_format_version(&[version])?;
    Ok(ChunkReader { rest, version, refers_to_files: *first != version, space: SpaceId::DEFAULT })
}

/// Checks that a chunk is empty or has a version that this build reads.
pub(super) fn check_format_version(piece: &[u8]) -> Result<(), String> {
    match piece.first() {
        None | Some(VERSION..=AUDIT_VERSION) => Ok(()),
        Some(version) => {
            Err(format!("piece has format version {version}, this build reads {VERSION} to {AUDIT_VERSION}"))
        }
    }
}

/// Checks that this build can decode a whole chunk.
///
/// # Errors
/// The decoding error.
pub fn check_chunk_decodes(piece: &[u8]) -> Result<(), LoadError> {
    decode_records(piece).map_err(LoadError)?.try_for_each(|record| record.map(drop)).map_err(LoadError)
}

/// A chunk's records in order, each with its space; ends after the first malformed one.
pub(super) struct ChunkReader<'a> {
    rest: &'a [u8],
    /// The chunk's format version.
    version: u8,
    refers_to_files: bool,
    /// The space of the keys that come next.
    space: SpaceId,
}

impl<'a> ChunkReader<'a> {
    fn read_record(&mut self) -> Result<MachineStateRecord<'a>, String> {
        let (record, used) =
            bincode::borrow_decode_from_slice(self.rest, CONFIG).map_err(|error| error.to_string())?;
        self.rest = &self.rest[used..];
        let since = match record {
            MachineStateRecord::Space { space } => format_version_for_space(space),
            MachineStateRecord::Spaces { .. } => SPACES_VERSION,
            MachineStateRecord::KeyInFile { .. } | MachineStateRecord::KeyInExtents { .. }
                if !self.refers_to_files =>
            {
                return Err("a record that refers to a value file".into());
            }
            _ => VERSION,
        };
        if self.version < since {
            return Err(format!("a record of version {since} in a piece of format version {}", self.version));
        }
        Ok(record)
    }
}

impl<'a> Iterator for ChunkReader<'a> {
    type Item = Result<(SpaceId, MachineStateRecord<'a>), String>;

    fn next(&mut self) -> Option<Self::Item> {
        while !self.rest.is_empty() {
            match self.read_record() {
                Ok(MachineStateRecord::Space { space }) => self.space = space,
                Ok(record) => return Some(Ok((self.space, record))),
                Err(error) => {
                    self.rest = &[];
                    return Some(Err(error));
                }
            }
        }
        None
    }
}
