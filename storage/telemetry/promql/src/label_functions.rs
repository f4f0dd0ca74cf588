//! The functions that work on labels: `label_replace`, `label_join`, `sort_by_label`, and the labels of `absent`.

use crate::budget::EvaluationBudget;
use crate::error::QueryError;
use crate::vector::{StepSeries, Vector, labels_size, merge_duplicates, with_label};
use common::sort::SortIndirect;
use service_series::{Labels, MatchOp, Matcher, NAME_LABEL, compile_pattern};
use std::cmp::Ordering;

/// Nested calls could otherwise double a label's length at each level.
const VALUE_BYTES_MAX: usize = 64 << 10;

const REGEX_BYTES_MAX: usize = 1 << 20;

/// Sets `target` to `template`, with its `$1` and `$name` expanded, where all of the label `source` matches `pattern`.
pub(crate) fn label_replace(
    vector: Vector,
    [target, template, source, pattern]: [&str; 4],
    budget: &EvaluationBudget,
) -> Result<Vector, QueryError> {
    let regex = compile_pattern(pattern, REGEX_BYTES_MAX).map_err(|error| {
        QueryError::Execution(format!("invalid regular expression in label_replace: {error}"))
    })?;
    let references = template.matches('$').count();
    set_label(vector, target, budget, |labels| {
        let source = labels.get(source).unwrap_or_default();
        let Some(captures) = regex.captures(source) else { return Ok(None) };
        check_value_length(template.len() + references * source.len())?;
        let mut value = String::new();
        captures.expand(template, &mut value);
        Ok(Some(value))
    })
}

/// Sets `target` to the values of the labels `sources`, with `separator` between them.
pub(crate) fn label_join(
    vector: Vector,
    (target, separator, sources): (&str, &str, &[&str]),
    budget: &EvaluationBudget,
) -> Result<Vector, QueryError> {
    set_label(vector, target, budget, |labels| {
        let values: Vec<&str> = sources.iter().map(|source| labels.get(source).unwrap_or_default()).collect();
        check_value_length(values.iter().map(|value| value.len() + separator.len()).sum())?;
        Ok(Some(values.join(separator)))
    })
}

/// Sorts by the values of the labels `names`, and then by all labels. Numbers within a value sort by size.
pub(crate) fn sort_by_label(vector: &mut Vector, names: &[&str], is_descending: bool) {
    let compare = |a: &StepSeries, b: &StepSeries| {
        let mut orders = names.iter().map(|name| {
            let [a, b] = [a, b].map(|series| series.labels.get(name).unwrap_or_default());
            if a == b { Ordering::Equal } else { natural_key(a).cmp(natural_key(b)) }
        });
        orders.find(|order| order.is_ne()).unwrap_or_else(|| a.labels.cmp(&b.labels))
    };
    vector.sort_indirect_by(|a, b| if is_descending { compare(b, a) } else { compare(a, b) });
}

/// The labels of `absent(selector)`: those that the selector sets to one value.
pub(crate) fn absent_labels(matchers: &[Matcher]) -> Labels {
    let is_only = |name: &str| matchers.iter().filter(|matcher| matcher.name() == name).count() == 1;
    let is_fixed = |matcher: &&Matcher| {
        matches!(matcher.op(), MatchOp::Equal) && matcher.name() != NAME_LABEL && is_only(matcher.name())
    };
    Labels::from_pairs(matchers.iter().filter(is_fixed).map(|matcher| (matcher.name(), matcher.value())))
}

/// Sets `target` in each series for which `value_of` gives a value.
fn set_label(
    mut vector: Vector,
    target: &str,
    budget: &EvaluationBudget,
    value_of: impl Fn(&Labels) -> Result<Option<String>, QueryError>,
) -> Result<Vector, QueryError> {
    if target.is_empty() {
        return Err(QueryError::execution("the destination label's name is empty"));
    }
    for series in &mut vector {
        budget.release(labels_size(&series.labels));
        if let Some(value) = value_of(&series.labels)? {
            series.labels = with_label(&series.labels, target, &value);
        }
        budget.reserve(labels_size(&series.labels))?;
    }
    merge_duplicates(vector)
}

fn check_value_length(bytes: usize) -> Result<(), QueryError> {
    if bytes > VALUE_BYTES_MAX {
        return Err(QueryError::Execution(format!(
            "a new label could be longer than {VALUE_BYTES_MAX} bytes"
        )));
    }
    Ok(())
}

/// Splits `text` into runs that compare in natural order: numbers before words, and longer numbers after shorter ones.
fn natural_key(text: &str) -> impl Iterator<Item = (usize, &[u8])> {
    text.as_bytes().chunk_by(|a, b| a.is_ascii_digit() == b.is_ascii_digit()).map(|run| {
        let digits = &run[run.iter().take_while(|byte| **byte == b'0').count()..];
        if run[0].is_ascii_digit() { (digits.len(), digits) } else { (usize::MAX, run) }
    })
}
