//! Attributes and bodies as text. Arrays and maps become JSON, as in the Collector.

use crate::error::ItemError;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use common::sort::SortIndirect;
use protobuf_wire::{Message, WireError, WireValue};
use std::borrow::Cow;

/// How deep arrays and maps may be nested.
const DEPTH_MAX: usize = 24;

/// The most text of a body, and of the names and values of one set of attributes: as much as a line may have.
const TEXT_BYTES_MAX: usize = 256 << 10;
const ATTRIBUTES_MAX: usize = 1_024;

const TOO_DEEP: ItemError = ItemError::Rejected("too_deep", "a value is nested more than 24 levels deep");
const TOO_LONG: ItemError =
    ItemError::Rejected("too_long", "a value or a set of attributes has more than 256 KiB");
const TOO_MANY: ItemError = ItemError::Rejected("too_long", "it has more than 1024 attributes");

/// A name and a value.
pub(crate) type Attribute<'a> = (Cow<'a, str>, Cow<'a, str>);

/// OTLP's `KeyValue` and `AnyValue`.
pub(crate) type KeyValue<'a> = Message<'a, 3>;
pub(crate) type AnyValue<'a> = Message<'a, 8>;

enum TypedValue<'a> {
    Empty,
    Text(&'a [u8]),
    Bool(bool),
    Integer(i64),
    Double(f64),
    Array(Message<'a, 2>),
    Map(Message<'a, 2>),
    Bytes(&'a [u8]),
}

/// The attributes of one resource, scope, record or point, within their limits.
#[derive(Default)]
pub(crate) struct AttributeList<'a> {
    pub(crate) attributes: Vec<Attribute<'a>>,
    bytes: usize,
}

impl<'a> AttributeList<'a> {
    /// Reads each attribute as one text.
    pub(crate) fn read(
        pairs: impl Iterator<Item = Result<KeyValue<'a>, WireError>>,
    ) -> Result<Self, ItemError> {
        let mut list = Self::default();
        for pair in pairs {
            let pair = pair?;
            list.push(to_text(pair.bytes(1)?)?, value_to_text(&pair.message(2)?)?)?;
        }
        Ok(list)
    }

    /// Makes an attribute of each entry of a map, whose name is that of the map, `_`, and its own.
    pub(crate) fn read_flattened(
        pairs: impl Iterator<Item = Result<KeyValue<'a>, WireError>>,
    ) -> Result<Self, ItemError> {
        let mut list = Self::default();
        for pair in pairs {
            let pair = pair?;
            list.push_flattened(to_text(pair.bytes(1)?)?, &pair.message(2)?, 0)?;
        }
        Ok(list)
    }

    /// Adds a field of the attributes' owner, unless it is empty.
    pub(crate) fn push_field(&mut self, name: &'static str, value: Cow<'a, str>) -> Result<(), ItemError> {
        if value.is_empty() { Ok(()) } else { self.push(name.into(), value) }
    }

    /// Adds a number, unless it is 0.
    pub(crate) fn push_number(&mut self, name: &'static str, number: u64) -> Result<(), ItemError> {
        if number == 0 { Ok(()) } else { self.push(name.into(), number.to_string().into()) }
    }

    fn push(&mut self, name: Cow<'a, str>, value: Cow<'a, str>) -> Result<(), ItemError> {
        self.count(name.len() + value.len())?;
        self.attributes.push((name, value));
        if self.attributes.len() > ATTRIBUTES_MAX { Err(TOO_MANY) } else { Ok(()) }
    }

    fn count(&mut self, bytes: usize) -> Result<(), ItemError> {
        self.bytes += bytes;
        if self.bytes > TEXT_BYTES_MAX { Err(TOO_LONG) } else { Ok(()) }
    }

    fn push_flattened(
        &mut self,
        name: Cow<'a, str>,
        value: &AnyValue<'a>,
        depth: usize,
    ) -> Result<(), ItemError> {
        let TypedValue::Map(map) = TypedValue::of(value)? else {
            return self.push(name, value_to_text(value)?);
        };
        if depth >= DEPTH_MAX {
            return Err(TOO_DEEP);
        }
        // An empty map adds nothing, but its name was built.
        self.count(name.len())?;
        for pair in map.messages::<3>(1) {
            let pair = pair?;
            self.push_flattened(
                format!("{name}_{}", to_text(pair.bytes(1)?)?).into(),
                &pair.message(2)?,
                depth + 1,
            )?;
        }
        Ok(())
    }
}

impl<'a> TypedValue<'a> {
    fn of(value: &AnyValue<'a>) -> Result<Self, WireError> {
        Ok(match (1..8).find_map(|number| Some((number, value.get(number)?))) {
            None => Self::Empty,
            Some((1, WireValue::Bytes(text))) => Self::Text(text),
            Some((2, WireValue::Varint(flag))) => Self::Bool(flag != 0),
            Some((3, WireValue::Varint(integer))) => Self::Integer(integer.cast_signed()),
            Some((4, WireValue::Fixed64(bits))) => Self::Double(f64::from_bits(bits)),
            Some((5, WireValue::Bytes(array))) => Self::Array(Message::read(array)?),
            Some((6, WireValue::Bytes(map))) => Self::Map(Message::read(map)?),
            Some((7, WireValue::Bytes(bytes))) => Self::Bytes(bytes),
            Some(_) => return Err(WireError),
        })
    }
}

/// Replaces the bytes that are not UTF-8.
pub(crate) fn to_text(bytes: &[u8]) -> Result<Cow<'_, str>, ItemError> {
    if bytes.len() > TEXT_BYTES_MAX { Err(TOO_LONG) } else { Ok(String::from_utf8_lossy(bytes)) }
}

/// A text stays as it is, whatever its bytes.
pub(crate) fn body_to_bytes<'a>(body: &AnyValue<'a>) -> Result<Cow<'a, [u8]>, ItemError> {
    match TypedValue::of(body)? {
        TypedValue::Text(text) => Ok(text.into()),
        _ => Ok(value_to_text(body)?.into_owned().into_bytes().into()),
    }
}

fn value_to_text<'a>(value: &AnyValue<'a>) -> Result<Cow<'a, str>, ItemError> {
    Ok(match TypedValue::of(value)? {
        TypedValue::Empty => "".into(),
        TypedValue::Text(text) => to_text(text)?,
        TypedValue::Bool(flag) => if flag { "true" } else { "false" }.into(),
        TypedValue::Integer(integer) => integer.to_string().into(),
        TypedValue::Double(number) => format_double(number).into(),
        TypedValue::Bytes(bytes) if bytes.len() > TEXT_BYTES_MAX => return Err(TOO_LONG),
        TypedValue::Bytes(bytes) => STANDARD.encode(bytes).into(),
        TypedValue::Array(_) | TypedValue::Map(_) => {
            let mut json = String::new();
            write_json(value, 0, &mut json)?;
            json.into()
        }
    })
}

fn write_json(value: &AnyValue<'_>, depth: usize, out: &mut String) -> Result<(), ItemError> {
    match TypedValue::of(value)? {
        TypedValue::Array(_) | TypedValue::Map(_) if depth >= DEPTH_MAX => return Err(TOO_DEEP),
        TypedValue::Array(array) => {
            out.push('[');
            for (index, item) in array.messages(1).enumerate() {
                out.push_str(if index > 0 { "," } else { "" });
                write_json(&item?, depth + 1, out)?;
            }
            out.push(']');
        }
        TypedValue::Map(map) => write_json_map(&map, depth, out)?,
        TypedValue::Empty => out.push_str("null"),
        TypedValue::Bool(_) | TypedValue::Integer(_) => out.push_str(&value_to_text(value)?),
        TypedValue::Double(number) if number.is_finite() => out.push_str(&format_double(number)),
        TypedValue::Double(_) | TypedValue::Text(_) | TypedValue::Bytes(_) => {
            write_json_string(&value_to_text(value)?, out)
        }
    }
    if out.len() > TEXT_BYTES_MAX { Err(TOO_LONG) } else { Ok(()) }
}

/// Sorted by name, so that equal maps give one label.
fn write_json_map(map: &Message<'_, 2>, depth: usize, out: &mut String) -> Result<(), ItemError> {
    let entries = map.messages::<3>(1).map(|pair| pair.and_then(|pair| Ok((pair.bytes(1)?, pair.bytes(2)?))));
    let mut entries = entries.take(ATTRIBUTES_MAX + 1).collect::<Result<Vec<_>, _>>()?;
    if entries.len() > ATTRIBUTES_MAX {
        return Err(ItemError::Rejected("too_long", "a map has more than 1024 entries"));
    }
    entries.sort_indirect_by_key(|(name, _)| *name);
    out.push('{');
    for (index, (name, value)) in entries.into_iter().enumerate() {
        out.push_str(if index > 0 { "," } else { "" });
        write_json_string(&to_text(name)?, out);
        out.push(':');
        write_json(&Message::read(value)?, depth + 1, out)?;
    }
    out.push('}');
    Ok(())
}

fn write_json_string(text: &str, out: &mut String) {
    out.push_str(&serde_json::to_string(text).expect("any text is JSON"));
}

/// As JavaScript writes a number.
fn format_double(number: f64) -> String {
    match number.abs() {
        f64::INFINITY => if number > 0.0 { "Infinity" } else { "-Infinity" }.to_owned(),
        size if size >= 1e21 => format!("{number:e}").replace('e', "e+"),
        size if size > 0.0 && size < 1e-6 => format!("{number:e}"),
        _ => number.to_string(),
    }
}
