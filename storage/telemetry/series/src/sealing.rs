//! Turns the oldest journal entries into raw blocks, one for each day that they touch, and another for its add-only samples.
//!
//! A seal is sized by the node's memory but never waits for the budget, because the pushes that hold the budget wait for the seal.

use crate::block::ColumnLayout;
use crate::block_builder::BlockBuilder;
use crate::detailed_series::DetailedSeries;
use crate::head::{UnsealedRow, UnsealedSeries, head_bytes_max};
use crate::labels::Labels;
use crate::sample::{DAY_MS, Sample, bucket_of, sort_samples};
use bytes::Bytes;
use futures_util::future::try_join_all;
use proto::Error;
use service_segments::{SegmentChange, SegmentStore, Snapshot, StagedSegment, run_blocking};
use std::collections::BTreeMap;
use std::time::Duration;

/// Entries are sealed when they have this many bytes, or fewer on a small node. More would make larger blocks, and cost every node memory.
const SEAL_BYTES: usize = 24 << 20;

/// The most that is sealed at once, when sealing is behind.
const SEAL_BYTES_MAX: usize = 64 << 20;

/// The most blocks that one commit adds.
const BLOCKS_PER_COMMIT: usize = 20;

/// Seals if the entries are large or older than `age`, and returns whether it did.
pub(crate) async fn seal(segments: &SegmentStore, age: Duration, snapshot: Snapshot) -> Result<bool, Error> {
    let due_bytes = segments.memory().cache_bytes(SEAL_BYTES);
    if snapshot.entries.is_empty() || !snapshot.is_seal_due(due_bytes, age, segments.now_ms().await?) {
        return Ok(false);
    }
    Ok(seal_oldest(segments, &snapshot).await? > 0)
}

/// Seals the first entries of a snapshot that has some, and returns how many; 0 if somebody else was faster.
pub(crate) async fn seal_oldest(segments: &SegmentStore, snapshot: &Snapshot) -> Result<usize, Error> {
    let (entries, bytes_max) =
        (snapshot.sealable(SEAL_BYTES_MAX).to_vec(), head_bytes_max(segments.memory()));
    let build = move || {
        let mut head = UnsealedSeries::default();
        head.add_entries(&entries, bytes_max)?;
        let sealed = entries.len() - head.missing_entries(&entries).len();
        build_blocks(head.series, entries[sealed - 1].sequence).map(|blocks| (sealed, blocks))
    };
    let (sealed_entries, mut blocks) = run_blocking(build).await??;
    while blocks.len() > BLOCKS_PER_COMMIT {
        // If the seal then fails, the next one repeats these samples, and a merge removes the copies.
        let added = write_blocks(segments, blocks.split_off(blocks.len() - BLOCKS_PER_COMMIT)).await?;
        if !segments.commit_before_seal(snapshot, added).await? {
            return Ok(0);
        }
    }
    let added = write_blocks(segments, blocks).await?;
    let held =
        segments.commit(snapshot, SegmentChange { added, removed: Vec::new(), sealed_entries }).await?;
    Ok(if held { sealed_entries } else { 0 })
}

/// All at once: a backfill has a small block for each of its days.
async fn write_blocks(
    segments: &SegmentStore,
    blocks: Vec<(Bytes, Bytes)>,
) -> Result<Vec<StagedSegment>, Error> {
    try_join_all(blocks.into_iter().map(|(block, summary)| segments.write_segment(block, summary))).await
}

/// The blocks with their summaries.
fn build_blocks(mut all: Vec<UnsealedRow>, sequence: u64) -> Result<Vec<(Bytes, Bytes)>, Error> {
    all.sort_unstable_by(|a, b| a.labels.cmp(&b.labels));
    all.iter_mut().for_each(|row| sort_samples(&mut row.samples, row.is_add_only));
    let mut days = BTreeMap::<(i64, bool), Vec<(&Labels, &[Sample])>>::new();
    for series in &all {
        let mut rest = &series.samples[..];
        while let Some(day) = rest.last().map(|last| bucket_of(last.time_ms, DAY_MS)) {
            let samples;
            (rest, samples) = rest.split_at(rest.partition_point(|sample| sample.time_ms <= day * DAY_MS));
            days.entry((day, series.is_add_only)).or_default().push((&series.labels, samples));
        }
    }
    let blocks = days.into_iter().map(|((day, is_add_only), series)| {
        let layout = if is_add_only { ColumnLayout::ADD_ONLY_SAMPLES } else { ColumnLayout::SAMPLES };
        let mut builder = BlockBuilder::new(layout, day, sequence)?;
        for (labels, samples) in series {
            builder
                .push(DetailedSeries { samples: samples.to_vec(), ..DetailedSeries::new(labels.clone()) })?;
        }
        builder.finish()
    });
    blocks.collect()
}
