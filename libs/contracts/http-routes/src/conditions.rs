//! Conditional and range requests (RFC 9110, sections 13 and 14), decided from the headers and a file's validators.

use axum::http::{HeaderMap, HeaderValue};
use std::ops::Range;
use std::time::{Duration, UNIX_EPOCH};

/// What identifies one version of a file.
pub trait Validators {
    /// Whether `tag`, with its quotes, names exactly these bytes.
    fn has_etag(&self, tag: &str) -> bool;

    /// `Last-Modified`, in Unix seconds.
    fn modified_s(&self) -> u64;

    /// Whether `tag` names this version in any content coding.
    fn has_etag_in_any_coding(&self, tag: &str) -> bool {
        self.has_etag(tag)
    }

    /// Whether a copy of that date is this version.
    fn is_unmodified_since(&self, date_s: u64) -> bool {
        self.modified_s() <= date_s
    }
}

/// The headers of a request.
pub trait HeaderLines {
    /// The value of each line with this lower-case name.
    fn values(&self, name: &'static str) -> impl Iterator<Item = &[u8]>;
}

impl HeaderLines for HeaderMap {
    fn values(&self, name: &'static str) -> impl Iterator<Item = &[u8]> {
        self.get_all(name).iter().map(HeaderValue::as_bytes)
    }
}

/// How to answer a `GET` or `HEAD`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ReadPlan {
    /// 200.
    Whole,
    /// 206. The range is not empty, and within the file.
    Partial(Range<u64>),
    /// 304.
    NotModified,
    /// 412.
    PreconditionFailed,
    /// 416.
    RangeNotSatisfiable,
}

/// One element of a list of entity tags.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct EntityTag<'a> {
    /// Whether it starts with `W/`. Only `If-None-Match` accepts such a tag.
    pub is_weak: bool,
    /// The rest as it was sent, with any quotes.
    pub opaque: &'a str,
}

impl<'a> EntityTag<'a> {
    /// `*`
    pub const ANY: Self = Self { is_weak: false, opaque: "*" };

    /// The text between the quotes; `None` if the tag is malformed.
    pub fn unquoted(self) -> Option<&'a str> {
        self.opaque.strip_prefix('"')?.strip_suffix('"').filter(|text| !text.contains('"'))
    }
}

/// The elements of `If-Match` or `If-None-Match` that are not empty. The caller decides what a malformed one means.
pub fn split_etags(list: &str) -> impl Iterator<Item = EntityTag<'_>> {
    let mut is_quoted = false;
    let elements = list.split(move |letter: char| {
        is_quoted ^= letter == '"';
        letter == ',' && !is_quoted
    });
    elements.map(str::trim).filter(|element| !element.is_empty()).map(|element| {
        let weak = element.strip_prefix("W/");
        EntityTag { is_weak: weak.is_some(), opaque: weak.unwrap_or(element) }
    })
}

/// Evaluates the conditions in the order of section 13.2.2, then the range.
pub fn plan_read(headers: &impl HeaderLines, file: &dyn Validators, size: u64) -> ReadPlan {
    if !is_expected_version(headers, Some(file)) {
        ReadPlan::PreconditionFailed
    } else if is_cached(headers, file) {
        ReadPlan::NotModified
    } else {
        plan_range(headers, file, size)
    }
}

/// Evaluates only `Range` and `If-Range`.
pub fn plan_range(headers: &impl HeaderLines, file: &dyn Validators, size: u64) -> ReadPlan {
    let is_same_version = |validator| match parse_http_date(validator) {
        Some(date_s) => date_s == file.modified_s(),
        None => file.has_etag(validator),
    };
    let range =
        first_line(headers, "range").filter(|_| first_line(headers, "if-range").is_none_or(is_same_version));
    match range.and_then(|range| parse_range(range, size)) {
        None => ReadPlan::Whole,
        Some(range) if range.is_empty() => ReadPlan::RangeNotSatisfiable,
        Some(range) => ReadPlan::Partial(range),
    }
}

/// Evaluates `If-Match`, or else `If-Unmodified-Since`. `file` is `None` if it does not exist.
pub fn is_expected_version(headers: &impl HeaderLines, file: Option<&dyn Validators>) -> bool {
    lists_etag(headers, "if-match", file).unwrap_or_else(|| {
        let date_s = first_line(headers, "if-unmodified-since").and_then(parse_http_date);
        date_s.zip(file).is_none_or(|(date_s, file)| file.is_unmodified_since(date_s))
    })
}

/// Whether the client has this version, by `If-None-Match` or else by `If-Modified-Since`.
pub fn is_cached(headers: &impl HeaderLines, file: &dyn Validators) -> bool {
    lists_etag(headers, "if-none-match", Some(file)).unwrap_or_else(|| {
        let date_s = first_line(headers, "if-modified-since").and_then(parse_http_date);
        date_s.is_some_and(|date_s| file.is_unmodified_since(date_s))
    })
}

/// Whether a write has any condition.
pub fn is_conditional_write(headers: &impl HeaderLines) -> bool {
    ["if-match", "if-none-match", "if-unmodified-since"]
        .iter()
        .any(|name| first_line(headers, name).is_some())
}

/// Whether a write may replace or delete `current`, which is `None` if the file does not exist.
pub fn permits_write(headers: &impl HeaderLines, current: Option<&dyn Validators>) -> bool {
    is_expected_version(headers, current) && lists_etag(headers, "if-none-match", current) != Some(true)
}

/// Formats Unix milliseconds as an HTTP date.
pub fn http_date(time_ms: u64) -> String {
    // The formatter panics after the year 9999.
    const TIME_MS_MAX: u64 = 253_402_300_799_000;
    httpdate::fmt_http_date(UNIX_EPOCH + Duration::from_millis(time_ms.min(TIME_MS_MAX)))
}

/// An HTTP date in Unix seconds.
pub fn parse_http_date(text: &str) -> Option<u64> {
    Some(httpdate::parse_http_date(text).ok()?.duration_since(UNIX_EPOCH).ok()?.as_secs())
}

/// A position in a range: digits only, and `u64::MAX` for any larger number.
pub fn parse_position(digits: &str) -> Option<u64> {
    let is_number = !digits.is_empty() && digits.bytes().all(|byte| byte.is_ascii_digit());
    is_number.then(|| digits.parse().unwrap_or(u64::MAX))
}

/// A line that is not UTF-8 reads as empty, and so matches nothing.
fn first_line<'a>(headers: &'a impl HeaderLines, name: &'static str) -> Option<&'a str> {
    headers.values(name).next().map(|line| str::from_utf8(line).unwrap_or_default())
}

/// Whether the header `name` matches `file`; `None` without that header. Only `If-None-Match` accepts weak tags.
fn lists_etag(headers: &impl HeaderLines, name: &'static str, file: Option<&dyn Validators>) -> Option<bool> {
    first_line(headers, name)?;
    let lines = headers.values(name).filter_map(|line| str::from_utf8(line).ok());
    let mut tags = lines.flat_map(split_etags).filter(|tag| !tag.is_weak || name == "if-none-match");
    Some(
        file.is_some_and(|file| {
            tags.any(|tag| tag == EntityTag::ANY || file.has_etag_in_any_coding(tag.opaque))
        }),
    )
}

/// Returns the bytes of the file that `header` selects. A server may ignore any `Range`; this one ignores what is not a
/// single valid byte range.
fn parse_range(header: &str, size: u64) -> Option<Range<u64>> {
    let (_, range) = header.split_once('=').filter(|(unit, _)| unit.eq_ignore_ascii_case("bytes"))?;
    let position = |digits: &str| parse_position(digits.trim());
    match range.trim().split_once('-')? {
        // An empty file has no range to name in `Content-Range`, so it is sent whole.
        ("", _) if size == 0 => None,
        ("", length) => Some(size.saturating_sub(position(length)?)..size),
        (first, "") => Some(position(first)?..size),
        (first, last) => {
            let (first, last) = (position(first)?, position(last)?);
            (first <= last).then(|| first..last.saturating_add(1).min(size))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    const MODIFIED: &str = "Thu, 01 Jan 1970 00:00:05 GMT";
    const EARLIER: &str = "Thu, 01 Jan 1970 00:00:04 GMT";

    struct File;

    impl Validators for File {
        fn has_etag(&self, tag: &str) -> bool {
            tag == "\"e\""
        }

        fn modified_s(&self) -> u64 {
            5
        }
    }

    fn header_map(lines: &[(&str, &str)]) -> HeaderMap {
        lines.iter().map(|(name, value)| (name.parse().unwrap(), value.parse().unwrap())).collect()
    }

    /// Conditions take precedence in the order of the RFC, and a range applies only to the version that `If-Range` names.
    #[test]
    fn reads() {
        use ReadPlan::{NotModified, Partial, PreconditionFailed, RangeNotSatisfiable, Whole};
        let cases: [(&[(&str, &str)], ReadPlan); 20] = [
            (&[], Whole),
            (&[("range", "bytes=2-4")], Partial(2..5)),
            (&[("range", "bytes=2-")], Partial(2..10)),
            (&[("range", "bytes=-3")], Partial(7..10)),
            (&[("range", "bytes=-30")], Partial(0..10)),
            (&[("range", "bytes=9-99999999999999999999999")], Partial(9..10)),
            (&[("range", "bytes=10-")], RangeNotSatisfiable),
            (&[("range", "bytes=-0")], RangeNotSatisfiable),
            (&[("range", "bytes=4-2")], Whole),
            (&[("range", "bytes=0-1,3-4")], Whole),
            (&[("range", "bytes=2-"), ("if-range", "\"e\"")], Partial(2..10)),
            (&[("range", "bytes=2-"), ("if-range", MODIFIED)], Partial(2..10)),
            (&[("range", "bytes=2-"), ("if-range", "W/\"e\"")], Whole),
            (&[("range", "bytes=2-"), ("if-range", EARLIER)], Whole),
            (&[("if-none-match", "\"a\", W/\"e\"")], NotModified),
            (&[("if-none-match", "\"a\""), ("if-modified-since", MODIFIED)], Whole),
            (&[("if-modified-since", MODIFIED)], NotModified),
            (&[("if-match", "W/\"e\"")], PreconditionFailed),
            (&[("if-match", "\"e\""), ("if-unmodified-since", EARLIER)], Whole),
            (&[("if-unmodified-since", EARLIER), ("if-none-match", "*")], PreconditionFailed),
        ];
        for (headers, plan) in cases {
            assert_eq!(plan_read(&header_map(headers), &File, 10), plan, "{headers:?}");
        }
        assert_eq!(plan_read(&header_map(&[("range", "bytes=-5")]), &File, 0), Whole);
    }

    /// A conditional write succeeds only on the version that it names.
    #[test]
    fn writes() {
        for (header, on_existing, on_missing) in [
            (("if-none-match", "*"), false, true),
            (("if-match", "*"), true, false),
            (("if-match", "\"e\""), true, false),
            (("if-match", "e"), false, false),
            (("if-unmodified-since", EARLIER), false, true),
        ] {
            let headers = header_map(&[header]);
            assert!(is_conditional_write(&headers));
            let permitted = (permits_write(&headers, Some(&File)), permits_write(&headers, None));
            assert_eq!(permitted, (on_existing, on_missing), "{header:?}");
        }
    }

    proptest! {
        /// No header selects bytes outside the file.
        #[test]
        fn ranges_stay_within_the_file(header in "bytes=[0-9]{0,21}[-, +]{0,2}[0-9]{0,21}", size in 0..2000_u64) {
            if let ReadPlan::Partial(range) = plan_read(&header_map(&[("range", &header)]), &File, size) {
                prop_assert!(range.start < range.end && range.end <= size);
            }
        }
    }

    /// A comma within quotes is part of its tag.
    #[test]
    fn lists_split_outside_quotes() {
        let tags = split_etags(r#", "a,*,b" ,W/"c",, d, "e" "f""#).map(|tag| (tag.is_weak, tag.unquoted()));
        assert_eq!(
            Vec::from_iter(tags),
            [(false, Some("a,*,b")), (true, Some("c")), (false, None), (false, None)]
        );
    }
}
