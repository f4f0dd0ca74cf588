//! A field's value, as aggregates store and compare it.

use crate::decimal::FixedDecimal;
use serde::{Deserialize, Serialize};
use serde_json::Value;

/// The maximum size of a stored value, in bytes, which bounds a group's state.
pub(crate) const DATUM_BYTES_MAX: usize = 512;

/// Numbers sort before texts.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) enum FieldValue {
    #[serde(rename = "n")]
    Number(FixedDecimal),
    #[serde(rename = "t")]
    Text(String),
}

impl FieldValue {
    /// Converts a field's value; `None` if it is absent or null.
    ///
    /// # Errors
    /// If the value is too long.
    pub(crate) fn from_json(value: Option<&Value>) -> Result<Option<Self>, String> {
        let text = match value {
            None | Some(Value::Null) => return Ok(None),
            Some(number @ Value::Number(_)) => match FixedDecimal::from_json(number) {
                Some(amount) => return Ok(Some(Self::Number(amount))),
                None => number.to_string(),
            },
            Some(Value::String(text)) => text.clone(),
            Some(other) => other.to_string(),
        };
        match text.len() <= DATUM_BYTES_MAX {
            true => Ok(Some(Self::Text(text))),
            false => Err(format!("value has {} bytes, limit is {DATUM_BYTES_MAX}", text.len())),
        }
    }

    /// Like `from_json`, but numeric text becomes a number, so that `9` is less than `10` in CSV input too.
    pub(crate) fn from_json_comparable(value: Option<&Value>) -> Result<Option<Self>, String> {
        let datum = Self::from_json(value)?;
        Ok(datum.map(|datum| match datum {
            Self::Text(text) => FixedDecimal::parse(text.trim()).map_or(Self::Text(text), Self::Number),
            number => number,
        }))
    }

    pub(crate) fn to_value(&self) -> Value {
        match self {
            Self::Number(amount) => amount.to_value(),
            Self::Text(text) => Value::String(text.clone()),
        }
    }

    /// Its approximate stored size.
    pub(crate) fn estimated_bytes(&self) -> usize {
        match self {
            Self::Number(_) => 24,
            Self::Text(text) => 16 + text.len(),
        }
    }
}
