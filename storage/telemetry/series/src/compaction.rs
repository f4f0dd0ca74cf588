//! Decides which blocks to merge, roll up or delete, and does it one step at a time.
//!
//! An unreadable block is deleted like any other, but never merged, and its neighbours are not merged across it. Its day is not
//! rolled up until the block is given up: if its chunk returned, samples that it shares with the rollup would count twice.

use crate::block::{Block, Resolution};
use crate::config::SeriesStoreConfig;
use crate::merge::{blocks_max, merge, series_points_max};
use proto::Error;
use service_host::chunks::BlobId;
use service_segments::{SegmentChange, SegmentStore, Snapshot};
use std::collections::BTreeSet;
use std::time::Duration;

/// This many recent raw blocks of similar size are merged.
const MERGE_BLOCKS_MIN: usize = 6;
const MERGE_BLOCKS_MAX: usize = 32;

/// The most blocks that one step deletes.
const DELETED_BLOCKS_MAX: usize = 500;

/// A past day is merged completely, or rolled up, only after it has had no new block for this time. It exceeds the time after
/// which entries are sealed, so that a backfill and its resent samples are complete by then.
const SETTLE_MS: u64 = 15 * 60_000;

enum CompactionStep<'a> {
    Delete(&'a [Block]),
    Merge(&'a [Block], Resolution),
}

/// Does one step, and returns whether there was one.
pub(crate) async fn compact(
    segments: &SegmentStore,
    config: SeriesStoreConfig,
    snapshot: Snapshot,
) -> Result<bool, Error> {
    if snapshot.segments.is_empty() {
        return Ok(false);
    }
    let unsealed_sequence = snapshot.entries.first().map_or(u64::MAX, |first| first.sequence);
    let unreadable =
        snapshot.segments.iter().filter(|it| segments.is_unreadable(it)).map(|it| it.blob.id).collect();
    let planner = CompactionPlanner {
        config,
        now_ms: segments.retention_time_ms().await?,
        unsealed_sequence,
        unreadable,
        series_points_max: series_points_max(segments),
        blocks_max: blocks_max(segments).clamp(MERGE_BLOCKS_MIN, MERGE_BLOCKS_MAX),
        snapshot: &snapshot,
    };
    let blocks = Block::list(&snapshot)?;
    let Some(step) = planner.next_step(&blocks) else { return Ok(false) };
    let (removed, added) = match step {
        CompactionStep::Delete(blocks) => (blocks, Vec::new()),
        CompactionStep::Merge(blocks, resolution) => {
            (blocks, Vec::from_iter(merge(segments, blocks, resolution, |_| {}).await?))
        }
    };
    let removed = removed.iter().map(|block| block.segment.clone()).collect();
    let held = segments.commit(&snapshot, SegmentChange { added, removed, sealed_entries: 0 }).await?;
    if held {
        log_retention(&step, &config);
    }
    Ok(held)
}

/// Logs a step that has cost data or resolution.
fn log_retention(step: &CompactionStep<'_>, config: &SeriesStoreConfig) {
    let (blocks, outcome, age) = match *step {
        CompactionStep::Delete(blocks) => (blocks, "deleted metrics", config.hour_age),
        CompactionStep::Merge(blocks, to) if blocks.iter().all(|it| it.summary.resolution == to) => return,
        CompactionStep::Merge(blocks, Resolution::Hour) => {
            (blocks, "rolled metrics up to hours", config.minute_age)
        }
        CompactionStep::Merge(blocks, _) => (blocks, "rolled metrics up to minutes", config.raw_age),
    };
    tracing::info!(
        blocks = blocks.len(),
        newest_ms = blocks.iter().map(|block| block.summary.last_ms).max(),
        retention_days = age.as_secs() / 86_400,
        retention_bytes = config.bytes_max,
        "retention has {outcome}"
    );
}

struct CompactionPlanner<'s> {
    snapshot: &'s Snapshot,
    config: SeriesStoreConfig,
    now_ms: u64,
    unsealed_sequence: u64,
    unreadable: BTreeSet<BlobId>,
    series_points_max: u64,
    blocks_max: usize,
}

impl CompactionPlanner<'_> {
    fn next_step<'a>(&self, blocks: &'a [Block]) -> Option<CompactionStep<'a>> {
        let expired = blocks.partition_point(|block| self.is_older(block, self.config.hour_age));
        if expired > 0 {
            return Some(CompactionStep::Delete(&blocks[..expired.min(DELETED_BLOCKS_MAX)]));
        }
        let days = || blocks.chunk_by(|a, b| a.summary.day == b.summary.day);
        // Other days must not be deleted for the bytes that a rollup would have freed.
        let sized =
            days().filter(|day| !(self.is_older(&day[0], Duration::ZERO) && self.has_unreadable(day)));
        let is_too_large = sized.clone().flatten().map(|block| block.segment.blob.length).sum::<u64>()
            > self.config.bytes_max;
        // The newest day first: it gains blocks fastest, and most queries read it.
        let routine = || days().rev().find_map(|day| self.next_step_of_day(day));
        is_too_large.then(|| self.shrink(sized)).flatten().or_else(routine)
    }

    fn next_step_of_day<'a>(&self, day: &'a [Block]) -> Option<CompactionStep<'a>> {
        // A rollup must see all copies of a sample at once, so too many raw blocks are merged first.
        if self.mergeable_prefix(day).len() == day.len() {
            self.roll_up_by_age(day).or_else(|| self.merge_raw(day))
        } else {
            self.merge_raw(day).or_else(|| self.roll_up_by_age(day))
        }
    }

    fn is_older(&self, block: &Block, age: Duration) -> bool {
        i128::from(block.day_end_ms()) + age.as_millis() as i128
            <= i128::from(self.snapshot.time_for_age_ms(self.now_ms, age))
    }

    fn is_unreadable(&self, block: &Block) -> bool {
        self.unreadable.contains(&block.segment.blob.id)
    }

    fn has_unreadable(&self, day: &[Block]) -> bool {
        day.iter().any(|block| self.is_unreadable(block))
    }

    /// Whether the day is over, and no block holds samples that an unfinished seal will write again.
    fn may_roll_up(&self, day: &[Block]) -> bool {
        self.is_older(&day[0], Duration::ZERO)
            && day.iter().all(|block| block.summary.sequence < self.unsealed_sequence)
    }

    fn is_settled(&self, day: &[Block]) -> bool {
        self.may_roll_up(day) && day.iter().all(|block| block.segment.created_ms + SETTLE_MS <= self.now_ms)
    }

    /// Only adjacent blocks of one format are merged, so that the same of two samples with one time still wins.
    fn merge_raw<'a>(&self, day: &'a [Block]) -> Option<CompactionStep<'a>> {
        let raw = &day[day.partition_point(|block| !block.is_raw())..];
        let is_settled = self.is_settled(day);
        let formats = raw.chunk_by(|a, b| a.summary.format == b.summary.format);
        formats.flat_map(|blocks| blocks.split(|block| self.is_unreadable(block))).find_map(|readable| {
            let (candidates, blocks_min) =
                if is_settled { (readable, 2) } else { (similar_suffix(readable), MERGE_BLOCKS_MIN) };
            let mut runs = (0..candidates.len()).map(|start| self.mergeable_prefix(&candidates[start..]));
            runs.find(|run| run.len() >= blocks_min).map(|run| CompactionStep::Merge(run, Resolution::Raw))
        })
    }

    fn roll_up_by_age<'a>(&self, day: &'a [Block]) -> Option<CompactionStep<'a>> {
        let resolution = match &day[0] {
            block if self.is_older(block, self.config.minute_age.max(self.config.raw_age)) => {
                Resolution::Hour
            }
            block if self.is_older(block, self.config.raw_age) => Resolution::Minute,
            _ => return None,
        };
        let is_due = day.len() > 1 || day[0].summary.resolution < resolution;
        (is_due && self.is_settled(day) && !self.has_unreadable(day)).then(|| self.roll_up(day, resolution))
    }

    /// Frees disk space: the oldest day that can lose resolution keeps only its hours; if there is none, the oldest data goes.
    fn shrink<'a>(&self, mut days: impl Iterator<Item = &'a [Block]> + Clone) -> Option<CompactionStep<'a>> {
        let is_fine = |day: &[Block]| day.iter().any(|block| block.summary.resolution < Resolution::Hour);
        if let Some(day) = days.clone().find(|day| is_fine(day) && self.may_roll_up(day)) {
            let merge_first = self.merge_raw(day).filter(|_| self.mergeable_prefix(day).len() < day.len());
            return merge_first.or_else(|| Some(self.roll_up(day, Resolution::Hour)));
        }
        // A flood today must not cost years of hour rollups: it gives way first, unless those fill most of the room.
        let all = days.clone().flatten();
        let raw_bytes: u64 = all.filter(|block| block.is_raw()).map(|block| block.segment.blob.length).sum();
        let oldest_raw = days.clone().find_map(|day| {
            day.iter()
                .filter(|block| block.is_raw())
                .min_by_key(|block| block.summary.sequence)
                .map(std::slice::from_ref)
        });
        let victim = oldest_raw.filter(|_| raw_bytes > self.config.bytes_max / 2);
        victim.or_else(|| days.next().map(|day| &day[..1])).map(CompactionStep::Delete)
    }

    fn roll_up<'a>(&self, day: &'a [Block], resolution: Resolution) -> CompactionStep<'a> {
        let blocks = self.mergeable_prefix(day);
        // A series too large for a merge with the day's rollups is rolled up alone first.
        let is_stuck = blocks.len() == 1 && day.len() > 1 && !blocks[0].is_raw();
        let blocks = if is_stuck { self.mergeable_prefix(&day[1..]) } else { blocks };
        CompactionStep::Merge(
            blocks,
            blocks.iter().map(|block| block.summary.resolution).fold(resolution, Resolution::max),
        )
    }

    /// As many of the first blocks as one merge can take; at least one.
    fn mergeable_prefix<'a>(&self, blocks: &'a [Block]) -> &'a [Block] {
        let mut points = 0;
        let fits = |block: &&Block| {
            points += block.summary.series_points_max;
            points <= self.series_points_max
        };
        &blocks[..blocks.iter().take(self.blocks_max).take_while(fits).count().max(1)]
    }
}

/// The newest blocks, back to one that is larger than all later ones together. Each sample is then rewritten a logarithmic number of times.
fn similar_suffix(blocks: &[Block]) -> &[Block] {
    let (mut start, mut later_points) = (blocks.len(), 0);
    while start > 0
        && (blocks.len() - start < MERGE_BLOCKS_MIN / 2 || blocks[start - 1].summary.points <= later_points)
    {
        start -= 1;
        later_points += blocks[start].summary.points;
    }
    &blocks[start..]
}
