//! Protobuf's JSON mapping, as etcd's gateway has it: bytes are base64, 64-bit numbers are strings, and defaults are left out.

use base64::Engine;
use base64::engine::general_purpose::{STANDARD, STANDARD_NO_PAD};
use bytes::Bytes;
use serde_json::Value;

/// The names of an enum's values, from 0; empty for a field of another type.
pub(crate) type EnumNames = &'static [&'static str];

/// A message, or the value of a field.
pub(crate) trait ProtoJson: Sized {
    fn to_json(&self, names: EnumNames) -> Value;

    /// The error says what was expected, and where.
    fn from_json(json: &Value, names: EnumNames) -> Result<Self, String>;
}

/// Whether `given` is the field `name`, as in the `.proto` file or in camel case.
pub(crate) fn is_field_name(given: &str, name: &str) -> bool {
    let [given, name] = [given, name]
        .map(|text| text.bytes().filter(|byte| *byte != b'_').map(|byte| byte.to_ascii_lowercase()));
    given.eq(name)
}

macro_rules! integers {
    ($($integer:ty => $as_json:ident),*) => {$(
        impl ProtoJson for $integer {
            fn to_json(&self, _: EnumNames) -> Value {
                self.$as_json().into()
            }

            fn from_json(json: &Value, _: EnumNames) -> Result<Self, String> {
                let parsed = json.as_str().map_or_else(|| json.to_string().parse(), str::parse);
                parsed.map_err(|_| "expected an integer".into())
            }
        }
    )*};
}

integers!(i64 => to_string, u64 => to_string, u32 => to_owned);

/// Only enums have this type.
impl ProtoJson for i32 {
    fn to_json(&self, names: EnumNames) -> Value {
        usize::try_from(*self).ok().and_then(|at| names.get(at)).map_or((*self).into(), |name| (*name).into())
    }

    fn from_json(json: &Value, names: EnumNames) -> Result<Self, String> {
        let named = names.iter().zip(0..).find(|(name, _)| json == *name).map(|(_, number)| number);
        named
            .or_else(|| json.as_i64()?.try_into().ok())
            .ok_or_else(|| format!("expected one of {}", names.join(", ")))
    }
}

impl ProtoJson for bool {
    fn to_json(&self, _: EnumNames) -> Value {
        (*self).into()
    }

    fn from_json(json: &Value, _: EnumNames) -> Result<Self, String> {
        Ok(json.as_bool().ok_or("expected true or false")?)
    }
}

impl ProtoJson for String {
    fn to_json(&self, _: EnumNames) -> Value {
        self.as_str().into()
    }

    fn from_json(json: &Value, _: EnumNames) -> Result<Self, String> {
        Ok(json.as_str().ok_or("expected a string")?.into())
    }
}

impl ProtoJson for Bytes {
    fn to_json(&self, _: EnumNames) -> Value {
        STANDARD.encode(self).into()
    }

    fn from_json(json: &Value, _: EnumNames) -> Result<Self, String> {
        // Programs such as base64 wrap their lines.
        let text = json.as_str().ok_or("expected base64")?.replace(['\r', '\n'], "");
        STANDARD_NO_PAD
            .decode(text.trim_end_matches('='))
            .map(Self::from)
            .map_err(|error| format!("expected base64: {error}"))
    }
}

impl<T: ProtoJson> ProtoJson for Option<T> {
    fn to_json(&self, names: EnumNames) -> Value {
        self.as_ref().map_or(Value::Null, |value| value.to_json(names))
    }

    fn from_json(json: &Value, names: EnumNames) -> Result<Self, String> {
        T::from_json(json, names).map(Some)
    }
}

impl<T: ProtoJson> ProtoJson for Vec<T> {
    fn to_json(&self, names: EnumNames) -> Value {
        self.iter().map(|element| element.to_json(names)).collect()
    }

    fn from_json(json: &Value, names: EnumNames) -> Result<Self, String> {
        json.as_array().ok_or("expected a list")?.iter().map(|element| T::from_json(element, names)).collect()
    }
}
