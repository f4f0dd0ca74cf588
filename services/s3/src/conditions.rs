//! Conditional requests (RFC 9110, section 13), for reads, for the source of a copy, and for writes.

use crate::error::S3Error;
use crate::headers::header;
use axum::http::HeaderMap;
use service_objects::{Condition, ETag, ETagMatch, Error};
use std::time::UNIX_EPOCH;

/// The names of `If-Match`, `If-Unmodified-Since`, `If-None-Match` and `If-Modified-Since`.
pub(crate) struct ConditionHeaders([&'static str; 4]);

impl ConditionHeaders {
    pub(crate) const READ: Self =
        Self(["if-match", "if-unmodified-since", "if-none-match", "if-modified-since"]);

    pub(crate) const COPY_SOURCE: Self = Self([
        "x-amz-copy-source-if-match",
        "x-amz-copy-source-if-unmodified-since",
        "x-amz-copy-source-if-none-match",
        "x-amz-copy-source-if-modified-since",
    ]);

    /// Whether the object differs from the client's copy; an error if a precondition fails. An entity tag takes
    /// precedence over a date, and an invalid date is ignored.
    pub(crate) fn is_modified(
        &self,
        headers: &HeaderMap,
        etag: ETag,
        modified_ms: u64,
    ) -> Result<bool, S3Error> {
        let [if_match, if_unmodified_since, if_none_match, if_modified_since] = self.0;
        let date = |name| header(headers, name).map(|text| text.and_then(parse_http_date));
        let modified_s = modified_ms / 1_000;
        let holds = match header(headers, if_match)? {
            Some(tags) => ETagMatch::parse(tags).matches(etag),
            None => date(if_unmodified_since)?.is_none_or(|since_s| modified_s <= since_s),
        };
        if !holds {
            return Err(Error::PreconditionFailed.into());
        }
        Ok(match header(headers, if_none_match)? {
            // This header compares weakly, and a proxy that compresses makes tags weak.
            Some(tags) => !ETagMatch::parse(&tags.replace("W/", "")).matches(etag),
            None => date(if_modified_since)?.is_none_or(|since_s| modified_s > since_s),
        })
    }
}

/// Whether `If-Range`, if there is one, names this version of the object.
pub(crate) fn range_applies(headers: &HeaderMap, etag: ETag, modified_ms: u64) -> Result<bool, S3Error> {
    Ok(header(headers, "if-range")?.is_none_or(|validator| match parse_http_date(validator) {
        Some(date_s) => date_s == modified_ms / 1_000,
        None => validator.trim_matches('"') == etag.to_string(),
    }))
}

/// What must hold for the object that a write replaces or deletes.
pub(crate) fn write_condition(headers: &HeaderMap) -> Result<Condition, S3Error> {
    if headers.contains_key("if-unmodified-since") {
        return Err(S3Error::not_implemented("If-Unmodified-Since on writes; use If-Match"));
    }
    Ok(Condition::from_headers(header(headers, "if-match")?, header(headers, "if-none-match")?))
}

/// A date in Unix seconds.
pub(crate) fn parse_http_date(text: &str) -> Option<u64> {
    Some(httpdate::parse_http_date(text).ok()?.duration_since(UNIX_EPOCH).ok()?.as_secs())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::header_map;

    #[test]
    fn entity_tags_take_precedence_over_dates() {
        let etag = ETag { md5: [0; 16], parts: 2 };
        let (earlier, same) = ("Sun, 09 Sep 2001 01:46:39 GMT", "Sun, 09 Sep 2001 01:46:40 GMT");
        for (lines, expected) in [
            (format!("if-match: \"x\", \"{etag}\"\nif-unmodified-since: {earlier}"), Some(true)),
            (format!("if-match: W/\"{etag}\""), None),
            (format!("if-unmodified-since: {earlier}"), None),
            (format!("if-unmodified-since: {same}"), Some(true)),
            (format!("if-none-match: W/\"{etag}\"\nif-modified-since: {earlier}"), Some(false)),
            (format!("if-modified-since: {same}"), Some(false)),
            ("if-modified-since: yesterday".to_owned(), Some(true)),
        ] {
            let result = ConditionHeaders::READ.is_modified(&header_map(&lines), etag, 1_000_000_000_500);
            assert_eq!(result.ok(), expected, "{lines}");
        }
    }
}
