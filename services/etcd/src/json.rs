//! Protobuf's JSON mapping, as etcd's gateway has it: bytes are base64, 64-bit numbers are strings, and defaults are left out.

use base64::Engine;
use base64::engine::general_purpose::{STANDARD, STANDARD_NO_PAD, URL_SAFE_NO_PAD};
use bytes::Bytes;
use serde_json::Value;

/// Lua's cjson rounds a number to this many digits, and writes an exponent for the rest.
const UNROUNDED_DIGITS_MAX: usize = 14;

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

/// Parses a message. The error says what was expected, and where.
pub(crate) fn parse_message<M: ProtoJson>(text: &[u8]) -> Result<M, String> {
    let parse =
        |text: &[u8]| M::from_json(&serde_json::from_slice(text).map_err(|error| error.to_string())?, &[]);
    // A `Value` holds `30.0` as a float, which does not show whether digits were lost. Only the text does.
    parse(text).or_else(|_| parse(&with_plain_integers(text)))
}

/// Applies [`plain_integer`] to the numbers of a JSON text.
fn with_plain_integers(mut rest: &[u8]) -> Vec<u8> {
    let (mut output, mut is_in_string) = (Vec::with_capacity(rest.len()), false);
    while let Some(&first) = rest.first() {
        is_in_string ^= first == b'"';
        let is_number = !is_in_string && matches!(first, b'-' | b'0'..=b'9');
        let length = match first {
            _ if is_number => rest.iter().take_while(|byte| b"0123456789+-.eE".contains(byte)).count(),
            b'\\' => rest.len().min(2),
            _ => 1,
        };
        let token = &rest[..length];
        let plain = if is_number { plain_integer(&String::from_utf8_lossy(token)) } else { None };
        output.extend_from_slice(plain.as_ref().map_or(token, String::as_bytes));
        rest = &rest[length..];
    }
    output
}

/// The digits of an integer that is written like `30.0` or `3e1`. `None` also if the exponent may stand for digits that were rounded
/// away: a watch from such a revision would skip events.
fn plain_integer(number: &str) -> Option<String> {
    let (mantissa, exponent) = number.split_once(['e', 'E']).unwrap_or((number, "0"));
    let (whole, fraction) = mantissa.split_once('.').unwrap_or((mantissa, ""));
    let digits: i128 = format!("{whole}{fraction}").parse().ok()?;
    let zeros = exponent.parse::<i32>().ok()?.checked_sub(fraction.len().try_into().ok()?)?;
    let scale = 10_i128.checked_pow(zeros.unsigned_abs())?;
    if zeros <= 0 {
        return (digits % scale == 0).then(|| (digits / scale).to_string());
    }
    let plain = digits.checked_mul(scale)?.to_string();
    (plain.trim_start_matches('-').len() <= UNROUNDED_DIGITS_MAX).then_some(plain)
}

macro_rules! integers {
    ($($integer:ty => $as_json:ident),*) => {$(
        impl ProtoJson for $integer {
            fn to_json(&self, _: EnumNames) -> Value {
                self.$as_json().into()
            }

            fn from_json(json: &Value, _: EnumNames) -> Result<Self, String> {
                let digits = json.as_str().map_or_else(|| Some(json.to_string()), plain_integer);
                let parsed = digits.and_then(|digits| digits.parse().ok());
                parsed.ok_or_else(|| "expected an integer, with all its digits".into())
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
        let is_url_safe = text.contains('-') || text.contains('_');
        let alphabet = if is_url_safe { URL_SAFE_NO_PAD } else { STANDARD_NO_PAD };
        alphabet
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

#[cfg(test)]
mod tests {
    use super::*;

    /// An integer may have a fraction or an exponent, in quotes or not, unless it may have been rounded.
    #[test]
    fn integers_are_exact() {
        for (text, expected) in [
            ("30.0", Some(30_i64)),
            ("-3E+1", Some(-30)),
            ("300e-1", Some(30)),
            ("-0.0", Some(0)),
            ("9.9e13", Some(99_000_000_000_000)),
            ("1.35032846557187e+14", Some(135_032_846_557_187)),
            ("9223372036854775807.0", Some(i64::MAX)),
            ("1.3503284655719e+14", None),
            ("1e14", None),
            ("30.000000000000000001", None),
            ("9223372036854775808", None),
            ("1e-2147483648", None),
            ("", None),
        ] {
            for json in [text.to_owned(), format!("\"{text}\"")] {
                assert_eq!(parse_message::<i64>(json.as_bytes()).ok(), expected, "{json}");
            }
        }
        assert_eq!(with_plain_integers(br#"["1e1\"1.0\\",1.0,true]"#), br#"["1e1\"1.0\\",1,true]"#);
    }

    /// Bytes may be in either alphabet, with or without padding.
    #[test]
    fn bytes_are_any_base64() {
        for text in ["+/8=", "+/8", "-_8=", "-_8"] {
            assert_eq!(Bytes::from_json(&text.into(), &[]), Ok(Bytes::from_static(b"\xfb\xff")));
        }
    }
}
