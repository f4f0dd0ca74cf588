//! A bounded in-memory buffer that sorts lines.
//!
//! While duplicates are common, equal lines share one record with a count. If a program writes `the<TAB>1` half a million
//! times, the line is sorted, stored and merged once, and the reducer still reads it half a million times.
//!
//! ```text
//! slots    hash table: a short line itself, or the hash of a longer one; its count and its offset
//! bytes    the lines, each behind its partition and its length
//! records  what is sorted: made of the slots, or of each line as it comes where hardly any are equal
//! ```
//! A repeated line costs one memory access if it is short, and two otherwise.

use super::bytes::{hash, sort_prefix};
use super::error::Error;
use super::{MEMORY_BYTES_MIN, RECORD_BYTES_MAX};
use std::cmp::Ordering;

/// The worst-case slot memory per line.
const SLOTS_BYTES: usize = 4 * size_of::<DedupHashSlot>();

/// The hash table's initial size in slots. The size is a power of two, at least twice the number of lines.
const SLOTS_MIN: usize = 1 << 14;

/// The number of distinct lines after which the table decides whether deduplication pays off.
const DEDUP_TRIAL_LINES: usize = 1 << 18;

/// Deduplication pays off if lines occur at least this often on average.
const REPEATS_MIN: u64 = 2;

/// The size of the header before each line: its partition and its length.
const HEAD_BYTES: usize = 8;

/// Shorter lines are stored inline in their slots.
const SHORT_BYTES: usize = 8;

#[derive(Clone, Copy, Default)]
struct DedupHashSlot {
    /// See [`line_fingerprint`].
    fingerprint: u64,
    /// 0 if the slot is free.
    count: u32,
    at: u32,
}

#[derive(Clone, Copy)]
struct SortRecord {
    prefix: u64,
    at: u32,
    length: u32,
    count: u32,
    partition: u32,
}

/// The sort buffer of a map task.
pub(crate) struct SortBuffer {
    bytes: Vec<u8>,
    records: Vec<SortRecord>,
    slots: Vec<DedupHashSlot>,
    /// The number of occupied slots.
    distinct: usize,
    /// Whether equal lines are deduplicated.
    deduplicates: bool,
    /// Lines added since the last drain.
    lines: u64,
    /// How many bytes lines, records and slots may take together.
    memory: usize,
}

/// A line's fingerprint: a line below 8 bytes with its length, or else its hash.
#[inline]
fn line_fingerprint(line: &[u8], hash: u64) -> u64 {
    if line.len() < SHORT_BYTES { sort_prefix(line) | line.len() as u64 } else { hash | 0xff }
}

/// An item of a drained table, in sorted order.
pub(crate) enum DrainedItem<'a> {
    /// A line and its count.
    Line(&'a [u8], u64),
    /// A partition ends.
    PartitionEnd,
}

impl SortBuffer {
    /// Lines and their sort structures use up to `memory` bytes.
    pub(crate) fn new(memory: usize) -> Self {
        let memory = memory.clamp(MEMORY_BYTES_MIN, u32::MAX as usize);
        Self {
            // Preallocate to avoid copies on growth. Untouched pages use no memory.
            bytes: Vec::with_capacity(memory.max(RECORD_BYTES_MAX + HEAD_BYTES)),
            records: Vec::with_capacity(memory / size_of::<SortRecord>()),
            slots: vec![DedupHashSlot::default(); SLOTS_MIN],
            distinct: 0,
            deduplicates: true,
            lines: 0,
            memory,
        }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.lines == 0
    }

    /// Adds one occurrence of a line; returns false and changes nothing if the table is full. `hash` is the [whole
    /// line's](super::bytes::hash).
    #[inline]
    pub(crate) fn try_add_line(&mut self, partition: u32, hash: u64, line: &[u8]) -> bool {
        if !self.deduplicates {
            return self.append_without_dedup(partition, line);
        }
        let (sign, mask) = (line_fingerprint(line, hash), self.slots.len() - 1);
        let mut place = hash as usize & mask;
        loop {
            let DedupHashSlot { fingerprint: known, count, at } = self.slots[place];
            if count == 0 {
                return self.insert_into_slot(place, partition, sign, line);
            }
            if known == sign
                && count < u32::MAX
                && (line.len() < SHORT_BYTES || self.line_at_offset(at) == line)
            {
                self.slots[place].count += 1;
                self.lines += 1;
                return true;
            }
            place = (place + 1) & mask;
        }
    }

    /// The line whose header is at that offset.
    fn line_at_offset(&self, at: u32) -> &[u8] {
        let (_, length) = read_header(&self.bytes, at);
        &self.bytes[at as usize + HEAD_BYTES..][..length as usize]
    }

    /// Whether `more` bytes fit. An empty table accepts any line up to the maximum length.
    #[inline]
    fn has_capacity(&self, more: usize, line: &[u8]) -> bool {
        let is_first = self.lines == 0 && line.len() <= RECORD_BYTES_MAX;
        self.bytes.len() + more <= self.memory && line.len() <= RECORD_BYTES_MAX || is_first
    }

    /// Stores a new line in a free slot.
    fn insert_into_slot(&mut self, place: usize, partition: u32, sign: u64, line: &[u8]) -> bool {
        let taken = (self.distinct + 1) * (size_of::<SortRecord>() + SLOTS_BYTES);
        if !self.has_capacity(HEAD_BYTES + line.len() + taken, line) {
            return false;
        }
        let at = self.bytes.len() as u32;
        self.bytes.extend_from_slice(&partition.to_le_bytes());
        self.bytes.extend_from_slice(&(line.len() as u32).to_le_bytes());
        self.bytes.extend_from_slice(line);
        self.slots[place] = DedupHashSlot { fingerprint: sign, count: 1, at };
        self.distinct += 1;
        self.lines += 1;
        if self.distinct * 2 > self.slots.len() {
            self.grow_hash_table();
        }
        true
    }

    /// Appends a line without deduplication.
    fn append_without_dedup(&mut self, partition: u32, line: &[u8]) -> bool {
        let taken = (self.records.len() + 1) * size_of::<SortRecord>();
        if !self.has_capacity(line.len() + taken, line) {
            return false;
        }
        let (at, length) = (self.bytes.len() as u32, line.len() as u32);
        self.bytes.extend_from_slice(line);
        self.records.push(SortRecord { prefix: sort_prefix(line), at, length, count: 1, partition });
        self.lines += 1;
        true
    }

    /// Doubles the hash table, or turns deduplication off if it does not pay off.
    #[cold]
    fn grow_hash_table(&mut self) {
        if self.distinct >= DEDUP_TRIAL_LINES && self.lines < REPEATS_MIN * self.distinct as u64 {
            self.convert_slots_to_records();
            (self.deduplicates, self.slots) = (false, Vec::new());
            return;
        }
        let old = std::mem::take(&mut self.slots);
        let mut slots = vec![DedupHashSlot::default(); 2 * old.len()];
        let mask = slots.len() - 1;
        for slot in old.into_iter().filter(|slot| slot.count > 0) {
            let mut place = hash(self.line_at_offset(slot.at)) as usize & mask;
            while slots[place].count > 0 {
                place = (place + 1) & mask;
            }
            slots[place] = slot;
        }
        self.slots = slots;
    }

    /// Converts the slots to records and frees them.
    fn convert_slots_to_records(&mut self) {
        for slot in self.slots.iter_mut().filter(|slot| slot.count > 0) {
            let DedupHashSlot { count, at, .. } = std::mem::take(slot);
            let (partition, length) = read_header(&self.bytes, at);
            let at = at + HEAD_BYTES as u32;
            let beginning = sort_prefix(&self.bytes[at as usize..][..length as usize]);
            self.records.push(SortRecord { prefix: beginning, at, length, count, partition });
        }
        self.distinct = 0;
    }

    /// Calls `each` with every line and its count in sorted order, and with an end marker after each partition. Leaves the
    /// table empty.
    pub(crate) fn drain_sorted(
        &mut self,
        partitions: u32,
        mut each: impl FnMut(DrainedItem<'_>) -> Result<(), Error>,
    ) -> Result<(), Error> {
        self.convert_slots_to_records();
        let Self { bytes, records, .. } = self;
        let line = |record: &SortRecord| &bytes[record.at as usize..][..record.length as usize];
        records.sort_unstable_by(|left, right| {
            let order = (left.partition, left.prefix).cmp(&(right.partition, right.prefix));
            match order {
                // The prefix holds all of a line up to eight bytes, except for trailing zeros.
                Ordering::Equal if left.length <= 8 && right.length <= 8 => left.length.cmp(&right.length),
                Ordering::Equal => line(left).cmp(line(right)),
                order => order,
            }
        });
        let mut partition = 0;
        let equal = records.chunk_by(|left, right| {
            (left.partition, left.prefix, left.length) == (right.partition, right.prefix, right.length)
                && (left.length <= 8 || line(left) == line(right))
        });
        for same in equal {
            while partition < same[0].partition {
                each(DrainedItem::PartitionEnd)?;
                partition += 1;
            }
            each(DrainedItem::Line(line(&same[0]), same.iter().map(|record| u64::from(record.count)).sum()))?;
        }
        while partition < partitions {
            each(DrainedItem::PartitionEnd)?;
            partition += 1;
        }
        self.bytes.clear();
        self.records.clear();
        self.lines = 0;
        Ok(())
    }
}

/// The partition and length of the line whose header is at that offset.
#[inline]
fn read_header(bytes: &[u8], at: u32) -> (u32, u32) {
    let number = |at: usize| u32::from_le_bytes([bytes[at], bytes[at + 1], bytes[at + 2], bytes[at + 3]]);
    (number(at as usize), number(at as usize + 4))
}
