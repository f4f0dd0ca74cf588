//! Takes labels from a line of JSON. Numbers keep their text.

use crate::entry::{Entry, label_name};
use crate::scanner::split_string;
use serde::de::{Deserializer, Error as _, MapAccess, Visitor};
use serde_json::Error;
use serde_json::value::RawValue;
use std::fmt;

/// Each level is parsed once for every level above it.
const DEPTH_MAX: usize = 32;

/// Nested names repeat their prefix, so long ones could multiply a line's size.
const NAME_BYTES_MAX: usize = 1 << 10;

/// The way to a value, such as `request.headers["User-Agent"]` or `servers[0]`.
#[derive(Debug)]
pub(crate) struct JsonPath(Vec<PathStep>);

#[derive(Debug)]
enum PathStep {
    Field(String),
    Index(usize),
}

impl JsonPath {
    pub(crate) fn parse(text: &str) -> Option<Self> {
        let (mut steps, mut rest) = (Vec::new(), text.trim());
        while !rest.is_empty() && steps.len() < DEPTH_MAX {
            let (step, after) = match rest.strip_prefix('[') {
                Some(inside) if inside.starts_with('"') => {
                    let (name, after) = split_string(inside).ok()?;
                    (PathStep::Field(name), after.strip_prefix(']')?)
                }
                Some(inside) => {
                    let (index, after) = inside.split_once(']')?;
                    (PathStep::Index(index.parse().ok()?), after)
                }
                None => {
                    let field = if steps.is_empty() { rest } else { rest.strip_prefix('.')? };
                    let (name, after) = field.split_at(field.find(['.', '[']).unwrap_or(field.len()));
                    (PathStep::Field(Some(name).filter(|name| !name.is_empty())?.to_owned()), after)
                }
            };
            steps.push(step);
            rest = after;
        }
        (rest.is_empty() && !steps.is_empty()).then_some(Self(steps))
    }

    fn find<'a>(&self, document: &'a RawValue) -> Option<&'a RawValue> {
        self.0.iter().try_fold(document, |value, step| match step {
            PathStep::Field(name) => {
                members(value.get()).ok()?.into_iter().find(|it| it.0 == *name).map(|it| it.1)
            }
            PathStep::Index(index) => {
                serde_json::from_str::<Vec<&RawValue>>(value.get()).ok()?.get(*index).copied()
            }
        })
    }
}

/// Extracts all fields but arrays. Nested names are joined by `_`.
pub(super) fn extract_all(text: &str, entry: &mut Entry<'_>) -> Result<(), Error> {
    extract_object(text, "", 0, entry)
}

/// An array or object becomes its JSON.
pub(super) fn extract_paths(
    text: &str,
    paths: &[(String, JsonPath)],
    entry: &mut Entry<'_>,
) -> Result<(), Error> {
    let document: &RawValue = serde_json::from_str(text)?;
    for (label, path) in paths {
        match path.find(document) {
            Some(value) => entry.extract_listed(label.clone(), text_of(value)),
            None => entry.extract(label.clone(), String::new()),
        }
    }
    Ok(())
}

/// Returns the packed line. An object without one is left alone.
pub(super) fn unpack(text: &str, entry: &mut Entry<'_>) -> Result<Option<String>, Error> {
    let mut strings = members(text)?;
    strings.retain(|(_, value)| value.get().starts_with('"'));
    let Some(index) = strings.iter().position(|(name, _)| name == "_entry") else { return Ok(None) };
    let line = text_of(strings.remove(index).1);
    strings.into_iter().for_each(|(name, value)| entry.extract(label_name(&name), text_of(value)));
    Ok(Some(line))
}

fn extract_object(text: &str, prefix: &str, depth: usize, entry: &mut Entry<'_>) -> Result<(), Error> {
    if depth > DEPTH_MAX || prefix.len() > NAME_BYTES_MAX {
        return Err(Error::custom("the object is nested too deeply"));
    }
    // A line that was cut short keeps the fields before the cut.
    let (members, result) = leading_members(text);
    for (field, value) in members {
        let name = if prefix.is_empty() {
            label_name(&field)
        } else {
            label_name(&format!("{prefix}_{}", field.trim()))
        };
        match value.get().as_bytes() {
            [b'{', ..] => extract_object(value.get(), &name, depth + 1, entry)?,
            [b'[', ..] | b"null" => {}
            _ => entry.extract(name, text_of(value)),
        }
    }
    result
}

fn text_of(value: &RawValue) -> String {
    match value.get() {
        "null" => String::new(),
        // Half of a surrogate pair stays as it was written.
        json if json.starts_with('"') => {
            serde_json::from_str(json).unwrap_or_else(|_| json[1..json.len() - 1].to_owned())
        }
        json => json.to_owned(),
    }
}

/// The members of an object, in order.
fn members(text: &str) -> Result<Vec<(String, &RawValue)>, Error> {
    let (members, result) = leading_members(text);
    result.map(|()| members)
}

/// The members of an object up to its first mistake, and that.
fn leading_members(text: &str) -> (Vec<(String, &RawValue)>, Result<(), Error>) {
    let mut members = Vec::new();
    let result = serde_json::Deserializer::from_str(text).deserialize_map(MemberCollector(&mut members));
    (members, result)
}

struct MemberCollector<'a, 'b>(&'b mut Vec<(String, &'a RawValue)>);

impl<'a> Visitor<'a> for MemberCollector<'a, '_> {
    type Value = ();

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("an object")
    }

    fn visit_map<A: MapAccess<'a>>(self, mut map: A) -> Result<(), A::Error> {
        while let Some(member) = map.next_entry()? {
            self.0.push(member);
        }
        Ok(())
    }
}
