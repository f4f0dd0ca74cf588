//! Conditional requests (RFC 9110, section 13), for reads, for the source of a copy, and for writes.

use crate::error::S3Error;
use crate::headers::header;
use axum::http::HeaderMap;
use http_routes::conditions::{HeaderLines, Validators, is_cached, is_expected_version};
use service_objects::{Condition, ETag, Error};

/// One version of an object.
pub(crate) struct ObjectValidators {
    pub(crate) etag: ETag,
    pub(crate) modified_ms: u64,
}

impl Validators for ObjectValidators {
    /// In S3 the quotes are optional.
    fn has_etag(&self, tag: &str) -> bool {
        tag.trim_matches('"') == self.etag.to_string()
    }

    fn modified_s(&self) -> u64 {
        self.modified_ms / 1_000
    }
}

/// The conditions on the source of a copy, under the names of a read's conditions.
pub(crate) struct CopySourceHeaders<'a>(pub(crate) &'a HeaderMap);

impl HeaderLines for CopySourceHeaders<'_> {
    fn values(&self, name: &'static str) -> impl Iterator<Item = &[u8]> {
        self.0.get_all(format!("x-amz-copy-source-{name}")).iter().map(|value| value.as_bytes())
    }
}

/// Whether the object differs from the client's copy; an error if a precondition fails.
pub(crate) fn is_modified(headers: &impl HeaderLines, etag: ETag, modified_ms: u64) -> Result<bool, S3Error> {
    let object = ObjectValidators { etag, modified_ms };
    if !is_expected_version(headers, Some(&object)) {
        return Err(Error::PreconditionFailed.into());
    }
    Ok(!is_cached(headers, &object))
}

/// What must hold for the object that a write replaces or deletes.
pub(crate) fn write_condition(headers: &HeaderMap) -> Result<Condition, S3Error> {
    if headers.contains_key("if-unmodified-since") {
        return Err(S3Error::not_implemented("If-Unmodified-Since on writes; use If-Match"));
    }
    Ok(Condition::from_headers(header(headers, "if-match")?, header(headers, "if-none-match")?))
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
            let result = is_modified(&header_map(&lines), etag, 1_000_000_000_500);
            assert_eq!(result.ok(), expected, "{lines}");
        }
    }
}
