//! The answers that a scan collects: a page of lines, a histogram, the sources and the usage.

use crate::block::LineBlock;
use crate::directory::{Directory, LineExtent};
use crate::line::Line;
use crate::matcher::LineMatcher;
use crate::memory::line_weight;
use crate::position::LinePosition;
use crate::query::{Histogram, LineSources, LineUsage};
use crate::scan::{CandidateBlock, LineVisitor};
use bytes::Bytes;
use std::collections::BTreeSet;
use std::ops::Range;
use std::sync::Arc;

const PAGE_LINES_MAX: usize = 50_000;

/// A page ends with the line that reaches this size.
const PAGE_BYTES: usize = 4 << 20;

const BUCKETS_MAX: usize = 1_000;
const NAMES_MAX: usize = 1_000;

pub(crate) struct PageCollector {
    pub(crate) lines: Vec<Line>,
    lines_max: usize,
    bytes: usize,
    /// The sum of [`line_weight`].
    pub(crate) weight: usize,
    weight_max: usize,
}

impl PageCollector {
    pub(crate) fn new(lines_max: usize, weight_max: usize) -> Self {
        Self {
            lines: Vec::new(),
            lines_max: lines_max.clamp(1, PAGE_LINES_MAX),
            bytes: 0,
            weight: 0,
            weight_max,
        }
    }

    fn is_full(&self) -> bool {
        self.lines.len() >= self.lines_max || self.bytes >= PAGE_BYTES || self.weight >= self.weight_max
    }
}

impl LineVisitor for PageCollector {
    fn take_lines(&mut self, block: &LineBlock) -> Option<LinePosition> {
        let mut sources: Vec<Option<[Arc<str>; 3]>> = vec![None; block.sources.len()];
        let (first, mut text) = (self.lines.len(), Vec::new());
        for record in &block.lines {
            let fields = block.fields(record);
            let names = || fields.source.map(|name| String::from_utf8_lossy(name).into());
            let [host, program, labels] = sources[record.source].get_or_insert_with(names).clone();
            self.bytes += fields.raw.len() + host.len() + program.len() + labels.len();
            self.weight += line_weight([fields.raw, host.as_bytes(), program.as_bytes(), labels.as_bytes()]);
            text.extend_from_slice(fields.raw);
            self.lines.push(Line {
                position: record.position,
                time_ms: record.time_ms,
                raw: Bytes::new(),
                message: fields.message,
                host,
                program,
                severity: fields.severity,
                labels,
                sent_ns: fields.sent_ns,
            });
            if self.is_full() {
                break;
            }
        }
        // The lines share a copy, since a slice of the block would keep all of it alive.
        let mut text = Bytes::from(text.into_boxed_slice());
        for (line, record) in self.lines[first..].iter_mut().zip(&block.lines) {
            line.raw = text.split_to(record.raw.len());
        }
        self.lines.last().filter(|_| self.is_full()).map(|line| line.position)
    }
}

/// Without a text, it needs the lines only of blocks that cross the edge of a bucket.
pub(crate) struct HistogramCounter {
    pub(crate) histogram: Histogram,
    time_ms: Range<u64>,
    has_text: bool,
    has_only_times: bool,
}

impl HistogramCounter {
    /// Divides the matcher's time range.
    pub(crate) fn new(matcher: &LineMatcher, buckets: usize) -> Self {
        let (time_ms, buckets) = (matcher.time_ms.clone(), buckets.clamp(1, BUCKETS_MAX));
        let bucket_ms = time_ms.end.saturating_sub(time_ms.start).div_ceil(buckets as u64).max(1);
        let histogram =
            Histogram { from_ms: time_ms.start, bucket_ms, counts: vec![0; buckets], is_partial: false };
        Self { histogram, time_ms, has_text: matcher.has_text(), has_only_times: matcher.has_only_times() }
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
}

impl LineVisitor for HistogramCounter {
    fn take_segment(&mut self, extent: &LineExtent) -> bool {
        self.has_only_times && self.count(extent.oldest_ms, extent.newest_ms, extent.lines)
    }

    fn take_blocks(&mut self, _: &Directory, blocks: &mut Vec<CandidateBlock<'_>>) {
        blocks.retain(|CandidateBlock { entry, lines }| {
            self.has_text || !self.count(entry.extent.oldest_ms, entry.extent.newest_ms, *lines)
        });
    }

    fn take_lines(&mut self, block: &LineBlock) -> Option<LinePosition> {
        for run in block.lines.chunk_by(|line, next| line.time_ms == next.time_ms) {
            self.count(run[0].time_ms, run[0].time_ms, run.len() as u64);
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
    fn take_segment(&mut self, extent: &LineExtent) -> bool {
        self.add(extent.lines, Some(extent.oldest_ms));
        true
    }

    fn take_lines(&mut self, entry: &LineBlock) -> Option<LinePosition> {
        self.add(entry.lines.len() as u64, entry.lines.first().map(|line| line.time_ms));
        None
    }
}
