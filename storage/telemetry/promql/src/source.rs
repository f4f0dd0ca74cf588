//! Where a query's series come from: the store, or a list that the caller has computed.

use crate::budget::EvaluationBudget;
use crate::error::QueryError;
use crate::reduction::{ReducedRow, SeriesReducer};
use service_segments::run_blocking;
use service_series::{DetailedSeries, Matcher, MemoryMeter, Selection, Series, SeriesReader, SeriesScan};
use std::sync::Arc;

/// The series of one batch from a list. Tests have few series, and must still see them in several batches.
const LIST_BATCH_SERIES: usize = if cfg!(test) { 2 } else { 256 };

pub(crate) enum SeriesSource<'a> {
    Store(&'a SeriesReader),
    List(Arc<[DetailedSeries]>, MemoryMeter),
}

/// One selector's series that have not been reduced yet.
pub(crate) enum SelectorScan {
    Store(Box<SeriesScan>),
    /// With the next row.
    List(Arc<[DetailedSeries]>, Arc<[Matcher]>, usize),
}

impl SeriesSource<'_> {
    pub(crate) fn in_memory(series: Vec<Series>, meter: &MemoryMeter) -> Self {
        Self::List(series.into_iter().map(DetailedSeries::from).collect(), meter.clone())
    }

    pub(crate) fn meter(&self) -> &MemoryMeter {
        match self {
            Self::Store(reader) => reader.meter(),
            Self::List(_, meter) => meter,
        }
    }

    /// Fails later if more than `series_max` series of the store match.
    pub(crate) async fn scan(
        &self,
        matchers: &[Matcher],
        reducer: &SeriesReducer,
        series_max: usize,
    ) -> Result<SelectorScan, QueryError> {
        match self {
            Self::List(series, _) => Ok(SelectorScan::List(series.clone(), matchers.into(), 0)),
            Self::Store(reader) => {
                let selection = Selection {
                    matchers: matchers.to_vec(),
                    from_ms: reducer.ends.first_ms - reducer.range_ms + 1,
                    to_ms: reducer.ends.last_ms(),
                    adds_nearby_rollups: true,
                    series_max,
                    ..Selection::default()
                };
                Ok(SelectorScan::Store(Box::new(
                    reader.scan(&selection, Some(reducer.read_windows())).await?,
                )))
            }
        }
    }
}

impl SelectorScan {
    /// The rows of the next series, which stay in `budget`; `None` after the last.
    pub(crate) async fn next_rows(
        &mut self,
        reducer: &Arc<SeriesReducer>,
        budget: &Arc<EvaluationBudget>,
    ) -> Result<Option<Vec<ReducedRow>>, QueryError> {
        let (row_bytes, reducer, budget) =
            (reducer.grid.steps.saturating_mul(size_of::<f64>()), reducer.clone(), budget.clone());
        let reduce = move |series: &mut DetailedSeries| reducer.reduce(series, &budget);
        match self {
            Self::Store(scan) => scan.next_batch(row_bytes, &Arc::new(reduce)).await,
            Self::List(series, _, next) if *next >= series.len() => Ok(None),
            Self::List(series, matchers, next) => {
                let (series, matchers, first) = (series.clone(), matchers.clone(), *next);
                *next += LIST_BATCH_SERIES;
                let reduce_batch = move || {
                    let batch = series[first..].iter().take(LIST_BATCH_SERIES);
                    let matching =
                        batch.filter(|series| matchers.iter().all(|it| it.matches(&series.labels)));
                    matching
                        .filter_map(|series| reduce(&mut series.clone()).transpose())
                        .collect::<Result<_, _>>()
                };
                run_blocking(reduce_batch).await?.map(Some)
            }
        }
    }

    /// The number of the store's series that it has read.
    pub(crate) fn stored_series(&self) -> usize {
        match self {
            Self::Store(scan) => scan.series(),
            Self::List(..) => 0,
        }
    }
}
