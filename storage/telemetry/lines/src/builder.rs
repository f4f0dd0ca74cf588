//! Builds a segment of lines in memory, for a seal or a merge. It does no I/O and belongs on a blocking thread.

use crate::block::{LineBlock, LineRecord, LineRun};
use crate::clock::TimeSpans;
use crate::directory::{BlockIndexEntry, Directory, LineExtent, SegmentLayout, SegmentSummary, SourceCount};
use crate::encoding::write_record;
use crate::filter::{BlockKeys, STRIPES, WordFilter};
use crate::payload::PayloadWriter;
use crate::words::{fold_case, for_each_key};
use bytes::Bytes;
use common::varint;
use foldhash::HashMap;
use proto::{Code, Error};
use std::io;
use zstd::bulk::Compressor;

/// The unit of reading. Larger blocks compress better and share more words; smaller ones make a hit cheaper.
const BLOCK_BYTES: usize = 256 << 10;

/// Higher levels gain little on logs, and one node must seal all that the cluster receives.
const COMPRESSION_LEVEL: i32 = 1;

/// A segment that is ready to be written.
#[derive(Debug)]
pub(crate) struct EncodedSegment {
    pub(crate) bytes: Bytes,
    pub(crate) summary: Bytes,
}

#[derive(Default)]
pub(crate) struct SegmentBuilder {
    /// The block that is being filled.
    payload: PayloadWriter,
    runs: Vec<LineRun>,
    times: TimeSpans,
    /// The finished blocks.
    frames: Vec<u8>,
    stripes: [Vec<u8>; STRIPES],
    directory: Directory,
    /// The directory's sources, by the host's length, the host and the program.
    source_numbers: HashMap<Vec<u8>, u32>,
    compressor: Compressor<'static>,
    keys: BlockKeys,
    scratch: Vec<u8>,
}

impl SegmentBuilder {
    /// Adds lines that follow those added before.
    pub(crate) fn push(&mut self, block: &LineBlock) -> Result<(), Error> {
        for line in &block.lines {
            self.extend_runs(line);
            self.times.add(line.span());
            self.payload.push(&block.fields(line));
            if self.payload.bytes() >= BLOCK_BYTES {
                self.finish_block()?;
            }
        }
        Ok(())
    }

    /// `None` if there is no line.
    pub(crate) fn finish(mut self) -> Result<Option<EncodedSegment>, Error> {
        self.finish_block()?;
        let extents = self.directory.blocks.iter().map(|block| block.extent);
        let Some(extent) = extents.reduce(LineExtent::join) else { return Ok(None) };
        self.scratch.clear();
        write_record(&mut self.scratch, &self.directory);
        let layout = SegmentLayout {
            blocks_bytes: self.frames.len() as u32,
            stripe_bytes: self.stripes[0].len() as u32,
            directory_bytes: self.scratch.len() as u32,
        };
        self.stripes.iter().for_each(|stripe| self.frames.extend_from_slice(stripe));
        self.compress_scratch()?;
        self.directory.times.iter().for_each(|times| self.times.extend(times));
        let summary = SegmentSummary::Lines(extent, layout).to_bytes(Some(&self.times));
        Ok(Some(EncodedSegment { bytes: self.frames.into(), summary }))
    }

    fn extend_runs(&mut self, line: &LineRecord) {
        match self.runs.last_mut() {
            Some(run) if run.position(run.lines) == line.position => run.lines += 1,
            _ => self.runs.push(LineRun { first: line.position, time_ms: line.time_ms, lines: 1 }),
        }
    }

    fn finish_block(&mut self) -> Result<(), Error> {
        let Some(extent) = self.runs.iter().map(extent_of).reduce(LineExtent::join) else { return Ok(()) };
        self.scratch.clear();
        LineRun::write_all(&self.runs, &mut self.scratch);
        self.payload.write_to(&mut self.scratch);
        let (start, extent) = (self.frames.len(), LineExtent { bytes: self.scratch.len() as u64, ..extent });
        self.compress_scratch()?;
        let entry = BlockIndexEntry {
            extent,
            frame: start as u32..self.frames.len() as u32,
            // Filters take at most a third of a segment.
            filter: self.append_filter((self.frames.len() - start) / 2),
            counts: self.count_sources(),
        };
        self.directory.blocks.push(entry);
        self.directory.times.push(std::mem::take(&mut self.times));
        self.payload.clear();
        self.runs.clear();
        Ok(())
    }

    fn compress_scratch(&mut self) -> Result<(), Error> {
        let failed =
            |error: io::Error| Error::new(Code::Internal, format!("cannot compress log lines: {error}"));
        self.compressor.set_compression_level(COMPRESSION_LEVEL).map_err(failed)?;
        self.frames.extend_from_slice(&self.compressor.compress(&self.scratch).map_err(failed)?);
        Ok(())
    }

    fn append_filter(&mut self, bytes_max: usize) -> WordFilter {
        self.keys.clear();
        for text in self.payload.sources().flat_map(|(names, _)| names).chain([self.payload.text()]) {
            fold_case(text, &mut self.scratch);
            for_each_key(&self.scratch, |key| self.keys.insert(key));
        }
        WordFilter::append(self.keys.distinct(), bytes_max, &mut self.stripes)
    }

    fn count_sources(&mut self) -> Vec<SourceCount> {
        let mut counts = Vec::new();
        for ([host, program, _], tally) in self.payload.sources() {
            self.scratch.clear();
            varint::write(&mut self.scratch, host.len() as u64);
            self.scratch.extend_from_slice(host);
            self.scratch.extend_from_slice(program);
            let source = self.source_numbers.get(&self.scratch).copied().unwrap_or_else(|| {
                let source = self.directory.sources.len() as u32;
                self.directory.sources.push([host.to_vec(), program.to_vec()]);
                self.source_numbers.insert(self.scratch.clone(), source);
                source
            });
            let used = (0..).zip(tally.lines).filter(|(_, lines)| *lines > 0);
            counts.extend(used.map(|(severity, lines)| SourceCount { source, severity, lines }));
        }
        // Sources that differ only in their labels are one here.
        counts.sort_unstable_by_key(|count| (count.source, count.severity));
        counts.dedup_by(|next, kept| {
            let is_same = (next.source, next.severity) == (kept.source, kept.severity);
            kept.lines += if is_same { next.lines } else { 0 };
            is_same
        });
        counts
    }
}

fn extent_of(run: &LineRun) -> LineExtent {
    LineExtent {
        first: run.first,
        last: run.position(run.lines - 1),
        oldest_ms: run.time_ms,
        newest_ms: run.time_ms,
        lines: run.lines.into(),
        bytes: 0,
    }
}
