//! Buffers an attempt's output on its way to the cluster, in [chunks](crate::log_chunk) of which the newest are kept.
//!
//! A sealed chunk never changes, so a write may be repeated. Chunks are written in order, and old ones are deleted only
//! after their successors are stored: whenever the worker dies, a reader can tell how much is missing. The buffer never
//! blocks the program.

use crate::key_layout::{self, TaskId};
use crate::log_chunk::{ChunkEncoder, ENTRY_OVERHEAD_BYTES_MAX, OutputFragment, OutputSize, OutputStream};
use bytes::Bytes;
use client::Transaction;
use std::collections::VecDeque;
use std::mem::take;

/// How much of an attempt's output is kept, both streams together: the newest chunks that hold at least this many bytes.
pub(crate) const OUTPUT_BYTES_MAX: u64 = 2 << 20;

/// The size limit of these chunks with their headers and keys. Only very short lines that are printed one at a time reach
/// it.
const STORED_BYTES_MAX: u64 = 16 << 20;

/// The bytes that a chunk's key adds towards [`STORED_BYTES_MAX`].
const KEY_BYTES: u64 = 64;

/// The maximum chunk size, if the cluster's value limit allows it.
const CHUNK_BYTES_MAX: usize = 256 << 10;

/// A longer line takes several entries.
const ENTRY_BYTES_MAX: usize = 16 << 10;

/// The most keys that one write changes.
const WRITE_KEYS_MAX: usize = 64;

/// The worker's buffer for one attempt's log.
#[derive(Debug, Default)]
pub(crate) struct AttemptLogBuffer {
    chunk_bytes_max: usize,
    /// The unfinished last line of each stream. Held back briefly, so that the other stream does not cut into it.
    tails: [PartialLine; 2],
    /// How many entries there are, and the output in them.
    entries: u64,
    totals: OutputSize,
    /// The chunk that is being filled, and the number of entries that precede it.
    open: ChunkEncoder,
    sealed_entries: u64,
    /// The sealed chunks that are kept, oldest first, and the sum of their `stored_bytes`.
    chunks: VecDeque<SealedChunk>,
    stored_bytes: u64,
    /// Chunks that went into the outbox and are no longer kept.
    obsolete: Vec<u64>,
    /// Writes that the cluster has not confirmed, in order.
    outbox: VecDeque<LogWriteBatch>,
}

#[derive(Debug, Default)]
struct PartialLine {
    bytes: Vec<u8>,
    at_ms: u64,
    /// Whether it has been held back over a checkpoint.
    is_overdue: bool,
}

#[derive(Debug)]
struct SealedChunk {
    first_entry: u64,
    /// The output that precedes the next chunk.
    end_bytes: u64,
    stored_bytes: u64,
    /// `None` once it has gone into the outbox.
    value: Option<Bytes>,
}

/// Changes to a log that fit one transaction. Chunks are named by their first entry.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct LogWriteBatch {
    pub(crate) puts: Vec<(u64, Bytes)>,
    pub(crate) deletes: Vec<u64>,
}

impl AttemptLogBuffer {
    /// An empty buffer for a cluster with this value limit. A chunk takes half of it: the last shares a batch with the
    /// task's record.
    pub(crate) fn new(value_bytes_max: usize) -> Self {
        let piece_bytes_max = (value_bytes_max / 2).clamp(2 * ENTRY_OVERHEAD_BYTES_MAX, CHUNK_BYTES_MAX);
        Self { chunk_bytes_max: piece_bytes_max, ..Self::default() }
    }

    pub(crate) fn write(&mut self, at_ms: u64, stream: OutputStream, bytes: &[u8]) {
        let lines_end = bytes.iter().rposition(|byte| *byte == b'\n').map_or(0, |index| index + 1);
        let (lines, rest) = bytes.split_at(lines_end);
        for (part, is_complete) in [(lines, true), (rest, false)] {
            if part.is_empty() {
                continue;
            }
            let tail = &mut self.tails[stream as usize];
            tail.bytes.extend_from_slice(part);
            tail.at_ms = at_ms;
            if is_complete || tail.bytes.len() >= ENTRY_BYTES_MAX {
                self.flush_partial_line(stream);
            }
        }
    }

    /// Moves new output into the outbox, unless the cluster has yet to confirm the last checkpoint's.
    pub(crate) fn flush_to_outbox(&mut self) {
        if !self.outbox.is_empty() {
            return;
        }
        for stream in [OutputStream::Stdout, OutputStream::Stderr] {
            let tail = &mut self.tails[stream as usize];
            if tail.is_overdue {
                self.flush_partial_line(stream);
            } else {
                tail.is_overdue = !tail.bytes.is_empty();
            }
        }
        self.seal_chunk();
        self.fill_outbox(None);
    }

    /// Moves all remaining output into the outbox, and the end marker if there was any output.
    pub(crate) fn close(&mut self) {
        self.flush_partial_line(OutputStream::Stdout);
        self.flush_partial_line(OutputStream::Stderr);
        self.seal_chunk();
        self.fill_outbox((self.entries > 0).then(|| (self.entries + 1, Bytes::new())));
    }

    pub(crate) fn outbox(&self) -> &VecDeque<LogWriteBatch> {
        &self.outbox
    }

    /// The cluster has confirmed the first write of the outbox.
    pub(crate) fn confirm_write(&mut self) {
        self.outbox.pop_front();
    }

    /// Turns a stream's held bytes into entries.
    fn flush_partial_line(&mut self, stream: OutputStream) {
        let PartialLine { bytes, at_ms, .. } = take(&mut self.tails[stream as usize]);
        let entry_bytes_max = ENTRY_BYTES_MAX.min(self.chunk_bytes_max - ENTRY_OVERHEAD_BYTES_MAX);
        let lines = bytes.split_inclusive(|byte| *byte == b'\n');
        for part in lines.flat_map(|line| line.chunks(entry_bytes_max)) {
            if self.open.value.len() + ENTRY_OVERHEAD_BYTES_MAX + part.len() > self.chunk_bytes_max {
                self.seal_chunk();
            }
            let line = part.strip_suffix(b"\n");
            let entry =
                OutputFragment { at_ms, stream, bytes: line.unwrap_or(part), ends_line: line.is_some() };
            self.open.push_fragment(&entry, self.totals);
            self.totals.count_fragment(&entry);
            self.entries += 1;
        }
    }

    /// Seals the open chunk, and drops the chunks that exceed the limits.
    fn seal_chunk(&mut self) {
        let value = take(&mut self.open).value;
        if value.is_empty() {
            return;
        }
        let stored_bytes = value.len() as u64 + KEY_BYTES;
        self.stored_bytes += stored_bytes;
        self.chunks.push_back(SealedChunk {
            first_entry: self.sealed_entries + 1,
            end_bytes: self.totals.bytes,
            stored_bytes,
            value: Some(value.into()),
        });
        self.sealed_entries = self.entries;
        while let Some(oldest) = self.chunks.front()
            && (self.totals.bytes - oldest.end_bytes >= OUTPUT_BYTES_MAX
                || self.stored_bytes > STORED_BYTES_MAX)
        {
            self.stored_bytes -= oldest.stored_bytes;
            if oldest.value.is_none() {
                self.obsolete.push(oldest.first_entry);
            }
            self.chunks.pop_front();
        }
    }

    fn fill_outbox(&mut self, end_marker: Option<(u64, Bytes)>) {
        let newest_first = self.chunks.iter_mut().rev();
        let mut puts: Vec<_> =
            newest_first.map_while(|piece| Some((piece.first_entry, piece.value.take()?))).collect();
        puts.reverse();
        let (mut write, mut bytes) = (LogWriteBatch::default(), 0);
        for (first_entry, value) in puts.into_iter().chain(end_marker) {
            if write.puts.len() == WRITE_KEYS_MAX || bytes + value.len() > self.chunk_bytes_max {
                self.outbox.push_back(take(&mut write));
                bytes = 0;
            }
            bytes += value.len();
            write.puts.push((first_entry, value));
        }
        for first_entry in take(&mut self.obsolete) {
            if write.puts.len() + write.deletes.len() == WRITE_KEYS_MAX {
                self.outbox.push_back(take(&mut write));
            }
            write.deletes.push(first_entry);
        }
        if write != LogWriteBatch::default() {
            self.outbox.push_back(write);
        }
    }
}

impl LogWriteBatch {
    /// Adds these changes to `transaction`.
    pub(crate) fn add_to(&self, transaction: Transaction, place: &TaskId, attempt: u32) -> Transaction {
        let key = |first_entry: &u64| {
            format!("{}{}", place.log_prefix(attempt), key_layout::chunk_suffix(*first_entry))
        };
        let written = self.puts.iter().fold(transaction, |all, (first, value)| all.put(key(first), value));
        self.deletes.iter().fold(written, |all, first| all.delete(key(first)))
    }
}
