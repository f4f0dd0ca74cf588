//! A line's fields: its labels, and those of its JSON or logfmt text.

use serde_json::value::RawValue;
use service_lines::read_labels;
use std::collections::BTreeMap;

/// Deeper objects stay JSON.
const DEPTH_MAX: usize = 3;

/// So does an object with a longer name, which each of its fields would repeat.
const PARENT_BYTES_MAX: usize = 100;

/// A longer field gets no filter.
const TERM_BYTES_MAX: usize = 200;

pub(super) struct LogRecordField {
    /// The names of the enclosing objects, each followed by a dot.
    pub(super) parents: String,
    pub(super) name: String,
    /// Without escapes.
    pub(super) value: String,
}

impl LogRecordField {
    fn new(name: &str, value: String) -> Self {
        Self { parents: String::new(), name: name.to_owned(), value }
    }

    /// The search for lines with this field; `None` if the search syntax cannot express it.
    pub(super) fn search_term(&self) -> Option<String> {
        let Self { name, value, .. } = self;
        let has_escapes = value.contains(|letter: char| letter.is_control() || matches!(letter, '"' | '\\'));
        let fits = !value.is_empty() && name.len() + value.len() <= TERM_BYTES_MAX;
        (fits && is_field_name(name) && !has_escapes).then(|| format!("{name}=\"{value}\""))
    }
}

pub(super) fn read_fields(labels: &str, raw: &[u8], message: &[u8]) -> Vec<LogRecordField> {
    let mut fields = Vec::from_iter(
        read_labels(labels).map(|label| LogRecordField::new(label.name, label.value.into_owned())),
    );
    // A syslog header may precede the structured text.
    let mut texts = [raw, message].into_iter().filter_map(|bytes| str::from_utf8(bytes).ok());
    fields.extend(
        texts.find_map(|text| read_json(text, "", 1).or_else(|| read_logfmt(text))).unwrap_or_default(),
    );
    fields
}

fn read_json(text: &str, parents: &str, depth: usize) -> Option<Vec<LogRecordField>> {
    if depth > DEPTH_MAX || parents.len() > PARENT_BYTES_MAX || !text.trim_start().starts_with('{') {
        return None;
    }
    let mut fields = Vec::new();
    for (name, json) in serde_json::from_str::<BTreeMap<String, &RawValue>>(text).ok()? {
        if let Some(nested) = read_json(json.get(), &format!("{parents}{name}."), depth + 1) {
            fields.extend(nested);
        } else {
            let value = serde_json::from_str(json.get()).unwrap_or_else(|_| json.get().to_owned());
            fields.push(LogRecordField { parents: parents.to_owned(), name, value });
        }
    }
    (!fields.is_empty()).then_some(fields)
}

/// `None` unless all of `text` is pairs, since prose may contain `=` too.
fn read_logfmt(text: &str) -> Option<Vec<LogRecordField>> {
    let (mut fields, mut rest) = (Vec::new(), text.trim());
    while !rest.is_empty() {
        let (name, after) = rest.split_once('=').filter(|(name, _)| !name.contains([' ', '"']))?;
        let (value, end) = if after.starts_with('"') {
            let mut strings = serde_json::Deserializer::from_str(after).into_iter::<String>();
            (strings.next()?.ok()?, strings.byte_offset())
        } else {
            let end = after.find(' ').unwrap_or(after.len());
            (after[..end].to_owned(), end)
        };
        fields.push(LogRecordField::new(name, value));
        rest = after[end..].trim_start();
    }
    Some(fields)
}

fn is_field_name(name: &str) -> bool {
    name.starts_with(|first: char| first.is_ascii_alphabetic() || first == '_')
        && name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"_.".contains(&byte))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Labels, JSON and logfmt yield the same decoded values, and only a plain value has a filter.
    #[test]
    fn fields_are_decoded() {
        for (labels, text) in [
            ("id=\"7\"  stack=\"a\n\\\"b\\\"\"", "failed with x=1"),
            ("", r#"{"id": 7, "reason": {"stack": "a\n\"b\""}}"#),
            ("", r#"id=7 stack="a\n\"b\"""#),
        ] {
            let fields = read_fields(labels, text.as_bytes(), text.as_bytes());
            let found =
                Vec::from_iter(fields.iter().map(|field| (field.value.as_str(), field.search_term())));
            assert_eq!(found, [("7", Some("id=\"7\"".to_owned())), ("a\n\"b\"", None)], "{text}");
        }
    }

    proptest::proptest! {
        /// A value round-trips through JSON and logfmt, and no text breaks out of a filter's quotes.
        #[test]
        fn values_round_trip_and_stay_quoted(value in r#"[aé ={}"\\\n]{0,8}"#) {
            let quoted = serde_json::to_string(&value).unwrap();
            for text in [format!("a={quoted} b=1"), format!(r#"{{"a":{quoted},"b":1}}"#)] {
                let fields = read_fields("", text.as_bytes(), b"");
                assert_eq!(Vec::from_iter(fields.iter().map(|field| field.value.as_str())), [value.as_str(), "1"]);
            }
            let fields = read_fields("", format!("a={quoted} b={value}").as_bytes(), value.as_bytes());
            for term in fields.iter().filter_map(LogRecordField::search_term) {
                assert_eq!(String::from_iter(term.matches(['"', '\\', '\n'])), "\"\"");
            }
        }
    }
}
