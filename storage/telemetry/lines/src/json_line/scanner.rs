//! Walks a JSON object and reports where its values are. It checks the structure, but neither numbers nor UTF-8: a logger that
//! writes `NaN` or Latin-1 is still understood.

use std::ops::Range;

/// Bounds the recursion. A line that nests deeper counts as plain text.
const DEPTH_MAX: usize = 64;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum JsonValueKind {
    String,
    /// A string with at least one backslash.
    EscapedString,
    /// A number, `true`, `false`, `null` or an empty object.
    Literal,
    Array,
}

/// A value other than an object with members, which are reported instead.
pub(super) struct JsonField<'a> {
    /// The name of the object that holds the field; empty at the top.
    pub(super) parent: &'a [u8],
    /// An element of an array has the array's name.
    pub(super) name: &'a [u8],
    /// 0 at the top. Entering an array counts twice, so depth 1 is always a member of an object.
    pub(super) depth: usize,
    pub(super) kind: JsonValueKind,
    /// Without the quotes of a string.
    pub(super) value: Range<usize>,
}

/// Calls `visit` for each field of the object `json`; `None` if `json` is anything else.
pub(super) fn scan_object<'a>(json: &'a [u8], visit: &mut impl FnMut(JsonField<'a>)) -> Option<()> {
    let mut scanner = JsonScanner { json, at: 0 };
    scanner.expect(b'{')?;
    if scanner.expect(b'}').is_none() {
        scanner.members(b"", 0, visit)?;
    }
    scanner.peek().is_none().then_some(())
}

struct JsonScanner<'a> {
    json: &'a [u8],
    at: usize,
}

impl<'a> JsonScanner<'a> {
    /// Skips white space, and returns the next byte.
    fn peek(&mut self) -> Option<u8> {
        while self.json.get(self.at)?.is_ascii_whitespace() {
            self.at += 1;
        }
        Some(self.json[self.at])
    }

    fn expect(&mut self, byte: u8) -> Option<()> {
        (self.peek()? == byte).then(|| self.at += 1)
    }

    /// Reads at least one member, and the closing brace.
    fn members(
        &mut self,
        parent: &'a [u8],
        depth: usize,
        visit: &mut impl FnMut(JsonField<'a>),
    ) -> Option<()> {
        loop {
            self.expect(b'"')?;
            let (_, name) = self.string()?;
            self.expect(b':')?;
            self.value(parent, &self.json[name], depth, visit)?;
            if self.expect(b',').is_none() {
                return self.expect(b'}');
            }
        }
    }

    fn value(
        &mut self,
        parent: &'a [u8],
        name: &'a [u8],
        depth: usize,
        visit: &mut impl FnMut(JsonField<'a>),
    ) -> Option<()> {
        let first = self.peek().filter(|_| depth <= DEPTH_MAX)?;
        let start = self.at;
        self.at += 1;
        let (kind, value) = match first {
            b'"' => self.string()?,
            b'{' if self.expect(b'}').is_some() => (JsonValueKind::Literal, start..self.at),
            b'{' => return self.members(name, depth + 1, visit),
            b'[' => {
                while self.expect(b']').is_none() {
                    self.value(parent, name, depth + 2, visit)?;
                    if self.peek()? != b']' {
                        self.expect(b',')?;
                    }
                }
                (JsonValueKind::Array, start..self.at)
            }
            _ if is_literal_byte(first) => {
                self.at += self.json[self.at..].iter().take_while(|byte| is_literal_byte(**byte)).count();
                (JsonValueKind::Literal, start..self.at)
            }
            _ => return None,
        };
        visit(JsonField { parent, name, depth, kind, value });
        Some(())
    }

    /// Reads a string after its opening quote.
    fn string(&mut self) -> Option<(JsonValueKind, Range<usize>)> {
        let (start, mut kind) = (self.at, JsonValueKind::String);
        loop {
            let found = self.at + memchr::memchr2(b'"', b'\\', self.json.get(self.at..)?)?;
            if self.json[found] == b'"' {
                self.at = found + 1;
                return Some((kind, start..found));
            }
            (self.at, kind) = (found + 2, JsonValueKind::EscapedString);
        }
    }
}

fn is_literal_byte(byte: u8) -> bool {
    byte.is_ascii_alphanumeric() || matches!(byte, b'-' | b'+' | b'.')
}

/// Calls `emit` for each character of a string's contents. Invalid bytes and escapes become U+FFFD.
pub(super) fn unescape(escaped: &[u8], mut emit: impl FnMut(char)) {
    for chunk in escaped.utf8_chunks() {
        let mut letters = chunk.valid().chars();
        while let Some(letter) = letters.next() {
            let decoded = if letter == '\\' { decode_escape(&mut letters) } else { Some(letter) };
            emit(decoded.unwrap_or(char::REPLACEMENT_CHARACTER));
        }
        if !chunk.invalid().is_empty() {
            emit(char::REPLACEMENT_CHARACTER);
        }
    }
}

/// Reads what follows a backslash.
fn decode_escape(letters: &mut std::str::Chars<'_>) -> Option<char> {
    match letters.next()? {
        'n' => Some('\n'),
        'r' => Some('\r'),
        't' => Some('\t'),
        'b' => Some('\x08'),
        'f' => Some('\x0c'),
        'u' => {
            let first = code_unit(letters)?;
            char::from_u32(first.into()).or_else(|| {
                *letters = letters.as_str().strip_prefix(r"\u")?.chars();
                char::decode_utf16([first, code_unit(letters)?]).next()?.ok()
            })
        }
        other => Some(other),
    }
}

fn code_unit(letters: &mut std::str::Chars<'_>) -> Option<u16> {
    let (digits, rest) = letters.as_str().split_at_checked(4)?;
    let unit = u16::from_str_radix(digits, 16).ok()?;
    *letters = rest.chars();
    Some(unit)
}
