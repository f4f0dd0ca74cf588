//! Conditional and range requests (RFC 9110, sections 13 and 14).

use crate::site::SiteFile;
use service_http1::Request;
use std::time::{Duration, UNIX_EPOCH};

/// The result of evaluating a request's conditions and range.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ConditionalRangeOutcome {
    Whole,
    /// A byte range.
    Part {
        from: u64,
        bytes: u64,
    },
    /// The client's copy is current.
    Unchanged,
    /// The range is not satisfiable.
    OutOfRange,
    /// A precondition does not hold.
    PreconditionFailed,
}

fn header_text<'b>(request: &Request<'_, 'b>, name: &str) -> Option<&'b str> {
    std::str::from_utf8(request.header(name)?).ok()
}

/// A date in seconds since 1970.
fn parse_http_date(date: &str) -> Option<u64> {
    let time = httpdate::parse_http_date(date).ok()?;
    Some(time.duration_since(UNIX_EPOCH).unwrap_or(Duration::ZERO).as_secs())
}

/// An ETag without its weak prefix.
fn strip_weak_prefix(tag: &str) -> &str {
    tag.trim().trim_start_matches("W/")
}

/// The ETag of a file's gzip representation.
pub(crate) fn to_gzip_etag(etag: &str) -> String {
    format!("{}-gzip\"", etag.trim_end_matches('"'))
}

impl ConditionalRangeOutcome {
    /// Evaluates the request's conditions and range against the file.
    pub(crate) fn evaluate(request: &Request<'_, '_>, file: &SiteFile) -> Self {
        let is_same = |tag: &str| {
            let tag = strip_weak_prefix(tag);
            tag == file.etag || (file.gzip.is_some() && tag == to_gzip_etag(&file.etag))
        };
        // A date between the two may be that of an earlier version, published from a machine with another clock.
        let is_current = |known: u64| known == file.modified || known >= file.current_since;
        let is_required = match header_text(request, "if-match") {
            Some(tags) => {
                tags.trim() == "*" || tags.split(',').any(|tag| !tag.trim().starts_with("W/") && is_same(tag))
            }
            None => {
                header_text(request, "if-unmodified-since").and_then(parse_http_date).is_none_or(is_current)
            }
        };
        if !is_required {
            return Self::PreconditionFailed;
        }
        let is_known = match header_text(request, "if-none-match") {
            Some(tags) => tags.trim() == "*" || tags.split(',').any(is_same),
            None => {
                header_text(request, "if-modified-since").and_then(parse_http_date).is_some_and(is_current)
            }
        };
        if is_known {
            return Self::Unchanged;
        }
        let Some(range) = header_text(request, "range") else { return Self::Whole };
        // A range of a different version would not fit the client's copy.
        let fits = header_text(request, "if-range").is_none_or(|known| match known.starts_with('"') {
            true => known == file.etag,
            false => parse_http_date(known) == Some(file.modified),
        });
        if fits { Self::from_range(range, file.bytes) } else { Self::Whole }
    }

    /// Parses `range`. Multiple or invalid ranges select the whole file.
    fn from_range(range: &str, bytes: u64) -> Self {
        let Some((first, last)) = range.strip_prefix("bytes=").and_then(|range| range.split_once('-')) else {
            return Self::Whole;
        };
        let (first, last) = (first.trim(), last.trim());
        let number = |text: &str| {
            text.bytes().all(|byte| byte.is_ascii_digit()).then(|| text.parse::<u64>().ok()).flatten()
        };
        let (from, to) = match (number(first), number(last)) {
            (None, Some(count)) if first.is_empty() => {
                (bytes.saturating_sub(count), if count == 0 { 0 } else { bytes })
            }
            (Some(from), None) if last.is_empty() => (from, bytes),
            (Some(from), Some(last)) if from <= last => (from, last.saturating_add(1).min(bytes)),
            _ => return Self::Whole,
        };
        if from < to { Self::Part { from, bytes: to - from } } else { Self::OutOfRange }
    }
}

/// Whether the request's `accept-encoding` allows gzip.
pub(crate) fn accepts_gzip(request: &Request<'_, '_>) -> bool {
    let weight = |coding: &str| {
        let weight =
            coding.split(';').skip(1).find_map(|part| part.trim().strip_prefix("q=")?.parse::<f32>().ok());
        weight.unwrap_or(1.0) > 0.0
    };
    let codings = header_text(request, "accept-encoding").unwrap_or_default().split(',');
    let mut ours = codings.filter(|coding| {
        let name = coding.split(';').next().unwrap_or_default().trim();
        name.eq_ignore_ascii_case("gzip") || name.eq_ignore_ascii_case("x-gzip") || name == "*"
    });
    ours.next().is_some_and(weight)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::site::ContentLocation;
    use proptest::prelude::*;
    use service_http1::empty_header_slots;

    fn ask<T>(headers: &str, look: impl Fn(&Request<'_, '_>, &SiteFile) -> T) -> T {
        let stored = || ContentLocation::Stored("x".into());
        let file = SiteFile::new("/a.txt", (stored(), 100), Some((stored(), 10)), ("abc", 1_000_000_000));
        let head = format!("GET / HTTP/1.1\r\nHost: a\r\n{headers}\r\n\r\n");
        let mut room = empty_header_slots();
        let (request, _) = Request::read(head.as_bytes(), &mut room).unwrap().unwrap();
        look(&request, &file)
    }

    #[test]
    fn parts_and_conditions() {
        let part = |from, bytes| ConditionalRangeOutcome::Part { from, bytes };
        for (headers, wanted) in [
            ("X: y", ConditionalRangeOutcome::Whole),
            ("Range: bytes=0-9", part(0, 10)),
            ("Range: bytes=90-", part(90, 10)),
            ("Range: bytes=90-1000", part(90, 10)),
            ("Range: bytes=-10", part(90, 10)),
            ("Range: bytes=-1000", part(0, 100)),
            ("Range: bytes=100-", ConditionalRangeOutcome::OutOfRange),
            ("Range: bytes=-0", ConditionalRangeOutcome::OutOfRange),
            ("Range: bytes=9-1", ConditionalRangeOutcome::Whole),
            ("Range: bytes=0-1,5-6", ConditionalRangeOutcome::Whole),
            ("Range: lines=0-1", ConditionalRangeOutcome::Whole),
            ("Range: bytes=+1-2", ConditionalRangeOutcome::Whole),
            ("If-None-Match: \"x\", W/\"abc\"", ConditionalRangeOutcome::Unchanged),
            ("If-None-Match: \"abc-gzip\"", ConditionalRangeOutcome::Unchanged),
            ("If-None-Match: *", ConditionalRangeOutcome::Unchanged),
            (
                "If-None-Match: \"x\"\r\nIf-Modified-Since: Sun, 09 Sep 2001 01:46:40 GMT",
                ConditionalRangeOutcome::Whole,
            ),
            ("If-Modified-Since: Sun, 09 Sep 2001 01:46:40 GMT", ConditionalRangeOutcome::Unchanged),
            ("If-Modified-Since: Sun, 09 Sep 2001 01:46:39 GMT", ConditionalRangeOutcome::Whole),
            ("If-Match: \"x\", \"abc\"", ConditionalRangeOutcome::Whole),
            ("If-Match: W/\"abc\"", ConditionalRangeOutcome::PreconditionFailed),
            ("If-Unmodified-Since: Sun, 09 Sep 2001 01:46:40 GMT", ConditionalRangeOutcome::Whole),
            (
                "If-Unmodified-Since: Sun, 09 Sep 2001 01:46:39 GMT",
                ConditionalRangeOutcome::PreconditionFailed,
            ),
            ("If-Modified-Since: nonsense", ConditionalRangeOutcome::Whole),
            ("Range: bytes=0-9\r\nIf-Range: \"abc\"", part(0, 10)),
            ("Range: bytes=0-9\r\nIf-Range: \"x\"", ConditionalRangeOutcome::Whole),
            ("Range: bytes=0-9\r\nIf-Range: Sun, 09 Sep 2001 01:46:40 GMT", part(0, 10)),
        ] {
            assert_eq!(ask(headers, ConditionalRangeOutcome::evaluate), wanted, "{headers}");
        }
        for (headers, takes) in [
            ("Accept-Encoding: br, GZIP", true),
            ("Accept-Encoding: gzip;q=0", false),
            ("Accept-Encoding: *", true),
            ("Accept-Encoding: br", false),
            ("X: y", false),
        ] {
            assert_eq!(ask(headers, |request, _| accepts_gzip(request)), takes, "{headers}");
        }
    }

    proptest! {
        /// A resolved range is always within the file, and never empty.
        #[test]
        fn any_range(range in "bytes=[0-9]{0,20}-[0-9]{0,20}", bytes in 0..1000_u64) {
            if let ConditionalRangeOutcome::Part { from, bytes: count } = ConditionalRangeOutcome::from_range(&range, bytes) {
                prop_assert!(count > 0 && from + count <= bytes);
            }
        }
    }
}
