//! Reads YAML as JSON. Prometheus reads a scalar by the type that it expects there, so `1.10`, `007` and `no` are text in a label. Here
//! such a scalar stays text too, unless JSON writes it the same way or its key is a switch.

use serde::de::{Deserialize, Deserializer, MapAccess, SeqAccess, Visitor};
use serde_json::Value;
use serde_saphyr::Spanned;
use std::fmt;

/// What the keys of Prometheus' switches start with.
const SWITCH_PREFIXES: [&str; 9] =
    ["always_", "convert_", "enable_", "extra_", "follow_", "honor_", "insecure_", "proxy_from_", "track_"];

enum YamlNode {
    Scalar(Value),
    Fraction(f64),
    List(Vec<Spanned<Self>>),
    Mapping(Vec<(String, Spanned<Self>)>),
}

struct NodeVisitor;

/// The documents that are not empty. An error has a line and a column, but no excerpt, which might hold a password.
pub(super) fn parse_documents(text: &str) -> Result<Vec<Value>, String> {
    let documents = serde_saphyr::from_multiple::<Spanned<YamlNode>>(text);
    let documents = documents.map_err(|error| format!("invalid YAML: {}", error.without_snippet()))?;
    Ok(documents.into_iter().map(|document| to_json(document, "", text)).collect())
}

fn to_json(node: Spanned<YamlNode>, key: &str, source: &str) -> Value {
    let span = node.defined.span();
    let range = span
        .byte_offset()
        .zip(span.byte_len())
        .map(|(start, length)| start as usize..(start + length) as usize);
    let written = range.and_then(|range| source.get(range));
    match node.value {
        YamlNode::Scalar(value @ Value::Bool(_))
            if SWITCH_PREFIXES.iter().any(|prefix| key.starts_with(prefix)) =>
        {
            value
        }
        YamlNode::Scalar(value @ (Value::Bool(_) | Value::Number(_))) => {
            let as_json = value.to_string();
            written.filter(|written| *written != as_json).map_or(value, Value::from)
        }
        YamlNode::Scalar(value) => value,
        YamlNode::Fraction(number) => written.map_or_else(|| number.to_string().into(), Value::from),
        YamlNode::List(items) => items.into_iter().map(|item| to_json(item, "", source)).collect(),
        YamlNode::Mapping(entries) => {
            entries.into_iter().map(|(key, node)| (key.clone(), to_json(node, &key, source))).collect()
        }
    }
}

impl<'de> Deserialize<'de> for YamlNode {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_any(NodeVisitor)
    }
}

impl<'de> Visitor<'de> for NodeVisitor {
    type Value = YamlNode;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a scalar, a list or a mapping")
    }

    fn visit_unit<E>(self) -> Result<YamlNode, E> {
        Ok(YamlNode::Scalar(Value::Null))
    }

    fn visit_bool<E>(self, value: bool) -> Result<YamlNode, E> {
        Ok(YamlNode::Scalar(value.into()))
    }

    fn visit_i64<E>(self, value: i64) -> Result<YamlNode, E> {
        Ok(YamlNode::Scalar(value.into()))
    }

    fn visit_u64<E>(self, value: u64) -> Result<YamlNode, E> {
        Ok(YamlNode::Scalar(value.into()))
    }

    fn visit_f64<E>(self, value: f64) -> Result<YamlNode, E> {
        Ok(YamlNode::Fraction(value))
    }

    fn visit_str<E>(self, value: &str) -> Result<YamlNode, E> {
        Ok(YamlNode::Scalar(value.into()))
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut items: A) -> Result<YamlNode, A::Error> {
        std::iter::from_fn(|| items.next_element().transpose()).collect::<Result<_, _>>().map(YamlNode::List)
    }

    fn visit_map<A: MapAccess<'de>>(self, mut entries: A) -> Result<YamlNode, A::Error> {
        std::iter::from_fn(|| entries.next_entry().transpose())
            .collect::<Result<_, _>>()
            .map(YamlNode::Mapping)
    }
}
