//! Reads the values of a `prometheus.yml` as Prometheus does: a missing one is empty, and any scalar can be a text.
//!
//! Each error names the value by `key`, and never repeats it, because it may be a password.

use serde_json::{Map, Value};
use service_promql::parse_duration_ms;

/// Whether the value says no more than a missing one.
pub(in crate::import) fn is_unset(value: &Value) -> bool {
    match value {
        Value::Null => true,
        Value::String(text) => text.is_empty(),
        Value::Array(items) => items.is_empty(),
        Value::Object(fields) => fields.is_empty(),
        Value::Bool(_) | Value::Number(_) => false,
    }
}

pub(in crate::import) fn text(key: &str, value: &Value) -> Result<String, String> {
    match value {
        Value::Null => Ok(String::new()),
        Value::String(text) => Ok(text.clone()),
        // `1.10` has become `1.1` by now.
        Value::Number(number) if number.is_f64() => {
            Err(format!("{key} must be in quotes, since it looks like a fraction"))
        }
        Value::Number(_) | Value::Bool(_) => Ok(value.to_string()),
        Value::Array(_) | Value::Object(_) => Err(format!("{key} must be a text")),
    }
}

pub(in crate::import) fn texts(key: &str, value: &Value) -> Result<Vec<String>, String> {
    list(key, value)?.iter().map(|item| text(key, item)).collect()
}

pub(in crate::import) fn list<'a>(key: &str, value: &'a Value) -> Result<&'a [Value], String> {
    match value {
        Value::Null => Ok(&[]),
        Value::Array(items) => Ok(items),
        _ => Err(format!("{key} must be a list")),
    }
}

pub(in crate::import) fn mapping(key: &str, value: &Value) -> Result<Map<String, Value>, String> {
    match value {
        Value::Null => Ok(Map::new()),
        Value::Object(fields) => Ok(fields.clone()),
        _ => Err(format!("{key} must be a mapping")),
    }
}

/// `None` for zero, which stands for the default.
pub(in crate::import) fn duration_ms(key: &str, value: &Value) -> Result<Option<u64>, String> {
    let text = text(key, value)?;
    if ["", "0"].contains(&text.as_str()) {
        return Ok(None);
    }
    let ms = parse_duration_ms(&text).filter(|_| text.ends_with(char::is_alphabetic));
    Ok(Some(ms.ok_or_else(|| format!("{key} must be a duration such as 30s"))?.unsigned_abs())
        .filter(|ms| *ms > 0))
}

/// `None` for zero. `MB` and `MiB` both mean 2^20.
pub(in crate::import) fn size_bytes(key: &str, value: &Value) -> Result<Option<u64>, String> {
    let text = text(key, value)?;
    let binary = match text.strip_suffix('B') {
        _ if text.is_empty() => return Ok(None),
        Some(rest) if rest.ends_with(['K', 'M', 'G', 'T']) => format!("{rest}iB"),
        _ => text,
    };
    let bytes =
        common::units::parse_bytes(&binary).map_err(|_| format!("{key} must be a size such as 10MB"))?;
    Ok(Some(bytes).filter(|bytes| *bytes > 0))
}
