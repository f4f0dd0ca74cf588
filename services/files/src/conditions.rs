//! Conditional and range requests (RFC 9110, sections 13 and 14), decided from the headers and a file's validators.

use axum::http::header::{IF_MATCH, IF_MODIFIED_SINCE, IF_NONE_MATCH, IF_RANGE, IF_UNMODIFIED_SINCE, RANGE};
use axum::http::{HeaderMap, HeaderName};
use std::ops::Range;
use std::time::{Duration, UNIX_EPOCH};

/// What identifies one version of a file.
#[derive(Clone, Debug)]
pub(crate) struct Validators {
    /// With its quotes.
    pub(crate) etag: String,
    pub(crate) modified_ms: u64,
}

/// How to answer a `GET` or `HEAD`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum ReadPlan {
    Whole,
    /// Not empty, and within the file.
    Partial(Range<u64>),
    NotModified,
    PreconditionFailed,
    RangeNotSatisfiable,
}

/// Evaluates the conditions in the order of section 13.2.2, then the range.
pub(crate) fn plan_read(headers: &HeaderMap, file: &Validators, size: u64) -> ReadPlan {
    if !is_expected_version(headers, Some(file)) {
        return ReadPlan::PreconditionFailed;
    }
    let is_cached = lists_etag(headers, &IF_NONE_MATCH, Some(file)).unwrap_or_else(|| {
        date_in_seconds(headers, &IF_MODIFIED_SINCE).is_some_and(|since| file.modified_ms / 1000 <= since)
    });
    if is_cached {
        return ReadPlan::NotModified;
    }
    let is_same_version = headers.get(IF_RANGE).is_none_or(|validator| {
        *validator == file.etag || date_in_seconds(headers, &IF_RANGE) == Some(file.modified_ms / 1000)
    });
    let range = headers.get(RANGE).and_then(|range| range.to_str().ok()).filter(|_| is_same_version);
    match range.and_then(|range| parse_range(range, size)) {
        None => ReadPlan::Whole,
        Some(range) if range.is_empty() => ReadPlan::RangeNotSatisfiable,
        Some(range) => ReadPlan::Partial(range),
    }
}

/// Whether a write has any condition.
pub(crate) fn is_conditional_write(headers: &HeaderMap) -> bool {
    [IF_MATCH, IF_NONE_MATCH, IF_UNMODIFIED_SINCE].iter().any(|name| headers.contains_key(name))
}

/// Whether a write may replace or delete `current`, which is `None` if the file does not exist.
pub(crate) fn permits_write(headers: &HeaderMap, current: Option<&Validators>) -> bool {
    is_expected_version(headers, current) && lists_etag(headers, &IF_NONE_MATCH, current) != Some(true)
}

/// Formats milliseconds since 1970 as an HTTP date.
pub(crate) fn http_date(time_ms: u64) -> String {
    // The formatter panics after the year 9999.
    const TIME_MS_MAX: u64 = 253_402_300_799_000;
    httpdate::fmt_http_date(UNIX_EPOCH + Duration::from_millis(time_ms.min(TIME_MS_MAX)))
}

fn is_expected_version(headers: &HeaderMap, file: Option<&Validators>) -> bool {
    lists_etag(headers, &IF_MATCH, file).unwrap_or_else(|| {
        let dates = date_in_seconds(headers, &IF_UNMODIFIED_SINCE).zip(file);
        dates.is_none_or(|(since, file)| file.modified_ms / 1000 <= since)
    })
}

/// Whether the header `name` matches `file`; `None` without that header. Only `If-None-Match` accepts weak tags.
fn lists_etag(headers: &HeaderMap, name: &HeaderName, file: Option<&Validators>) -> Option<bool> {
    headers.get(name)?;
    let lines = headers.get_all(name).iter().filter_map(|line| line.to_str().ok());
    let mut tags = lines.flat_map(|line| line.split(',')).map(str::trim);
    Some(file.is_some_and(|file| {
        tags.any(|tag| {
            let strong = tag.strip_prefix("W/").filter(|_| *name == IF_NONE_MATCH).unwrap_or(tag);
            tag == "*" || strong == file.etag
        })
    }))
}

fn date_in_seconds(headers: &HeaderMap, name: &HeaderName) -> Option<u64> {
    let date = httpdate::parse_http_date(headers.get(name)?.to_str().ok()?).ok()?;
    Some(date.duration_since(UNIX_EPOCH).ok()?.as_secs())
}

/// Returns the bytes of the file that `header` selects. A server may ignore any `Range`; this one ignores what is not a
/// single valid byte range.
fn parse_range(header: &str, size: u64) -> Option<Range<u64>> {
    let (_, range) = header.split_once('=').filter(|(unit, _)| unit.eq_ignore_ascii_case("bytes"))?;
    let position = |digits: &str| {
        let is_number = !digits.is_empty() && digits.bytes().all(|byte| byte.is_ascii_digit());
        is_number.then(|| digits.parse().unwrap_or(u64::MAX))
    };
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
    use crate::testing::header_map;
    use proptest::prelude::*;

    const MODIFIED: &str = "Thu, 01 Jan 1970 00:00:05 GMT";
    const EARLIER: &str = "Thu, 01 Jan 1970 00:00:04 GMT";

    fn file() -> Validators {
        Validators { etag: "\"e\"".into(), modified_ms: 5_900 }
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
            assert_eq!(plan_read(&header_map(headers), &file(), 10), plan, "{headers:?}");
        }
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
            let permitted = (permits_write(&headers, Some(&file())), permits_write(&headers, None));
            assert_eq!(permitted, (on_existing, on_missing), "{header:?}");
        }
    }

    proptest! {
        /// No header selects bytes outside the file.
        #[test]
        fn ranges_stay_within_the_file(header in "bytes=[0-9]{0,21}[-, +]{0,2}[0-9]{0,21}", size in 0..2000_u64) {
            if let ReadPlan::Partial(range) = plan_read(&header_map(&[("range", &header)]), &file(), size) {
                prop_assert!(range.start < range.end && range.end <= size);
            }
        }
    }
}
