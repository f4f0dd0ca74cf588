//! An instant vector at all steps of a grid: a row of values for each series. Operators therefore handle labels once for each
//! series, and never for each step.

use crate::budget::EvaluationBudget;
use crate::error::QueryError;
use crate::expression::Grouping;
use crate::grid::StepGrid;
use foldhash::{HashMap, HashMapExt};
use service_series::{Labels, NAME_LABEL, STALE_MARKER_BITS, Sample};
use std::collections::hash_map::Entry;

/// A sample as a [`EvaluationBudget`] counts it.
pub(crate) const SAMPLE_SIZE: usize = size_of::<Sample>() / size_of::<f64>();

/// An optional value in 8 bytes. The stale marker stands for none: it is a signalling NaN, which no arithmetic produces.
#[derive(Clone, Copy, Debug)]
pub(crate) struct StepValue(u64);

impl StepValue {
    pub(crate) const ABSENT: Self = Self(STALE_MARKER_BITS);

    pub(crate) fn get(self) -> Option<f64> {
        self.is_present().then_some(f64::from_bits(self.0))
    }

    pub(crate) fn is_present(self) -> bool {
        self.0 != STALE_MARKER_BITS
    }
}

impl From<Option<f64>> for StepValue {
    fn from(value: Option<f64>) -> Self {
        value.map_or(Self::ABSENT, |value| Self(value.to_bits()))
    }
}

/// One series with a value, or none, for each step.
#[derive(Debug)]
pub(crate) struct StepSeries {
    pub(crate) labels: Labels,
    pub(crate) values: Vec<StepValue>,
}

/// Series with distinct labels. Their order matters only to an instant query.
pub(crate) type Vector = Vec<StepSeries>;

impl StepSeries {
    /// A series without values.
    pub(crate) fn absent(
        labels: Labels,
        steps: usize,
        budget: &EvaluationBudget,
    ) -> Result<Self, QueryError> {
        budget.reserve(labels_size(&labels).saturating_add(steps))?;
        Ok(Self { labels, values: vec![StepValue::ABSENT; steps] })
    }

    /// A series with the value that `value_at` gives for each step, in order.
    pub(crate) fn from_fn(
        labels: Labels,
        steps: usize,
        budget: &EvaluationBudget,
        mut value_at: impl FnMut(usize) -> Option<f64>,
    ) -> Result<Self, QueryError> {
        let mut series = Self::absent(labels, steps, budget)?;
        for (step, value) in series.values.iter_mut().enumerate() {
            budget.check_cancelled()?;
            *value = value_at(step).into();
        }
        Ok(series)
    }

    /// Replaces each value that is present.
    pub(crate) fn map_values(&mut self, mut change: impl FnMut(usize, f64) -> Option<f64>) {
        for (step, value) in self.values.iter_mut().enumerate() {
            *value = value.get().and_then(|value| change(step, value)).into();
        }
    }

    /// The steps that have a value, with that value.
    pub(crate) fn present(&self) -> impl Iterator<Item = (usize, f64)> {
        self.values.iter().enumerate().filter_map(|(step, value)| Some((step, value.get()?)))
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.present().next().is_none()
    }

    /// Replaces the values by samples, also in the budget.
    pub(crate) fn into_samples(
        self,
        grid: &StepGrid,
        budget: &EvaluationBudget,
    ) -> Result<(Labels, Vec<Sample>), QueryError> {
        let count = self.present().count();
        budget.reserve(count * SAMPLE_SIZE)?;
        let mut samples = Vec::with_capacity(count);
        samples.extend(self.present().map(|(step, value)| Sample { time_ms: grid.time_ms(step), value }));
        budget.release(self.values.len());
        Ok((self.labels, samples))
    }

    /// As a [`EvaluationBudget`] counts it.
    pub(crate) fn size(&self) -> usize {
        labels_size(&self.labels) + self.values.len()
    }
}

/// As a [`EvaluationBudget`] counts it, with the fixed cost of a series and the copy of its labels by which an operator groups it.
pub(crate) fn labels_size(labels: &Labels) -> usize {
    12 + 2 * labels.memory_bytes() / size_of::<f64>()
}

pub(crate) fn filter_labels(labels: &Labels, keeps: impl Fn(&str) -> bool) -> Labels {
    Labels::from_pairs(labels.iter().filter(|(name, _)| keeps(name)))
}

/// An empty `value` removes the label.
pub(crate) fn with_label(labels: &Labels, name: &str, value: &str) -> Labels {
    Labels::from_pairs(labels.iter().filter(|(other, _)| *other != name).chain([(name, value)]))
}

pub(crate) fn without_name(labels: &Labels) -> Labels {
    filter_labels(labels, |name| name != NAME_LABEL)
}

/// The labels that all series of a group share.
pub(crate) fn group_labels(labels: &Labels, grouping: &Grouping) -> Labels {
    let is_listed = |name: &str| grouping.names().iter().any(|listed| listed == name);
    match grouping {
        Grouping::Only(_) => filter_labels(labels, is_listed),
        Grouping::Except(_) => filter_labels(labels, |name| name != NAME_LABEL && !is_listed(name)),
    }
}

/// Groups series by `key`, in the order of each group's first series.
pub(crate) fn group_series(
    vector: Vector,
    budget: &EvaluationBudget,
    key: impl Fn(&Labels) -> Labels,
) -> Result<Vec<(Labels, Vector)>, QueryError> {
    let (mut indexes, mut groups) = (HashMap::new(), Vec::<(Labels, Vector)>::new());
    for series in vector {
        budget.check_cancelled()?;
        match indexes.entry(key(&series.labels)) {
            Entry::Vacant(entry) => {
                groups.push((entry.key().clone(), vec![series]));
                entry.insert(groups.len() - 1);
            }
            Entry::Occupied(entry) => groups[*entry.get()].1.push(series),
        }
    }
    Ok(groups)
}

/// For each step, whether any of the series has a value.
pub(crate) fn presence(vector: &[StepSeries], steps: usize) -> Vec<bool> {
    let mut is_present = vec![false; steps];
    for series in vector {
        is_present.iter_mut().zip(&series.values).for_each(|(any, value)| *any |= value.is_present());
    }
    is_present
}

/// Removes the metric name, as operations do that change what a value means.
pub(crate) fn drop_names(mut vector: Vector) -> Result<Vector, QueryError> {
    if vector.iter().all(|series| series.labels.name().is_none()) {
        return Ok(vector);
    }
    vector.iter_mut().for_each(|series| series.labels = without_name(&series.labels));
    merge_duplicates(vector)
}

/// Merges the series that have the same labels. Fails if two of them have a value at the same step.
pub(crate) fn merge_duplicates(vector: Vector) -> Result<Vector, QueryError> {
    let (mut indexes, mut merged) = (HashMap::with_capacity(vector.len()), Vector::new());
    for series in vector {
        let index = *indexes.entry(series.labels.clone()).or_insert(merged.len());
        let Some(first) = merged.get_mut(index) else {
            merged.push(series);
            continue;
        };
        for (step, value) in series.present() {
            if std::mem::replace(&mut first.values[step], Some(value).into()).is_present() {
                let why = format!("vector cannot contain metrics with the same labelset: {}", series.labels);
                return Err(QueryError::Execution(why));
            }
        }
    }
    Ok(merged)
}
