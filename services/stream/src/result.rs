//! Formats results as JSON objects and sink keys.

use crate::aggregate::Partial;
use crate::moment;
use crate::plan::Plan;
use crate::window::{Span, Window};
use percent_encoding::percent_encode_byte;
use serde_json::{Map, Value};

/// The values of a group key.
pub(crate) fn values(group: &str) -> Vec<String> {
    serde_json::from_str(group).unwrap_or_default()
}

/// The fields of a group and its window: `{"customer": "ada", "from": "…", "until": "…"}`.
pub(crate) fn head(plan: &Plan, group: &str, (from, until): Span) -> Map<String, Value> {
    let values = values(group).into_iter().map(Value::from);
    let mut fields: Map<String, Value> = plan.key().iter().cloned().zip(values).collect();
    if plan.window != Window::None {
        fields.insert("from".to_owned(), moment::shown(from).into());
        fields.insert("until".to_owned(), moment::shown(until).into());
    }
    fields
}

/// The fields of a result in display order.
pub(crate) fn columns(plan: &Plan) -> Vec<String> {
    let window = if plan.window == Window::None { &[][..] } else { &["from", "until"] };
    let results = plan.results.iter().map(|(name, _)| name.clone());
    plan.key().iter().cloned().chain(window.iter().map(|name| (*name).to_owned())).chain(results).collect()
}

/// A complete result as a JSON object.
pub(crate) fn result(plan: &Plan, group: &str, span: Span, partials: &[Partial]) -> Map<String, Value> {
    let mut fields = head(plan, group, span);
    for ((name, aggregate), partial) in plan.results.iter().zip(partials) {
        fields.insert(name.clone(), aggregate.result(partial));
    }
    fields
}

/// The suffix of a result's key: the group's values and the window's start.
pub(crate) fn key(plan: &Plan, group: &str, from: i64) -> String {
    let values = values(group);
    let mut parts: Vec<String> = values.iter().map(|value| part(value)).collect();
    if plan.window != Window::None {
        parts.push(moment::shown(from));
    }
    if parts.is_empty() { "all".to_owned() } else { parts.join("/") }
}

/// Escapes a value as a key segment: percent-encodes `/`, `%` and control characters.
fn part(value: &str) -> String {
    let mut part = String::with_capacity(value.len());
    for letter in value.chars() {
        if letter.is_control() || matches!(letter, '/' | '%') {
            part.extend(letter.encode_utf8(&mut [0; 4]).bytes().map(percent_encode_byte));
        } else {
            part.push(letter);
        }
    }
    part
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Result keys keep group names readable, and distinct groups have distinct keys.
    #[test]
    fn keys_read_as_names_do() {
        assert_eq!(part("größe 東京 🚢"), "größe 東京 🚢");
        assert_eq!(part("a/b%2F\n\u{85}"), "a%2Fb%252F%0A%C2%85");
    }
}
