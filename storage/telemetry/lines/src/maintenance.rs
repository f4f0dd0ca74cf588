//! The maintainer's steps: seal, merge and expire. Each is one conditional commit and returns whether it changed anything, so a
//! crash or a second maintainer only wastes work.
//!
//! The steps are sized to the node, and never wait for its memory for requests: pushes hold that while they wait for a seal.

use crate::builder::{EncodedSegment, SegmentBuilder};
use crate::catalog::{LineSegment, LogView};
use crate::config::LineStoreConfig;
use crate::directory::LineExtent;
use crate::identity::{IdentityRecords, WINDOW_MS};
use crate::policy::{expired_segments, expiry_ms, segments_to_merge};
use crate::reader::{LogReader, group_entries};
use proto::Error;
use service_segments::{SegmentChange, StagedSegment, run_blocking};
use std::sync::Arc;

const SEAL_BYTES: usize = 16 << 20;
const SEAL_BYTES_MAX: usize = 32 << 20;

/// A seal continues a segment of identities below this size, so that the window consists of few segments.
const SMALL_IDENTITIES_BYTES: u64 = 128 << 10;

/// Identities outlive the window, since an entry gets its time a while before it is committed.
const IDENTITY_AGE_MS_MAX: u64 = 2 * WINDOW_MS;

/// The most segments, and the most entries, that one commit deletes.
const EXPIRED_MAX: usize = 400;

/// One step, planned on one view.
pub(crate) struct MaintenanceStep<'a> {
    pub(crate) reader: &'a LogReader,
    pub(crate) view: Arc<LogView>,
    pub(crate) config: LineStoreConfig,
}

impl MaintenanceStep<'_> {
    /// Replaces the oldest entries by a segment of their visible lines, and one of the identities of the numbered ones.
    pub(crate) async fn seal(&self) -> Result<bool, Error> {
        let (snapshot, segments) = (&self.view.snapshot, &self.reader.segments);
        if snapshot.entries.is_empty()
            || !snapshot.is_seal_due(
                segments.memory().cache_bytes(SEAL_BYTES),
                self.config.seal_age,
                segments.now_ms().await?,
            )
        {
            return Ok(false);
        }
        let entries = snapshot.sealable(segments.memory().cache_bytes(SEAL_BYTES_MAX));
        let (mut lines, mut identities) = (SegmentBuilder::default(), IdentityRecords::default());
        for group in group_entries(entries) {
            let blocks = self.reader.entries(&self.view, group).await?;
            let push = move || {
                blocks.iter().for_each(|block| identities.push(block));
                blocks.iter().try_for_each(|block| lines.push(block)).map(|()| (lines, identities))
            };
            (lines, identities) = run_blocking(push).await??;
        }
        let mut change = SegmentChange { sealed_entries: entries.len(), ..SegmentChange::default() };
        if let Some(previous) = self.view.catalog.identities.last()
            && previous.extent.bytes < SMALL_IDENTITIES_BYTES
            && !identities.is_empty()
            && let Some(bytes) = segments.read_unless_lost(&previous.stored).await?
        {
            identities.prepend(&bytes, previous.extent);
            change.removed.push(previous.stored.clone());
        }
        for segment in
            [run_blocking(move || lines.finish()).await??, identities.finish()].into_iter().flatten()
        {
            change.added.push(self.write(segment).await?);
        }
        segments.commit(snapshot, change).await
    }

    /// Replaces small neighbouring segments by one. An unreadable segment parts its neighbours.
    pub(crate) async fn merge(&self) -> Result<bool, Error> {
        let mut readable = self.view.catalog.lines.split(|it| self.reader.segments.is_unreadable(&it.stored));
        let buffer_bytes = self.reader.segments.memory().cache_bytes(usize::MAX) as u64;
        let neighbours = readable
            .find_map(|run| Some(&run[segments_to_merge(&sized_extents(run), &self.config, buffer_bytes)?]));
        let Some(neighbours) = neighbours else { return Ok(false) };
        let (mut lines, mut change) = (SegmentBuilder::default(), SegmentChange::default());
        for segment in neighbours {
            let directory = self.reader.directory(segment).await?;
            let blocks = self.reader.blocks(segment, &Vec::from_iter(&directory.blocks)).await?;
            let push =
                move || blocks.iter().try_for_each(|block| lines.push(&block.decode()?)).map(|()| lines);
            lines = run_blocking(push).await??;
            change.removed.push(segment.stored.clone());
        }
        if let Some(segment) = run_blocking(move || lines.finish()).await?? {
            change.added.push(self.write(segment).await?);
        }
        self.reader.segments.commit(&self.view.snapshot, change).await
    }

    /// Deletes what retention no longer covers. It writes no chunk, so it also works when the disks are full.
    pub(crate) async fn expire(&self) -> Result<bool, Error> {
        let LogView { snapshot, catalog } = &*self.view;
        let now_ms = self.reader.segments.retention_time_ms().await?;
        let aged_ms = snapshot.time_for_age_ms(now_ms, self.config.retention_age);
        let lines = expired_segments(&sized_extents(&catalog.lines), &self.config, aged_ms);
        let lines = Vec::from_iter(lines.into_iter().take(EXPIRED_MAX).map(|index| &catalog.lines[index]));

        let unjudged_ms = snapshot.entries.iter().map(|entry| entry.time_ms).fold(now_ms, u64::min);
        let (displaced, recent) = catalog.split_identities();
        let stale = recent.iter().take_while(|it| it.extent.newest_ms + IDENTITY_AGE_MS_MAX < unjudged_ms);
        let identities = displaced.iter().chain(stale).map(|segment| &segment.stored);

        let expiry_ms = expiry_ms(&self.config, aged_ms);
        let entries = snapshot.entries.iter().take(EXPIRED_MAX).take_while(|entry| entry.time_ms < expiry_ms);
        let change = SegmentChange {
            added: Vec::new(),
            removed: lines
                .iter()
                .map(|segment| &segment.stored)
                .chain(identities)
                .take(EXPIRED_MAX)
                .cloned()
                .collect(),
            sealed_entries: entries.count(),
        };
        if change.removed.is_empty() && change.sealed_entries == 0 {
            return Ok(false);
        }
        let entries = change.sealed_entries;
        let held = self.reader.segments.commit(snapshot, change).await?;
        if held && lines.len() + entries > 0 {
            tracing::info!(
                sealed_lines = lines.iter().map(|segment| segment.extent.lines).sum::<u64>(),
                journal_entries = entries,
                retention_days = self.config.retention_age.as_secs() / 86_400,
                retention_bytes = self.config.retention_bytes,
                "retention has deleted the oldest log lines"
            );
        }
        Ok(held)
    }

    async fn write(&self, segment: EncodedSegment) -> Result<StagedSegment, Error> {
        self.reader.segments.write_segment(segment.bytes, segment.summary).await
    }
}

fn sized_extents(segments: &[LineSegment]) -> Vec<(LineExtent, u64)> {
    segments.iter().map(|segment| (segment.extent, segment.stored.blob.length)).collect()
}
