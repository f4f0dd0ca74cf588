//! Rewrites a request in JSON as protobuf, in one pass and without a tree, so that one decoder serves both encodings.
//!
//! As OTLP demands, unknown fields are ignored and 64-bit numbers may be strings. Like the Collector, this also takes names in
//! snake case, the names of enum values, and several requests in a row.

use crate::reply::Signal;
use crate::schema::{FieldType, LOGS_REQUEST, METRICS_REQUEST, NumberType, Schema};
use base64::Engine;
use base64::engine::general_purpose::{STANDARD_NO_PAD, URL_SAFE_NO_PAD};
use common::varint;
use protobuf_wire::{WireValue, write_field, write_nested};
use serde::de::{
    self, Deserialize, DeserializeSeed, Deserializer, IgnoredAny, MapAccess, SeqAccess, Visitor,
};
use serde_json::value::RawValue;
use std::fmt;

/// As much as a request in protobuf may have.
const PROTOBUF_BYTES_MAX: usize = 16 << 20;

/// The memory that [`json_to_protobuf`] needs for `json`: the two bytes `0,` can become eight.
pub fn protobuf_bytes_max(json: &[u8]) -> usize {
    (4 * json.len()).min(PROTOBUF_BYTES_MAX + json.len())
}

/// # Errors
/// A sentence with the place in `json`, if that is no request for `signal`, or makes more than 16 MiB of protobuf.
pub fn json_to_protobuf(signal: Signal, json: &[u8]) -> Result<Vec<u8>, String> {
    let schema = if signal == Signal::Logs { &LOGS_REQUEST } else { &METRICS_REQUEST };
    let (mut out, mut documents) =
        (Vec::with_capacity(json.len() / 2), serde_json::Deserializer::from_slice(json));
    // The concatenation of two requests in protobuf is their union.
    while documents.end().is_err() {
        let is_foreign = documents
            .deserialize_map(MessageWriter { schema, out: &mut out })
            .map_err(|error| format!("the body is not OTLP's JSON: {:.200}", error.to_string()))?;
        if is_foreign {
            return Err(format!(
                "the body is not the JSON that OTLP sends to this path: it has no {}",
                schema.0[0].0
            ));
        }
    }
    Ok(out)
}

/// Appends an object's fields.
struct MessageWriter<'a> {
    schema: &'static Schema,
    out: &'a mut Vec<u8>,
}

/// Appends one field, unless it is null.
struct FieldWriter<'a> {
    number: u64,
    field_type: FieldType,
    out: &'a mut Vec<u8>,
}

/// Finds a name's field.
struct FieldName(&'static Schema);

impl<'de> Visitor<'de> for MessageWriter<'_> {
    /// Whether the object has fields, but no known one.
    type Value = bool;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("an object")
    }

    fn visit_map<A: MapAccess<'de>>(self, mut fields: A) -> Result<bool, A::Error> {
        let (mut has_known, mut has_unknown) = (false, false);
        while let Some(field) = fields.next_key_seed(FieldName(self.schema))? {
            match field {
                Some((number, field_type)) => {
                    fields.next_value_seed(FieldWriter { number, field_type, out: self.out })?
                }
                None => fields.next_value().map(|IgnoredAny| ())?,
            }
            *(if field.is_some() { &mut has_known } else { &mut has_unknown }) = true;
        }
        check_size(self.out).map(|()| has_unknown && !has_known)
    }
}

impl<'de> DeserializeSeed<'de> for FieldName {
    type Value = Option<(u64, FieldType)>;

    fn deserialize<D: Deserializer<'de>>(self, name: D) -> Result<Self::Value, D::Error> {
        name.deserialize_str(self)
    }
}

impl Visitor<'_> for FieldName {
    type Value = Option<(u64, FieldType)>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a name")
    }

    fn visit_str<E>(self, name: &str) -> Result<Self::Value, E> {
        let camel_case = (name.len() < 32 && name.contains('_')).then(|| name.replace('_', ""));
        let is_named =
            |known: &str| camel_case.as_ref().map_or(known == name, |name| known.eq_ignore_ascii_case(name));
        Ok(self
            .0
            .0
            .iter()
            .find(|(known, ..)| is_named(known))
            .map(|&(_, number, field_type)| (number, field_type)))
    }
}

impl<'de> DeserializeSeed<'de> for FieldWriter<'_> {
    type Value = ();

    fn deserialize<D: Deserializer<'de>>(self, value: D) -> Result<(), D::Error> {
        value.deserialize_option(self)
    }
}

impl<'de> Visitor<'de> for FieldWriter<'_> {
    type Value = ();

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(if matches!(self.field_type, FieldType::Many(_) | FieldType::Numbers(_)) {
            "an array"
        } else {
            "a string"
        })
    }

    fn visit_none<E>(self) -> Result<(), E> {
        Ok(())
    }

    fn visit_some<D: Deserializer<'de>>(self, value: D) -> Result<(), D::Error> {
        let scalar = match self.field_type {
            // As bytes, because JavaScript writes half a surrogate pair where it has cut a text short.
            FieldType::Text | FieldType::Hex | FieldType::Base64 => return value.deserialize_bytes(self),
            FieldType::Many(_) | FieldType::Numbers(_) => return value.deserialize_seq(self),
            FieldType::One(schema) => {
                return write_nested(self.out, self.number, |out| {
                    value.deserialize_map(MessageWriter { schema, out }).map(drop)
                });
            }
            FieldType::Bool => WireValue::Varint(bool::deserialize(value)?.into()),
            FieldType::Number(number_type) => parse_number(<&RawValue>::deserialize(value)?, number_type)?,
            FieldType::Enum(names) => {
                let value = <&RawValue>::deserialize(value)?;
                match names.iter().position(|name| value.get().trim_matches('"').ends_with(name)) {
                    Some(index) => WireValue::Varint(index as u64),
                    None => parse_number(value, NumberType::Varint)?,
                }
            }
        };
        write_field(self.out, self.number, scalar);
        Ok(())
    }

    fn visit_bytes<E: de::Error>(self, text: &[u8]) -> Result<(), E> {
        let decoded = match self.field_type {
            FieldType::Hex => {
                let id = str::from_utf8(text)
                    .ok()
                    .and_then(|text| common::hex::decode(&text.to_ascii_lowercase()));
                Some(id.ok_or_else(|| E::custom("the id of a trace or span must be hexadecimal"))?)
            }
            FieldType::Base64 => {
                let text = text.strip_suffix(b"==").or(text.strip_suffix(b"=")).unwrap_or(text);
                Some(
                    STANDARD_NO_PAD
                        .decode(text)
                        .or_else(|_| URL_SAFE_NO_PAD.decode(text))
                        .map_err(E::custom)?,
                )
            }
            _ => None,
        };
        write_field(self.out, self.number, WireValue::Bytes(decoded.as_deref().unwrap_or(text)));
        Ok(())
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut items: A) -> Result<(), A::Error> {
        let Self { number, field_type, out } = self;
        match field_type {
            FieldType::Many(schema) => {
                while items
                    .next_element_seed(FieldWriter { number, field_type: FieldType::One(schema), out })?
                    .is_some()
                {}
                Ok(())
            }
            FieldType::Numbers(number_type) => write_nested(out, number, |out| {
                while let Some(item) = items.next_element()? {
                    match parse_number(item, number_type)? {
                        WireValue::Varint(value) => varint::write(out, value),
                        WireValue::Fixed64(value) => out.extend(value.to_le_bytes()),
                        WireValue::Fixed32(_) | WireValue::Bytes(_) => {
                            unreachable!("no repeated number has this type")
                        }
                    }
                    check_size(out)?;
                }
                Ok(())
            }),
            _ => Err(de::Error::custom("expected a string")),
        }
    }
}

/// Reads the number's own text, because serde_json does not round every fraction correctly.
fn parse_number<E: de::Error>(value: &RawValue, number_type: NumberType) -> Result<WireValue<'static>, E> {
    let text = value.get().trim_matches('"');
    let integer = || {
        let whole = || Some(text.parse::<f64>().ok().filter(|number| number.fract() == 0.0)? as i128);
        let integer = text.parse::<i128>().ok().or_else(whole)?;
        (i128::from(i64::MIN)..=i128::from(u64::MAX)).contains(&integer).then_some(integer as u64)
    };
    let parsed = match number_type {
        // JavaScript writes NaN and the infinities as null.
        NumberType::Double if text == "null" => Some(WireValue::Fixed64(f64::NAN.to_bits())),
        NumberType::Double => text.parse().ok().map(f64::to_bits).map(WireValue::Fixed64),
        NumberType::Varint => integer().map(WireValue::Varint),
        NumberType::ZigZag => integer().map(|value| WireValue::Varint(varint::zigzag(value.cast_signed()))),
        NumberType::Fixed32 => integer().and_then(|value| value.try_into().ok()).map(WireValue::Fixed32),
        NumberType::Fixed64 => integer().map(WireValue::Fixed64),
    };
    parsed.ok_or_else(|| E::custom(format_args!("{text:.40} is no number of this field's type")))
}

fn check_size<E: de::Error>(out: &[u8]) -> Result<(), E> {
    match out.len() > PROTOBUF_BYTES_MAX {
        true => {
            Err(E::custom(format_args!("it would have more than {PROTOBUF_BYTES_MAX} bytes in protobuf")))
        }
        false => Ok(()),
    }
}
