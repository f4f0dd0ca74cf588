//! The path and query of a request, and the percent-encoding of every URL that the server sends.
//!
//! Files and rules see one decoded form of a path, so that no other spelling gets past a rule. What a rule captures is cut from
//! the path as it was sent, so that `%2F` and `%2B` keep their meaning for the next server.

use percent_encoding::{AsciiSet, CONTROLS, NON_ALPHANUMERIC, percent_decode_str, percent_encode};
use std::borrow::Cow;
use std::ops::Range;

/// The characters that no part of a URL may contain. Browsers read a backslash as a slash.
const ILLEGAL: &AsciiSet = &CONTROLS.add(b' ').add(b'"').add(b'<').add(b'>').add(b'\\').add(b'`').add(b'%');

/// The characters that a path may not contain.
const NOT_IN_PATH: &AsciiSet = &ILLEGAL.add(b'?').add(b'#').add(b'{').add(b'}').add(b'^').add(b'|');

/// Everything but the unreserved characters of RFC 3986.
const RESERVED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'.').remove(b'_').remove(b'~');

/// See the module.
#[derive(Clone, Debug)]
pub(crate) struct RequestPath<'a> {
    raw: &'a str,
    /// Starts with a slash, and has neither repeated slashes nor `.` or `..` segments.
    pub(crate) decoded: Cow<'a, str>,
    /// As it was sent, without the `?`.
    pub(crate) query: &'a str,
}

impl<'a> RequestPath<'a> {
    /// Parses a request target; `None` if it is not a path or escapes the site's root.
    pub(crate) fn parse(target: &'a str) -> Option<Self> {
        let target = target.split_once('#').map_or(target, |(target, _)| target);
        let (raw, query) = target.split_once('?').unwrap_or((target, ""));
        let decoded = match raw.contains('%') || raw.contains("//") {
            true => {
                Cow::Owned(String::from_utf8(decode_with_offsets(raw).map(|(_, byte)| byte).collect()).ok()?)
            }
            false => Cow::Borrowed(raw),
        };
        let is_valid = raw.starts_with('/') && !decoded.contains(['\0', '\\']) && !has_dot_segment(&decoded);
        is_valid.then_some(Self { raw, decoded, query })
    }

    /// A range of the decoded path in the client's spelling, fit for the path of a URL.
    pub(crate) fn encoded_range(&self, range: Range<usize>) -> String {
        let offset =
            |index| decode_with_offsets(self.raw).nth(index).map_or(self.raw.len(), |(offset, _)| offset);
        percent_escape(&self.raw[offset(range.start)..offset(range.end)], NOT_IN_PATH)
    }

    /// The query's decoded names and values.
    pub(crate) fn query_parameters(&self) -> impl Iterator<Item = (Vec<u8>, Vec<u8>)> {
        let pairs = self.query.split('&').filter(|pair| !pair.is_empty());
        pairs.map(|pair| {
            let (name, value) = pair.split_once('=').unwrap_or((pair, ""));
            (decode_parameter(name), decode_parameter(value))
        })
    }
}

/// Whether a decoded path has a segment that URL parsers resolve.
pub(crate) fn has_dot_segment(path: &str) -> bool {
    path.split(['/', '\\']).any(|segment| matches!(segment, "." | ".."))
}

/// Decodes a query parameter's name or value.
pub(crate) fn decode_parameter(text: &str) -> Vec<u8> {
    percent_decode_str(&text.replace('+', " ")).collect()
}

/// Encodes a decoded path.
pub(crate) fn encode_path(path: &str) -> String {
    percent_encode(path.as_bytes(), NOT_IN_PATH).to_string()
}

/// Encodes decoded bytes so that they are plain text in any part of a URL.
pub(crate) fn encode_component(bytes: &[u8]) -> String {
    percent_encode(bytes, RESERVED).to_string()
}

/// Encodes what is illegal in a URL or a part of one, and keeps its delimiters and escapes.
pub(crate) fn escape_url(url: &str) -> String {
    percent_escape(url, ILLEGAL)
}

fn percent_escape(text: &str, set: &'static AsciiSet) -> String {
    let mut escaped = String::with_capacity(text.len());
    for (offset, byte) in text.bytes().enumerate() {
        match escaped_byte(&text.as_bytes()[offset..]) {
            Some(_) => escaped.push('%'),
            None => escaped.extend(percent_encode(&[byte], set)),
        }
    }
    escaped
}

/// The value of the `%XX` that `bytes` start with.
fn escaped_byte(bytes: &[u8]) -> Option<u8> {
    let [b'%', high, low, ..] = *bytes else { return None };
    u8::try_from(char::from(high).to_digit(16)? * 16 + char::from(low).to_digit(16)?).ok()
}

/// The decoded bytes of a path, each with its offset in `raw`. Of repeated slashes only the first is returned.
fn decode_with_offsets(raw: &str) -> impl Iterator<Item = (usize, u8)> {
    let (mut next, mut previous) = (0, 0);
    std::iter::from_fn(move || {
        loop {
            let (offset, rest) = (next, &raw.as_bytes()[next..]);
            let (byte, length) = escaped_byte(rest).map_or((*rest.first()?, 1), |byte| (byte, 3));
            next += length;
            if std::mem::replace(&mut previous, byte) != b'/' || byte != b'/' {
                return Some((offset, byte));
            }
        }
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A path has one decoded form, and none leads out of the site.
    #[test]
    fn paths_stay_within() {
        let decoded = |target| RequestPath::parse(target).map(|path| path.decoded);
        assert_eq!(decoded("/a%20b/%C3%BC?x=/..").as_deref(), Some("/a b/ü"));
        assert_eq!(decoded("//a/%2f/b/100%").as_deref(), Some("/a/b/100%"));
        for out in ["/../a", "/a/%2e%2e/b", "/a/..%2fb", "/a\\b", "/%00", "a", "/%ff", "/.", "*", "%2Fa"] {
            assert_eq!(decoded(out), None, "{out}");
        }
    }
}
