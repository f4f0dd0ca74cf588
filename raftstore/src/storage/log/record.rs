//! The log's on-disk format: one record per sync, holding the writes of all groups.
//!
//! ```text
//! part       version u8 (1) · sequence u64 · part u16 · parts u16 · CRC-32 u32 · body
//!            version 2, from level 5 on, has its owner u64 before the body
//! body       the parts' bodies, joined, are operations until the end:
//! operation  group u64 · kind u8 · length u32 · payload
//!
//! kind 0  begin       segment u64; the first operation of each segment, its group is 0
//!      1  append      entries until the end of the payload
//!      2  vote        vote
//!      3  truncate    optional log id: entries after it are gone
//!      4  purge       log id: entries up to it are gone
//!      5  commit      optional log id
//!      6  snapshot    manifest: the group's current snapshot
//!      7  carry       entries, again: same ids, moved here out of an old segment
//!      8  checkpoint  optional vote · optional commit · optional purge · optional last log id ·
//!                     first index u64 · optional manifest; nothing older is needed to know these
//!      9  forget      the group has left this node
//! ```
//!
//! A part is one value of the segment's table, under the key `sequence · 65,536 + part`. The CRC covers the whole part
//! except itself. Sequences rise by one across all segments, so a lost record is detected.

use crate::codec::{
    DecodeError, ENTRY_OVERHEAD, decode_entry, decode_log_id, decode_option, decode_vote, encode_entry,
    encode_log_id, encode_option, encode_vote, expect_end, take_bytes, take_u8, take_u16, take_u32, take_u64,
};
use crate::disk::VALUE_BYTES_MAX;
use crate::storage::manifest::SnapshotManifest;
use crate::types::{Entry, LogId, Payload, Vote};
use bytes::{BufMut, Bytes};
use proto::{GroupId, Incarnation};

const VERSION: u8 = 1;
const OWNER_VERSION: u8 = 2;
const OWNER_BYTES: usize = 8;
const PART_HEADER: usize = 1 + 8 + 2 + 2 + 4;
const CRC_AT: usize = PART_HEADER - 4;
const BODY_BYTES_MAX: usize = VALUE_BYTES_MAX - PART_HEADER - OWNER_BYTES;

/// One operation's size excluding its payload.
pub(crate) const OPERATION_OVERHEAD: usize = 8 + 1 + 4;

/// The most bytes of operations that a record can hold: 65,535 parts.
const RECORD_BYTES_MAX: usize = BODY_BYTES_MAX * u16::MAX as usize;

// One operation may exceed the batch limit and must still fit in a record.
const _: () = assert!(2 * crate::config::QUEUE_BYTES_MAX <= RECORD_BYTES_MAX);

/// The disk that wrote a record: the low half of its incarnation. Nodes number their segments and records alike, so nothing else
/// tells a peer's segment or journal from their own.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct RecordOwner(u64);

impl From<Incarnation> for RecordOwner {
    fn from(disk: Incarnation) -> Self {
        Self(disk.0 as u64)
    }
}

/// One write of a group. Most are entries, which are on the heap; rare large variants are boxed too.
#[derive(Clone, Debug, PartialEq)]
pub(crate) enum LogWriteOperation {
    /// This is the first record of the segment.
    Begin(u64),
    /// Appends entries after the last one.
    Append(Vec<Entry>),
    /// Sets the vote.
    Vote(Vote),
    /// Entries after this one are gone.
    Truncate(Option<LogId>),
    /// Entries up to this one are gone.
    Purge(LogId),
    /// Entries up to this one are committed.
    Commit(Option<LogId>),
    /// Sets the current snapshot.
    Snapshot(Box<SnapshotManifest>),
    /// Entries from an old segment are now stored here too.
    Carry(Vec<Entry>),
    /// All of a group's state but for its entries.
    Checkpoint(Box<GroupLogCheckpoint>),
    /// The group has left this node.
    Forget,
}

/// See [`LogWriteOperation::Checkpoint`].
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct GroupLogCheckpoint {
    pub(crate) vote: Option<Vote>,
    pub(crate) committed: Option<LogId>,
    pub(crate) purged: Option<LogId>,
    /// The last entry, or `purged` where there is none.
    pub(crate) last: Option<LogId>,
    /// The index of the first entry; where there is none, of the one that comes next, or 0.
    pub(crate) first: u64,
    pub(crate) snapshot: Option<SnapshotManifest>,
}

impl GroupLogCheckpoint {
    /// Makes the purged entry the last one if no other follows it: it may be of an earlier term than the entries it has
    /// replaced.
    pub(crate) fn clamp_last_to_purged(&mut self) {
        if index_after(self.last.as_ref()) <= index_after(self.purged.as_ref()) {
            self.last = self.purged;
        }
    }
}

impl LogWriteOperation {
    fn kind(&self) -> u8 {
        match self {
            Self::Begin(_) => 0,
            Self::Append(_) => 1,
            Self::Vote(_) => 2,
            Self::Truncate(_) => 3,
            Self::Purge(_) => 4,
            Self::Commit(_) => 5,
            Self::Snapshot(_) => 6,
            Self::Carry(_) => 7,
            Self::Checkpoint(_) => 8,
            Self::Forget => 9,
        }
    }

    fn encode_payload(&self, into: &mut Vec<u8>) {
        match self {
            Self::Begin(segment) => into.put_u64_le(*segment),
            Self::Append(entries) | Self::Carry(entries) => {
                entries.iter().for_each(|entry| encode_entry(into, entry));
            }
            Self::Vote(vote) => encode_vote(into, vote),
            Self::Truncate(id) | Self::Commit(id) => encode_option(into, id.as_ref(), encode_log_id),
            Self::Purge(id) => encode_log_id(into, id),
            Self::Snapshot(manifest) => manifest.encode(into),
            Self::Checkpoint(checkpoint) => {
                encode_option(into, checkpoint.vote.as_ref(), encode_vote);
                encode_option(into, checkpoint.committed.as_ref(), encode_log_id);
                encode_option(into, checkpoint.purged.as_ref(), encode_log_id);
                encode_option(into, checkpoint.last.as_ref(), encode_log_id);
                into.put_u64_le(checkpoint.first);
                encode_option(into, checkpoint.snapshot.as_ref(), |into, manifest| manifest.encode(into));
            }
            Self::Forget => {}
        }
    }

    fn decode_payload(kind: u8, from: &mut Bytes) -> Result<Self, DecodeError> {
        Ok(match kind {
            0 => Self::Begin(take_u64(from, "begin")?),
            1 => Self::Append(decode_entries(from)?),
            2 => Self::Vote(decode_vote(from)?),
            3 => Self::Truncate(decode_option(from, "truncate", decode_log_id)?),
            4 => Self::Purge(decode_log_id(from)?),
            5 => Self::Commit(decode_option(from, "commit", decode_log_id)?),
            6 => Self::Snapshot(Box::new(SnapshotManifest::decode(from)?)),
            7 => Self::Carry(decode_entries(from)?),
            8 => Self::Checkpoint(Box::new(GroupLogCheckpoint {
                vote: decode_option(from, "checkpoint", decode_vote)?,
                committed: decode_option(from, "checkpoint", decode_log_id)?,
                purged: decode_option(from, "checkpoint", decode_log_id)?,
                last: decode_option(from, "checkpoint", decode_log_id)?,
                first: take_u64(from, "checkpoint")?,
                snapshot: decode_option(from, "checkpoint", SnapshotManifest::decode)?,
            })),
            9 => Self::Forget,
            _ => return Err(DecodeError { what: "operation", why: "unknown kind" }),
        })
    }
}

fn decode_entries(from: &mut Bytes) -> Result<Vec<Entry>, DecodeError> {
    let mut entries = Vec::new();
    while !from.is_empty() {
        entries.push(decode_entry(from)?);
    }
    Ok(entries)
}

/// An entry's size in a record; an estimate for the rare membership entries.
pub(crate) fn entry_bytes(entry: &Entry) -> usize {
    const MEMBERSHIP_BYTES: usize = 1024;
    ENTRY_OVERHEAD
        + match &entry.payload {
            Payload::Blank => 0,
            Payload::Normal(data) => data.0.len(),
            Payload::Membership(_) => MEMBERSHIP_BYTES,
        }
}

/// Builds one record.
#[derive(Debug, Default)]
pub(crate) struct RecordEncoder {
    body: Vec<u8>,
}

impl RecordEncoder {
    /// An empty record with room for about this many bytes of operations.
    pub(crate) fn with_capacity(bytes: usize) -> Self {
        Self { body: Vec::with_capacity(bytes) }
    }

    /// Adds an operation.
    pub(crate) fn push_operation(&mut self, group: GroupId, operation: &LogWriteOperation) {
        self.body.put_u64_le(group.0);
        self.body.put_u8(operation.kind());
        let length_at = self.body.len();
        self.body.put_u32_le(0);
        operation.encode_payload(&mut self.body);
        let length = u32::try_from(self.body.len() - length_at - 4)
            .expect("an operation is bounded by the queue's bytes, far below 4 GiB");
        self.body[length_at..length_at + 4].copy_from_slice(&length.to_le_bytes());
    }

    /// The record's parts, in order, each with its number in the table.
    pub(crate) fn parts(
        &self,
        sequence: u64,
        owner: Option<RecordOwner>,
    ) -> impl Iterator<Item = (u64, Vec<u8>)> {
        let parts = self.body.chunks(BODY_BYTES_MAX);
        let count = u16::try_from(parts.len()).expect("a batch is bounded far below 65,535 parts");
        parts.zip(0u16..).map(move |(body, part)| {
            (part_table_key(sequence, part), encode_part(sequence, part, count, owner, body))
        })
    }
}

/// The number of a part in its segment's table.
pub(crate) fn part_table_key(sequence: u64, part: u16) -> u64 {
    (sequence << 16) | u64::from(part)
}

fn encode_part(sequence: u64, part: u16, parts: u16, owner: Option<RecordOwner>, body: &[u8]) -> Vec<u8> {
    let mut value = Vec::with_capacity(PART_HEADER + OWNER_BYTES + body.len());
    value.put_u8(if owner.is_some() { OWNER_VERSION } else { VERSION });
    value.put_u64_le(sequence);
    value.put_u16_le(part);
    value.put_u16_le(parts);
    value.put_u32_le(0);
    if let Some(owner) = owner {
        value.put_u64_le(owner.0);
    }
    value.put_slice(body);
    let crc = part_crc(&value).to_le_bytes();
    value[CRC_AT..PART_HEADER].copy_from_slice(&crc);
    value
}

fn part_crc(value: &[u8]) -> u32 {
    let mut hasher = crc32fast::Hasher::new();
    hasher.update(&value[..CRC_AT]);
    hasher.update(&value[PART_HEADER..]);
    hasher.finalize()
}

/// A verified part of a record.
#[derive(Debug)]
pub(crate) struct RecordPart {
    pub(crate) part: u16,
    pub(crate) parts: u16,
    pub(crate) owner: Option<RecordOwner>,
    pub(crate) body: Bytes,
}

/// Decodes and verifies a value of a segment's table.
///
/// # Errors
/// [`DecodeError`] if it is damaged, or is not the part that its key names.
pub(crate) fn decode_part(key: u64, mut value: Bytes) -> Result<RecordPart, DecodeError> {
    let refuse = |why| Err(DecodeError { what: "record", why });
    if value.len() < PART_HEADER {
        return refuse("part ends early");
    }
    let crc = part_crc(&value);
    let version = take_u8(&mut value, "record")?;
    let sequence = take_u64(&mut value, "record")?;
    let part = take_u16(&mut value, "record")?;
    let parts = take_u16(&mut value, "record")?;
    if take_u32(&mut value, "record")? != crc {
        return refuse("checksum does not match");
    }
    let owner = match version {
        VERSION => None,
        OWNER_VERSION => Some(RecordOwner(take_u64(&mut value, "record")?)),
        _ => return refuse("unknown version"),
    };
    if key != part_table_key(sequence, part) || part >= parts {
        return refuse("record part is in the wrong position");
    }
    Ok(RecordPart { part, parts, owner, body: value })
}

/// The operations of a whole record's body, one after another.
#[derive(Debug)]
pub(crate) struct OperationDecoder {
    body: Bytes,
}

impl OperationDecoder {
    pub(crate) fn new(body: Bytes) -> Self {
        Self { body }
    }

    /// Decodes only the entries of one group, skipping other operations.
    pub(crate) fn decode_group_entries(mut self, group: GroupId) -> Result<Vec<Entry>, DecodeError> {
        let mut entries = Vec::new();
        while !self.body.is_empty() {
            let (owner, kind, mut payload) = self.decode_header()?;
            if owner == group && (kind == 1 || kind == 7) {
                entries.append(&mut decode_entries(&mut payload)?);
            }
        }
        Ok(entries)
    }

    fn decode_header(&mut self) -> Result<(GroupId, u8, Bytes), DecodeError> {
        let group = GroupId(take_u64(&mut self.body, "operation")?);
        let kind = take_u8(&mut self.body, "operation")?;
        let length = take_u32(&mut self.body, "operation")? as usize;
        Ok((group, kind, take_bytes(&mut self.body, length, "operation")?))
    }

    fn decode_operation(&mut self) -> Result<(GroupId, LogWriteOperation), DecodeError> {
        let (group, kind, mut payload) = self.decode_header()?;
        let operation = LogWriteOperation::decode_payload(kind, &mut payload)?;
        expect_end(&payload, "operation", (group, operation))
    }
}

impl Iterator for OperationDecoder {
    type Item = Result<(GroupId, LogWriteOperation), DecodeError>;

    fn next(&mut self) -> Option<Self::Item> {
        (!self.body.is_empty()).then(|| self.decode_operation())
    }
}

/// The first index after a log id.
pub(crate) fn index_after(id: Option<&LogId>) -> u64 {
    id.map_or(0, |id| id.index() + 1)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::types::{CommittedLeaderId, LogEntryPayload};
    use proptest::prelude::*;

    fn id(term: u64, index: u64) -> LogId {
        LogId::new(CommittedLeaderId::new(term), index)
    }

    fn entry(index: u64, bytes: usize) -> Entry {
        Entry { log_id: id(1, index), payload: Payload::Normal(LogEntryPayload(vec![7; bytes].into())) }
    }

    fn manifest() -> SnapshotManifest {
        SnapshotManifest { number: 7, parts: 2, values: 3, pieces: 4, bytes: 5, ..Default::default() }
    }

    fn every_operation() -> Vec<LogWriteOperation> {
        let checkpoint = GroupLogCheckpoint {
            vote: Some(Vote::new(1, 2)),
            committed: Some(id(1, 4)),
            purged: Some(id(1, 3)),
            last: Some(id(1, 5)),
            first: 4,
            snapshot: Some(manifest()),
        };
        vec![
            LogWriteOperation::Begin(3),
            LogWriteOperation::Append(vec![entry(1, 2), entry(2, 0)]),
            LogWriteOperation::Vote(Vote::new_committed(1, 2)),
            LogWriteOperation::Truncate(None),
            LogWriteOperation::Purge(id(1, 2)),
            LogWriteOperation::Commit(Some(id(1, 2))),
            LogWriteOperation::Snapshot(Box::new(manifest())),
            LogWriteOperation::Carry(vec![entry(3, 1)]),
            LogWriteOperation::Checkpoint(Box::new(checkpoint)),
            LogWriteOperation::Checkpoint(Box::default()),
            LogWriteOperation::Forget,
        ]
    }

    fn write(operations: &[LogWriteOperation]) -> RecordEncoder {
        let mut record = RecordEncoder::default();
        operations.iter().for_each(|operation| record.push_operation(GroupId(9), operation));
        record
    }

    /// The layout does not drift: the part's header, the operation's header, and each kind's payload.
    #[test]
    fn golden_bytes() {
        let (key, part) = write(&[LogWriteOperation::Purge(id(2, 3))]).parts(258, None).next().unwrap();
        assert_eq!(key, 258 << 16);
        let body = [9, 0, 0, 0, 0, 0, 0, 0, 4, 16, 0, 0, 0, 2, 0, 0, 0, 0, 0, 0, 0, 3, 0, 0, 0, 0, 0, 0, 0];
        let header = [1, 2, 1, 0, 0, 0, 0, 0, 0, 0, 0, 1, 0];
        assert_eq!(part[..13], header);
        assert_eq!(part[13..17], crc32fast::hash(&[&header[..], &body].concat()).to_le_bytes());
        assert_eq!(part[17..], body);

        let owner = Some(RecordOwner::from(Incarnation((1 << 64) + 7)));
        let (_, part) = write(&[LogWriteOperation::Purge(id(2, 3))]).parts(258, owner).next().unwrap();
        assert_eq!((part[0], &part[1..13]), (2, &header[1..]));
        assert_eq!(part[13..17], crc32fast::hash(&[&part[..13], &part[17..]].concat()).to_le_bytes());
        assert_eq!(part[17..25], [7, 0, 0, 0, 0, 0, 0, 0]);
        assert_eq!(part[25..], body);
        assert_eq!(decode_part(key, part.into()).unwrap().owner, owner);

        let payload = |operation: &LogWriteOperation| {
            let mut bytes = Vec::new();
            operation.encode_payload(&mut bytes);
            (operation.kind(), bytes)
        };
        let kinds: Vec<(u8, Vec<u8>)> = every_operation().iter().map(payload).collect();
        assert_eq!(kinds[0], (0, vec![3, 0, 0, 0, 0, 0, 0, 0]));
        assert_eq!((kinds[1].0, kinds[1].1.len()), (1, 2 * ENTRY_OVERHEAD + 2));
        assert_eq!(kinds[2], (2, vec![1, 0, 0, 0, 0, 0, 0, 0, 2, 0, 0, 0, 0, 0, 0, 0, 1]));
        assert_eq!(kinds[3], (3, vec![0]));
        assert_eq!(kinds[5], (5, vec![1, 1, 0, 0, 0, 0, 0, 0, 0, 2, 0, 0, 0, 0, 0, 0, 0]));
        assert_eq!((kinds[6].0, kinds[7].0, kinds[8].0), (6, 7, 8));
        assert_eq!(kinds[9], (8, vec![0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0]));
        assert_eq!(kinds[10], (9, vec![]));
    }

    /// Every operation is read back as it was written, in order, in one part or many.
    #[test]
    fn operations_come_back() {
        let mut operations = every_operation();
        operations.push(LogWriteOperation::Append((0..5).map(|index| entry(index, 100_000)).collect()));
        let record = write(&operations);
        let mut body = Vec::new();
        for (number, (key, value)) in (0..).zip(record.parts(5, None)) {
            assert!(value.len() <= VALUE_BYTES_MAX);
            let part = decode_part(key, value.into()).unwrap();
            assert_eq!((key >> 16, part.part, part.parts), (5, number, 6));
            body.extend_from_slice(&part.body);
        }
        let body = Bytes::from(body);
        let found: Vec<_> = OperationDecoder::new(body.clone()).collect::<Result<_, _>>().unwrap();
        assert!(found.iter().all(|(group, _)| *group == GroupId(9)));
        assert_eq!(found.into_iter().map(|(_, operation)| operation).collect::<Vec<_>>(), operations);
        let entries = OperationDecoder::new(body.clone()).decode_group_entries(GroupId(9)).unwrap();
        assert_eq!(entries.len(), 2 + 1 + 5);
        assert_eq!(OperationDecoder::new(body).decode_group_entries(GroupId(8)).unwrap(), vec![]);
    }

    /// No flipped bit, no cut and no other place goes unnoticed.
    #[test]
    fn damage_is_refused() {
        let (key, part) = write(&every_operation()).parts(258, None).next().unwrap();
        for bit in 0..part.len() * 8 {
            let mut damaged = part.clone();
            damaged[bit / 8] ^= 1 << (bit % 8);
            assert!(decode_part(key, damaged.into()).is_err(), "bit {bit}");
        }
        for length in 0..part.len() {
            assert!(decode_part(key, part[..length].to_vec().into()).is_err(), "length {length}");
        }
        assert!(decode_part(key + 1, part.clone().into()).is_err());
        assert!(decode_part(key, part.into()).is_ok());
    }

    proptest! {
        /// Hostile bytes under a valid checksum give an error or operations, never a panic.
        #[test]
        fn arbitrary_bodies_never_panic(body in proptest::collection::vec(any::<u8>(), 0..300)) {
            let body = Bytes::from(body);
            let read = OperationDecoder::new(body.clone()).take(100).collect::<Result<Vec<_>, _>>();
            let entries = OperationDecoder::new(body.clone()).decode_group_entries(GroupId(0));
            prop_assert!(body.is_empty() || body.len() >= OPERATION_OVERHEAD || read.is_err() && entries.is_err());
        }
    }
}
