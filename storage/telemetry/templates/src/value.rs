//! The values that a template works with.

use service_series::Labels;
use std::sync::Arc;

/// The result of the function `query`.
pub type Samples = Arc<[(Labels, f64)]>;

/// The longest string that a function may return.
const TEXT_BYTES_MAX: usize = 64 << 10;

#[derive(Clone, Debug, PartialEq)]
pub(crate) enum Value {
    Nil,
    Bool(bool),
    Int(i64),
    Float(f64),
    Text(Arc<str>),
    /// A map of strings, in which a missing key is the empty string.
    Labels(Labels),
    /// A map in which a missing key is nil. Sorted, with its [weight](Value::weight).
    Map(Arc<[(String, Value)]>, usize),
    /// The same, but a missing field is an error.
    Struct(Arc<[(&'static str, Value)]>),
    Samples(Samples),
    /// In Unix nanoseconds.
    Time(i64),
    /// In nanoseconds.
    Duration(i64),
}

impl Value {
    pub(crate) fn text(text: impl AsRef<str>) -> Self {
        Self::Text(text.as_ref().into())
    }

    pub(crate) fn sample((labels, value): &(Labels, f64)) -> Self {
        Self::Struct([("Labels", Self::Labels(labels.clone())), ("Value", Self::Float(*value))].into())
    }

    pub(crate) fn is_true(&self) -> bool {
        match self {
            Self::Nil => false,
            Self::Bool(value) => *value,
            Self::Int(value) => *value != 0,
            Self::Float(value) => *value != 0.0,
            _ => self.len() != Some(0),
        }
    }

    pub(crate) fn len(&self) -> Option<usize> {
        match self {
            Self::Text(text) => Some(text.len()),
            Self::Labels(labels) => Some(labels.iter().count()),
            Self::Map(entries, _) => Some(entries.len()),
            Self::Samples(samples) => Some(samples.len()),
            _ => None,
        }
    }

    /// Roughly the bytes that it prints.
    pub(crate) fn weight(&self) -> usize {
        match self {
            Self::Text(text) => text.len(),
            Self::Labels(labels) => labels.memory_bytes(),
            Self::Map(_, weight) => *weight,
            Self::Struct(fields) => fields.iter().map(|(_, value)| value.weight()).sum(),
            Self::Samples(samples) => samples.iter().map(|(labels, _)| labels.memory_bytes()).sum(),
            _ => 8,
        }
    }

    /// The keys or indexes of a collection with its elements, in Go's order.
    pub(crate) fn entries(&self) -> Option<Vec<(Self, Self)>> {
        Some(match self {
            Self::Labels(labels) => {
                let mut pairs = Vec::from_iter(labels.iter());
                pairs.sort_unstable();
                pairs.into_iter().map(|(name, value)| (Self::text(name), Self::text(value))).collect()
            }
            Self::Map(entries, _) => {
                entries.iter().map(|(key, value)| (Self::text(key), value.clone())).collect()
            }
            Self::Samples(samples) => (0..).map(Self::Int).zip(samples.iter().map(Self::sample)).collect(),
            _ => return None,
        })
    }

    /// A struct's field or a map's element.
    pub(crate) fn field(&self, name: &str) -> Result<Self, String> {
        let found = match self {
            Self::Nil => Some(Self::Nil),
            Self::Labels(labels) => Some(Self::text(labels.get(name).unwrap_or_default())),
            Self::Map(entries, _) => Some(
                entries.iter().find(|(key, _)| key == name).map_or(Self::Nil, |(_, value)| value.clone()),
            ),
            Self::Struct(fields) => {
                fields.iter().find(|(key, _)| *key == name).map(|(_, value)| value.clone())
            }
            _ => None,
        };
        found.ok_or_else(|| format!("a value of type {} has no field {name}", self.type_name()))
    }

    pub(crate) fn as_text(&self) -> Result<&str, String> {
        if let Self::Text(text) = self { Ok(text) } else { Err(self.mismatch("string")) }
    }

    pub(crate) fn as_int(&self) -> Result<i64, String> {
        if let Self::Int(value) = self { Ok(*value) } else { Err(self.mismatch("int")) }
    }

    pub(crate) fn as_samples(&self) -> Result<&Samples, String> {
        if let Self::Samples(samples) = self { Ok(samples) } else { Err(self.mismatch("[]sample")) }
    }

    /// Also parses a string, and gives a duration in seconds.
    pub(crate) fn to_float(&self) -> Result<f64, String> {
        match self {
            Self::Float(value) => Ok(*value),
            Self::Int(value) => Ok(*value as f64),
            Self::Duration(ns) => Ok(*ns as f64 / 1e9),
            Self::Text(text) => text.parse().map_err(|_| format!("not a number: {text:.40}")),
            _ => Err(self.mismatch("number")),
        }
    }

    pub(crate) fn mismatch(&self, expected: &str) -> String {
        format!("expected {expected}, got {}", self.type_name())
    }

    pub(crate) fn type_name(&self) -> &'static str {
        match self {
            Self::Nil => "<nil>",
            Self::Bool(_) => "bool",
            Self::Int(_) => "int",
            Self::Float(_) => "float64",
            Self::Text(_) => "string",
            Self::Labels(_) => "map[string]string",
            Self::Map(..) => "map[string]interface {}",
            Self::Struct(_) => "struct",
            Self::Samples(_) => "[]sample",
            Self::Time(_) => "time.Time",
            Self::Duration(_) => "time.Duration",
        }
    }
}

/// Refuses a string of `bytes` if it is too long.
pub(crate) fn check_text_bytes(bytes: usize) -> Result<(), String> {
    match bytes > TEXT_BYTES_MAX {
        true => Err(format!("a string has at most {TEXT_BYTES_MAX} bytes")),
        false => Ok(()),
    }
}

/// The arguments of a function that takes exactly `N`.
pub(crate) fn exactly<const N: usize>(arguments: &[Value]) -> Result<&[Value; N], String> {
    arguments.try_into().map_err(|_| format!("expected {N} arguments, got {}", arguments.len()))
}
