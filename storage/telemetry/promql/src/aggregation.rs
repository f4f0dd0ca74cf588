//! The aggregation operators that need all series of a group at once, such as `topk` and `quantile`. `running_aggregate` has the others.

use crate::budget::EvaluationBudget;
use crate::error::QueryError;
use crate::expression::Grouping;
use crate::format::format_value;
use crate::operators::AggregationOperator;
use crate::running_aggregate::running_aggregate;
use crate::statistics::{compare_nan_last, quantile};
use crate::vector::{StepSeries, StepValue, Vector, group_labels, group_series, with_label};
use common::sort::SortIndirect;
use foldhash::{HashMap, HashMapExt};
use service_series::Labels;
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};

/// Aggregates one vector.
pub(crate) struct Aggregator<'a> {
    pub(crate) grouping: &'a Grouping,
    pub(crate) steps: usize,
    pub(crate) budget: &'a EvaluationBudget,
}

impl Aggregator<'_> {
    /// Any operator but `count_values`. `parameter` has a value for each step if the operator takes one.
    pub(crate) fn aggregate(
        &self,
        operator: AggregationOperator,
        parameter: &[f64],
        vector: Vector,
    ) -> Result<Vector, QueryError> {
        use AggregationOperator as Operator;
        if operator != Operator::Quantile && parameter.iter().any(|value| value.is_nan()) {
            return Err(QueryError::execution("the parameter of an aggregation is NaN"));
        }
        if let Some(mut aggregate) = running_aggregate(operator, self.grouping, self.steps) {
            aggregate.add(vector, self.budget)?;
            return aggregate.finish(self.budget);
        }
        let mut results = Vector::new();
        for (labels, members) in
            group_series(vector, self.budget, |labels| group_labels(labels, self.grouping))?
        {
            match operator {
                Operator::Quantile => results.push(self.quantiles(parameter, labels, members)?),
                Operator::LimitRatio => {
                    results.extend(members.into_iter().map(|series| keep_share(parameter, series)));
                }
                _ => results.append(&mut self.keep_best(operator, parameter, members)?),
            }
        }
        Ok(results)
    }

    /// Counts the series that have each value, and puts the value into the label `name`.
    pub(crate) fn count_values(&self, name: &str, vector: Vector) -> Result<Vector, QueryError> {
        if name.is_empty() {
            return Err(QueryError::execution("the label name in count_values is empty"));
        }
        let key = |labels: &Labels| with_label(&group_labels(labels, self.grouping), name, "");
        let mut results = Vector::new();
        for (labels, members) in group_series(vector, self.budget, key)? {
            let mut result_of_value = HashMap::new();
            for (step, value) in members.iter().flat_map(StepSeries::present) {
                self.budget.check_cancelled()?;
                let value = if value.is_nan() { f64::NAN } else { value };
                let result = *result_of_value.entry(value.to_bits()).or_insert(results.len());
                if result == results.len() {
                    let labels = with_label(&labels, name, &format_value(value));
                    results.push(StepSeries::absent(labels, self.steps, self.budget)?);
                }
                let count = &mut results[result].values[step];
                *count = Some(count.get().unwrap_or(0.0) + 1.0).into();
            }
        }
        Ok(results)
    }

    fn quantiles(
        &self,
        fractions: &[f64],
        labels: Labels,
        members: Vector,
    ) -> Result<StepSeries, QueryError> {
        let mut values = Vec::new();
        let result = StepSeries::from_fn(labels, self.steps, self.budget, |step| {
            values.clear();
            values.extend(members.iter().filter_map(|series| series.values[step].get()));
            (!values.is_empty()).then(|| quantile(fractions[step], &mut values))
        });
        self.budget.release(members.iter().map(StepSeries::size).sum());
        result
    }

    /// Keeps the first `counts[step]` values of each step in the operator's order. Among equals, the earlier series wins.
    fn keep_best(
        &self,
        operator: AggregationOperator,
        counts: &[f64],
        mut members: Vector,
    ) -> Result<Vector, QueryError> {
        let compare = |a: f64, b: f64| match operator {
            AggregationOperator::LimitK => std::cmp::Ordering::Equal,
            _ => compare_nan_last(a, b, operator == AggregationOperator::TopK),
        };
        let mut ranking: Vec<(f64, usize)> = Vec::new();
        for (step, count) in counts.iter().map(|count| *count as usize).enumerate() {
            self.budget.check_cancelled()?;
            ranking.clear();
            let values = members.iter().map(|series| series.values[step].get());
            ranking.extend(values.zip(0..).filter_map(|(value, index)| Some((value?, index))));
            if count < ranking.len() {
                ranking.select_nth_unstable_by(count, |a, b| compare(a.0, b.0).then(a.1.cmp(&b.1)));
                ranking[count..]
                    .iter()
                    .for_each(|(_, index)| members[*index].values[step] = StepValue::ABSENT);
            }
        }
        if self.steps == 1 {
            let value = |series: &StepSeries| series.values[0].get().unwrap_or(f64::NAN);
            members.sort_indirect_by(|a, b| compare(value(a), value(b)));
        }
        Ok(members)
    }
}

/// `limit_ratio`: keeps a share of all series, chosen by their labels. The ratio `r - 1` keeps those that `r` drops.
fn keep_share(ratios: &[f64], mut series: StepSeries) -> StepSeries {
    let hash = BuildHasherDefault::<DefaultHasher>::default().hash_one(&series.labels);
    let position = (hash >> 11) as f64 / (1_u64 << 53) as f64;
    let is_kept = |ratio: f64| if ratio >= 0.0 { position < ratio } else { position >= 1.0 + ratio };
    series.map_values(|step, value| is_kept(ratios[step]).then_some(value));
    series
}
