//! W3C `tracestate`: vendor-specific trace data, propagated unchanged.
//!
//! A list that violates the recommendation is dropped entirely, and the trace continues without it.

use std::fmt;
use std::sync::Arc;

/// More members than these make a list invalid.
const MEMBERS_MAX: usize = 32;

/// The most bytes propagated, including commas. The recommendation requires no more.
const BYTES_MAX: usize = 512;

/// Members longer than this are the first to go where a list is too long, in bytes.
const LONG_BYTES: usize = 128;

/// The longest key and the longest value, in bytes.
const KEY_BYTES_MAX: usize = 256;
const VALUE_BYTES_MAX: usize = 256;

/// A validated `tracestate` list. Clones share the text.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TraceState(Option<Arc<str>>);

impl TraceState {
    /// Joins the headers in order. The result is empty if any member is invalid.
    pub fn from_headers<'h>(headers: impl Iterator<Item = &'h [u8]>) -> Self {
        let mut members: Vec<&[u8]> = Vec::new();
        for member in headers.flat_map(|header| header.split(|byte| *byte == b',')) {
            let member = member.trim_ascii();
            if member.is_empty() {
                continue;
            }
            if members.len() == MEMBERS_MAX || !is_valid_member(member) {
                return Self::default();
            }
            members.push(member);
        }
        while members.iter().map(|member| member.len() + 1).sum::<usize>() > BYTES_MAX + 1 {
            let last = members.len() - 1;
            members.remove(members.iter().rposition(|member| member.len() > LONG_BYTES).unwrap_or(last));
        }
        let text = members.join(&b","[..]);
        Self(String::from_utf8(text).ok().filter(|text| !text.is_empty()).map(Arc::from))
    }

    /// The header value; empty if there are no members.
    pub fn as_str(&self) -> &str {
        self.0.as_deref().unwrap_or_default()
    }
}

impl fmt::Display for TraceState {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}

/// `key=value`, of ASCII alone.
fn is_valid_member(member: &[u8]) -> bool {
    let Some(equals) = member.iter().position(|byte| *byte == b'=') else { return false };
    let (key, value) = (&member[..equals], &member[equals + 1..]);
    let is_fit = |byte: &u8| matches!(byte, b' '..=b'~') && *byte != b'=';
    is_valid_key(key) && (1..=VALUE_BYTES_MAX).contains(&value.len()) && value.iter().all(is_fit)
}

/// Validates a key by level 2 of the recommendation, a superset of level 1.
fn is_valid_key(key: &[u8]) -> bool {
    let begins = |byte: &u8| byte.is_ascii_lowercase() || byte.is_ascii_digit();
    let is_fit = |byte: &u8| begins(byte) || b"_-*/@".contains(byte);
    key.len() <= KEY_BYTES_MAX && key.first().is_some_and(begins) && key.iter().all(is_fit)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(headers: &[&str]) -> String {
        TraceState::from_headers(headers.iter().map(|header| header.as_bytes())).to_string()
    }

    /// Lists are propagated unchanged, also across several headers, without empty members.
    #[test]
    fn lists_are_handed_on() {
        assert_eq!(
            read(&["rojo=00f067aa0ba902b7,congo=t61rcWkgMzE"]),
            "rojo=00f067aa0ba902b7,congo=t61rcWkgMzE"
        );
        assert_eq!(read(&["a=1 , ,b= 2", "fw529a3039@dt=FfAAAA"]), "a=1,b= 2,fw529a3039@dt=FfAAAA");
        assert_eq!(read(&["0a/b*c_d-e@z=!~"]), "0a/b*c_d-e@z=!~");
        assert_eq!(read(&[]), "");
        assert_eq!(read(&["", " ,\t"]), "");
    }

    /// One invalid member drops the whole list.
    #[test]
    fn what_breaks_a_rule_is_dropped() {
        let (key, value) = ("k".repeat(257), "v".repeat(257));
        for bad in [
            "b",
            "=1",
            "b=",
            "B=1",
            "b=1=2",
            "b=\u{e4}",
            "b=\u{7}",
            "@b=1",
            "b.c=1",
            &format!("{key}=1"),
            &format!("b={value}"),
        ] {
            assert_eq!(read(&["a=1", bad]), "", "{bad}");
        }
        let many = |count: usize| (0..count).map(|n| format!("k{n}=1")).collect::<Vec<_>>().join(",");
        assert_eq!(read(&[&many(32)]), many(32));
        assert_eq!(read(&[&many(33)]), "");
    }

    /// Of a list that is too long the long members go first, and then the last.
    #[test]
    fn long_lists_are_cut() {
        let (long, short) =
            (format!("long={}", "v".repeat(200)), |n: usize| format!("s{n}={}", "v".repeat(97)));
        let list = [short(0), long, short(1), short(2), short(3)].join(",");
        assert_eq!(read(&[&list]), [short(0), short(1), short(2), short(3)].join(","));
        let list: Vec<String> = (0..6).map(short).collect();
        let cut = read(&[&list.join(",")]);
        assert_eq!(cut, list[..5].join(","));
        assert!(cut.len() <= BYTES_MAX);
        let whole = format!("a={},b={}", "v".repeat(250), "v".repeat(255));
        assert_eq!(whole.len(), 510);
        assert_eq!(read(&[&whole]), whole);
    }
}
