//! A query for numbers. Each range aggregation is scanned into series with a sample at each step. The expression around them has
//! been translated to PromQL, in which `sum_over_time(range0[1ms])` stands for the first of them.

use crate::range_aggregation::{RangeAggregation, SampleCollector};
use crate::windows::StepWindows;
use service_lines::LineStore;
use service_promql::{Matrix, QUERY_TIMEOUT, Query, QueryError, QueryResult};
use service_segments::run_blocking;
use service_series::{BudgetHolder, MemoryCharge, MemoryMeter, Series};
use std::sync::Arc;
use tokio::time::Instant;

/// The year 2191. With the longest range and offset, nanoseconds then still fit into 64 bits.
const TIME_MS_MAX: i64 = 7_000_000_000_000;

/// As in Loki.
const INTERVALS_MAX: i64 = 11_000;

const MILLISECOND_NS: i64 = 1_000_000;

/// A LogQL expression that gives numbers and is known to be valid. Cheap to clone.
#[derive(Clone, Debug)]
pub struct MetricQuery {
    pub(crate) outer: Query,
    pub(crate) ranges: Vec<Arc<RangeAggregation>>,
    pub(crate) memory_bytes: usize,
}

/// The metric name of the series of a query's range aggregation.
pub(crate) fn series_name(index: usize) -> String {
    format!("range{index}")
}

impl MetricQuery {
    /// Makes the query run in the slots that are reserved for alert rules.
    #[must_use]
    pub fn in_alert_slots(self) -> Self {
        Self { outer: self.outer.in_alert_slots(), ..self }
    }

    /// Evaluates the query at a Unix time, to a vector or a scalar. Dropping the future stops the evaluation.
    ///
    /// # Errors
    /// If the time is out of range, a line has an error of the pipeline, memory or time runs out, or the store fails.
    pub async fn instant(
        &self,
        store: &LineStore,
        meter: &MemoryMeter,
        time_ms: i64,
    ) -> Result<QueryResult, QueryError> {
        let (series, _memory) = self.scan(store, meter, (time_ms, time_ms), 1).await?;
        self.outer.instant_over(series, meter, time_ms).await
    }

    /// Evaluates the query at `start_ms` and after each step, up to and including `end_ms`.
    ///
    /// # Errors
    /// As for [`instant`](Self::instant), and if there are more than 11,000 steps.
    pub async fn range(
        &self,
        store: &LineStore,
        meter: &MemoryMeter,
        (start_ms, end_ms): (i64, i64),
        step_ms: i64,
    ) -> Result<Matrix, QueryError> {
        let (series, _memory) = self.scan(store, meter, (start_ms, end_ms), step_ms).await?;
        self.outer.range_over(series, meter, start_ms, end_ms, step_ms).await
    }

    async fn scan(
        &self,
        store: &LineStore,
        meter: &MemoryMeter,
        (start_ms, end_ms): (i64, i64),
        step_ms: i64,
    ) -> Result<(Vec<Series>, MemoryCharge), QueryError> {
        let steps = count_steps(start_ms, end_ms, step_ms)?;
        let (mut series, mut memory) = (Vec::new(), meter.charge(self.memory_bytes)?);
        let mut deadline = Instant::now() + QUERY_TIMEOUT;
        for (index, range) in self.ranges.iter().enumerate() {
            let (first_end_ns, step_ns) =
                (start_ms * MILLISECOND_NS - range.offset_ns, step_ms * MILLISECOND_NS);
            let windows = StepWindows { first_end_ns, step_ns, steps, range_ns: range.range_ns };
            let collector = SampleCollector::new(range.clone(), series_name(index), windows, meter.empty());
            let selection = range.pipeline.selection(windows.time_ns());
            let collector =
                BudgetHolder::run_until(&mut deadline, Box::pin(store.consume(&selection, collector))).await;
            let collector = collector.ok_or(QueryError::Timeout)??;
            let time_ms = move |step| start_ms + i64::from(step) * step_ms;
            let found;
            (found, memory) =
                run_blocking(move || (collector.finish(time_ms, &memory, deadline), memory)).await?;
            series.extend(found?.into_iter().map(|(labels, samples)| Series {
                labels,
                samples,
                rollups: Vec::new(),
            }));
        }
        Ok((series, memory))
    }
}

fn count_steps(start_ms: i64, end_ms: i64, step_ms: i64) -> Result<u32, QueryError> {
    let why = if [start_ms, end_ms].iter().any(|time_ms| !(0..=TIME_MS_MAX).contains(time_ms)) {
        "times must be between the years 1970 and 2191".to_owned()
    } else if end_ms < start_ms {
        "the end must not be before the start".to_owned()
    } else if !(1..=TIME_MS_MAX).contains(&step_ms) {
        "the step must be between 1 ms and 200 years".to_owned()
    } else if (end_ms - start_ms) / step_ms > INTERVALS_MAX {
        format!("exceeded the maximum resolution of {INTERVALS_MAX} points per series: use a larger step")
    } else {
        return Ok(((end_ms - start_ms) / step_ms) as u32 + 1);
    };
    Err(QueryError::BadRequest(why))
}
