//! The functions that every Go template has, except `and` and `or`, which the executor short-circuits.

use crate::printf::{display, printf};
use crate::value::{Value, check_text_bytes, exactly};
use std::cmp::Ordering;

type Builtin = fn(&[Value]) -> Result<Value, String>;

pub(crate) fn find(name: &str) -> Option<Builtin> {
    let builtin: Builtin = match name {
        "not" => |arguments| exactly(arguments).map(|[value]| Value::Bool(!value.is_true())),
        "len" => |arguments| {
            let [value] = exactly(arguments)?;
            Ok(Value::Int(value.len().ok_or_else(|| value.mismatch("something with a length"))? as i64))
        },
        "index" => index,
        "slice" => slice,
        "eq" => |arguments| is_any_equal(arguments).map(Value::Bool),
        "ne" => |arguments| Ok(Value::Bool(!is_any_equal(exactly::<2>(arguments)?)?)),
        // Go derives the last two from the first two, so NaN is greater than everything.
        "lt" => |arguments| order(arguments).map(|it| Value::Bool(it.is_some_and(Ordering::is_lt))),
        "le" => |arguments| order(arguments).map(|it| Value::Bool(it.is_some_and(Ordering::is_le))),
        "gt" => |arguments| order(arguments).map(|it| Value::Bool(it.is_none_or(Ordering::is_gt))),
        "ge" => |arguments| order(arguments).map(|it| Value::Bool(it.is_none_or(Ordering::is_ge))),
        "print" => |arguments| print(arguments).map(Value::text),
        "println" => |arguments| join(arguments, |_, _| true).map(|line| Value::text(line + "\n")),
        "printf" => |arguments| {
            let (format, arguments) = arguments.split_first().ok_or("expected a format")?;
            printf(format.as_text()?, arguments).map(Value::text)
        },
        "html" => |arguments| Ok(Value::text(String::from_iter(print(arguments)?.chars().map(escape_html)))),
        "js" => |arguments| Ok(Value::text(String::from_iter(print(arguments)?.chars().map(escape_script)))),
        "urlquery" => |arguments| Ok(Value::text(escape_query(&print(arguments)?))),
        _ => return None,
    };
    Some(builtin)
}

/// As Go's `url.QueryEscape`.
pub(crate) fn escape_query(text: &str) -> String {
    let escape = |byte: u8| match byte {
        b' ' => "+".to_owned(),
        _ if byte.is_ascii_alphanumeric() || b"-_.~".contains(&byte) => char::from(byte).to_string(),
        _ => format!("%{byte:02X}"),
    };
    text.bytes().map(escape).collect()
}

fn index(arguments: &[Value]) -> Result<Value, String> {
    let (collection, keys) = arguments.split_first().ok_or("expected a collection")?;
    keys.iter().try_fold(collection.clone(), |collection, key| match &collection {
        Value::Labels(_) | Value::Map(..) => collection.field(key.as_text()?),
        Value::Samples(samples) => samples.get(position(key)?).map(Value::sample).ok_or_else(out_of_range),
        Value::Text(text) => text
            .as_bytes()
            .get(position(key)?)
            .map(|byte| Value::Int((*byte).into()))
            .ok_or_else(out_of_range),
        _ => Err(collection.mismatch("a collection")),
    })
}

fn slice(arguments: &[Value]) -> Result<Value, String> {
    let (whole, bounds) =
        arguments.split_first().filter(|(_, bounds)| bounds.len() < 3).ok_or("expected 1 to 3 arguments")?;
    let start = bounds.first().map_or(Ok(0), position)?;
    let range = start..bounds.get(1).map_or(Ok(whole.len().unwrap_or_default()), position)?;
    let part = match whole {
        Value::Text(text) => text.as_bytes().get(range).map(String::from_utf8_lossy).map(Value::text),
        _ => whole.as_samples()?.get(range).map(|part| Value::Samples(part.into())),
    };
    part.ok_or_else(out_of_range)
}

fn position(value: &Value) -> Result<usize, String> {
    value.as_int()?.try_into().map_err(|_| out_of_range())
}

fn out_of_range() -> String {
    "the index is out of range".to_owned()
}

fn is_any_equal(arguments: &[Value]) -> Result<bool, String> {
    let (first, others) =
        arguments.split_first().filter(|(_, others)| !others.is_empty()).ok_or("expected 2 arguments")?;
    for other in others {
        let is_equal = match (first, other) {
            (Value::Nil, _) | (_, Value::Nil) | (Value::Bool(_), Value::Bool(_)) => first == other,
            _ => compare(first, other)? == Some(Ordering::Equal),
        };
        if is_equal {
            return Ok(true);
        }
    }
    Ok(false)
}

fn order(arguments: &[Value]) -> Result<Option<Ordering>, String> {
    exactly(arguments).and_then(|[left, right]| compare(left, right))
}

fn compare(left: &Value, right: &Value) -> Result<Option<Ordering>, String> {
    match (left, right) {
        (Value::Text(left), Value::Text(right)) => Ok(left.partial_cmp(right)),
        (Value::Int(left) | Value::Duration(left), Value::Int(right) | Value::Duration(right)) => {
            Ok(left.partial_cmp(right))
        }
        (Value::Int(_) | Value::Float(_), Value::Int(_) | Value::Float(_)) => {
            Ok(left.to_float()?.partial_cmp(&right.to_float()?))
        }
        _ => Err(format!("cannot compare {} with {}", left.type_name(), right.type_name())),
    }
}

/// Puts a space between two values if neither is a string.
fn print(arguments: &[Value]) -> Result<String, String> {
    join(arguments, |left, right| !matches!(left, Value::Text(_)) && !matches!(right, Value::Text(_)))
}

fn join(arguments: &[Value], needs_space: fn(&Value, &Value) -> bool) -> Result<String, String> {
    let mut text = String::new();
    for (index, argument) in arguments.iter().enumerate() {
        text.extend((index > 0 && needs_space(&arguments[index - 1], argument)).then_some(' '));
        text += &display(argument);
        check_text_bytes(text.len())?;
    }
    Ok(text)
}

fn escape_html(letter: char) -> String {
    match letter {
        '<' => "&lt;".to_owned(),
        '>' => "&gt;".to_owned(),
        '&' => "&amp;".to_owned(),
        '"' | '\'' => format!("&#{};", u32::from(letter)),
        '\0' => char::REPLACEMENT_CHARACTER.to_string(),
        _ => letter.to_string(),
    }
}

fn escape_script(letter: char) -> String {
    match letter {
        '\\' | '"' | '\'' => format!("\\{letter}"),
        _ if letter.is_control() || "<>&=\u{2028}\u{2029}".contains(letter) => {
            format!("\\u{:04X}", u32::from(letter))
        }
        _ => letter.to_string(),
    }
}
