//! Walks through the log in one direction, and shows the matching lines to a visitor.
//!
//! Summaries rule out segments, directories and filters rule out blocks, and only the rest is decoded. A scan stops when it has
//! used up its work or time, but never before it has made progress.

mod sorted;

use crate::block::LineBlock;
use crate::catalog::{LineSegment, LogView};
use crate::clock::TimeSpans;
use crate::directory::{BlockIndexEntry, Directory, LineExtent};
use crate::filter::stripe_of;
use crate::matcher::LineMatcher;
use crate::memory::ScanSlot;
use crate::position::LinePosition;
use crate::query::Direction;
use crate::reader::{LogReader, group_blocks, group_entries};
use futures_util::future::BoxFuture;
use proto::Error;
use service_segments::{JournalEntry, run_blocking};
use std::any::Any;
use std::ops::RangeInclusive;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;

/// The bytes that one scan may decode.
const WORK_BYTES_MAX: u64 = 512 << 20;

/// What a look at a segment's directory and filters counts as.
const SEGMENT_WORK_BYTES: u64 = 64 << 10;

/// Far below the minute for which a removed segment stays readable.
const DURATION_MAX: Duration = Duration::from_secs(3);

/// A block that may have matching lines.
pub(crate) struct CandidateBlock<'d> {
    /// In its directory.
    pub(crate) index: usize,
    pub(crate) entry: &'d BlockIndexEntry,
    /// Its lines with a matching host, program and severity.
    pub(crate) lines: u64,
}

/// Collects the answer to a query.
pub(crate) trait LineVisitor: Any + Send {
    /// Returns true if the summary of a segment tells it enough.
    fn take_segment(&mut self, _segment: &LineSegment) -> bool {
        false
    }

    /// Removes the blocks about which the directory tells it enough.
    fn take_blocks(&mut self, _directory: &Directory, _blocks: &mut Vec<CandidateBlock<'_>>) {}

    /// Takes matching lines, which are in the scan's direction. Returns the position of the last one that it wants, if any.
    fn take_lines(&mut self, block: &LineBlock) -> Option<LinePosition>;
}

/// What a scan looks for.
pub(crate) struct ScanRequest {
    pub(crate) matcher: LineMatcher,
    pub(crate) cursor: Option<LinePosition>,
    pub(crate) direction: Direction,
}

impl ScanRequest {
    /// Returns the slot, the visitor, and the cursor at which the scan stopped unless it reached the end.
    pub(crate) async fn run<V: LineVisitor>(
        self,
        reader: &LogReader,
        view: &Arc<LogView>,
        slot: ScanSlot,
        visitor: V,
    ) -> Result<(ScanSlot, V, Option<LinePosition>), Error> {
        let mut scan = Scan::<dyn LineVisitor>::new(self, reader, view, slot, Box::new(visitor));
        let stop = scan.run().await?;
        let VisitorState { slot, visitor, .. } = scan.take_state();
        let visitor = (visitor as Box<dyn Any>).downcast().expect("a scan keeps its visitor");
        Ok((slot, *visitor, stop))
    }

    /// Whether anything from `first` to `last` lies beyond the cursor.
    fn is_ahead(&self, first: LinePosition, last: LinePosition) -> bool {
        self.cursor.is_none_or(|cursor| match self.direction {
            Direction::Forward => last > cursor,
            Direction::Backward => first < cursor,
        })
    }

    fn may_match(&self, extent: &LineExtent, times: &TimeSpans) -> bool {
        self.is_ahead(extent.first, extent.last) && self.matcher.overlaps(extent, times)
    }

    fn in_direction<T>(&self, mut items: Vec<T>) -> Vec<T> {
        if self.direction == Direction::Backward {
            items.reverse();
        }
        items
    }
}

/// What travels to the blocking thread and back.
struct VisitorState<V: ?Sized> {
    slot: ScanSlot,
    visitor: Box<V>,
    folded: Vec<u8>,
}

/// Its methods return the cursor at which the scan must stop, if it must.
struct Scan<'a, V: ?Sized> {
    reader: &'a LogReader,
    view: &'a Arc<LogView>,
    request: Arc<ScanRequest>,
    /// `None` only while a blocking thread has it, and after an error.
    state: Option<VisitorState<V>>,
    work_bytes: u64,
    deadline: Instant,
}

impl Scan<'_, dyn LineVisitor> {
    /// Boxed, like the visitor, so that the scan is compiled once for all queries.
    fn run(&mut self) -> BoxFuture<'_, Result<Option<LinePosition>, Error>> {
        Box::pin(async move {
            let direction = self.request.direction;
            let mut stop = if direction == Direction::Backward { self.journal().await? } else { None };
            if stop.is_none() {
                stop = self.segments().await?;
            }
            if stop.is_none() && direction == Direction::Forward {
                stop = self.journal().await?;
            }
            Ok(stop)
        })
    }
}

impl<'a, V: LineVisitor + ?Sized> Scan<'a, V> {
    fn new(
        request: ScanRequest,
        reader: &'a LogReader,
        view: &'a Arc<LogView>,
        slot: ScanSlot,
        visitor: Box<V>,
    ) -> Self {
        let (state, deadline) =
            (VisitorState { slot, visitor, folded: Vec::new() }, Instant::now() + DURATION_MAX);
        Self { reader, view, request: Arc::new(request), state: Some(state), work_bytes: 0, deadline }
    }

    async fn journal(&mut self) -> Result<Option<LinePosition>, Error> {
        let request = self.request.clone();
        let may_match = |entry: &&JournalEntry| {
            request.is_ahead(LinePosition::start_of(entry.sequence), LinePosition::end_of(entry.sequence))
                && request.matcher.may_have_arrived_at(entry.time_ms)
        };
        let entries = Vec::from_iter(self.view.snapshot.entries.iter().filter(may_match).cloned());
        for group in request.in_direction(group_entries(&entries)) {
            let blocks = self.reader.entries(self.view, group).await?;
            let stop = self.visit(blocks, Ok).await?;
            let (first, last) = (group[0].sequence, group[group.len() - 1].sequence);
            let bytes = group.iter().map(|entry| entry.payload_bytes as u64).sum();
            if let Some(stop) =
                stop.or(self.spend(bytes, LinePosition::start_of(first)..=LinePosition::end_of(last)))
            {
                return Ok(Some(stop));
            }
        }
        Ok(None)
    }

    async fn segments(&mut self) -> Result<Option<LinePosition>, Error> {
        let (request, view) = (self.request.clone(), self.view);
        let segments =
            Vec::from_iter(view.catalog.lines.iter().filter(|it| request.may_match(&it.extent, &it.times)));
        for segment in request.in_direction(segments) {
            if self.visitor().take_segment(segment) {
                continue;
            }
            let stop = self.segment(segment).await?;
            if let Some(stop) =
                stop.or(self.spend(SEGMENT_WORK_BYTES, segment.extent.first..=segment.extent.last))
            {
                return Ok(Some(stop));
            }
            // With everything cached, nothing else here would let other tasks run.
            tokio::task::yield_now().await;
        }
        Ok(None)
    }

    async fn segment(&mut self, segment: &LineSegment) -> Result<Option<LinePosition>, Error> {
        let (request, directory) = (self.request.clone(), self.reader.directory(segment).await?);
        let mut candidates = self.candidates(segment, &directory).await?;
        self.visitor().take_blocks(&directory, &mut candidates);
        let entries = Vec::from_iter(candidates.iter().map(|block| block.entry));
        for group in request.in_direction(group_blocks(&entries)) {
            let blocks = self.reader.blocks(segment, group).await?;
            let stop = self.visit(blocks, |block| block.decode()).await?;
            let bytes = group.iter().map(|entry| entry.extent.bytes).sum();
            if let Some(stop) =
                stop.or(self.spend(bytes, group[0].extent.first..=group[group.len() - 1].extent.last))
            {
                return Ok(Some(stop));
            }
        }
        Ok(None)
    }

    async fn candidates<'d>(
        &mut self,
        segment: &LineSegment,
        directory: &'d Directory,
    ) -> Result<Vec<CandidateBlock<'d>>, Error> {
        let (request, mut candidates) = (self.request.clone(), Vec::new());
        for (index, lines) in request.matcher.count_by_block(directory).enumerate() {
            let entry = &directory.blocks[index];
            if lines > 0 && request.may_match(&entry.extent, &directory.times[index]) {
                candidates.push(CandidateBlock { index, entry, lines });
            }
        }
        for spellings in &request.matcher.keys {
            self.apply_filters(segment, spellings, &mut candidates).await?;
        }
        Ok(candidates)
    }

    /// Keeps the blocks whose filters have all keys of one of a term's spellings.
    async fn apply_filters(
        &mut self,
        segment: &LineSegment,
        spellings: &[Vec<u64>],
        candidates: &mut Vec<CandidateBlock<'_>>,
    ) -> Result<(), Error> {
        let mut is_kept = vec![false; candidates.len()];
        for keys in spellings {
            let mut passed = Vec::from_iter(0..candidates.len());
            for &key in keys {
                if !passed.is_empty() {
                    let stripe = self.reader.stripe(segment, stripe_of(key)).await?;
                    passed.retain(|index| candidates[*index].entry.filter.may_contain(&stripe, key));
                }
            }
            passed.into_iter().for_each(|index| is_kept[index] = true);
        }
        let mut is_kept = is_kept.into_iter();
        candidates.retain(|_| is_kept.next() == Some(true));
        Ok(())
    }

    /// Decodes and matches `blocks`, which are in order, until the visitor has enough.
    async fn visit<B: Send + 'static>(
        &mut self,
        blocks: Vec<B>,
        decode: fn(B) -> Result<LineBlock, Error>,
    ) -> Result<Option<LinePosition>, Error> {
        let (request, mut state) = (self.request.clone(), self.take_state());
        let work = move || {
            for block in request.in_direction(blocks) {
                let mut block = decode(block)?;
                block.lines.retain(|line| request.is_ahead(line.position, line.position));
                request.matcher.retain(&mut block, &mut state.folded);
                block.lines = request.in_direction(block.lines);
                if let Some(stop) = state.visitor.take_lines(&block) {
                    return Ok((state, Some(stop)));
                }
            }
            Ok::<_, Error>((state, None))
        };
        let (state, stop) = run_blocking(work).await??;
        self.state = Some(state);
        Ok(stop)
    }

    /// Accounts for the work on the lines in `finished`.
    fn spend(&mut self, bytes: u64, finished: RangeInclusive<LinePosition>) -> Option<LinePosition> {
        self.work_bytes += bytes;
        self.is_spent().then_some(if self.request.direction == Direction::Forward {
            *finished.end()
        } else {
            *finished.start()
        })
    }

    fn is_spent(&self) -> bool {
        self.work_bytes >= WORK_BYTES_MAX || Instant::now() >= self.deadline
    }

    fn visitor(&mut self) -> &mut V {
        &mut self.state.as_mut().expect("a scan ends at its first error").visitor
    }

    fn take_state(&mut self) -> VisitorState<V> {
        self.state.take().expect("a scan ends at its first error")
    }
}
