//! `cjson.decode`. It accepts what Redis accepts, which is more than JSON: any bytes in strings, and any number that `strtod`
//! reads. A zero byte ends the input.

use super::settings::{CjsonSettings, ON};
use crate::script::native::{DEPTH_MAX, NativeCallContext};
use crate::script::number::number_length;
use mlua::{Table, Value};

enum JsonToken {
    /// One of `{}[]:,`.
    Punctuation(u8),
    Scalar(Value),
    End,
    /// Invalid input, with the reason.
    Invalid(&'static str),
}

struct JsonDecoder<'a> {
    call: &'a NativeCallContext<'a>,
    settings: CjsonSettings,
    input: &'a [u8],
    offset: usize,
    /// The offset of the last token, or of the error in it.
    token_offset: usize,
}

/// An array or object that is being filled.
struct JsonDecodeFrame {
    table: Table,
    /// Where the next value goes: an integer in an array, a string in an object.
    key: Value,
}

pub(super) fn decode(
    call: &NativeCallContext<'_>,
    input: &[u8],
    settings: CjsonSettings,
) -> mlua::Result<Value> {
    if matches!(input, [0, _, ..] | [_, 0, ..]) {
        return Err(call.error_at_caller_line("JSON parser does not support UTF-16 or UTF-32"));
    }
    call.charge_value(input.len())?;
    let mut decoder = JsonDecoder { call, settings, input, offset: 0, token_offset: 0 };
    let value = decoder.parse_value()?;
    match decoder.next_token()? {
        JsonToken::End => Ok(value),
        other => Err(decoder.unexpected_token_error("the end", &other)),
    }
}

impl JsonDecoder<'_> {
    fn parse_value(&mut self) -> mlua::Result<Value> {
        let (mut open, mut token) = (Vec::<JsonDecodeFrame>::new(), self.next_token()?);
        loop {
            let mut value = match token {
                JsonToken::Scalar(value) => value,
                JsonToken::Punctuation(bracket @ (b'[' | b'{')) => {
                    let table = self.new_table(open.len() + 1)?;
                    let key;
                    (key, token) = match (bracket, self.next_token()?) {
                        (b'[', JsonToken::Punctuation(b']')) | (b'{', JsonToken::Punctuation(b'}')) => {
                            token = JsonToken::Scalar(Value::Table(table));
                            continue;
                        }
                        (b'[', first) => (Value::Integer(1), first),
                        (_, first) => (self.parse_object_key(first)?, self.next_token()?),
                    };
                    open.push(JsonDecodeFrame { table, key });
                    continue;
                }
                other => return Err(self.unexpected_token_error("value", &other)),
            };
            // A value may be the last one of several tables.
            loop {
                let Some(mut parent) = open.pop() else { return Ok(value) };
                parent.table.raw_set(&parent.key, value)?;
                if self.advance_to_next_value(&mut parent.key)? {
                    open.push(parent);
                    break;
                }
                value = Value::Table(parent.table);
            }
            token = self.next_token()?;
        }
    }

    fn new_table(&self, depth: usize) -> mlua::Result<Table> {
        if depth > self.settings.decode_max_depth.min(DEPTH_MAX) {
            let why = format!("Found too many nested data structures ({depth}) at character {}", self.offset);
            return Err(self.call.error_at_caller_line(why));
        }
        self.call.lua.create_table()
    }

    /// Reads up to the next value of a table and sets its key; false at the table's end.
    fn advance_to_next_value(&mut self, key: &mut Value) -> mlua::Result<bool> {
        *key = match (key.as_integer(), self.next_token()?) {
            (Some(_), JsonToken::Punctuation(b']')) | (None, JsonToken::Punctuation(b'}')) => {
                return Ok(false);
            }
            (Some(index), JsonToken::Punctuation(b',')) => Value::Integer(index + 1),
            (None, JsonToken::Punctuation(b',')) => {
                let token = self.next_token()?;
                self.parse_object_key(token)?
            }
            (Some(_), other) => return Err(self.unexpected_token_error("comma or array end", &other)),
            (None, other) => return Err(self.unexpected_token_error("comma or object end", &other)),
        };
        Ok(true)
    }

    /// Takes `token` as a key, and reads the colon.
    fn parse_object_key(&mut self, token: JsonToken) -> mlua::Result<Value> {
        let JsonToken::Scalar(key @ Value::String(_)) = token else {
            return Err(self.unexpected_token_error("object key string", &token));
        };
        match self.next_token()? {
            JsonToken::Punctuation(b':') => Ok(key),
            other => Err(self.unexpected_token_error("colon", &other)),
        }
    }

    fn next_token(&mut self) -> mlua::Result<JsonToken> {
        self.call.charge_value(0)?;
        while matches!(self.peek(0), b' ' | b'\t' | b'\n' | b'\r') {
            self.offset += 1;
        }
        self.token_offset = self.offset;
        let (token, length) = match self.input[self.offset..] {
            [] | [0, ..] => (JsonToken::End, 0),
            [byte @ (b'{' | b'}' | b'[' | b']' | b':' | b','), ..] => (JsonToken::Punctuation(byte), 1),
            [b't', b'r', b'u', b'e', ..] => (JsonToken::Scalar(Value::Boolean(true)), 4),
            [b'f', b'a', b'l', b's', b'e', ..] => (JsonToken::Scalar(Value::Boolean(false)), 5),
            [b'n', b'u', b'l', b'l', ..] => (JsonToken::Scalar(Value::NULL), 4),
            [b'"', ..] => return self.parse_string(),
            _ => return self.parse_number(),
        };
        self.offset += length;
        Ok(token)
    }

    fn parse_number(&mut self) -> mlua::Result<JsonToken> {
        let rest = &self.input[self.offset..];
        let text = &rest[..number_length(rest)];
        let is_lenient = self.settings.decode_invalid_numbers == ON;
        let is_extension = matches!(
            rest.strip_prefix(b"-").unwrap_or(rest),
            [b'+' | b'i' | b'I' | b'n' | b'N', ..] | [b'0', b'x' | b'X' | b'0'..=b'9', ..]
        );
        match rest[0] {
            b'-' | b'0'..=b'9' if is_extension && !is_lenient => {
                return Ok(JsonToken::Invalid("invalid number"));
            }
            b'-' | b'0'..=b'9' => {}
            b'+' if is_lenient => {}
            b'i' | b'I' | b'n' | b'N' if is_lenient && !text.is_empty() => {}
            _ => return Ok(JsonToken::Invalid("invalid token")),
        }
        self.offset += text.len();
        let number = match String::from_utf8_lossy(text).parse() {
            Ok(number) => Some(number),
            // Lua reads hexadecimal numbers.
            Err(_) => self.call.lua.coerce_number(Value::String(self.call.lua.create_string(text)?))?,
        };
        Ok(number
            .map_or(JsonToken::Invalid("invalid number"), |number| JsonToken::Scalar(Value::Number(number))))
    }

    fn parse_string(&mut self) -> mlua::Result<JsonToken> {
        let mut text = Vec::new();
        self.offset += 1;
        let why = loop {
            let rest = &self.input[self.offset..];
            let plain = rest.iter().position(|byte| matches!(byte, 0 | b'"' | b'\\')).unwrap_or(rest.len());
            text.extend_from_slice(&rest[..plain]);
            self.offset += plain;
            let byte = match (self.peek(0), self.peek(1)) {
                (b'"', _) => {
                    self.offset += 1;
                    return Ok(JsonToken::Scalar(Value::String(self.call.lua.create_string(text)?)));
                }
                (0, _) => break "unexpected end of string",
                (_, byte @ (b'"' | b'\\' | b'/')) => byte,
                (_, b'b') => 0x08,
                (_, b'f') => 0x0c,
                (_, b'n') => b'\n',
                (_, b'r') => b'\r',
                (_, b't') => b'\t',
                (_, b'u') => {
                    let Some(character) = self.parse_unicode_escape() else {
                        break "invalid unicode escape code";
                    };
                    text.extend_from_slice(character.encode_utf8(&mut [0; 4]).as_bytes());
                    self.offset += 6 * character.len_utf16();
                    continue;
                }
                _ => break "invalid escape code",
            };
            text.push(byte);
            self.offset += 2;
        };
        self.token_offset = self.offset;
        Ok(JsonToken::Invalid(why))
    }

    /// The character of `\uXXXX`, or of two that are a surrogate pair.
    fn parse_unicode_escape(&self) -> Option<char> {
        let code_unit = |start: usize| {
            let digits = self.input.get(start..start + 6)?.strip_prefix(b"\\u")?;
            digits
                .iter()
                .try_fold(0, |unit: u16, digit| Some(unit << 4 | char::from(*digit).to_digit(16)? as u16))
        };
        char::decode_utf16([self.offset, self.offset + 6].into_iter().map_while(code_unit)).next()?.ok()
    }

    /// 0 beyond the end.
    fn peek(&self, ahead: usize) -> u8 {
        self.input.get(self.offset + ahead).copied().unwrap_or(0)
    }

    fn unexpected_token_error(&self, expected: &str, token: &JsonToken) -> mlua::Error {
        let found = match token {
            JsonToken::Punctuation(b'{') => "T_OBJ_BEGIN",
            JsonToken::Punctuation(b'}') => "T_OBJ_END",
            JsonToken::Punctuation(b'[') => "T_ARR_BEGIN",
            JsonToken::Punctuation(b']') => "T_ARR_END",
            JsonToken::Punctuation(b':') => "T_COLON",
            JsonToken::Punctuation(_) => "T_COMMA",
            JsonToken::Scalar(Value::String(_)) => "T_STRING",
            JsonToken::Scalar(Value::Number(_)) => "T_NUMBER",
            JsonToken::Scalar(Value::Boolean(_)) => "T_BOOLEAN",
            JsonToken::Scalar(_) => "T_NULL",
            JsonToken::End => "T_END",
            JsonToken::Invalid(why) => why,
        };
        self.call.error_at_caller_line(format!(
            "Expected {expected} but found {found} at character {}",
            self.token_offset + 1
        ))
    }
}
