//! The chunk format of copies.
//!
//! A chunk is a version byte followed by records in bincode 2 (standard configuration: little-endian, variable-length
//! integers), each starting with its kind. Byte strings borrow from the chunk, so decoding allocates no more than the input
//! justifies. Golden tests pin the layout; kinds are only added at the end.
//!
//! A key's record does not name its space: a separate record precedes the first key of each space, and a chunk starts in
//! `default`.

use super::events::KeyEventKind;
use super::records::{AUTHOR, LAST_CHANGE};
use bincode::config::{Configuration, standard};
use bincode::{BorrowDecode, Encode};
use proto::{ClientSessionId, GroupKnownSpaces, Revision, Sequence, ShardId, ShardState, SpaceId, Version};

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
}

impl MachineStateRecord<'_> {
    /// The record's shard; `None` for records of the whole machine.
    pub(super) fn shard(&self) -> Option<ShardId> {
        match *self {
            Self::Time { .. } | Self::Space { .. } | Self::Spaces { .. } => None,
            Self::Key { shard, .. }
            | Self::KeyGone { shard, .. }
            | Self::KeyAbsent { shard, .. }
            | Self::Session { shard, .. }
            | Self::SessionGone { shard, .. }
            | Self::Event { shard, .. }
            | Self::Tail { shard, .. }
            | Self::State { shard, .. }
            | Self::Cleared { shard } => Some(shard),
        }
    }

    /// Appends the record's bytes.
    pub(super) fn encode(&self, bytes: &mut Vec<u8>) {
        bincode::encode_into_std_write(self, bytes, CONFIG).expect("writing to memory does not fail");
    }
}

/// Builds one chunk of a copy.
pub(super) struct ChunkWriter {
    bytes: Vec<u8>,
    bytes_max: usize,
    /// Whether it holds a record yet. The first always fits, so that every step makes progress.
    begun: bool,
    /// The space of the keys that come next.
    space: SpaceId,
}

impl ChunkWriter {
    /// An empty chunk that holds about `bytes_max` bytes. It starts small, because a copy's last steps often are.
    pub(super) fn new(bytes_max: usize) -> Self {
        Self { bytes: vec![VERSION], bytes_max, begun: false, space: SpaceId::DEFAULT }
    }

    /// Whether a record with `length` bytes of byte strings still fits.
    pub(super) fn has_capacity(&self, length: usize) -> bool {
        !self.begun || self.bytes.len() + length + RECORD_OVERHEAD_BYTES <= self.bytes_max
    }

    /// Adds a record.
    pub(super) fn push_record(&mut self, record: &MachineStateRecord<'_>) {
        record.encode(&mut self.bytes);
        self.begun = true;
    }

    /// Adds a record about a key of `space`.
    pub(super) fn push_key(&mut self, space: SpaceId, record: &MachineStateRecord<'_>) {
        if space != self.space {
            self.space = space;
            self.push_with_version(format_version_for_space(space), &MachineStateRecord::Space { space });
        }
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
        self.bytes[0] = self.bytes[0].max(version);
    }

    fn push_with_version(&mut self, version: u8, record: &MachineStateRecord<'_>) {
        self.raise_format_version(version);
        record.encode(&mut self.bytes);
    }

    /// Adds the time, which is small and does not count as the first record.
    pub(super) fn push_time(&mut self, time_ms: u64) {
        MachineStateRecord::Time { time_ms }.encode(&mut self.bytes);
    }

    /// Whether it holds any record but the time.
    pub(super) fn has_records(&self) -> bool {
        self.begun
    }

    /// How many bytes it has.
    pub(super) fn len_bytes(&self) -> usize {
        self.bytes.len()
    }

    /// The encoded chunk; empty if no record was added.
    pub(super) fn into_bytes(self) -> Vec<u8> {
        if self.bytes.len() > 1 { self.bytes } else { Vec::new() }
    }
}

/// The format version that introduced keys of `space`.
fn format_version_for_space(space: SpaceId) -> u8 {
    if space == SpaceId::SYSTEM { SYSTEM_RECORDS_VERSION } else { SPACES_VERSION }
}

/// Iterates over a chunk's records; an empty chunk has none.
pub(super) fn decode_records(piece: &[u8]) -> Result<ChunkReader<'_>, String> {
    check_format_version(piece)?;
    let (version, rest) = piece.split_first().unwrap_or((&VERSION, &[]));
    Ok(ChunkReader { rest, version: *version, space: SpaceId::DEFAULT })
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
pub(crate) fn check_chunk_decodes(piece: &[u8]) -> Result<(), String> {
    decode_records(piece)?.try_for_each(|record| record.map(drop))
}

/// A chunk's records in order, each with its space; ends after the first malformed one.
pub(super) struct ChunkReader<'a> {
    rest: &'a [u8],
    /// The chunk's format version.
    version: u8,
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
