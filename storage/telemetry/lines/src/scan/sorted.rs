//! Finds the next lines in the order of their times, in a log that is stored in the order of arrival.
//!
//! Segments, blocks and journal entries wait in one queue, each under the lowest rank that its spans of time allow. The scan
//! opens them in that order, and keeps the best lines. Whatever ranks before the head of the queue is final, so the scan can stop
//! there when its page is full or its work is spent. Where lines arrive in order, it reads what a scan by arrival reads.

use super::{LineVisitor, Scan, ScanRequest};
use crate::block::LineBlock;
use crate::catalog::{LineSegment, LogView};
use crate::clock::{LineClock, TimeSpans};
use crate::cursor::TimeCursor;
use crate::line::Line;
use crate::memory::{PageLimits, ScanSlot};
use crate::position::LinePosition;
use crate::query::Direction;
use crate::reader::{BLOCK_GROUP_BYTES, ENTRY_GROUP_BYTES, LogReader};
use bytes::Bytes;
use proto::{Code, Error};
use service_segments::JournalEntry;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;

/// How long a scan may go on beyond its deadline without any final line. A removed segment stays readable for a minute.
const OVERTIME_MAX: Duration = Duration::from_secs(22);

/// A time and a position, negated in a backward search, so that the lower rank always comes first.
type Rank = (i64, i128);

/// The lines of a sorted scan.
pub(crate) struct SortedLines {
    pub(crate) lines: Vec<Line>,
    /// The sum of the lines' weights.
    pub(crate) weight: usize,
    /// `None` if there are no further lines.
    pub(crate) cursor: Option<TimeCursor>,
}

#[derive(Clone, Copy)]
struct Ranking {
    direction: Direction,
    /// The cursor's rank.
    after: Option<Rank>,
    end: LinePosition,
}

impl Ranking {
    fn rank(&self, time_ns: i64, position: LinePosition) -> Rank {
        let place = i128::from(position.sequence) << u32::BITS | i128::from(position.index);
        if self.direction == Direction::Forward { (time_ns, place) } else { (-time_ns, -place) }
    }

    fn cursor_at(&self, (time_ns, place): Rank) -> TimeCursor {
        let place = place.unsigned_abs();
        let position = LinePosition { sequence: (place >> u32::BITS) as u64, index: place as u32 };
        TimeCursor { time_ns: time_ns.abs(), position, end: self.end }
    }

    /// A rank that no wanted line with these spans and positions precedes; `None` if there can be no such line.
    fn lowest(
        &self,
        spans: impl Iterator<Item = (i64, i64)>,
        first: LinePosition,
        last: LinePosition,
    ) -> Option<Rank> {
        let ranks = spans.map(|span| (self.rank(span.0, first), self.rank(span.1, last)));
        let ahead = ranks.filter(|(one, other)| Some(*one.max(other)) > self.after);
        ahead.map(|(one, other)| one.min(other)).min().filter(|_| first <= self.end)
    }
}

/// Keeps the lowest ranks that fit into a page. Once it is full, it stays full.
struct BestLines {
    ranking: Ranking,
    clock: LineClock,
    lines: BTreeMap<Rank, Line>,
    limits: PageLimits,
}

impl BestLines {
    /// The rank beyond which it takes no line.
    fn horizon(&self) -> Option<Rank> {
        self.lines.last_key_value().filter(|_| self.limits.is_full()).map(|(rank, _)| *rank)
    }

    fn insert(&mut self, rank: Rank, line: Line) {
        self.limits.add(&line, &line.raw);
        self.lines.insert(rank, line);
        while let Some(last) = self.lines.last_entry().filter(|_| self.limits.is_full()) {
            let without = self.limits.without(last.get());
            if !without.is_full() {
                break;
            }
            self.limits = without;
            last.remove();
        }
    }
}

impl LineVisitor for BestLines {
    fn take_lines(&mut self, block: &LineBlock) -> Option<LinePosition> {
        let mut sources = vec![None; block.sources.len()];
        for record in &block.lines {
            let rank = self.ranking.rank(record.time_ns(self.clock), record.position);
            if Some(rank) > self.ranking.after
                && record.position <= self.ranking.end
                && self.horizon().is_none_or(|horizon| rank < horizon)
            {
                let raw = Bytes::copy_from_slice(&block.bytes[record.raw.clone()]);
                self.insert(rank, Line { raw, ..block.line_without_text(record, &mut sources) });
            }
        }
        None
    }
}

/// A part of the log that has not been read.
enum LogPart<'a> {
    Entry(&'a JournalEntry),
    Segment(&'a LineSegment),
    /// Its directory stays with the cache, which is bounded, since any number of segments may be open at once.
    Block(&'a LineSegment, usize),
}

/// By the lowest possible rank, which includes a position and so differs from part to part.
type PartQueue<'a> = BTreeMap<Rank, LogPart<'a>>;

impl ScanRequest {
    /// Collects a page of the lines up to `end` that are beyond `cursor`.
    pub(crate) async fn run_sorted(
        self,
        reader: &LogReader,
        view: &Arc<LogView>,
        slot: ScanSlot,
        (cursor, end): (Option<TimeCursor>, LinePosition),
        limits: PageLimits,
    ) -> Result<(ScanSlot, SortedLines), Error> {
        let mut ranking = Ranking { direction: self.direction, after: None, end };
        ranking.after = cursor.map(|cursor| ranking.rank(cursor.time_ns, cursor.position));
        let best = BestLines { ranking, clock: self.matcher.clock, lines: BTreeMap::new(), limits };
        let mut scan = Scan::new(self, reader, view, slot, Box::new(best));
        let unread = scan.read_in_order(ranking).await?;
        let state = scan.take_state();
        let (mut best, slot) = (state.visitor, state.slot);
        let stop = best.horizon().into_iter().chain(unread.map(just_before)).min();
        best.lines.retain(|rank, _| stop.is_none_or(|stop| *rank <= stop));
        let (lines, cursor) = (best.lines.into_values().collect(), stop.map(|stop| ranking.cursor_at(stop)));
        Ok((slot, SortedLines { lines, weight: best.limits.weight, cursor }))
    }
}

fn just_before((time_ns, place): Rank) -> Rank {
    (time_ns, place - 1)
}

impl<'a> Scan<'a, BestLines> {
    /// Returns the lowest rank that may be unread.
    async fn read_in_order(&mut self, ranking: Ranking) -> Result<Option<Rank>, Error> {
        let (view, mut queue) = (self.view, PartQueue::new());
        for (entry, times) in view.snapshot.entries.iter().zip(self.reader.journal_times(view).await?) {
            let positions = (LinePosition::start_of(entry.sequence), LinePosition::end_of(entry.sequence));
            queue.extend(self.lowest(ranking, &times, positions).map(|rank| (rank, LogPart::Entry(entry))));
        }
        for segment in &view.catalog.lines {
            let rank = self.lowest(ranking, &segment.times, (segment.extent.first, segment.extent.last));
            queue.extend(rank.map(|rank| (rank, LogPart::Segment(segment))));
        }
        let mut has_read = false;
        while let Some((rank, part)) = queue.pop_first() {
            let has_advanced = has_read && Some(just_before(rank)) > ranking.after;
            if self.visitor().horizon().is_some_and(|horizon| horizon < rank)
                || has_advanced && self.is_spent()
            {
                return Ok(Some(rank));
            }
            if Instant::now() >= self.deadline + OVERTIME_MAX {
                let why = "the lines of this range arrived too far out of order to be sorted in time: search a shorter \
                           range, or by arrival";
                return Err(Error::new(Code::Timeout, why));
            }
            match part {
                LogPart::Entry(entry) => self.read_entries(entry, &mut queue).await?,
                LogPart::Segment(segment) => self.open_segment(ranking, segment, &mut queue).await?,
                LogPart::Block(segment, index) => self.read_blocks(segment, index, &mut queue).await?,
            }
            has_read = true;
        }
        Ok(None)
    }

    fn lowest(
        &self,
        ranking: Ranking,
        times: &TimeSpans,
        (first, last): (LinePosition, LinePosition),
    ) -> Option<Rank> {
        ranking.lowest(times.within(&self.request.matcher.time_ns), first, last)
    }

    async fn open_segment(
        &mut self,
        ranking: Ranking,
        segment: &'a LineSegment,
        queue: &mut PartQueue<'a>,
    ) -> Result<(), Error> {
        let directory = self.reader.directory(segment).await?;
        for block in self.candidates(segment, &directory).await? {
            let (extent, times) = (&block.entry.extent, &directory.times[block.index]);
            let part = LogPart::Block(segment, block.index);
            queue.extend(self.lowest(ranking, times, (extent.first, extent.last)).map(|rank| (rank, part)));
        }
        self.work_bytes += super::SEGMENT_WORK_BYTES;
        // With everything cached, nothing else here would let other tasks run.
        tokio::task::yield_now().await;
        Ok(())
    }

    /// Reads `first` and the entries that follow it in the queue.
    async fn read_entries(&mut self, first: &JournalEntry, queue: &mut PartQueue<'a>) -> Result<(), Error> {
        let (mut entries, mut bytes) = (vec![first.clone()], first.payload_bytes);
        while bytes < ENTRY_GROUP_BYTES
            && let Some((_, &LogPart::Entry(entry))) = queue.first_key_value()
        {
            bytes += entry.payload_bytes;
            entries.push(entry.clone());
            queue.pop_first();
        }
        entries.sort_unstable_by_key(|entry| entry.sequence);
        let blocks = self.reader.entries(self.view, &entries).await?;
        self.work_bytes += bytes as u64;
        self.visit(blocks, Ok).await.map(drop)
    }

    /// Reads the block `first` and those of its segment that follow it in the queue.
    async fn read_blocks(
        &mut self,
        segment: &LineSegment,
        first: usize,
        queue: &mut PartQueue<'a>,
    ) -> Result<(), Error> {
        let directory = self.reader.directory(segment).await?;
        let (mut entries, mut bytes) = (vec![&directory.blocks[first]], directory.blocks[first].extent.bytes);
        // No more than was read so far, since a short page often needs only one block.
        while bytes < self.work_bytes.min(BLOCK_GROUP_BYTES as u64)
            && let Some((_, LogPart::Block(other, index))) = queue.first_key_value()
            && std::ptr::eq(*other, segment)
        {
            bytes += directory.blocks[*index].extent.bytes;
            entries.push(&directory.blocks[*index]);
            queue.pop_first();
        }
        entries.sort_unstable_by_key(|entry| entry.extent.first);
        let blocks = self.reader.blocks(segment, &entries).await?;
        self.work_bytes += bytes;
        self.visit(blocks, |block| block.decode()).await.map(drop)
    }
}
