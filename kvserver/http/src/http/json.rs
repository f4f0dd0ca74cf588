//! JSON conventions. Bytes are text if they are UTF-8, otherwise base64 (standard alphabet, padded) with `"b64": true`.
//! Structs are read from objects, never from arrays.

use crate::http::response::{self, Response};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use proto::{Code, Error};
use serde::Serialize;
use serde::de::value::MapAccessDeserializer;
use serde::de::{Deserialize, Deserializer, MapAccess, Visitor};
use serde_json::{Value, json};
use std::borrow::Cow;
use std::fmt;
use std::marker::PhantomData;
use std::ops::RangeInclusive;

/// The content type of JSON.
pub(crate) const TYPE: &str = "application/json";

/// A JSON response.
pub(crate) fn json_response(value: &impl Serialize) -> Response {
    response::response_with_body(TYPE, to_json_bytes(value))
}

/// Serialises a response body.
pub(crate) fn to_json_bytes(value: &impl Serialize) -> Vec<u8> {
    serde_json::to_vec(value).expect("plain structs with string keys are always JSON")
}

/// Whether some of `parts` must be written as base64; then all of them are, under one `b64`.
pub(crate) fn needs_base64(parts: &[&[u8]]) -> bool {
    parts.iter().any(|part| std::str::from_utf8(part).is_err())
}

/// `bytes` as a JSON string's text.
pub(crate) fn encode_bytes(bytes: &[u8], base64: bool) -> Cow<'_, str> {
    if base64 { Cow::Owned(STANDARD.encode(bytes)) } else { String::from_utf8_lossy(bytes) }
}

/// The object in a request's body, which errors call `what`.
pub(crate) fn parse_json_body<'a, T: Deserialize<'a>>(what: &str, text: &'a [u8]) -> Result<T, Error> {
    let malformed = |error| Error::new(Code::BadRequest, format!("{what} is not as expected: {error}"));
    serde_json::from_slice(text).map(|ObjectOnlyJson(body)| body).map_err(malformed)
}

/// The bytes of the member `what`, which are base64 if `b64` says so.
pub(crate) fn decode_text_or_base64(what: &str, text: &str, b64: bool) -> Result<Bytes, Error> {
    let bytes = if b64 { STANDARD.decode(text).ok() } else { Some(text.into()) };
    bytes.map(Bytes::from).ok_or_else(|| Error::new(Code::BadRequest, format!("{what} is not base64")))
}

/// The same for a key or a prefix, which is never empty.
pub(crate) fn decode_key(what: &str, text: &str, b64: bool) -> Result<Bytes, Error> {
    match decode_text_or_base64(what, text, b64)? {
        key if key.is_empty() => Err(Error::new(Code::BadRequest, format!("{what} is empty"))),
        key => Ok(key),
    }
}

/// The schema of a whole number.
pub(crate) fn integer_schema(range: RangeInclusive<u64>) -> Value {
    json!({"type": "integer", "minimum": range.start(), "maximum": range.end()})
}

/// A `T` that must be a JSON object. By default serde also reads a struct's fields from an array,
/// in the order in which they are declared.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct ObjectOnlyJson<T>(pub(crate) T);

impl<'de, T: Deserialize<'de>> Deserialize<'de> for ObjectOnlyJson<T> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_map(ObjectVisitor(PhantomData)).map(Self)
    }
}

struct ObjectVisitor<T>(PhantomData<T>);

impl<'de, T: Deserialize<'de>> Visitor<'de> for ObjectVisitor<T> {
    type Value = T;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("an object")
    }

    fn visit_map<A: MapAccess<'de>>(self, members: A) -> Result<T, A::Error> {
        T::deserialize(MapAccessDeserializer::new(members))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    proptest! {
        /// Any bytes round-trip: as text if they are UTF-8, otherwise as base64.
        #[test]
        fn round_trip(given in proptest::collection::vec(any::<u8>(), 0..40)) {
            let base64 = needs_base64(&[&given]);
            prop_assert_eq!(base64, std::str::from_utf8(&given).is_err());
            prop_assert_eq!(decode_text_or_base64("key", &encode_bytes(&given, base64), base64).unwrap(), given);
        }
    }
}
