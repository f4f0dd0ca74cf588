//! A function over the entries of a time window, such as `rate({app="shop"}[5m])`, and the scan that gives its series.

use crate::entry::{ERROR_DETAILS_LABEL, ERROR_LABEL, Entry, LabelOrigin, StoredLine};
use crate::pipeline::{Pipeline, Stage};
use crate::selector::StreamCache;
use crate::units::Unit;
use crate::windows::{Cell, SampleSummary, StepSpan, StepWindows, quantile, slide};
use foldhash::HashMap;
use service_lines::{LineConsumer, LineGroup};
use service_promql::QueryError;
use service_series::{Labels, MatchOp, MemoryCharge, NAME_LABEL, Sample};
use std::sync::Arc;
use tokio::time::Instant;

/// A cell in a table that grows, and then in a sorted list.
const CELL_BYTES: usize = 3 * size_of::<Cell>();

/// A series in the table and the result, beside its labels.
const SERIES_BYTES: usize = 192;

#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum WindowFunction {
    Sum,
    Rate,
    Average,
    Min,
    Max,
    First,
    Last,
    Variance,
    Deviation,
    Quantile(f64),
    Absent,
}

/// What an entry contributes.
#[derive(Debug)]
pub(crate) enum SampleValue {
    One,
    Bytes,
    /// `unwrap`, and the filters that follow it.
    Label {
        name: String,
        unit: Unit,
        filters: Vec<Stage>,
    },
}

/// `by` or `without`.
#[derive(Clone, Debug)]
pub(crate) struct Grouping {
    pub(crate) names: Vec<String>,
    pub(crate) is_by: bool,
}

#[derive(Debug)]
pub(crate) struct RangeAggregation {
    pub(crate) pipeline: Pipeline,
    pub(crate) value: SampleValue,
    pub(crate) function: WindowFunction,
    pub(crate) range_ns: i64,
    pub(crate) offset_ns: i64,
    /// Its own, or that of a `sum` around it, which spares a series for each set of extracted labels.
    pub(crate) grouping: Option<Grouping>,
    /// The columns that the query names anywhere, so that both sides of an operator have the same.
    pub(crate) named_columns: Vec<&'static str>,
}

impl RangeAggregation {
    /// The sample of an entry, or `None` if it has none.
    fn value_of<'a>(&'a self, entry: &mut Entry<'a>) -> Result<Option<f64>, QueryError> {
        let value = match &self.value {
            SampleValue::One => 1.0,
            SampleValue::Bytes => entry.text.len() as f64,
            SampleValue::Label { name, .. } if entry.get(name).is_empty() => return Ok(None),
            SampleValue::Label { name, unit, filters } => {
                let value = unit.parse(entry.get(name)).map_err(|why| entry.fail("SampleExtractionErr", why));
                if !filters.iter().all(|filter| filter.apply(entry)) {
                    return Ok(None);
                }
                if !self.is_grouped_by(name) {
                    entry.remove(name);
                }
                value.unwrap_or(0.0)
            }
        };
        match entry.get(ERROR_LABEL) {
            error if error.is_empty() || self.is_grouped_by(ERROR_LABEL) => Ok(Some(value)),
            error => Err(QueryError::Execution(format!(
                "pipeline error: {error} ({:.200}); add | __error__=\"\" to leave such lines out, or | drop __error__ to count them",
                entry.get(ERROR_DETAILS_LABEL)
            ))),
        }
    }

    fn is_grouped_by(&self, name: &str) -> bool {
        self.grouping.as_ref().is_some_and(|it| it.is_by && it.names.iter().any(|each| each == name))
    }

    /// The labels of an entry's series, with the name by which the outer expression selects it.
    fn series_of(&self, entry: &Entry<'_>, name: &str) -> Labels {
        let is_kept = |name: &str| {
            self.grouping.as_ref().is_none_or(|it| it.names.iter().any(|each| each == name) == it.is_by)
        };
        let labels = entry.labels.iter().filter(|label| {
            label.origin != LabelOrigin::ExtraColumn || self.named_columns.contains(&&*label.name)
        });
        let labels = labels.map(|label| (&*label.name, &*label.value));
        Labels::from_pairs(labels.filter(|(name, _)| is_kept(name)).chain([(NAME_LABEL, name)]))
    }

    fn apply(&self, summary: SampleSummary, cells: &[Cell]) -> f64 {
        match self.function {
            WindowFunction::Sum | WindowFunction::Absent => summary.sum,
            WindowFunction::Rate => summary.sum / (self.range_ns as f64 / 1e9),
            WindowFunction::Average => summary.sum / summary.count,
            WindowFunction::Min => summary.min,
            WindowFunction::Max => summary.max,
            WindowFunction::First => summary.first.1,
            WindowFunction::Last => summary.last.1,
            WindowFunction::Variance => summary.spread / summary.count,
            WindowFunction::Deviation => (summary.spread / summary.count).sqrt(),
            WindowFunction::Quantile(fraction) => quantile(fraction, cells),
        }
    }
}

/// Collects the cells of one range aggregation.
pub(crate) struct SampleCollector {
    aggregation: Arc<RangeAggregation>,
    /// The metric name of its series.
    name: String,
    windows: StepWindows,
    series: HashMap<Labels, usize>,
    cells: HashMap<(usize, StepSpan), Cell>,
    memory: MemoryCharge,
    failure: Option<QueryError>,
}

impl SampleCollector {
    pub(crate) fn new(
        aggregation: Arc<RangeAggregation>,
        name: String,
        windows: StepWindows,
        memory: MemoryCharge,
    ) -> Self {
        let (series, cells) = Default::default();
        Self { aggregation, name, windows, series, cells, memory, failure: None }
    }

    /// The series, whose memory goes to `memory`. `time_ms` gives the time of a step.
    pub(crate) fn finish(
        self,
        time_ms: impl Fn(u32) -> i64,
        memory: &MemoryCharge,
        deadline: Instant,
    ) -> Result<Vec<(Labels, Vec<Sample>)>, QueryError> {
        let Self { aggregation, name, windows, series, cells, failure, memory: _cell_memory } = self;
        failure.map_or(Ok(()), Err)?;
        let mut cells_by_series = Vec::from_iter(series.iter().map(|_| Vec::new()));
        cells.into_iter().for_each(|((number, _), cell)| cells_by_series[number].push(cell));
        let mut result = Vec::new();
        for (labels, number) in series {
            let (mut cells, mut samples) = (std::mem::take(&mut cells_by_series[number]), Vec::new());
            cells.sort_unstable_by_key(|cell| cell.steps);
            slide(&cells, |step, summary, cells| {
                samples.push(Sample { time_ms: time_ms(step), value: aggregation.apply(summary, cells) });
                if Instant::now() < deadline { Ok(()) } else { Err(QueryError::Timeout) }
            })?;
            samples.shrink_to_fit();
            memory.add(labels.memory_bytes() + SERIES_BYTES + size_of_val(&samples[..]))?;
            result.push((labels, samples));
        }
        if aggregation.function == WindowFunction::Absent {
            let present = result.pop().map(|(_, samples)| samples).unwrap_or_default();
            let is_absent = |time_ms: &i64| present.binary_search_by_key(time_ms, |it| it.time_ms).is_err();
            let samples = (0..windows.steps)
                .map(time_ms)
                .filter(is_absent)
                .map(|time_ms| Sample { time_ms, value: 1.0 });
            let equal =
                aggregation.pipeline.selector.0.iter().filter(|matcher| matcher.op() == MatchOp::Equal);
            let labels = equal.map(|matcher| (matcher.name(), matcher.value())).chain([(NAME_LABEL, &*name)]);
            memory.add(windows.steps as usize * size_of::<Sample>())?;
            result.push((Labels::from_pairs(labels), samples.collect()));
        }
        // Sums of floats depend on their order.
        result.sort_unstable_by(|one, other| one.0.cmp(&other.0));
        Ok(result)
    }

    fn add(&mut self, lines: &LineGroup<'_>) -> Result<(), QueryError> {
        let aggregation = self.aggregation.clone();
        let (pipeline, mut streams) = (&aggregation.pipeline, StreamCache::new());
        let has_constant_labels =
            pipeline.has_constant_labels() && !matches!(aggregation.value, SampleValue::Label { .. });
        for view in lines.iter() {
            let stream =
                streams.get(&view, |labels| pipeline.selector.matches(&labels).then_some((labels, None)));
            let Some((labels, known_series)) = stream else { continue };
            let Some(steps) = self.windows.steps_of(view.time_ns) else { continue };
            let Some(mut entry) = pipeline.run(&StoredLine::of_view(&view), labels) else { continue };
            let Some(value) = aggregation.value_of(&mut entry)? else { continue };
            let series = match known_series.filter(|_| has_constant_labels) {
                Some(series) => series,
                None => *known_series.insert(self.series_number(aggregation.series_of(&entry, &self.name))?),
            };
            self.add_sample(series, steps, view.time_ns, value)?;
        }
        Ok(())
    }

    fn series_number(&mut self, labels: Labels) -> Result<usize, QueryError> {
        if let Some(number) = self.series.get(&labels) {
            return Ok(*number);
        }
        self.memory.add(labels.memory_bytes() + SERIES_BYTES)?;
        self.series.insert(labels, self.series.len());
        Ok(self.series.len() - 1)
    }

    fn add_sample(
        &mut self,
        series: usize,
        steps: StepSpan,
        time_ns: i64,
        value: f64,
    ) -> Result<(), QueryError> {
        use std::collections::hash_map::Entry::{Occupied, Vacant};
        let summary = SampleSummary::of(time_ns, value);
        let cell = match self.cells.entry((series, steps)) {
            Occupied(cell) => {
                let cell = cell.into_mut();
                cell.summary = cell.summary.join(summary);
                cell
            }
            Vacant(place) => {
                self.memory.add(CELL_BYTES)?;
                place.insert(Cell { steps, summary, values: Vec::new() })
            }
        };
        if let WindowFunction::Quantile(_) = self.aggregation.function {
            // In a list that doubles, and in the copy for a window.
            self.memory.add(3 * size_of::<f64>())?;
            cell.values.push(value);
        }
        Ok(())
    }
}

impl LineConsumer for SampleCollector {
    fn consume(&mut self, lines: &LineGroup<'_>) -> bool {
        self.failure = self.add(lines).err();
        self.failure.is_none()
    }
}
