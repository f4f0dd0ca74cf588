//! A field's value, as aggregates store and compare it.

use crate::amount::Amount;
use serde::{Deserialize, Serialize};
use serde_json::Value;

/// The maximum size of a stored value, in bytes, which bounds a group's state.
pub(crate) const DATUM_BYTES_MAX: usize = 512;

/// Numbers sort before texts.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) enum Datum {
    #[serde(rename = "n")]
    Number(Amount),
    #[serde(rename = "t")]
    Text(String),
}

impl Datum {
    /// Converts a field's value; `None` if it is absent or null.
    ///
    /// # Errors
    /// If the value is too long.
    pub(crate) fn of(value: Option<&Value>) -> Result<Option<Self>, String> {
        let text = match value {
            None | Some(Value::Null) => return Ok(None),
            Some(number @ Value::Number(_)) => match Amount::of(number) {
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

    /// Like `of`, but numeric text becomes a number, so that `9` is less than `10` in CSV input too.
    pub(crate) fn compared(value: Option<&Value>) -> Result<Option<Self>, String> {
        let datum = Self::of(value)?;
        Ok(datum.map(|datum| match datum {
            Self::Text(text) => Amount::parse(text.trim()).map_or(Self::Text(text), Self::Number),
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
    pub(crate) fn bytes(&self) -> usize {
        match self {
            Self::Number(_) => 24,
            Self::Text(text) => 16 + text.len(),
        }
    }
}
