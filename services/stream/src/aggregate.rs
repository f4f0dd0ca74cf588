//! Aggregates over the records of a group: counts, sums and the like. Each record yields a partial result, and partial
//! results merge in any order, so batches, streams and their combination give the same result.

use crate::amount::Amount;
use crate::datum::{DATUM_BYTES_MAX, Datum};
use crate::fields::{Fields, value_text};
use crate::plan::at;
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
const TOLD_APART_BYTES: usize = 32;

/// One aggregate of a job, as in `sum amount`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Aggregate {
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
pub(crate) enum Partial {
    Count(u64),
    Sum(Amount),
    Min(Option<Datum>),
    Max(Option<Datum>),
    Mean(Amount, u64),
    /// The smallest values, and whether there were more.
    Distinct(BTreeSet<String>, bool),
    First(Option<(i64, Datum)>),
    Last(Option<(i64, Datum)>),
    /// The greatest values first, each with its companion field.
    Top(usize, Vec<(Datum, Option<Datum>)>),
}

impl Aggregate {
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
    pub(crate) fn single(&self, fields: &Fields, time: i64) -> Result<Partial, String> {
        let amount = |field: &str| match fields.find(field) {
            None | Some(Value::Null) => Ok(None),
            Some(value) => {
                Amount::of(value).map(Some).ok_or_else(|| format!("{field} is no number: {}", cut(value)))
            }
        };
        let compared = |field: &str| at(field, Datum::compared(fields.find(field)));
        let dated = |field: &str| {
            Ok::<_, String>(at(field, Datum::of(fields.find(field)))?.map(|datum| (time, datum)))
        };
        Ok(match self {
            Self::Count(None) => Partial::Count(1),
            Self::Count(Some(field)) => {
                let is_there = fields.find(field).is_some_and(|value| !value.is_null());
                Partial::Count(u64::from(is_there))
            }
            Self::Sum(field) => Partial::Sum(amount(field)?.unwrap_or_default()),
            Self::Mean(field) => {
                let amount = amount(field)?;
                Partial::Mean(amount.unwrap_or_default(), u64::from(amount.is_some()))
            }
            Self::Min(field) => Partial::Min(compared(field)?),
            Self::Max(field) => Partial::Max(compared(field)?),
            Self::Distinct(field) => {
                let value = fields.find(field).filter(|value| !value.is_null());
                Partial::Distinct(value.map(told_apart).into_iter().collect(), false)
            }
            Self::First(field) => Partial::First(dated(field)?),
            Self::Last(field) => Partial::Last(dated(field)?),
            Self::Top { count, field, beside } => {
                let beside = match beside {
                    Some(beside) => at(beside, Datum::of(fields.find(beside)))?,
                    None => None,
                };
                Partial::Top(*count, compared(field)?.map(|datum| (datum, beside)).into_iter().collect())
            }
        })
    }

    /// The final value of `partial`.
    pub(crate) fn result(&self, partial: &Partial) -> Value {
        let shown = |datum: &Option<Datum>| datum.as_ref().map_or(Value::Null, Datum::to_value);
        match partial {
            Partial::Count(count) => (*count).into(),
            Partial::Sum(sum) => sum.to_value(),
            Partial::Min(datum) | Partial::Max(datum) => shown(datum),
            Partial::Mean(_, 0) => Value::Null,
            Partial::Mean(sum, count) => sum.divided(*count).to_value(),
            Partial::Distinct(_, true) => format!("more than {DISTINCT_MAX}").into(),
            Partial::Distinct(values, false) => values.len().into(),
            Partial::First(dated) | Partial::Last(dated) => {
                dated.as_ref().map_or(Value::Null, |(_, datum)| datum.to_value())
            }
            Partial::Top(_, values) => {
                let Self::Top { field, beside: Some(beside), .. } = self else {
                    return values.iter().map(|(datum, _)| datum.to_value()).collect();
                };
                let both = |(datum, beside_it): &(Datum, Option<Datum>)| {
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
            Self::Distinct(_) => DISTINCT_MAX * (TOLD_APART_BYTES + 8),
            Self::Top { count, beside, .. } => count * datum * if beside.is_some() { 2 } else { 1 },
        }
    }
}

/// A truncated value for error messages.
fn cut(value: &Value) -> String {
    value.to_string().chars().take(40).collect()
}

/// The key under which `distinct` counts a value: the value itself if it is short, else its digest.
fn told_apart(value: &Value) -> String {
    let text = value_text(value);
    if text.len() < TOLD_APART_BYTES {
        return text;
    }
    let digest = Sha256::digest(text.as_bytes());
    digest.iter().take(TOLD_APART_BYTES / 2).map(|byte| format!("{byte:02x}")).collect()
}

/// Replaces `mine` with `other` if it is unset, or if `other` compares to it as `wanted`.
fn keep_extreme<T: Clone + Ord>(mine: &mut Option<T>, other: Option<&T>, wanted: Ordering) {
    if other.is_some_and(|other| mine.as_ref().is_none_or(|mine| other.cmp(mine) == wanted)) {
        *mine = other.cloned();
    }
}

impl Partial {
    /// Merges another partial result of the same kind.
    ///
    /// # Panics
    /// If it is of another kind, which cannot happen within one job.
    pub(crate) fn merge(&mut self, other: &Self) {
        match (self, other) {
            (Self::Count(mine), Self::Count(other)) => *mine += other,
            (Self::Sum(mine), Self::Sum(other)) => *mine = mine.plus(*other),
            (Self::Min(mine), Self::Min(other)) => keep_extreme(mine, other.as_ref(), Ordering::Less),
            (Self::Max(mine), Self::Max(other)) => keep_extreme(mine, other.as_ref(), Ordering::Greater),
            (Self::Mean(sum, count), Self::Mean(more, times)) => {
                (*sum, *count) = (sum.plus(*more), *count + times);
            }
            (Self::Distinct(mine, is_more), Self::Distinct(other, were_more)) => {
                mine.extend(other.iter().cloned());
                *is_more |= were_more | (mine.len() > DISTINCT_MAX);
                while mine.len() > DISTINCT_MAX {
                    mine.pop_last();
                }
            }
            // Ties in time are broken by value, so the order of arrival does not matter.
            (Self::First(mine), Self::First(other)) => keep_extreme(mine, other.as_ref(), Ordering::Less),
            (Self::Last(mine), Self::Last(other)) => keep_extreme(mine, other.as_ref(), Ordering::Greater),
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
    pub(crate) fn bytes(&self) -> usize {
        let datum = |datum: &Option<Datum>| 16 + datum.as_ref().map_or(0, Datum::bytes);
        match self {
            Self::Count(_) => 24,
            Self::Sum(_) | Self::Mean(..) => 64,
            Self::Min(of) | Self::Max(of) => datum(of),
            Self::Distinct(values, _) => 24 + values.iter().map(|value| value.len() + 3).sum::<usize>(),
            Self::First(dated) | Self::Last(dated) => {
                48 + dated.as_ref().map_or(0, |(_, datum)| datum.bytes())
            }
            Self::Top(_, values) => {
                24 + values.iter().map(|(of, beside)| of.bytes() + datum(beside)).sum::<usize>()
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

    fn fields(value: Value) -> Fields {
        Fields::of(value)
    }

    fn merged(aggregate: &Aggregate, records: &[(i64, Fields)]) -> Partial {
        let mut singles = records.iter().map(|(time, fields)| aggregate.single(fields, *time).unwrap());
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
            let aggregate = Aggregate::parse(text).unwrap();
            assert_eq!(aggregate.result(&merged(&aggregate, &records)), result, "{text}");
        }
    }

    /// Extra words, unknown aggregates, invalid bounds and sums of non-numbers are rejected.
    #[test]
    fn nonsense_is_refused() {
        for text in ["", "sum", "sum a b", "median n", "top n", "top 0 n", "top 101 n"] {
            assert!(Aggregate::parse(text).is_err(), "{text}");
        }
        let sum = Aggregate::parse("sum n").unwrap();
        assert!(sum.single(&fields(json!({"n": "many"})), 0).unwrap_err().contains("no number"));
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
            let mut records: Vec<(i64, Fields)> = (0..many)
                .map(|number| {
                    let n = if seed == 0 { json!(number) } else { json!(random.random_range(-9..9)) };
                    (random.random_range(0..9), fields(json!({"n": n, "who": random.random_range(0..3)})))
                })
                .collect();
            for text in aggregates {
                let aggregate = Aggregate::parse(text).unwrap();
                let whole = merged(&aggregate, &records);
                records.shuffle(&mut random);
                let (left, right) = records.split_at(random.random_range(1..many - 1));
                let mut parts = merged(&aggregate, right);
                parts.merge(&merged(&aggregate, left));
                assert_eq!(parts, whole, "{text}, seed {seed}");
                assert!(parts.bytes() <= aggregate.bytes_max() + 64, "{text}");
            }
        }
    }
}
