//! Deletes samples by rewriting the blocks that hold them.
//!
//! There are no tombstones: once a deletion has returned, nothing of it is left that could hide a sample which is imported again or
//! restored, and the disk space is on its way back. The price is a rewrite of each affected block before the reply.

use crate::block::{Block, GroupIndex, decode_directory, groups_with_prefix};
use crate::detailed_series::DetailedSeries;
use crate::matcher::{Matcher, all_match, key_prefix};
use crate::merge::merge;
use crate::sealing::seal_oldest;
use common::btree::CollectBTree;
use proto::{Code, Error};
use service_segments::{SegmentChange, SegmentStore, run_blocking};
use std::ops::RangeInclusive;
use std::sync::Arc;

/// How often in a row the maintainer may be faster at a seal, or at the blocks of one day.
const ATTEMPTS_MAX: usize = 16;

/// The samples to delete.
pub(crate) struct SeriesDeletion {
    /// A series is affected if it meets all matchers of one selector.
    pub(crate) selectors: Vec<Vec<Matcher>>,
    pub(crate) times: RangeInclusive<i64>,
}

impl SeriesDeletion {
    pub(crate) async fn execute(self, segments: &SegmentStore) -> Result<(), Error> {
        seal_journal(segments).await?;
        let blocks = Block::list(&segments.snapshot().await?)?;
        let days = blocks.iter().filter(|it| self.reaches(it)).map(|it| it.summary.day).collect_set();
        let deletion = Arc::new(self);
        for day in days {
            deletion.delete_from_day(segments, day).await?;
        }
        Ok(())
    }

    /// Merges keep samples within their day. So the day is clean once every block of one snapshot was clean or has been replaced.
    async fn delete_from_day(self: &Arc<Self>, segments: &SegmentStore, day: i64) -> Result<(), Error> {
        for _ in 0..ATTEMPTS_MAX {
            let (snapshot, mut is_clean) = (segments.snapshot().await?, true);
            for block in
                Block::list(&snapshot)?.into_iter().filter(|it| it.summary.day == day && self.reaches(it))
            {
                let replace = async {
                    if !self.affects(segments, &block).await? {
                        return Ok(true);
                    }
                    let (deletion, resolution) = (self.clone(), block.summary.resolution);
                    let edit = move |series: &mut DetailedSeries| deletion.apply(series);
                    let added = Vec::from_iter(
                        merge(segments, std::slice::from_ref(&block), resolution, edit).await?,
                    );
                    let change =
                        SegmentChange { added, removed: vec![block.segment.clone()], sealed_entries: 0 };
                    segments.commit(&snapshot, change).await
                };
                is_clean = match replace.await {
                    // A block that was merged over a minute ago reads like a damaged one.
                    Err(_) if !is_stored(segments, &block).await? => false,
                    result => result?,
                };
                if !is_clean {
                    break;
                }
            }
            if is_clean {
                return Ok(());
            }
        }
        Err(overtaken())
    }

    fn reaches(&self, block: &Block) -> bool {
        block.start_ms() <= *self.times.end() && *self.times.start() <= block.summary.last_ms
    }

    /// Whether the block has a matching series.
    async fn affects(self: &Arc<Self>, segments: &SegmentStore, block: &Block) -> Result<bool, Error> {
        let directory = decode_directory(&segments.read(&block.segment, block.directory_range()).await?)?;
        let groups =
            self.selectors.iter().flat_map(|matchers| groups_with_prefix(&directory, &key_prefix(matchers)));
        for group in groups.collect_set() {
            let frame =
                segments.read(&block.segment, directory[group].index_start..directory[group].end).await?;
            let deletion = self.clone();
            let search = move || {
                GroupIndex::decode(&frame)
                    .map(|index| index.series.iter().any(|it| deletion.matches(it.key())))
            };
            if run_blocking(search).await?? {
                return Ok(true);
            }
        }
        Ok(false)
    }

    fn matches(&self, key: &str) -> bool {
        self.selectors.iter().any(|matchers| all_match(matchers, key))
    }

    /// A rollup cannot be divided, so one that reaches into the times goes whole.
    fn apply(&self, series: &mut DetailedSeries) {
        if self.matches(series.labels.key()) {
            series.samples.retain(|sample| !self.times.contains(&sample.time_ms));
            series
                .rollups
                .retain(|it| it.last.time_ms < *self.times.start() || *self.times.end() < it.start_ms);
        }
    }
}

/// Returns once all that was acknowledged before this call is in blocks. It counts entries, because a restore changes their sequences.
async fn seal_journal(segments: &SegmentStore) -> Result<(), Error> {
    let (mut unsealed, mut failures) = (usize::MAX, 0);
    while unsealed > 0 {
        let snapshot = segments.snapshot().await?;
        if snapshot.entries.is_empty() {
            break;
        }
        let sealed = seal_oldest(segments, &snapshot).await?;
        unsealed = unsealed.min(snapshot.entries.len()).saturating_sub(sealed);
        failures = if sealed == 0 { failures + 1 } else { 0 };
        if failures == ATTEMPTS_MAX {
            return Err(overtaken());
        }
    }
    Ok(())
}

async fn is_stored(segments: &SegmentStore, block: &Block) -> Result<bool, Error> {
    Ok(segments.snapshot().await?.segments.iter().any(|segment| segment.blob == block.segment.blob))
}

fn overtaken() -> Error {
    Error::new(Code::Unavailable, "the metrics change faster than this node deletes from them")
}
