//! The aggregation operators that take one series after another and keep none: `sum`, `avg`, `count`, `min`, `stddev` and their like.

use crate::budget::EvaluationBudget;
use crate::error::QueryError;
use crate::expression::Grouping;
use crate::operators::AggregationOperator;
use crate::statistics::{CompensatedSum, RunningMean, RunningVariance};
use crate::vector::{StepSeries, StepValue, Vector, group_labels, labels_size};
use foldhash::HashMap;
use service_series::Labels;

/// An aggregation in progress.
pub(crate) trait RunningAggregate: Send {
    /// Adds series, which `budget` counts, and leaves there what it keeps of them.
    fn add(&mut self, vector: Vector, budget: &EvaluationBudget) -> Result<(), QueryError>;

    /// A series for each group, in the order of the groups' first series.
    fn finish(self: Box<Self>, budget: &EvaluationBudget) -> Result<Vector, QueryError>;
}

/// Whether [`running_aggregate`] has the operator.
pub(crate) fn is_running(operator: AggregationOperator) -> bool {
    use AggregationOperator::{Avg, Count, Group, Max, Min, Stddev, Stdvar, Sum};
    matches!(operator, Sum | Avg | Count | Group | Min | Max | Stddev | Stdvar)
}

pub(crate) fn running_aggregate(
    operator: AggregationOperator,
    grouping: &Grouping,
    steps: usize,
) -> Option<Box<dyn RunningAggregate>> {
    use AggregationOperator as Operator;
    let shape = (grouping, steps);
    Some(match operator {
        Operator::Sum => fold(shape, CompensatedSum::default(), CompensatedSum::add, CompensatedSum::total),
        Operator::Avg => fold(shape, RunningMean::default(), RunningMean::add, RunningMean::mean),
        Operator::Count => fold(shape, 0.0, |count, _| *count += 1.0, |count| count),
        Operator::Group => fold(shape, (), |(), _| {}, |()| 1.0),
        Operator::Min => fold(shape, f64::NAN, |min, value| *min = min.min(value), |min| min),
        Operator::Max => fold(shape, f64::NAN, |max, value| *max = max.max(value), |max| max),
        Operator::Stddev => {
            fold(shape, RunningVariance::default(), RunningVariance::add, |it| it.variance().sqrt())
        }
        Operator::Stdvar => {
            fold(shape, RunningVariance::default(), RunningVariance::add, RunningVariance::variance)
        }
        _ => return None,
    })
}

/// Aggregates with a state for each group and step.
fn fold<S: Copy + Send + 'static>(
    (grouping, steps): (&Grouping, usize),
    initial: S,
    add: impl Fn(&mut S, f64) + Send + 'static,
    result: fn(S) -> f64,
) -> Box<dyn RunningAggregate> {
    let (indexes, groups) = Default::default();
    Box::new(GroupedFold { grouping: grouping.clone(), steps, initial, add, result, indexes, groups })
}

struct GroupedFold<S, A> {
    grouping: Grouping,
    steps: usize,
    initial: S,
    add: A,
    result: fn(S) -> f64,
    indexes: HashMap<Labels, usize>,
    groups: Vec<FoldedGroup<S>>,
}

struct FoldedGroup<S> {
    /// The group's labels. It has a value at each step at which a member has one: until there are `states`, that of the only member.
    series: StepSeries,
    /// Empty until a second member comes, because groups of one are common and a state is larger than a value.
    states: Vec<S>,
}

impl<S: Copy, A: Fn(&mut S, f64)> GroupedFold<S, A> {
    /// The size of a group's states, as a [`EvaluationBudget`] counts it.
    fn states_size(&self) -> usize {
        self.steps * size_of::<S>() / size_of::<f64>()
    }

    fn state_of(&self, value: StepValue) -> S {
        let mut state = self.initial;
        value.get().into_iter().for_each(|value| (self.add)(&mut state, value));
        state
    }
}

impl<S: Copy + Send, A: Fn(&mut S, f64) + Send> RunningAggregate for GroupedFold<S, A> {
    fn add(&mut self, vector: Vector, budget: &EvaluationBudget) -> Result<(), QueryError> {
        for member in vector {
            budget.check_cancelled()?;
            let labels = group_labels(&member.labels, &self.grouping);
            let Some(&index) = self.indexes.get(&labels) else {
                budget.release(labels_size(&member.labels));
                budget.reserve(labels_size(&labels))?;
                self.indexes.insert(labels.clone(), self.groups.len());
                self.groups.push(FoldedGroup { series: StepSeries { labels, ..member }, states: Vec::new() });
                continue;
            };
            if self.groups[index].states.is_empty() {
                budget.reserve(self.states_size())?;
                let states =
                    self.groups[index].series.values.iter().map(|value| self.state_of(*value)).collect();
                self.groups[index].states = states;
            }
            let FoldedGroup { series, states } = &mut self.groups[index];
            for (step, value) in member.present() {
                (self.add)(&mut states[step], value);
                series.values[step] = Some(value).into();
            }
            budget.release(member.size());
        }
        Ok(())
    }

    fn finish(mut self: Box<Self>, budget: &EvaluationBudget) -> Result<Vector, QueryError> {
        let groups = std::mem::take(&mut self.groups);
        let finish_group = |FoldedGroup { mut series, states }: FoldedGroup<S>| {
            budget.check_cancelled()?;
            let state_at =
                |step, value| states.get(step).copied().unwrap_or_else(|| self.state_of(Some(value).into()));
            series.map_values(|step, value| Some((self.result)(state_at(step, value))));
            budget.release(if states.is_empty() { 0 } else { self.states_size() });
            Ok(series)
        };
        groups.into_iter().map(finish_group).collect()
    }
}
