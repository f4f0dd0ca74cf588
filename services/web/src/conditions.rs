//! Which representation of a site's file a request selects, and which part of it.

use crate::site::SiteFile;
use http_routes::conditions::{HeaderLines, ReadPlan, Validators, plan_read};
use service_http1::Request;

/// The ETag of a file's gzip representation.
pub(crate) fn to_gzip_etag(etag: &str) -> String {
    format!("{}-gzip\"", etag.trim_end_matches('"'))
}

pub(crate) fn plan_response(request: &Request<'_, '_>, file: &SiteFile) -> ReadPlan {
    plan_read(&RequestHeaders(request), file, file.bytes)
}

struct RequestHeaders<'a>(&'a Request<'a, 'a>);

impl HeaderLines for RequestHeaders<'_> {
    fn values(&self, name: &'static str) -> impl Iterator<Item = &[u8]> {
        self.0.headers_of(name)
    }
}

impl Validators for SiteFile {
    fn has_etag(&self, tag: &str) -> bool {
        tag == self.etag
    }

    fn modified_s(&self) -> u64 {
        self.modified
    }

    fn has_etag_in_any_coding(&self, tag: &str) -> bool {
        self.has_etag(tag) || (self.gzip.is_some() && tag == to_gzip_etag(&self.etag))
    }

    /// A date between the two may be that of an earlier version, published from a machine with another clock.
    fn is_unmodified_since(&self, date_s: u64) -> bool {
        date_s == self.modified || date_s >= self.current_since
    }
}

/// Whether the request's `accept-encoding` allows gzip.
pub(crate) fn accepts_gzip(request: &Request<'_, '_>) -> bool {
    let weight = |coding: &str| {
        let weight =
            coding.split(';').skip(1).find_map(|part| part.trim().strip_prefix("q=")?.parse::<f32>().ok());
        weight.unwrap_or(1.0) > 0.0
    };
    let codings = request.header("accept-encoding").and_then(|line| str::from_utf8(line).ok());
    let mut ours = codings.unwrap_or_default().split(',').filter(|coding| {
        let name = coding.split(';').next().unwrap_or_default().trim();
        name.eq_ignore_ascii_case("gzip") || name.eq_ignore_ascii_case("x-gzip") || name == "*"
    });
    ours.next().is_some_and(weight)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::site::ContentLocation;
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
        let part = |from: u64, bytes: u64| ReadPlan::Partial(from..from + bytes);
        for (headers, wanted) in [
            ("X: y", ReadPlan::Whole),
            ("Range: bytes=0-9", part(0, 10)),
            ("Range: bytes=90-", part(90, 10)),
            ("Range: bytes=90-1000", part(90, 10)),
            ("Range: bytes=-10", part(90, 10)),
            ("Range: bytes=-1000", part(0, 100)),
            ("Range: bytes=100-", ReadPlan::RangeNotSatisfiable),
            ("Range: bytes=-0", ReadPlan::RangeNotSatisfiable),
            ("Range: bytes=9-1", ReadPlan::Whole),
            ("Range: bytes=0-1,5-6", ReadPlan::Whole),
            ("Range: lines=0-1", ReadPlan::Whole),
            ("Range: bytes=+1-2", ReadPlan::Whole),
            ("If-None-Match: \"x\", W/\"abc\"", ReadPlan::NotModified),
            ("If-None-Match: \"abc-gzip\"", ReadPlan::NotModified),
            ("If-None-Match: *", ReadPlan::NotModified),
            ("If-None-Match: \"x\"\r\nIf-Modified-Since: Sun, 09 Sep 2001 01:46:40 GMT", ReadPlan::Whole),
            ("If-Modified-Since: Sun, 09 Sep 2001 01:46:40 GMT", ReadPlan::NotModified),
            ("If-Modified-Since: Sun, 09 Sep 2001 01:46:39 GMT", ReadPlan::Whole),
            ("If-Match: \"x\", \"abc\"", ReadPlan::Whole),
            ("If-Match: W/\"abc\"", ReadPlan::PreconditionFailed),
            ("If-Unmodified-Since: Sun, 09 Sep 2001 01:46:40 GMT", ReadPlan::Whole),
            ("If-Unmodified-Since: Sun, 09 Sep 2001 01:46:39 GMT", ReadPlan::PreconditionFailed),
            ("If-Modified-Since: nonsense", ReadPlan::Whole),
            ("Range: bytes=0-9\r\nIf-Range: \"abc\"", part(0, 10)),
            ("Range: bytes=0-9\r\nIf-Range: \"x\"", ReadPlan::Whole),
            ("Range: bytes=0-9\r\nIf-Range: Sun, 09 Sep 2001 01:46:40 GMT", part(0, 10)),
        ] {
            assert_eq!(ask(headers, plan_response), wanted, "{headers}");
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
}
