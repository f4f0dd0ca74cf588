//! Selects series from a snapshot: from its blocks, and from the head that holds its unsealed entries.

use crate::block::{
    Block, GroupDecoder, GroupIndex, GroupLocation, Resolution, decode_directory, groups_with_prefix,
};
use crate::head::UnsealedSeries;
use crate::labels::Labels;
use crate::matcher::{Matcher, all_match, key_prefix};
use crate::sample::{HOUR_MS, Series};
use futures_util::future::try_join_all;
use futures_util::stream::{self, BoxStream};
use futures_util::{StreamExt, TryStreamExt};
use parking_lot::{Mutex, RwLock};
use proto::{Code, Error};
use service_host::chunks::BlobId;
use service_segments::{BoundedCache, Segment, SegmentStore, run_blocking};
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::ops::RangeInclusive;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};

const DIRECTORY_CACHE_BYTES: usize = 8 << 20;
const INDEX_CACHE_BYTES: usize = 64 << 20;

/// The directories, and the groups, that one query reads at once.
const CONCURRENCY: usize = 4;

/// A thread that joins the pieces of series gets at least this many.
const JOINED_SERIES_MIN: usize = 16;

/// What to select.
#[derive(Clone, Debug)]
pub struct Selection {
    /// All must hold.
    pub matchers: Vec<Matcher>,
    /// The first time. A rollup counts at the time of its last sample.
    pub from_ms: i64,
    /// The last time.
    pub to_ms: i64,
    /// Whether hour rollups will do where there are also minutes.
    pub allows_hours: bool,
    /// Whether to add the rollups within two of their widths of the range, which say what happened at its edges.
    pub adds_nearby_rollups: bool,
    /// The most samples and rollups.
    pub points_max: usize,
    /// The most series.
    pub series_max: usize,
}

impl Default for Selection {
    /// Everything.
    fn default() -> Self {
        let (points_max, series_max) = (usize::MAX, usize::MAX);
        Self {
            matchers: Vec::new(),
            from_ms: i64::MIN,
            to_ms: i64::MAX,
            allows_hours: false,
            adds_nearby_rollups: false,
            points_max,
            series_max,
        }
    }
}

impl Selection {
    /// The times of the selected rollups of a width.
    fn rollup_times(&self, width_ms: i64) -> RangeInclusive<i64> {
        let margin_ms = if self.adds_nearby_rollups { 2 * width_ms } else { 0 };
        self.from_ms.saturating_sub(margin_ms)..=self.to_ms.saturating_add(margin_ms)
    }
}

/// What a node keeps between queries.
pub(crate) struct ReaderCache {
    directories: BoundedCache<BlobId, Vec<GroupLocation>>,
    /// By block and offset.
    indexes: BoundedCache<(BlobId, u64), GroupIndex>,
    blocks: Mutex<DecodedSegments>,
    /// The head that begins at a sequence.
    head: Mutex<Option<(u64, Arc<RwLock<UnsealedSeries>>)>>,
    is_head_used: AtomicBool,
}

#[derive(Default)]
struct DecodedSegments {
    segments: Arc<[Arc<Segment>]>,
    blocks: Arc<[Block]>,
}

impl ReaderCache {
    pub(crate) fn new() -> Self {
        let (directories, indexes) =
            (BoundedCache::new(DIRECTORY_CACHE_BYTES), BoundedCache::new(INDEX_CACHE_BYTES));
        let (blocks, head, is_head_used) = Default::default();
        Self { directories, indexes, blocks, head, is_head_used }
    }

    /// Frees the head unless a query has used it since the last call.
    pub(crate) fn drop_idle_head(&self) {
        if !self.is_head_used.swap(false, Ordering::Relaxed) {
            *self.head.lock() = None;
        }
    }

    fn head_from(&self, sequence: u64) -> Arc<RwLock<UnsealedSeries>> {
        self.is_head_used.store(true, Ordering::Relaxed);
        let mut cached = self.head.lock();
        let head = cached
            .take()
            .filter(|(first, _)| *first == sequence)
            .unwrap_or_else(|| (sequence, Arc::default()));
        cached.insert(head).1.clone()
    }
}

/// A consistent view of all series. Use it for at most a minute: blocks that were merged meanwhile are then deleted.
#[derive(Clone)]
pub struct SeriesReader {
    segments: SegmentStore,
    cache: Arc<ReaderCache>,
    blocks: Arc<[Block]>,
    /// Later readers may add newer entries to it, but never drop one.
    head: Arc<RwLock<UnsealedSeries>>,
}

/// A selection that is running.
struct SelectionProgress {
    selection: Selection,
    points: AtomicUsize,
}

impl SelectionProgress {
    /// Drops what a normalized series has outside the range, and counts the rest.
    fn trim_and_count(&self, series: &mut Series) -> Result<(), Error> {
        let Selection { from_ms, to_ms, points_max, .. } = self.selection;
        let points = series.points();
        series.samples.truncate(series.samples.partition_point(|sample| sample.time_ms <= to_ms));
        series.samples.drain(..series.samples.partition_point(|sample| sample.time_ms < from_ms));
        series
            .rollups
            .retain(|rollup| self.selection.rollup_times(rollup.width_ms).contains(&rollup.last_ms));
        if series.points() < points / 2 {
            series.samples.shrink_to_fit();
            series.rollups.shrink_to_fit();
        }
        if self.points.fetch_add(series.points(), Ordering::Relaxed) + series.points() > points_max {
            return Err(too_large(points_max, "samples: shorten its range or select fewer series"));
        }
        Ok(())
    }
}

fn too_large(limit: usize, what: &str) -> Error {
    Error::new(Code::BatchTooLarge, format!("the query selects more than {limit} {what}"))
}

impl SeriesReader {
    pub(crate) async fn open(segments: SegmentStore, cache: Arc<ReaderCache>) -> Result<Self, Error> {
        let snapshot = segments.snapshot().await?;
        let open = move || {
            let blocks = {
                let mut cached = cache.blocks.lock();
                if !Arc::ptr_eq(&cached.segments, &snapshot.segments) {
                    let (segments, blocks) = (snapshot.segments.clone(), Block::list(&snapshot)?.into());
                    *cached = DecodedSegments { segments, blocks };
                }
                cached.blocks.clone()
            };
            let head =
                snapshot.entries.first().map(|first| cache.head_from(first.sequence)).unwrap_or_default();
            head.write().add_entries(&snapshot.entries)?;
            Ok(Self { segments, cache, blocks, head })
        };
        run_blocking(open).await?
    }

    /// The series that have data in the range, by labels.
    ///
    /// # Errors
    /// [`Code::BatchTooLarge`] beyond the selection's limits.
    pub async fn select(&self, selection: &Selection) -> Result<Vec<Series>, Error> {
        let progress =
            Arc::new(SelectionProgress { selection: selection.clone(), points: AtomicUsize::new(0) });
        let groups = self.groups(
            &selection.matchers,
            selection.from_ms..=selection.to_ms,
            selection.rollup_times(HOUR_MS),
        );
        let read = |(block, group)| self.clone().select_in_group(block, group, progress.clone());
        let unsealed = stream::once(self.clone().select_in_head(progress.clone()));
        let mut parts = groups.map_ok(read).try_buffered(CONCURRENCY).chain(unsealed).boxed();
        let mut found = BTreeMap::<Labels, Vec<Series>>::new();
        while let Some(part) = parts.try_next().await? {
            for piece in part.into_iter().filter(|piece| piece.points() > 0) {
                found.entry(piece.labels.clone()).or_default().push(piece);
            }
            if found.len() > selection.series_max {
                return Err(too_large(selection.series_max, "series: add a label to it"));
            }
        }
        let (share, mut found) =
            (found.len().div_ceil(CONCURRENCY).max(JOINED_SERIES_MIN), found.into_values());
        let shares = std::iter::from_fn(|| {
            Some(Vec::from_iter(found.by_ref().take(share))).filter(|it| !it.is_empty())
        });
        let join =
            |share: Vec<_>| run_blocking(move || Vec::from_iter(share.into_iter().filter_map(join_pieces)));
        let joining = Vec::from_iter(shares.map(join));
        Ok(try_join_all(joining).await?.into_iter().flatten().collect())
    }

    /// The first `limit` matching series that may have data in the range: a sealed one counts for all of its block.
    pub async fn label_sets(
        &self,
        matchers: &[Matcher],
        from_ms: i64,
        to_ms: i64,
        limit: usize,
    ) -> Result<Vec<Labels>, Error> {
        let collect = |labels: &Labels, found: &mut BTreeSet<Labels>| found.extend([labels.clone()]);
        self.collect_from_labels(matchers, from_ms..=to_ms, limit, collect).await
    }

    /// The first `limit` label names of the series that [`label_sets`](Self::label_sets) finds.
    pub async fn label_names(
        &self,
        matchers: &[Matcher],
        from_ms: i64,
        to_ms: i64,
        limit: usize,
    ) -> Result<Vec<String>, Error> {
        let collect =
            |labels: &Labels, found: &mut _| labels.iter().for_each(|(name, _)| insert_text(found, name));
        self.collect_from_labels(matchers, from_ms..=to_ms, limit, collect).await
    }

    /// The first `limit` values of one label of the series that [`label_sets`](Self::label_sets) finds.
    pub async fn label_values(
        &self,
        name: &str,
        matchers: &[Matcher],
        from_ms: i64,
        to_ms: i64,
        limit: usize,
    ) -> Result<Vec<String>, Error> {
        let name: Arc<str> = name.into();
        let collect = move |labels: &Labels, found: &mut _| {
            labels.get(&name).into_iter().for_each(|value| insert_text(found, value))
        };
        self.collect_from_labels(matchers, from_ms..=to_ms, limit, collect).await
    }

    async fn collect_from_labels<T: Ord + Send + 'static>(
        &self,
        matchers: &[Matcher],
        times: RangeInclusive<i64>,
        limit: usize,
        collect: impl Fn(&Labels, &mut BTreeSet<T>) + Clone + Send + 'static,
    ) -> Result<Vec<T>, Error> {
        let groups = self.groups(matchers, times.clone(), times.clone());
        let matchers: Arc<[Matcher]> = matchers.into();
        let visit = move |labels: &Labels, found: &mut BTreeSet<T>| {
            if all_match(&matchers, labels) {
                collect(labels, found);
                while found.len() > limit {
                    found.pop_last();
                }
            }
        };
        let read = |(block, group)| {
            let reader = self.clone();
            async move { reader.read_index(&block, &group).await }
        };
        let (mut indexes, mut found) =
            (groups.map_ok(read).try_buffered(CONCURRENCY).boxed(), BTreeSet::new());
        while let Some(index) = indexes.try_next().await? {
            let visit = visit.clone();
            let scan = move || {
                index.series.iter().for_each(|labels| visit(labels, &mut found));
                found
            };
            found = run_blocking(scan).await?;
        }
        let head = self.head.clone();
        let scan = move || {
            let is_in_range =
                |series: &&Series| series.samples.iter().any(|sample| times.contains(&sample.time_ms));
            head.read()
                .series
                .iter()
                .filter(is_in_range)
                .for_each(|series| visit(&series.labels, &mut found));
            found.into_iter().collect()
        };
        run_blocking(scan).await
    }

    /// The groups that may hold matching series, in the order of their blocks.
    fn groups(
        &self,
        matchers: &[Matcher],
        raw_times: RangeInclusive<i64>,
        rollup_times: RangeInclusive<i64>,
    ) -> BoxStream<'static, Result<(Block, GroupLocation), Error>> {
        let overlaps = |block: &&Block| {
            let times = if block.is_raw() { &raw_times } else { &rollup_times };
            block.summary.first_ms <= *times.end() && *times.start() <= block.summary.last_ms
        };
        let blocks = Vec::from_iter(self.blocks.iter().filter(overlaps).cloned());
        let (reader, prefix) = (self.clone(), key_prefix(matchers));
        let list = move |block: Block| {
            let (reader, prefix) = (reader.clone(), prefix.clone());
            async move {
                let directory = reader.read_directory(&block).await?;
                let groups = groups_with_prefix(&directory, &prefix);
                Ok::<_, Error>(stream::iter(
                    groups.map(move |group| Ok((block.clone(), directory[group].clone()))),
                ))
            }
        };
        stream::iter(blocks).map(list).buffered(CONCURRENCY).try_flatten().boxed()
    }

    async fn read_directory(&self, block: &Block) -> Result<Arc<Vec<GroupLocation>>, Error> {
        let id = block.segment.blob.id;
        if let Some(cached) = self.cache.directories.get(&id) {
            return Ok(cached);
        }
        let directory =
            Arc::new(decode_directory(&self.segments.read(&block.segment, block.directory_range()).await?)?);
        let bytes = directory.iter().map(|group| size_of::<GroupLocation>() + group.first_key.len()).sum();
        self.cache.directories.insert(id, directory.clone(), bytes);
        Ok(directory)
    }

    async fn read_index(&self, block: &Block, group: &GroupLocation) -> Result<Arc<GroupIndex>, Error> {
        let key = (block.segment.blob.id, group.index_start);
        if let Some(cached) = self.cache.indexes.get(&key) {
            return Ok(cached);
        }
        let frame = self.segments.read(&block.segment, group.index_start..group.end).await?;
        let index = Arc::new(run_blocking(move || GroupIndex::decode(&frame)).await??);
        self.cache.indexes.insert(key, index.clone(), index.memory_bytes());
        Ok(index)
    }

    async fn select_in_group(
        self,
        block: Block,
        group: GroupLocation,
        progress: Arc<SelectionProgress>,
    ) -> Result<Vec<Series>, Error> {
        let index = self.read_index(&block, &group).await?;
        let (searched, searching) = (index.clone(), progress.clone());
        let search = move || matching_rows(&searched.series, &searching.selection.matchers);
        // Comparisons take less time than a change of threads.
        let has_regex = progress.selection.matchers.iter().any(Matcher::is_regex);
        let rows = if has_regex { run_blocking(search).await? } else { search() };
        let (Some(&first), Some(&last)) = (rows.first(), rows.last()) else { return Ok(Vec::new()) };
        let resolution = match block.summary.resolution {
            Resolution::Minute if progress.selection.allows_hours => Resolution::Hour,
            resolution => resolution,
        };
        let (start, end) =
            (index.page_range(first, resolution).start, index.page_range(last, resolution).end);
        let pages = self.segments.read(&block.segment, group.start + start..group.start + end).await?;
        let mut decoder = GroupDecoder::new(index, resolution, pages, start);
        let decode = move |row: usize| {
            let mut series = Series::new(decoder.index.series[row].clone());
            decoder.decode(row, &mut series)?;
            progress.trim_and_count(&mut series).map(|()| series)
        };
        run_blocking(move || rows.into_iter().map(decode).collect()).await?
    }

    async fn select_in_head(self, progress: Arc<SelectionProgress>) -> Result<Vec<Series>, Error> {
        let select = move || {
            let (head, matchers) = (self.head.read(), &progress.selection.matchers);
            let prefix = key_prefix(matchers);
            let is_match = |series: &&Series| {
                series.labels.key().starts_with(&prefix) && all_match(matchers, &series.labels)
            };
            let trim = |mut series: Series| {
                series.normalize();
                progress.trim_and_count(&mut series).map(|()| series)
            };
            head.series.iter().filter(is_match).cloned().map(trim).collect()
        };
        run_blocking(select).await?
    }
}

fn matching_rows(series: &[Labels], matchers: &[Matcher]) -> Vec<usize> {
    let prefix = key_prefix(matchers);
    let rows = series.partition_point(|labels| *labels.key() < *prefix)..series.len();
    let named = rows.take_while(|row| series[*row].key().starts_with(&prefix));
    named.filter(|row| all_match(matchers, &series[*row])).collect()
}

/// Joins the normalized pieces of one series, which are in the order of their appends within each day.
fn join_pieces(pieces: Vec<Series>) -> Option<Series> {
    let later_samples = pieces.iter().skip(1).map(|piece| piece.samples.len()).sum();
    let mut pieces = pieces.into_iter();
    let mut series = pieces.next()?;
    series.samples.reserve_exact(later_samples);
    let mut is_normalized = true;
    for piece in pieces {
        let boundary = series.samples.last().zip(piece.samples.first());
        is_normalized &=
            piece.rollups.is_empty() && boundary.is_none_or(|(last, next)| last.time_ms < next.time_ms);
        series.samples.extend(piece.samples);
        series.rollups.extend(piece.rollups);
    }
    if !is_normalized {
        series.normalize();
    }
    Some(series)
}

fn insert_text(found: &mut BTreeSet<String>, text: &str) {
    if !found.contains(text) {
        found.insert(text.to_owned());
    }
}

impl fmt::Debug for SeriesReader {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("SeriesReader").field("blocks", &self.blocks.len()).finish_non_exhaustive()
    }
}
