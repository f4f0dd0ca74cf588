//! Decoded lines, from a journal entry or from a block of a segment. They point into the decompressed bytes, so decoding
//! allocates nothing per line.
//!
//! An entry is a series of payloads (`payload.rs`), whose lines are numbered from 0. A block must state its lines' positions:
//!
//! ```text
//! block = the number of runs, the runs, one payload
//! run   = sequence and time_ms, each minus the previous run's (zigzag), the first index, the number of lines
//! ```

use crate::encoding::{ByteReader, malformed, write_delta};
use crate::payload::{HAS_MESSAGE_RANGE, HAS_SENT_TIME, IS_NUMBERED, LineFields, SourceRanges};
use crate::position::LinePosition;
use crate::severity::Severity;
use bytes::Bytes;
use common::varint;
use proto::Error;
use service_segments::JournalEntry;
use std::ops::Range;

/// Consecutive lines of one journal entry.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct LineRun {
    pub(crate) first: LinePosition,
    pub(crate) time_ms: u64,
    pub(crate) lines: u32,
}

impl LineRun {
    pub(crate) fn position(&self, offset: u32) -> LinePosition {
        LinePosition { index: self.first.index.wrapping_add(offset), ..self.first }
    }

    pub(crate) fn write_all(runs: &[Self], out: &mut Vec<u8>) {
        varint::write(out, runs.len() as u64);
        let mut previous = Self::default();
        for run in runs {
            write_delta(out, run.first.sequence.wrapping_sub(previous.first.sequence) as i64);
            write_delta(out, run.time_ms.wrapping_sub(previous.time_ms) as i64);
            varint::write(out, run.first.index.into());
            varint::write(out, run.lines.into());
            previous = *run;
        }
    }

    fn read_all(reader: &mut ByteReader<'_>) -> Result<Vec<Self>, Error> {
        let (mut sequence, mut time_ms) = (0_u64, 0_u64);
        let count = reader.varint()?;
        let read = |_| {
            sequence = sequence.wrapping_add_signed(reader.delta()?);
            time_ms = time_ms.wrapping_add_signed(reader.delta()?);
            let first = LinePosition { sequence, index: reader.varint()? as u32 };
            Ok(Self { first, time_ms, lines: reader.varint()? as u32 })
        };
        (0..count).map(read).collect()
    }
}

/// One line of a [`LineBlock`].
#[derive(Clone, Debug)]
pub(crate) struct LineRecord {
    pub(crate) position: LinePosition,
    pub(crate) time_ms: u64,
    /// Within the block's bytes, between two LFs.
    pub(crate) raw: Range<usize>,
    /// An index into the block's sources.
    pub(crate) source: usize,
    message: Range<u32>,
    sent_ns: i64,
    flags: u8,
}

impl LineRecord {
    pub(crate) fn severity(&self) -> Severity {
        Severity::from_code(self.flags)
    }

    pub(crate) fn is_numbered(&self) -> bool {
        self.flags & IS_NUMBERED != 0
    }
}

/// Lines in the order of their positions. A reader removes those that it does not want.
#[derive(Debug)]
pub(crate) struct LineBlock {
    pub(crate) bytes: Bytes,
    pub(crate) sources: Vec<SourceRanges>,
    pub(crate) lines: Vec<LineRecord>,
}

impl LineBlock {
    /// Decompresses and decodes an entry, with its resent lines.
    pub(crate) fn from_entry(entry: &JournalEntry) -> Result<Self, Error> {
        Self::from_payloads(entry.decompress()?, entry.sequence, entry.time_ms)
    }

    pub(crate) fn from_payloads(bytes: Bytes, sequence: u64, time_ms: u64) -> Result<Self, Error> {
        let mut block = Self { bytes: bytes.clone(), sources: Vec::new(), lines: Vec::new() };
        let mut reader = ByteReader::new(&bytes);
        while !reader.is_at_end() {
            block.read_payload(&mut reader)?;
        }
        let lines = block.lines.len() as u32;
        block.place(&[LineRun { first: LinePosition::start_of(sequence), time_ms, lines }])
    }

    /// Decodes a decompressed block of a segment.
    pub(crate) fn from_sealed(bytes: Bytes) -> Result<Self, Error> {
        let mut block = Self { bytes: bytes.clone(), sources: Vec::new(), lines: Vec::new() };
        let mut reader = ByteReader::new(&bytes);
        let runs = LineRun::read_all(&mut reader)?;
        block.read_payload(&mut reader)?;
        block.place(&runs)
    }

    /// The host, program and labels of a source.
    pub(crate) fn source(&self, source: usize) -> [&[u8]; 3] {
        self.sources[source].each_ref().map(|range| &self.bytes[range.clone()])
    }

    pub(crate) fn fields(&self, line: &LineRecord) -> LineFields<'_> {
        LineFields {
            source: self.source(line.source),
            raw: &self.bytes[line.raw.clone()],
            message: line.message.start as usize..line.message.end as usize,
            severity: line.severity(),
            sent_ns: (line.flags & HAS_SENT_TIME != 0).then_some(line.sent_ns),
            is_numbered: line.is_numbered(),
        }
    }

    /// Adds a payload's sources and lines, yet without positions.
    fn read_payload(&mut self, reader: &mut ByteReader<'_>) -> Result<(), Error> {
        reader.version()?;
        let sections = [reader.sized()?, reader.sized()?, reader.sized()?];
        let [mut sources, mut headers, mut text] = sections.map(|section| reader.section(section));
        let first_source = self.sources.len();
        while !sources.is_at_end() {
            self.sources.push([sources.sized()?, sources.sized()?, sources.sized()?]);
        }
        let mut sent_ns = 0_i64;
        text.skip(1)?;
        while !headers.is_at_end() {
            let (flags, source, length) = (headers.byte()?, headers.varint()?, headers.varint()?);
            let has_range = flags & HAS_MESSAGE_RANGE != 0;
            let (before, after) = if has_range { (headers.varint()?, headers.varint()?) } else { (0, 0) };
            if flags & HAS_SENT_TIME != 0 {
                sent_ns = sent_ns.wrapping_add(headers.delta()?);
            }
            if source >= (self.sources.len() - first_source) as u64 || before.saturating_add(after) > length {
                return Err(malformed("a header points outside its payload"));
            }
            self.lines.push(LineRecord {
                position: LinePosition::default(),
                time_ms: 0,
                raw: text.skip(length)?,
                source: first_source + source as usize,
                message: before as u32..(length - after) as u32,
                sent_ns,
                flags,
            });
            text.skip(1)?;
        }
        Ok(())
    }

    fn place(mut self, runs: &[LineRun]) -> Result<Self, Error> {
        if runs.iter().map(|run| u64::from(run.lines)).sum::<u64>() != self.lines.len() as u64 {
            return Err(malformed("a block's runs do not cover its lines"));
        }
        let mut lines = self.lines.iter_mut();
        for run in runs {
            for (offset, line) in (0..run.lines).zip(&mut lines) {
                (line.position, line.time_ms) = (run.position(offset), run.time_ms);
            }
        }
        Ok(self)
    }
}
