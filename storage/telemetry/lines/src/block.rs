//! Decoded lines, from a journal entry or from a block of a segment. They point into the decompressed bytes, so decoding
//! allocates nothing per line.
//!
//! An entry is a series of payloads (`payload.rs`), whose lines are numbered from 0. A block must state its lines' positions:
//!
//! ```text
//! block = the number of runs, the runs, one payload
//! run   = sequence and time_ms, each minus the previous run's (zigzag), the first index, the number of lines
//! ```

use crate::clock::{AHEAD_MS_MAX, LineClock, MILLISECOND_NS, SECOND_NS, SENT_NS_MIN, TimeSpans, to_ns};
use crate::encoding::{ByteReader, malformed, write_delta};
use crate::line::Line;
use crate::payload::{
    HAS_MESSAGE_RANGE, HAS_SENT_TIME, HAS_SYSLOG_TIME, IS_NUMBERED, LineFields, MAY_BE_DATED, SourceRanges,
};
use crate::position::LinePosition;
use crate::severity::Severity;
use crate::timestamp::parse_syslog_time;
use bytes::Bytes;
use common::varint;
use proto::Error;
use service_segments::JournalEntry;
use std::ops::Range;
use std::sync::Arc;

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

    pub(crate) fn time_ns(&self, clock: LineClock) -> i64 {
        match (clock, self.dated_ns()) {
            (LineClock::Distinct, Some(dated_ns)) if self.has_coarse_time() => {
                dated_ns.saturating_add(self.position.coarse_offset_ns())
            }
            (LineClock::Sender | LineClock::Distinct, Some(dated_ns)) => dated_ns,
            (LineClock::Distinct, None) => to_ns(self.time_ms).saturating_add(self.position.offset_ns()),
            _ => to_ns(self.time_ms),
        }
    }

    /// The first and last nanosecond that is its time by the sender's clock, distinct or not.
    pub(crate) fn span(&self) -> (i64, i64) {
        let first_ns = self.time_ns(LineClock::Sender);
        let is_spread = self.dated_ns().is_none() || self.has_coarse_time();
        (first_ns, first_ns.saturating_add(if is_spread { MILLISECOND_NS - 1 } else { 0 }))
    }

    /// Whether its sender's time is a whole second that was read from its text. An entry of Loki or OTLP, which is numbered and
    /// has no header, must keep its exact time.
    fn has_coarse_time(&self) -> bool {
        self.sent_ns % SECOND_NS == 0 && (!self.is_numbered() || self.flags & HAS_MESSAGE_RANGE != 0)
    }

    fn dated_ns(&self) -> Option<i64> {
        let latest_ns = to_ns(self.time_ms.saturating_add(AHEAD_MS_MAX));
        Some(self.sent_ns).filter(|sent_ns| self.flags & MAY_BE_DATED != 0 && *sent_ns <= latest_ns)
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
            may_be_dated: line.flags & MAY_BE_DATED != 0,
            has_syslog_time: line.flags & HAS_SYSLOG_TIME != 0,
            is_numbered: line.is_numbered(),
        }
    }

    /// A line whose `raw` the caller fills in. `sources` has a place for the names of each source, which its lines share.
    pub(crate) fn line_without_text(
        &self,
        record: &LineRecord,
        sources: &mut [Option<[Arc<str>; 3]>],
    ) -> Line {
        let fields = self.fields(record);
        let names = || fields.source.map(|name| String::from_utf8_lossy(name).into());
        let [host, program, labels] = sources[record.source].get_or_insert_with(names).clone();
        Line {
            position: record.position,
            time_ms: record.time_ms,
            raw: Bytes::new(),
            message: fields.message,
            host,
            program,
            severity: fields.severity,
            labels,
            sent_ns: fields.sent_ns,
            dated_ns: record.dated_ns(),
            has_coarse_time: record.has_coarse_time(),
        }
    }

    pub(crate) fn times(&self) -> TimeSpans {
        let mut times = TimeSpans::default();
        self.lines.iter().for_each(|line| times.add(line.span()));
        times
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
            let mut line = LineRecord {
                position: LinePosition::default(),
                time_ms: 0,
                raw: text.skip(length)?,
                source: first_source + source as usize,
                message: before as u32..(length - after) as u32,
                sent_ns,
                flags,
            };
            if flags & HAS_SYSLOG_TIME != 0
                && let Some(time_ns) = parse_syslog_time(&self.bytes[line.raw.clone()])
            {
                line.sent_ns = time_ns;
                line.flags |= HAS_SENT_TIME | if time_ns >= SENT_NS_MIN { MAY_BE_DATED } else { 0 };
            }
            self.lines.push(line);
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

#[cfg(test)]
mod tests {
    use super::*;
    use crate::batch::LineBatch;
    use crate::identity::identity_of;
    use crate::line::NewLine;
    use crate::payload::PayloadWriter;

    /// A line has the time of its syslog header, before and after a seal, and the identity that it has without.
    #[test]
    fn syslog_headers_date_their_lines() {
        const TIME_NS: i64 = 1_000_000_000 * SECOND_NS;
        let decode = |payload: Bytes| LineBlock::from_payloads(payload, 1, 2_000_000_000_000).unwrap();
        for (header, stated_ns, dated_ns) in [
            ("<0191>1 2001-09-09T01:46:40.25Z h p - - - ", None, Some(TIME_NS + SECOND_NS / 4)),
            ("<1>2001-09-09T03:46:40+02:00 h p: ", None, Some(TIME_NS)),
            ("<13>1 2026-12-26T19:00:00Z h p - - - ", Some(TIME_NS), Some(TIME_NS)),
            ("<13>1 1970-01-01T00:00:09Z h p - - - ", None, None),
            ("<13>Dec  6 19:30:00 h p: ", None, None),
        ] {
            let (raw, mut batch) = (format!("{header}text"), LineBatch::new());
            let (raw, message) = (raw.as_bytes(), header.len()..raw.len());
            batch.push(&NewLine { raw, message, sent_ns: stated_ns, ..NewLine::default() }).unwrap();
            let entry = decode(batch.into_payloads().next().unwrap().0);
            let (fields, mut writer, mut payload) =
                (entry.fields(&entry.lines[0]), PayloadWriter::default(), Vec::new());
            writer.push(&fields);
            writer.write_to(&mut payload);
            let sealed = decode(payload.into());
            assert_eq!([&entry, &sealed].map(|block| block.lines[0].dated_ns()), [dated_ns; 2], "{header}");
            let at_level_3 = LineFields { sent_ns: stated_ns, has_syslog_time: false, ..fields.clone() };
            assert_eq!(identity_of(&fields, &mut Vec::new()), identity_of(&at_level_3, &mut Vec::new()));
        }
    }
}
