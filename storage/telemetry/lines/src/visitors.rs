//! The answers that a scan collects: a page of lines, a histogram, the sources and the usage.

use crate::block::LineBlock;
use crate::catalog::LineSegment;
use crate::clock::{LineClock, TimeSpans, to_ms};
use crate::directory::{Directory, LineExtent};
use crate::line::Line;
use crate::matcher::LineMatcher;
use crate::memory::PageLimits;
use crate::position::LinePosition;
use crate::query::{Histogram, LineSources, LineUsage};
use crate::refused::RefusedLines;
use crate::scan::{CandidateBlock, LineVisitor};
use crate::selection::{LineConsumer, LineGroup};
use bytes::Bytes;
use proto::Error;
use service_segments::JournalEntry;
use std::collections::BTreeSet;
use std::ops::Range;

const BUCKETS_MAX: usize = 1_000;
const NAMES_MAX: usize = 1_000;

pub(crate) struct PageCollector {
    pub(crate) lines: Vec<Line>,
    pub(crate) limits: PageLimits,
}

impl LineVisitor for PageCollector {
    fn take_lines(&mut self, block: &LineBlock) -> Option<LinePosition> {
        let (mut sources, first, mut text) = (vec![None; block.sources.len()], self.lines.len(), Vec::new());
        for record in &block.lines {
            let (line, raw) =
                (block.line_without_text(record, &mut sources), &block.bytes[record.raw.clone()]);
            self.limits.add(&line, raw);
            text.extend_from_slice(raw);
            self.lines.push(line);
            if self.limits.is_full() {
                break;
            }
        }
        // The lines share a copy, since a slice of the block would keep all of it alive.
        let mut text = Bytes::from(text.into_boxed_slice());
        for (line, record) in self.lines[first..].iter_mut().zip(&block.lines) {
            line.raw = text.split_to(record.raw.len());
        }
        self.lines.last().filter(|_| self.limits.is_full()).map(|line| line.position)
    }
}

/// Hands the lines to a consumer of another crate.
pub(crate) struct ConsumerAdapter<C> {
    pub(crate) consumer: C,
    pub(crate) wants_more: bool,
    refused: RefusedLines,
}

impl<C: LineConsumer> ConsumerAdapter<C> {
    pub(crate) fn new(consumer: C) -> Self {
        Self { consumer, wants_more: true, refused: RefusedLines::default() }
    }

    /// Shows the matching lines of the overflow buffer. They must come before the stored lines.
    pub(crate) fn take_refused(
        &mut self,
        entries: &[JournalEntry],
        matcher: &LineMatcher,
    ) -> Result<(), Error> {
        for entry in entries.iter().rev().filter(|entry| matcher.may_have_arrived_at(entry.time_ms)) {
            let mut block = LineBlock::from_entry(entry)?;
            matcher.retain(&mut block, &mut Vec::new());
            let block = self.refused.add(&block);
            self.show(&block);
        }
        Ok(())
    }

    fn show(&mut self, block: &LineBlock) {
        if self.wants_more && !block.lines.is_empty() {
            self.wants_more = self.consumer.consume(&LineGroup(block));
        }
    }
}

impl<C: LineConsumer> LineVisitor for ConsumerAdapter<C> {
    fn take_lines(&mut self, block: &LineBlock) -> Option<LinePosition> {
        let last = block.lines.last()?;
        let unseen = (!self.refused.is_empty()).then(|| self.refused.remove_from(block));
        self.show(unseen.as_ref().unwrap_or(block));
        (!self.wants_more).then_some(last.position)
    }
}

/// Without a text, it needs the lines only of blocks that cross the edge of a bucket.
pub(crate) struct HistogramCounter {
    pub(crate) histogram: Histogram,
    time_ms: Range<u64>,
    clock: LineClock,
    has_text: bool,
    has_only_times: bool,
}

impl HistogramCounter {
    /// Divides `time_ms`, which is the matcher's time range.
    pub(crate) fn new(matcher: &LineMatcher, time_ms: Range<u64>, buckets: usize) -> Self {
        let (clock, buckets) = (matcher.clock, buckets.clamp(1, BUCKETS_MAX));
        let bucket_ms = time_ms.end.saturating_sub(time_ms.start).div_ceil(buckets as u64).max(1);
        let histogram =
            Histogram { from_ms: time_ms.start, bucket_ms, counts: vec![0; buckets], is_partial: false };
        Self {
            histogram,
            time_ms,
            clock,
            has_text: matcher.has_text(),
            has_only_times: matcher.has_only_times(),
        }
    }

    fn bucket(&self, time_ms: u64) -> Option<usize> {
        let bucket = || ((time_ms - self.time_ms.start) / self.histogram.bucket_ms) as usize;
        self.time_ms.contains(&time_ms).then(bucket)
    }

    /// Counts `lines` if all of the time from `oldest_ms` to `newest_ms` is in one bucket.
    fn count(&mut self, oldest_ms: u64, newest_ms: u64, lines: u64) -> bool {
        let bucket = self.bucket(oldest_ms).filter(|bucket| Some(*bucket) == self.bucket(newest_ms));
        bucket.inspect(|bucket| self.histogram.counts[*bucket] += lines).is_some()
    }

    fn count_part(&mut self, extent: &LineExtent, times: &TimeSpans, lines: u64) -> bool {
        let bounds_ms = extent.bounds_ms(times, self.clock);
        bounds_ms.is_some_and(|(oldest_ms, newest_ms)| self.count(oldest_ms, newest_ms, lines))
    }
}

impl LineVisitor for HistogramCounter {
    fn take_segment(&mut self, segment: &LineSegment) -> bool {
        self.has_only_times && self.count_part(&segment.extent, &segment.times, segment.extent.lines)
    }

    fn take_blocks(&mut self, directory: &Directory, blocks: &mut Vec<CandidateBlock<'_>>) {
        blocks.retain(|CandidateBlock { index, entry, lines }| {
            self.has_text || !self.count_part(&entry.extent, &directory.times[*index], *lines)
        });
    }

    fn take_lines(&mut self, block: &LineBlock) -> Option<LinePosition> {
        for line in &block.lines {
            let time_ms = to_ms(line.time_ns(self.clock));
            self.count(time_ms, time_ms, 1);
        }
        None
    }
}

/// Takes all sources of a segment that has a block in the time range.
#[derive(Default)]
pub(crate) struct SourceCollector {
    /// Hosts and programs.
    names: [BTreeSet<String>; 2],
    is_partial: bool,
}

impl SourceCollector {
    pub(crate) fn finish(self, is_partial: bool) -> LineSources {
        let [hosts, programs] = self.names.map(Vec::from_iter);
        LineSources { hosts, programs, is_partial: is_partial || self.is_partial }
    }

    fn add(&mut self, host: &[u8], program: &[u8]) {
        for (names, name) in self.names.iter_mut().zip([host, program].map(String::from_utf8_lossy)) {
            if name.is_empty() || names.contains(&*name) {
                continue;
            }
            if names.len() < NAMES_MAX {
                names.insert(name.into_owned());
            } else {
                self.is_partial = true;
            }
        }
    }
}

impl LineVisitor for SourceCollector {
    fn take_blocks(&mut self, directory: &Directory, blocks: &mut Vec<CandidateBlock<'_>>) {
        if !blocks.is_empty() {
            directory.sources.iter().for_each(|[host, program]| self.add(host, program));
        }
        blocks.clear();
    }

    fn take_lines(&mut self, block: &LineBlock) -> Option<LinePosition> {
        for [host, program, _] in (0..block.sources.len()).map(|source| block.source(source)) {
            self.add(host, program);
        }
        None
    }
}

impl LineUsage {
    fn add(&mut self, lines: u64, oldest_ms: Option<u64>) {
        self.lines += lines;
        self.oldest_ms = self.oldest_ms.into_iter().chain(oldest_ms).min();
    }
}

impl LineVisitor for LineUsage {
    fn take_segment(&mut self, LineSegment { extent, .. }: &LineSegment) -> bool {
        self.add(extent.lines, Some(extent.oldest_ms));
        true
    }

    fn take_lines(&mut self, entry: &LineBlock) -> Option<LinePosition> {
        self.add(entry.lines.len() as u64, entry.lines.first().map(|line| line.time_ms));
        None
    }
}
