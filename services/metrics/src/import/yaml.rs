//! Reads YAML as JSON. Prometheus reads a scalar by the type that it expects there, so `1.10`, `007` and `no` are text in a label. Here
//! such a scalar stays text too, unless JSON writes it the same way or its key is a switch.

use serde::de::{Deserialize, Deserializer, MapAccess, SeqAccess, Visitor};
use serde_json::{Map, Value};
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
    Ok(parse_nodes(text)?.into_iter().map(|document| to_json(document, "", text)).collect())
}

/// The fields of a scrape target. Their types are known, so every scalar is text unless its field is a number or a switch.
pub(crate) fn parse_target(text: &str) -> Result<Map<String, Value>, String> {
    let mut documents = parse_nodes(text)?.into_iter().map(|document| to_target_json(document, "", text));
    match (documents.next(), documents.next()) {
        (None, _) => Ok(Map::new()),
        (Some(Value::Object(fields)), None) => Ok(fields),
        _ => Err("it must be one mapping".to_owned()),
    }
}

fn parse_nodes(text: &str) -> Result<Vec<Spanned<YamlNode>>, String> {
    let documents = serde_saphyr::from_multiple::<Spanned<YamlNode>>(text);
    documents.map_err(|error| format!("invalid YAML: {}", error.without_snippet()))
}

fn is_switch(key: &str) -> bool {
    SWITCH_PREFIXES.iter().any(|prefix| key.starts_with(prefix))
}

/// `path` has the keys above `node`, each followed by a slash.
fn to_target_json(node: Spanned<YamlNode>, path: &str, source: &str) -> Value {
    let is_typed = match path.split_once('/') {
        Some((field, "")) => is_switch(field) || field.ends_with("_ms") || field.ends_with("_limit"),
        Some((field, "modulus/")) => field.ends_with("relabel_configs"),
        _ => false,
    };
    let written = written_text(&node, source);
    match node.value {
        YamlNode::Scalar(value @ (Value::Bool(_) | Value::Number(_))) if !is_typed => {
            written.map_or_else(|| value.to_string().into(), Value::from)
        }
        YamlNode::Scalar(value) => value,
        YamlNode::Fraction(number) => written.map_or_else(|| number.to_string().into(), Value::from),
        YamlNode::List(items) => items.into_iter().map(|item| to_target_json(item, path, source)).collect(),
        YamlNode::Mapping(entries) => entries
            .into_iter()
            .map(|(key, node)| (key.clone(), to_target_json(node, &format!("{path}{key}/"), source)))
            .collect(),
    }
}

fn written_text<'a>(node: &Spanned<YamlNode>, source: &'a str) -> Option<&'a str> {
    let span = node.defined.span();
    let range = span
        .byte_offset()
        .zip(span.byte_len())
        .map(|(start, length)| start as usize..(start + length) as usize);
    source.get(range?)
}

fn to_json(node: Spanned<YamlNode>, key: &str, source: &str) -> Value {
    let written = written_text(&node, source);
    match node.value {
        YamlNode::Scalar(value @ Value::Bool(_)) if is_switch(key) => value,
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
