//! Aggregates over the records of a group: counts, sums and the like. Each record yields a partial result, and partial
//! results merge in any order, so batches, streams and their combination give the same result.

use crate::datum::{DATUM_BYTES_MAX, FieldValue};
use crate::decimal::FixedDecimal;
use crate::fields::{RecordFields, value_text, with_field_context};
use common::hex;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};
use sha2::{Digest, Sha256};
use std::cmp::Ordering;
use std::collections::BTreeSet;

/// The maximum number of distinct values counted; beyond it the result says so instead of giving a number.
pub(crate) const DISTINCT_MAX: usize = 4_096;

/// The maximum N of `top N`.
pub(crate) const TOP_MAX: usize = 100;

/// `distinct` compares values of this many bytes or more by their digest.
const DISTINCT_KEY_BYTES: usize = 32;

/// One aggregate of a job, as in `sum amount`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum AggregateFunction {
    /// How many records there are, or how many have a field.
    Count(Option<String>),
    Sum(String),
    Min(String),
    Max(String),
    Mean(String),
    Distinct(String),
    /// By the records' time.
    First(String),
    Last(String),
    Top {
        count: usize,
        field: String,
        beside: Option<String>,
    },
}

/// The mergeable state of an aggregate.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum PartialAggregate {
    Count(u64),
    Sum(FixedDecimal),
    Min(Option<FieldValue>),
    Max(Option<FieldValue>),
    Mean(FixedDecimal, u64),
    /// The smallest values, and whether there were more.
    Distinct(BTreeSet<String>, bool),
    First(Option<(i64, FieldValue)>),
    Last(Option<(i64, FieldValue)>),
    /// The greatest values first, each with its companion field.
    Top(usize, Vec<(FieldValue, Option<FieldValue>)>),
}

impl AggregateFunction {
    /// `count`, `sum amount`, `top 3 amount customer`.
    pub(crate) fn parse(text: &str) -> Result<Self, String> {
        let words: Vec<&str> = text.split_whitespace().collect();
        let field = |field: &str| field.to_owned();
        Ok(match words.as_slice() {
            ["count"] => Self::Count(None),
            ["count", of] => Self::Count(Some(field(of))),
            ["sum", of] => Self::Sum(field(of)),
            ["min", of] => Self::Min(field(of)),
            ["max", of] => Self::Max(field(of)),
            ["mean", of] => Self::Mean(field(of)),
            ["distinct", of] => Self::Distinct(field(of)),
            ["first", of] => Self::First(field(of)),
            ["last", of] => Self::Last(field(of)),
            ["top", count, of, beside @ ..] if beside.len() <= 1 => {
                let count = count.parse().ok().filter(|count| (1..=TOP_MAX).contains(count));
                let count = count.ok_or_else(|| format!("top takes 1 to {TOP_MAX} values: {text}"))?;
                Self::Top { count, field: field(of), beside: beside.first().map(|beside| field(beside)) }
            }
            _ => {
                return Err(format!(
                    "must be count, or one of sum, min, max, mean, distinct, first, last and top N with a field, as in \"sum amount\", not {text:?}"
                ));
            }
        })
    }

    /// The field whose values it needs. `count F` needs none: it counts the records that have one.
    pub(crate) fn field(&self) -> Option<&str> {
        match self {
            Self::Count(_) => None,
            Self::Sum(field)
            | Self::Min(field)
            | Self::Max(field)
            | Self::Mean(field)
            | Self::Distinct(field)
            | Self::First(field)
            | Self::Last(field)
            | Self::Top { field, .. } => Some(field),
        }
    }

    /// The partial result of one record.
    ///
    /// # Errors
    /// If a field's value does not suit the aggregate.
    pub(crate) fn partial_from_record(
        &self,
        fields: &RecordFields,
        time: i64,
    ) -> Result<PartialAggregate, String> {
        let amount = |field: &str| match fields.find_field(field) {
            None | Some(Value::Null) => Ok(None),
            Some(value) => FixedDecimal::from_json(value)
                .map(Some)
                .ok_or_else(|| format!("{field} is no number: {}", truncate_for_error(value))),
        };
        let compared = |field: &str| {
            with_field_context(field, FieldValue::from_json_comparable(fields.find_field(field)))
        };
        let dated = |field: &str| {
            Ok::<_, String>(
                with_field_context(field, FieldValue::from_json(fields.find_field(field)))?
                    .map(|datum| (time, datum)),
            )
        };
        Ok(match self {
            Self::Count(None) => PartialAggregate::Count(1),
            Self::Count(Some(field)) => {
                let is_there = fields.find_field(field).is_some_and(|value| !value.is_null());
                PartialAggregate::Count(u64::from(is_there))
            }
            Self::Sum(field) => PartialAggregate::Sum(amount(field)?.unwrap_or_default()),
            Self::Mean(field) => {
                let amount = amount(field)?;
                PartialAggregate::Mean(amount.unwrap_or_default(), u64::from(amount.is_some()))
            }
            Self::Min(field) => PartialAggregate::Min(compared(field)?),
            Self::Max(field) => PartialAggregate::Max(compared(field)?),
            Self::Distinct(field) => {
                let value = fields.find_field(field).filter(|value| !value.is_null());
                PartialAggregate::Distinct(value.map(distinct_key).into_iter().collect(), false)
            }
            Self::First(field) => PartialAggregate::First(dated(field)?),
            Self::Last(field) => PartialAggregate::Last(dated(field)?),
            Self::Top { count, field, beside } => {
                let beside = match beside {
                    Some(beside) => {
                        with_field_context(beside, FieldValue::from_json(fields.find_field(beside)))?
                    }
                    None => None,
                };
                PartialAggregate::Top(
                    *count,
                    compared(field)?.map(|datum| (datum, beside)).into_iter().collect(),
                )
            }
        })
    }

    /// The final value of `partial`.
    pub(crate) fn final_value(&self, partial: &PartialAggregate) -> Value {
        let shown = |datum: &Option<FieldValue>| datum.as_ref().map_or(Value::Null, FieldValue::to_value);
        match partial {
            PartialAggregate::Count(count) => (*count).into(),
            PartialAggregate::Sum(sum) => sum.to_value(),
            PartialAggregate::Min(datum) | PartialAggregate::Max(datum) => shown(datum),
            PartialAggregate::Mean(_, 0) => Value::Null,
            PartialAggregate::Mean(sum, count) => sum.div_rounded(*count).to_value(),
            PartialAggregate::Distinct(_, true) => format!("more than {DISTINCT_MAX}").into(),
            PartialAggregate::Distinct(values, false) => values.len().into(),
            PartialAggregate::First(dated) | PartialAggregate::Last(dated) => {
                dated.as_ref().map_or(Value::Null, |(_, datum)| datum.to_value())
            }
            PartialAggregate::Top(_, values) => {
                let Self::Top { field, beside: Some(beside), .. } = self else {
                    return values.iter().map(|(datum, _)| datum.to_value()).collect();
                };
                let both = |(datum, beside_it): &(FieldValue, Option<FieldValue>)| {
                    let pairs = [(field.clone(), datum.to_value()), (beside.clone(), shown(beside_it))];
                    Value::Object(pairs.into_iter().collect::<Map<_, _>>())
                };
                values.iter().map(both).collect()
            }
        }
    }

    /// The maximum size of its state in a group.
    pub(crate) fn bytes_max(&self) -> usize {
        let datum = 16 + DATUM_BYTES_MAX;
        match self {
            Self::Count(_) | Self::Sum(_) | Self::Mean(_) => 64,
            Self::Min(_) | Self::Max(_) | Self::First(_) | Self::Last(_) => 32 + datum,
            Self::Distinct(_) => DISTINCT_MAX * (DISTINCT_KEY_BYTES + 8),
            Self::Top { count, beside, .. } => count * datum * if beside.is_some() { 2 } else { 1 },
        }
    }
}

/// A truncated value for error messages.
fn truncate_for_error(value: &Value) -> String {
    value.to_string().chars().take(40).collect()
}

/// The key under which `distinct` counts a value: the value itself if it is short, else its digest.
fn distinct_key(value: &Value) -> String {
    let text = value_text(value);
    if text.len() < DISTINCT_KEY_BYTES {
        return text;
    }
    let digest = Sha256::digest(text.as_bytes());
    hex::encode(&digest[..DISTINCT_KEY_BYTES / 2])
}

/// Replaces `mine` with `other` if it is unset, or if `other` compares to it as `wanted`.
fn keep_min_or_max<T: Clone + Ord>(mine: &mut Option<T>, other: Option<&T>, wanted: Ordering) {
    if other.is_some_and(|other| mine.as_ref().is_none_or(|mine| other.cmp(mine) == wanted)) {
        *mine = other.cloned();
    }
}

impl PartialAggregate {
    /// Merges another partial result of the same kind.
    ///
    /// # Panics
    /// If it is of another kind, which cannot happen within one job.
    pub(crate) fn merge(&mut self, other: &Self) {
        match (self, other) {
            (Self::Count(mine), Self::Count(other)) => *mine += other,
            (Self::Sum(mine), Self::Sum(other)) => *mine = mine.saturating_add(*other),
            (Self::Min(mine), Self::Min(other)) => keep_min_or_max(mine, other.as_ref(), Ordering::Less),
            (Self::Max(mine), Self::Max(other)) => keep_min_or_max(mine, other.as_ref(), Ordering::Greater),
            (Self::Mean(sum, count), Self::Mean(more, times)) => {
                (*sum, *count) = (sum.saturating_add(*more), *count + times);
            }
            (Self::Distinct(mine, is_more), Self::Distinct(other, were_more)) => {
                mine.extend(other.iter().cloned());
                *is_more |= were_more | (mine.len() > DISTINCT_MAX);
                while mine.len() > DISTINCT_MAX {
                    mine.pop_last();
                }
            }
            // Ties in time are broken by value, so the order of arrival does not matter.
            (Self::First(mine), Self::First(other)) => keep_min_or_max(mine, other.as_ref(), Ordering::Less),
            (Self::Last(mine), Self::Last(other)) => keep_min_or_max(mine, other.as_ref(), Ordering::Greater),
            (Self::Top(count, mine), Self::Top(_, other)) => {
                for value in other {
                    let place = mine.partition_point(|mine| mine >= value);
                    if place < *count {
                        mine.insert(place, value.clone());
                        mine.truncate(*count);
                    }
                }
            }
            (mine, other) => {
                panic!("cannot merge partial aggregates of different kinds: {mine:?}, {other:?}")
            }
        }
    }

    /// Its approximate stored size.
    pub(crate) fn estimated_bytes(&self) -> usize {
        let datum = |datum: &Option<FieldValue>| 16 + datum.as_ref().map_or(0, FieldValue::estimated_bytes);
        match self {
            Self::Count(_) => 24,
            Self::Sum(_) | Self::Mean(..) => 64,
            Self::Min(of) | Self::Max(of) => datum(of),
            Self::Distinct(values, _) => 24 + values.iter().map(|value| value.len() + 3).sum::<usize>(),
            Self::First(dated) | Self::Last(dated) => {
                48 + dated.as_ref().map_or(0, |(_, datum)| datum.estimated_bytes())
            }
            Self::Top(_, values) => {
                24 + values.iter().map(|(of, beside)| of.estimated_bytes() + datum(beside)).sum::<usize>()
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use rand::rngs::StdRng;
    use rand::seq::SliceRandom;
    use rand::{RngExt, SeedableRng};
    use serde_json::json;

    fn fields(value: Value) -> RecordFields {
        RecordFields::from_json(value)
    }

    fn merged(aggregate: &AggregateFunction, records: &[(i64, RecordFields)]) -> PartialAggregate {
        let mut singles =
            records.iter().map(|(time, fields)| aggregate.partial_from_record(fields, *time).unwrap());
        let first = singles.next().unwrap();
        singles.fold(first, |mut sum, single| {
            sum.merge(&single);
            sum
        })
    }

    /// Each aggregate computes what its name says, and skips absent fields.
    #[test]
    fn aggregates_are_what_they_are_called() {
        let records = [
            (3, fields(json!({"n": 10, "who": "ada"}))),
            (1, fields(json!({"n": "9", "who": "bob"}))),
            (2, fields(json!({"who": "ada"}))),
            (4, fields(json!({"n": 0.5, "who": null}))),
        ];
        for (text, result) in [
            ("count", json!(4)),
            ("count n", json!(3)),
            ("sum n", json!(19.5)),
            ("min n", json!(0.5)),
            ("max n", json!(10)),
            ("mean n", json!(6.5)),
            ("distinct who", json!(2)),
            ("first who", json!("bob")),
            ("last who", json!("ada")),
            ("last n", json!(0.5)),
            ("top 2 n", json!([10, 9])),
            ("top 2 n who", json!([{"n": 10, "who": "ada"}, {"n": 9, "who": "bob"}])),
        ] {
            let aggregate = AggregateFunction::parse(text).unwrap();
            assert_eq!(aggregate.final_value(&merged(&aggregate, &records)), result, "{text}");
        }
    }

    /// Extra words, unknown aggregates, invalid bounds and sums of non-numbers are rejected.
    #[test]
    fn nonsense_is_refused() {
        for text in ["", "sum", "sum a b", "median n", "top n", "top 0 n", "top 101 n"] {
            assert!(AggregateFunction::parse(text).is_err(), "{text}");
        }
        let sum = AggregateFunction::parse("sum n").unwrap();
        assert!(sum.partial_from_record(&fields(json!({"n": "many"})), 0).unwrap_err().contains("no number"));
    }

    /// The result does not depend on how records are split or merged, even beyond the limit of `distinct`.
    #[test]
    fn results_merge_in_any_order() {
        let aggregates = [
            "count n",
            "sum n",
            "min n",
            "max n",
            "mean n",
            "distinct n",
            "first n",
            "last n",
            "top 5 n who",
        ];
        for seed in 0..20 {
            let mut random = StdRng::seed_from_u64(seed);
            let many = if seed == 0 { 2 * DISTINCT_MAX } else { 60 };
            let mut records: Vec<(i64, RecordFields)> = (0..many)
                .map(|number| {
                    let n = if seed == 0 { json!(number) } else { json!(random.random_range(-9..9)) };
                    (random.random_range(0..9), fields(json!({"n": n, "who": random.random_range(0..3)})))
                })
                .collect();
            for text in aggregates {
                let aggregate = AggregateFunction::parse(text).unwrap();
                let whole = merged(&aggregate, &records);
                records.shuffle(&mut random);
                let (left, right) = records.split_at(random.random_range(1..many - 1));
                let mut parts = merged(&aggregate, right);
                parts.merge(&merged(&aggregate, left));
                assert_eq!(parts, whole, "{text}, seed {seed}");
                assert!(parts.estimated_bytes() <= aggregate.bytes_max() + 64, "{text}");
            }
        }
    }
}
