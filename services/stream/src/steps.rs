//! The built-in map steps, which transform a record before aggregation.

use crate::datum::FieldValue;
use crate::decimal::FixedDecimal;
use crate::fields::RecordFields;
use regex_lite::Regex;
use serde_json::{Map, Value};
use std::cmp::Ordering;

/// The maximum number of records that a split produces.
pub(crate) const SPLIT_RECORDS_MAX: usize = 100_000;

/// A map step that needs no external program.
#[derive(Clone, Debug)]
pub(crate) enum BuiltinMapStep {
    Filter(RecordFilter),
    /// Keeps only these fields: each new name with its source field.
    Fields(Vec<(String, String)>),
    /// One record per element of a list, or per part of a separated text.
    Split {
        field: String,
        by: Option<String>,
        to: String,
    },
}

/// A condition that records must meet, as in `amount > 10`.
#[derive(Clone, Debug)]
pub(crate) struct RecordFilter {
    field: String,
    test: FilterPredicate,
}

#[derive(Clone, Debug)]
enum FilterPredicate {
    Exists(bool),
    Is(bool, FieldValue),
    /// The required ordering, and whether equality also passes.
    Compare(Ordering, bool, FieldValue),
    Matches(bool, Regex),
}

impl RecordFilter {
    /// Parses `state = paid`, `amount >= 10`, `page ~ ^/shop` or `user exists`; the negations are `!=`, `!~` and `missing`.
    pub(crate) fn parse_filter(text: &str) -> Result<Self, String> {
        let wrong = || {
            format!(
                "must be a field, one of = != < <= > >= ~ !~ exists missing, and a value, as in \"amount > 10\", not {text:?}"
            )
        };
        let (field, rest) = text.trim().split_once(char::is_whitespace).ok_or_else(wrong)?;
        let rest = rest.trim_start();
        let (operator, value) = rest.split_once(char::is_whitespace).unwrap_or((rest, ""));
        let value = value.trim();
        let datum = || match value.is_empty() {
            true => Err(wrong()),
            false => Ok(FixedDecimal::parse(value)
                .map_or_else(|| FieldValue::Text(value.to_owned()), FieldValue::Number)),
        };
        let pattern = || Regex::new(value).map_err(|error| format!("no pattern: {value}: {error}"));
        let test = match operator {
            "exists" | "missing" if value.is_empty() => FilterPredicate::Exists(operator == "exists"),
            "=" => FilterPredicate::Is(true, datum()?),
            "!=" => FilterPredicate::Is(false, datum()?),
            "<" => FilterPredicate::Compare(Ordering::Less, false, datum()?),
            "<=" => FilterPredicate::Compare(Ordering::Less, true, datum()?),
            ">" => FilterPredicate::Compare(Ordering::Greater, false, datum()?),
            ">=" => FilterPredicate::Compare(Ordering::Greater, true, datum()?),
            "~" => FilterPredicate::Matches(true, pattern()?),
            "!~" => FilterPredicate::Matches(false, pattern()?),
            _ => return Err(wrong()),
        };
        Ok(Self { field: field.to_owned(), test })
    }

    fn matches(&self, fields: &RecordFields) -> bool {
        let found = fields.find_field(&self.field).filter(|value| !value.is_null());
        // A value that is too long to compare is not a number and equals no literal.
        let datum = || FieldValue::from_json_comparable(found).ok().flatten();
        match &self.test {
            FilterPredicate::Exists(wanted) => found.is_some() == *wanted,
            FilterPredicate::Is(wanted, value) => (datum().as_ref() == Some(value)) == *wanted,
            FilterPredicate::Compare(order, or_same, value) => datum().is_some_and(|datum| {
                let is_of_kind =
                    matches!(datum, FieldValue::Number(_)) == matches!(value, FieldValue::Number(_));
                let found = datum.cmp(value);
                is_of_kind && (found == *order || *or_same && found == Ordering::Equal)
            }),
            FilterPredicate::Matches(wanted, pattern) => {
                let is_match = match found {
                    Some(Value::String(text)) => pattern.is_match(text),
                    Some(other) => pattern.is_match(&other.to_string()),
                    None => false,
                };
                is_match == *wanted
            }
        }
    }
}

impl BuiltinMapStep {
    /// Maps a record to zero, one or several records.
    ///
    /// # Errors
    /// If a split produces too many.
    pub(crate) fn apply_to_record(&self, fields: RecordFields) -> Result<Vec<RecordFields>, String> {
        match self {
            Self::Filter(filter) => Ok(if filter.matches(&fields) { vec![fields] } else { Vec::new() }),
            Self::Fields(wanted) => {
                let found =
                    |(name, from): &(String, String)| Some((name.clone(), fields.find_field(from)?.clone()));
                Ok(vec![RecordFields(wanted.iter().filter_map(found).collect())])
            }
            Self::Split { field, by, to } => {
                let parts = match fields.find_field(field).cloned().unwrap_or_default() {
                    Value::Null => Vec::new(),
                    Value::Array(parts) => parts,
                    Value::String(text) => match by {
                        Some(by) => text.split(by.as_str()).map(Value::from).collect(),
                        None => text.split_whitespace().map(Value::from).collect(),
                    },
                    other => vec![other],
                };
                if parts.len() > SPLIT_RECORDS_MAX {
                    return Err(format!("record has {} parts, limit is {SPLIT_RECORDS_MAX}", parts.len()));
                }
                let mut rest = fields.0;
                rest.remove(field);
                Ok(parts.into_iter().map(|part| record_with_element(&rest, to, part)).collect())
            }
        }
    }
}

/// Combines the rest of a record with one element; an object's fields are merged in.
fn record_with_element(rest: &Map<String, Value>, name: &str, part: Value) -> RecordFields {
    let mut fields = rest.clone();
    match part {
        Value::Object(own) => fields.extend(own),
        value => drop(fields.insert(name.to_owned(), value)),
    }
    RecordFields(fields)
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    /// Each filter operator works as documented; numeric text compares as a number.
    #[test]
    fn filters_keep_what_they_say() {
        let order =
            RecordFields::from_json(json!({"state": "paid", "amount": 12, "price": "9", "page": "/shop/1"}));
        for (text, keeps) in [
            ("state = paid", true),
            ("state != paid", false),
            ("amount > 9", true),
            ("amount >= 12", true),
            ("amount < 12", false),
            ("price < 10", true),
            ("state > 10", false),
            ("missing < 10", false),
            ("page ~ ^/shop", true),
            ("page !~ ^/shop", false),
            ("user exists", false),
            ("user missing", true),
            ("user != ada", true),
        ] {
            assert_eq!(RecordFilter::parse_filter(text).unwrap().matches(&order), keeps, "{text}");
        }
        for text in ["", "state", "state is paid", "state =", "page ~ (", "user exists now"] {
            assert!(RecordFilter::parse_filter(text).is_err(), "{text}");
        }
    }

    /// Split records keep the list's sibling fields, and a text splits into words.
    #[test]
    fn records_are_split() {
        let split = |field: &str, by: Option<&str>, to: &str, record: Value| {
            let step = BuiltinMapStep::Split { field: field.into(), by: by.map(Into::into), to: to.into() };
            let parts = step.apply_to_record(RecordFields::from_json(record)).unwrap();
            Value::Array(parts.into_iter().map(|part| Value::Object(part.0)).collect())
        };
        let order = json!({"id": 7, "items": [{"sku": "a"}, {"sku": "b", "id": 8}]});
        assert_eq!(
            split("items", None, "items", order),
            json!([{"id": 7, "sku": "a"}, {"id": 8, "sku": "b"}])
        );
        assert_eq!(
            split("text", None, "word", json!({"text": " to  be "})),
            json!([{"word": "to"}, {"word": "be"}])
        );
        assert_eq!(
            split("text", Some(","), "text", json!({"text": "a,,b"})).as_array().map(Vec::len),
            Some(3)
        );
        assert_eq!(split("absent", None, "x", json!({})), json!([]));
    }

    #[test]
    fn fields_are_picked() {
        let step = BuiltinMapStep::Fields(vec![
            ("city".into(), "address.city".into()),
            ("x".into(), "absent".into()),
        ]);
        let picked = step
            .apply_to_record(RecordFields::from_json(json!({"address": {"city": "Oslo"}, "id": 7})))
            .unwrap();
        assert_eq!(picked, [RecordFields::from_json(json!({"city": "Oslo"}))]);
    }
}
