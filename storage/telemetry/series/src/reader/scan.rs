//! The second half of a selection: it reads the planned series in batches, and decodes and reduces them one by one.
//!
//! A batch holds encoded columns, of a few bytes for each sample. Only the series that a thread is reducing is decoded, so the
//! memory of a query follows its result and not the number of its samples.

use super::plan::{PlannedGroup, SelectionPlan};
use super::{CONCURRENCY, Selection, SeriesReader};
use crate::block::{ColumnsLocation, PageReader, Resolution};
use crate::column::count_points;
use crate::labels::Labels;
use crate::meter::{MemoryCharge, MemoryMeter};
use crate::sample::{Rollup, Sample, Series};
use futures_util::future::try_join_all;
use futures_util::{StreamExt, TryStreamExt, stream};
use proto::{Code, Error};
use service_segments::run_blocking;
use std::collections::BTreeMap;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Weak};

/// The size of a batch on a large node. A page is read once for each batch that has a series in it.
const BATCH_BYTES: usize = 32 << 20;

/// Roughly what a batch needs for each piece of a series, beyond its columns.
const PIECE_BYTES: usize = 96;

/// What a read needs beyond its pages: whole blocks of its chunk, a decompressor and a page.
const READ_OVERHEAD_BYTES: usize = 384 << 10;

/// A further thread pays for its start only with this many decoded bytes.
const THREAD_BYTES_MIN: usize = 1 << 20;

/// The result of [`SeriesReader::reduce`].
#[derive(Debug)]
#[non_exhaustive]
pub struct ReducedSeries<T> {
    /// In the order of their series' labels.
    pub results: Vec<T>,
    /// The number of series that have data in the range.
    pub series: usize,
    /// Their samples and rollups.
    pub points: usize,
}

struct EncodedSeries {
    labels: Labels,
    /// In the order of their blocks.
    pieces: Vec<(Resolution, Box<[u8]>)>,
    unsealed: Vec<Sample>,
}

/// The columns that a batch needs of one group, in order, each with its series' position in the batch.
type GroupRead = Vec<(usize, ColumnsLocation)>;

/// What the threads of a selection share.
struct SeriesScan<F> {
    selection: Selection,
    meter: MemoryMeter,
    reduce: F,
    series: AtomicUsize,
    points: AtomicUsize,
    /// Dead once nobody waits for the result.
    caller: Weak<()>,
}

impl SeriesReader {
    /// The series that have data in the range, by labels.
    ///
    /// # Errors
    /// [`Code::BatchTooLarge`] beyond the selection's limits, and those of [`MemoryMeter::charge`].
    pub async fn select(&self, selection: &Selection) -> Result<Vec<Series>, Error> {
        let charge = self.meter.empty();
        let keep = move |mut series: Series| {
            series.samples.shrink_to_fit();
            series.rollups.shrink_to_fit();
            charge.add(series.memory_bytes()).map(|()| Some(series))
        };
        Ok(self.reduce(selection, keep).await?.results)
    }

    /// Passes each series that [`select`](Self::select) would return to `reduce`, on blocking threads, without holding them all.
    /// `reduce` charges what it allocates or keeps.
    ///
    /// # Errors
    /// As `select`, and the first of `reduce`.
    pub async fn reduce<T: Send + 'static, E: From<Error> + Send + 'static>(
        &self,
        selection: &Selection,
        reduce: impl Fn(Series) -> Result<Option<T>, E> + Send + Sync + 'static,
    ) -> Result<ReducedSeries<T>, E> {
        let (mut plan, caller, mut results) =
            (SelectionPlan::build(self, selection).await?, Arc::new(()), Vec::new());
        let scan = Arc::new(SeriesScan {
            selection: plan.selection.clone(),
            meter: self.meter.clone(),
            reduce,
            series: AtomicUsize::new(0),
            points: AtomicUsize::new(0),
            caller: Arc::downgrade(&caller),
        });
        while !plan.series.is_empty() {
            let (batch, _charge) = self.read_batch(&mut plan).await?;
            let mut threads = Vec::new();
            for share in split_among_threads(batch, self.meter.bytes_max()) {
                let scan = scan.clone();
                threads.push(async move { run_blocking(move || scan.reduce_all(share)).await? });
            }
            results.extend(try_join_all(threads).await?.into_iter().flatten());
        }
        Ok(ReducedSeries {
            results,
            series: scan.series.load(Ordering::Relaxed),
            points: scan.points.load(Ordering::Relaxed),
        })
    }

    /// Takes the first series out of the plan, at least one, and reads their columns.
    async fn read_batch(
        &self,
        plan: &mut SelectionPlan,
    ) -> Result<(Vec<EncodedSeries>, MemoryCharge), Error> {
        // Half a cache, so that an alert and its reads fit into the share of the budget that readers cannot take.
        let (bytes_max, mut bytes) = (self.segments.memory().cache_bytes(2 * BATCH_BYTES) / 2, 0);
        let (mut batch, mut reads) = (Vec::new(), BTreeMap::<u32, GroupRead>::new());
        while bytes <= bytes_max
            && let Some((labels, planned)) = plan.series.pop_first()
        {
            plan.charge.shrink(planned.memory_bytes(&labels));
            bytes += planned.memory_bytes(&labels);
            for &(group, location) in &planned.columns {
                bytes += location.length as usize + PIECE_BYTES;
                reads.entry(group).or_default().push((batch.len(), location));
            }
            batch.push(EncodedSeries {
                labels,
                pieces: Vec::with_capacity(planned.columns.len()),
                unsealed: planned.unsealed,
            });
        }
        let charge = self.meter.charge(bytes)?;
        let read = |(group, read): (u32, GroupRead)| {
            self.clone().read_columns(plan.groups[group as usize].clone(), read)
        };
        let mut groups = stream::iter(reads).map(read).buffered(CONCURRENCY).boxed();
        while let Some(pieces) = groups.try_next().await? {
            for (position, resolution, columns) in pieces {
                batch[position].pieces.push((resolution, columns));
            }
        }
        Ok((batch, charge))
    }

    async fn read_columns(
        self,
        group: PlannedGroup,
        read: GroupRead,
    ) -> Result<Vec<(usize, Resolution, Box<[u8]>)>, Error> {
        let (start, end) =
            (group.pages.range(read[0].1.page).start, group.pages.range(read[read.len() - 1].1.page).end);
        // The pages may be copied once, and a long series has a long page.
        let longest = read.iter().map(|(_, location)| location.length as usize).max().unwrap_or(0);
        let charge =
            self.meter.charge(2 * end.saturating_sub(start) as usize + longest + READ_OVERHEAD_BYTES)?;
        let pages = self.segments.read(&group.segment, group.start + start..group.start + end).await?;
        let copy_columns = move || {
            let (_charge, mut pages) = (charge, PageReader::new(group.pages, pages, start));
            read.into_iter()
                .map(|(position, location)| Ok((position, group.resolution, pages.columns(location)?.into())))
                .collect()
        };
        run_blocking(copy_columns).await?
    }
}

/// Series that take much of `bytes_max` when decoded are not decoded side by side.
fn split_among_threads(batch: Vec<EncodedSeries>, bytes_max: usize) -> Vec<Vec<EncodedSeries>> {
    let (total, largest) = batch
        .iter()
        .map(EncodedSeries::decoded_bytes)
        .fold((0, 1), |(total, largest), bytes| (total + bytes, bytes.max(largest)));
    let threads = (total / THREAD_BYTES_MIN).min(bytes_max / 32 / largest).clamp(1, CONCURRENCY);
    let (length, mut rest) = (batch.len().div_ceil(threads), batch.into_iter());
    std::iter::from_fn(|| (rest.len() > 0).then(|| rest.by_ref().take(length).collect())).collect()
}

impl<F> SeriesScan<F> {
    fn reduce_all<T, E: From<Error>>(&self, share: Vec<EncodedSeries>) -> Result<Vec<T>, E>
    where
        F: Fn(Series) -> Result<Option<T>, E>,
    {
        let (mut results, mut charge) = (Vec::new(), self.meter.empty());
        for encoded in share.into_iter().take_while(|_| self.caller.strong_count() > 0) {
            // Sorting late samples needs half as much again.
            charge.resize(encoded.decoded_bytes() / 2 * 3)?;
            let series = encoded.decode(&self.selection)?;
            if series.points() > 0 {
                self.count(&series)?;
                results.extend((self.reduce)(series)?);
            }
        }
        Ok(results)
    }

    fn count(&self, series: &Series) -> Result<(), Error> {
        let Selection { points_max, series_max, .. } = self.selection;
        let exceeded =
            if self.points.fetch_add(series.points(), Ordering::Relaxed) + series.points() > points_max {
                format!("{points_max} samples: shorten its range or select fewer series")
            } else if self.series.fetch_add(1, Ordering::Relaxed) >= series_max {
                format!("{series_max} series: add a label to it")
            } else {
                return Ok(());
            };
        Err(Error::new(Code::BatchTooLarge, format!("the query selects more than {exceeded}")))
    }
}

impl EncodedSeries {
    /// The numbers of samples and of rollups, also outside the selected range.
    fn count_points(&self) -> (usize, usize) {
        self.pieces.iter().fold((self.unsealed.len(), 0), |(samples, rollups), (resolution, columns)| {
            match resolution {
                Resolution::Raw => (samples + count_points(columns), rollups),
                Resolution::Minute | Resolution::Hour => (samples, rollups + count_points(columns)),
            }
        })
    }

    fn decoded_bytes(&self) -> usize {
        let (samples, rollups) = self.count_points();
        samples * size_of::<Sample>() + rollups * size_of::<Rollup>()
    }

    fn decode(self, selection: &Selection) -> Result<Series, Error> {
        let (samples, rollups) = self.count_points();
        let mut series = Series {
            labels: self.labels,
            samples: Vec::with_capacity(samples),
            rollups: Vec::with_capacity(rollups),
        };
        for (resolution, columns) in self.pieces {
            resolution.decode(&columns, &mut series)?;
        }
        series.samples.extend(self.unsealed);
        series.normalize();
        series.samples.truncate(series.samples.partition_point(|sample| sample.time_ms <= selection.to_ms));
        series.samples.drain(..series.samples.partition_point(|sample| sample.time_ms < selection.from_ms));
        series.rollups.retain(|rollup| selection.rollup_times(rollup.width_ms).contains(&rollup.last_ms));
        Ok(series)
    }
}
