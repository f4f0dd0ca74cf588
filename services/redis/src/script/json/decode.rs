//! `cjson.decode`. It accepts what Redis accepts, which is more than JSON: any bytes in strings, and any number that `strtod`
//! reads. A zero byte ends the input.

use super::{ON, Settings};
use crate::script::native::{DEPTH_MAX, NativeCall};
use crate::script::number::number_length;
use mlua::{Table, Value};

enum Token {
    /// One of `{}[]:,`.
    Punctuation(u8),
    Scalar(Value),
    End,
    /// Invalid input, with the reason.
    Invalid(&'static str),
}

struct Decoder<'a> {
    call: &'a NativeCall<'a>,
    settings: Settings,
    input: &'a [u8],
    offset: usize,
    /// Where the last token starts, or where it went wrong.
    token_offset: usize,
}

/// An array or object that is being filled.
struct OpenTable {
    table: Table,
    /// Where the next value goes: an integer in an array, a string in an object.
    key: Value,
}

pub(super) fn decode(call: &NativeCall<'_>, input: &[u8], settings: Settings) -> mlua::Result<Value> {
    if matches!(input, [0, _, ..] | [_, 0, ..]) {
        return Err(call.error("JSON parser does not support UTF-16 or UTF-32"));
    }
    call.charge_value(input.len())?;
    let mut decoder = Decoder { call, settings, input, offset: 0, token_offset: 0 };
    let value = decoder.value()?;
    match decoder.token()? {
        Token::End => Ok(value),
        other => Err(decoder.unexpected("the end", &other)),
    }
}

impl Decoder<'_> {
    fn value(&mut self) -> mlua::Result<Value> {
        let (mut open, mut token) = (Vec::<OpenTable>::new(), self.token()?);
        loop {
            let mut value = match token {
                Token::Scalar(value) => value,
                Token::Punctuation(bracket @ (b'[' | b'{')) => {
                    let table = self.new_table(open.len() + 1)?;
                    let key;
                    (key, token) = match (bracket, self.token()?) {
                        (b'[', Token::Punctuation(b']')) | (b'{', Token::Punctuation(b'}')) => {
                            token = Token::Scalar(Value::Table(table));
                            continue;
                        }
                        (b'[', first) => (Value::Integer(1), first),
                        (_, first) => (self.key(first)?, self.token()?),
                    };
                    open.push(OpenTable { table, key });
                    continue;
                }
                other => return Err(self.unexpected("value", &other)),
            };
            // A value may be the last one of several tables.
            loop {
                let Some(mut parent) = open.pop() else { return Ok(value) };
                parent.table.raw_set(&parent.key, value)?;
                if self.advance(&mut parent.key)? {
                    open.push(parent);
                    break;
                }
                value = Value::Table(parent.table);
            }
            token = self.token()?;
        }
    }

    fn new_table(&self, depth: usize) -> mlua::Result<Table> {
        if depth > self.settings.decode_max_depth.min(DEPTH_MAX) {
            let why = format!("Found too many nested data structures ({depth}) at character {}", self.offset);
            return Err(self.call.error(why));
        }
        self.call.lua.create_table()
    }

    /// Reads up to the next value of a table and sets its key; false at the table's end.
    fn advance(&mut self, key: &mut Value) -> mlua::Result<bool> {
        *key = match (key.as_integer(), self.token()?) {
            (Some(_), Token::Punctuation(b']')) | (None, Token::Punctuation(b'}')) => return Ok(false),
            (Some(index), Token::Punctuation(b',')) => Value::Integer(index + 1),
            (None, Token::Punctuation(b',')) => {
                let token = self.token()?;
                self.key(token)?
            }
            (Some(_), other) => return Err(self.unexpected("comma or array end", &other)),
            (None, other) => return Err(self.unexpected("comma or object end", &other)),
        };
        Ok(true)
    }

    /// Takes `token` as a key, and reads the colon.
    fn key(&mut self, token: Token) -> mlua::Result<Value> {
        let Token::Scalar(key @ Value::String(_)) = token else {
            return Err(self.unexpected("object key string", &token));
        };
        match self.token()? {
            Token::Punctuation(b':') => Ok(key),
            other => Err(self.unexpected("colon", &other)),
        }
    }

    fn token(&mut self) -> mlua::Result<Token> {
        self.call.charge_value(0)?;
        while matches!(self.peek(0), b' ' | b'\t' | b'\n' | b'\r') {
            self.offset += 1;
        }
        self.token_offset = self.offset;
        let (token, length) = match self.input[self.offset..] {
            [] | [0, ..] => (Token::End, 0),
            [byte @ (b'{' | b'}' | b'[' | b']' | b':' | b','), ..] => (Token::Punctuation(byte), 1),
            [b't', b'r', b'u', b'e', ..] => (Token::Scalar(Value::Boolean(true)), 4),
            [b'f', b'a', b'l', b's', b'e', ..] => (Token::Scalar(Value::Boolean(false)), 5),
            [b'n', b'u', b'l', b'l', ..] => (Token::Scalar(Value::NULL), 4),
            [b'"', ..] => return self.string(),
            _ => return self.number(),
        };
        self.offset += length;
        Ok(token)
    }

    fn number(&mut self) -> mlua::Result<Token> {
        let rest = &self.input[self.offset..];
        let text = &rest[..number_length(rest)];
        let is_lenient = self.settings.decode_invalid_numbers == ON;
        let is_extension = matches!(
            rest.strip_prefix(b"-").unwrap_or(rest),
            [b'+' | b'i' | b'I' | b'n' | b'N', ..] | [b'0', b'x' | b'X' | b'0'..=b'9', ..]
        );
        match rest[0] {
            b'-' | b'0'..=b'9' if is_extension && !is_lenient => return Ok(Token::Invalid("invalid number")),
            b'-' | b'0'..=b'9' => {}
            b'+' if is_lenient => {}
            b'i' | b'I' | b'n' | b'N' if is_lenient && !text.is_empty() => {}
            _ => return Ok(Token::Invalid("invalid token")),
        }
        self.offset += text.len();
        let number = match String::from_utf8_lossy(text).parse() {
            Ok(number) => Some(number),
            // Lua reads hexadecimal numbers.
            Err(_) => self.call.lua.coerce_number(Value::String(self.call.lua.create_string(text)?))?,
        };
        Ok(number.map_or(Token::Invalid("invalid number"), |number| Token::Scalar(Value::Number(number))))
    }

    fn string(&mut self) -> mlua::Result<Token> {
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
                    return Ok(Token::Scalar(Value::String(self.call.lua.create_string(text)?)));
                }
                (0, _) => break "unexpected end of string",
                (_, byte @ (b'"' | b'\\' | b'/')) => byte,
                (_, b'b') => 0x08,
                (_, b'f') => 0x0c,
                (_, b'n') => b'\n',
                (_, b'r') => b'\r',
                (_, b't') => b'\t',
                (_, b'u') => {
                    let Some(character) = self.escaped_character() else {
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
        Ok(Token::Invalid(why))
    }

    /// The character of `\uXXXX`, or of two that are a surrogate pair.
    fn escaped_character(&self) -> Option<char> {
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

    fn unexpected(&self, expected: &str, token: &Token) -> mlua::Error {
        let found = match token {
            Token::Punctuation(b'{') => "T_OBJ_BEGIN",
            Token::Punctuation(b'}') => "T_OBJ_END",
            Token::Punctuation(b'[') => "T_ARR_BEGIN",
            Token::Punctuation(b']') => "T_ARR_END",
            Token::Punctuation(b':') => "T_COLON",
            Token::Punctuation(_) => "T_COMMA",
            Token::Scalar(Value::String(_)) => "T_STRING",
            Token::Scalar(Value::Number(_)) => "T_NUMBER",
            Token::Scalar(Value::Boolean(_)) => "T_BOOLEAN",
            Token::Scalar(_) => "T_NULL",
            Token::End => "T_END",
            Token::Invalid(why) => why,
        };
        self.call
            .error(format!("Expected {expected} but found {found} at character {}", self.token_offset + 1))
    }
}
