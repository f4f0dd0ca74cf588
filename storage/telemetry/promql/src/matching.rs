//! Binary operators between two instant vectors. Series are paired by their labels once; only which partner has a value can
//! differ from step to step.

use crate::budget::EvaluationBudget;
use crate::error::QueryError;
use crate::expression::{Cardinality, Grouping, VectorMatching};
use crate::operators::{SetOperator, ValueOperator};
use crate::vector::{
    StepSeries, Vector, filter_labels, group_labels, group_series, merge_duplicates, presence,
};
use foldhash::{HashMap, HashMapExt};
use service_series::{Labels, NAME_LABEL};

/// `and`, `or` and `unless`.
pub(crate) fn apply_set_operator(
    operator: SetOperator,
    grouping: &Grouping,
    (mut left, mut right): (Vector, Vector),
    budget: &EvaluationBudget,
) -> Result<Vector, QueryError> {
    match operator {
        SetOperator::And => filter_by_presence(&mut left, &right, grouping, true, budget)?,
        SetOperator::Unless => filter_by_presence(&mut left, &right, grouping, false, budget)?,
        SetOperator::Or => {
            filter_by_presence(&mut right, &left, grouping, false, budget)?;
            left.append(&mut right);
            return merge_duplicates(left);
        }
    }
    Ok(left)
}

/// Keeps the values of `vector` at the steps where the presence of a match in `other` equals `needs_match`.
fn filter_by_presence(
    vector: &mut Vector,
    other: &Vector,
    grouping: &Grouping,
    needs_match: bool,
    budget: &EvaluationBudget,
) -> Result<(), QueryError> {
    let mut groups: HashMap<Labels, Vec<bool>> = HashMap::new();
    for series in other {
        budget.check_cancelled()?;
        let is_present = groups.entry(group_labels(&series.labels, grouping)).or_default();
        budget.reserve((series.values.len() - is_present.len()) / size_of::<f64>())?;
        is_present.resize(series.values.len(), false);
        series.present().for_each(|(step, _)| is_present[step] = true);
    }
    for series in vector {
        budget.check_cancelled()?;
        let is_present = groups.get(&group_labels(&series.labels, grouping));
        let has_match = |step: usize| is_present.is_some_and(|is_present| is_present[step]);
        series.map_values(|step, value| (has_match(step) == needs_match).then_some(value));
    }
    Ok(())
}

/// The series of the "one" side that have the same matching labels. At most one of them has a value at each step.
struct MatchGroup {
    members: Vector,
    /// For each step, the index of the member with a value; empty if there is only one member.
    member_at: Vec<usize>,
    /// For each step, whether a series of the other side has been paired. One-to-one matching allows only one.
    is_paired: Vec<bool>,
}

impl MatchGroup {
    /// Fails if two members have a value at a step at which the other side has any.
    fn new(key: &Labels, members: Vector, other_is_present: &[bool], side: &str) -> Result<Self, QueryError> {
        let steps = other_is_present.len();
        let mut member_at = vec![0; if members.len() > 1 { steps } else { 0 }];
        for (index, member) in members.iter().enumerate().skip(1) {
            for (step, _) in member.present().filter(|(step, _)| other_is_present[*step]) {
                let earlier = &members[std::mem::replace(&mut member_at[step], index)];
                if earlier.values[step].is_present() {
                    return Err(QueryError::Execution(format!(
                        "found duplicate series for the match group {key} on the {side} side of the operation: \
                         {} and {}; many-to-many matching is not allowed",
                        earlier.labels, member.labels
                    )));
                }
            }
        }
        Ok(Self { members, member_at, is_paired: vec![false; steps] })
    }
}

/// An arithmetic or comparison operator between two vectors.
pub(crate) struct VectorJoin<'a> {
    pub(crate) operator: ValueOperator,
    pub(crate) matching: &'a VectorMatching,
    pub(crate) steps: usize,
    pub(crate) budget: &'a EvaluationBudget,
}

impl VectorJoin<'_> {
    pub(crate) fn apply(&self, left: Vector, right: Vector) -> Result<Vector, QueryError> {
        let (many, one, side) =
            if self.is_swapped() { (right, left, "left") } else { (left, right, "right") };
        let key_of = |labels: &Labels| group_labels(labels, &self.matching.grouping);
        let (many_is_present, mut groups) = (presence(&many, self.steps), HashMap::new());
        for (key, members) in group_series(one, self.budget, key_of)? {
            self.budget
                .reserve(self.steps / size_of::<f64>() + if members.len() > 1 { self.steps } else { 0 })?;
            let group = MatchGroup::new(&key, members, &many_is_present, side)?;
            groups.insert(key, group);
        }
        let mut results = Vector::new();
        for series in many {
            self.budget.check_cancelled()?;
            if let Some(group) = groups.get_mut(&key_of(&series.labels)) {
                self.join_series(&series, group, &mut results)?;
            }
            self.budget.release(series.size());
        }
        merge_duplicates(results)
    }

    /// Adds a result for each member of `group` that `series` is ever paired with.
    fn join_series(
        &self,
        series: &StepSeries,
        group: &mut MatchGroup,
        results: &mut Vector,
    ) -> Result<(), QueryError> {
        let is_one_to_one = self.matching.cardinality == Cardinality::OneToOne;
        let mut result_of_member = vec![None; group.members.len()];
        for (step, value) in series.present() {
            let member = group.member_at.get(step).copied().unwrap_or(0);
            let Some(other) = group.members[member].values[step].get() else { continue };
            let (left, right) = if self.is_swapped() { (other, value) } else { (value, other) };
            // A comparison that would drop the pair does not make its matching unambiguous.
            if is_one_to_one && std::mem::replace(&mut group.is_paired[step], true) {
                return Err(QueryError::Execution(format!(
                    "multiple matches for labels {}: many-to-one matching must be explicit (group_left/group_right)",
                    group_labels(&series.labels, &self.matching.grouping)
                )));
            }
            let Some(value) = self.operator.apply(left, right, left) else { continue };
            let result = *result_of_member[member].get_or_insert(results.len());
            if result == results.len() {
                let labels = self.result_labels(&series.labels, &group.members[member].labels);
                results.push(StepSeries::absent(labels, self.steps, self.budget)?);
            }
            results[result].values[step] = Some(value).into();
        }
        Ok(())
    }

    fn result_labels(&self, many: &Labels, one: &Labels) -> Labels {
        let VectorMatching { grouping, cardinality, included } = self.matching;
        let is_in = |names: &[String], name: &str| names.iter().any(|listed| listed == name);
        let kept = filter_labels(many, |name| match (cardinality, grouping) {
            _ if name == NAME_LABEL && !self.operator.keeps_name() => false,
            (Cardinality::OneToOne, Grouping::Only(names)) => is_in(names, name),
            (Cardinality::OneToOne, Grouping::Except(names)) => !is_in(names, name),
            _ => !is_in(included, name),
        });
        if included.is_empty() {
            return kept;
        }
        Labels::from_pairs(kept.iter().chain(one.iter().filter(|(name, _)| is_in(included, name))))
    }

    /// Whether the "many" side is on the right.
    fn is_swapped(&self) -> bool {
        self.matching.cardinality == Cardinality::OneToMany
    }
}
