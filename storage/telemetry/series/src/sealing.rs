//! Turns the oldest journal entries into raw blocks, one for each day that they touch.

use crate::block::Resolution;
use crate::block_builder::BlockBuilder;
use crate::head::UnsealedSeries;
use crate::sample::{DAY_MS, Series, bucket_of};
use bytes::Bytes;
use futures_util::future::try_join_all;
use proto::Error;
use service_segments::{JournalEntry, SegmentChange, SegmentStore, Snapshot, StagedSegment, run_blocking};
use std::collections::BTreeMap;
use std::time::Duration;

/// Entries are sealed when they have this many bytes. More would make larger blocks, and cost every node memory.
const SEAL_BYTES: usize = 24 << 20;

/// The most that is sealed at once, when sealing is behind.
const SEAL_BYTES_MAX: usize = 64 << 20;

/// The most blocks that one commit adds.
const BLOCKS_PER_COMMIT: usize = 20;

/// Seals if the entries are large or older than `age`, and returns whether it did.
pub(crate) async fn seal(segments: &SegmentStore, age: Duration, snapshot: Snapshot) -> Result<bool, Error> {
    if snapshot.entries.is_empty() || !snapshot.is_seal_due(SEAL_BYTES, age, segments.now_ms().await?) {
        return Ok(false);
    }
    let entries = snapshot.sealable(SEAL_BYTES_MAX).to_vec();
    let (sealed_entries, mut blocks) = (entries.len(), run_blocking(move || build_blocks(&entries)).await??);
    while blocks.len() > BLOCKS_PER_COMMIT {
        // If the seal then fails, the next one repeats these samples, and a merge removes the copies.
        let added = write_blocks(segments, blocks.split_off(blocks.len() - BLOCKS_PER_COMMIT)).await?;
        if !segments.commit_before_seal(&snapshot, added).await? {
            return Ok(false);
        }
    }
    let added = write_blocks(segments, blocks).await?;
    segments.commit(&snapshot, SegmentChange { added, removed: Vec::new(), sealed_entries }).await
}

/// All at once: a backfill has a small block for each of its days.
async fn write_blocks(
    segments: &SegmentStore,
    blocks: Vec<(Bytes, Bytes)>,
) -> Result<Vec<StagedSegment>, Error> {
    try_join_all(blocks.into_iter().map(|(block, summary)| segments.write_segment(block, summary))).await
}

/// The blocks with their summaries.
fn build_blocks(entries: &[JournalEntry]) -> Result<Vec<(Bytes, Bytes)>, Error> {
    let mut head = UnsealedSeries::default();
    head.add_entries(entries)?;
    head.series.sort_unstable_by(|a, b| a.labels.cmp(&b.labels));
    let mut days = BTreeMap::<i64, Vec<Series>>::new();
    for mut series in head.series {
        series.normalize();
        while let Some(day) = series.samples.last().map(|last| bucket_of(last.time_ms, DAY_MS)) {
            let samples = match series.samples.partition_point(|sample| sample.time_ms <= day * DAY_MS) {
                0 => std::mem::take(&mut series.samples),
                start => series.samples.split_off(start),
            };
            days.entry(day).or_default().push(Series { samples, ..Series::new(series.labels.clone()) });
        }
    }
    let sequence = entries.last().map_or(0, |last| last.sequence);
    let build = |(day, series): (i64, Vec<Series>)| {
        let mut builder = BlockBuilder::new(Resolution::Raw, day, sequence)?;
        series.into_iter().try_for_each(|series| builder.push(series))?;
        builder.finish()
    };
    days.into_iter().map(build).collect()
}
