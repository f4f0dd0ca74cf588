//! Reads and writes headers, and refuses those that ask for a feature which this service lacks.
//!
//! A client that asks for encryption or a retention period must not be told that its object was stored as requested.

use crate::error::{ErrorCode, S3Error};
use crate::operation::is_amz_parameter;
use crate::owner::OWNER;
use crate::query::Query;
use axum::http::header::IntoHeaderName;
use axum::http::{HeaderMap, HeaderName, HeaderValue};

/// The only storage class.
pub(crate) const STORAGE_CLASS: &str = "STANDARD";

/// The beginnings of the names of headers that are refused whatever their value.
const UNSUPPORTED_PREFIXES: [&str; 8] = [
    "x-amz-server-side-encryption",
    "x-amz-copy-source-server-side-encryption",
    "x-amz-object-lock-",
    "x-amz-grant-",
    "x-amz-website-redirect-location",
    "x-amz-write-offset-bytes",
    "x-amz-if-match-initiated-time",
    "x-amz-mfa",
];

/// The `x-amz-*` query parameters that belong to a presigned URL's signature.
const SIGNATURE_PARAMETERS: [&str; 8] = [
    "algorithm",
    "credential",
    "date",
    "expires",
    "signedheaders",
    "signature",
    "security-token",
    "content-sha256",
];

/// The text of a header.
pub(crate) fn header<'a>(headers: &'a HeaderMap, name: &str) -> Result<Option<&'a str>, S3Error> {
    let invalid = |_| S3Error::invalid_argument(name, "must be UTF-8");
    headers.get(name).map(|value| str::from_utf8(value.as_bytes()).map_err(invalid)).transpose()
}

/// Sets a header to text that may have come from a client.
pub(crate) fn set_header(
    headers: &mut HeaderMap,
    name: impl IntoHeaderName,
    text: &str,
) -> Result<(), S3Error> {
    headers.insert(name, header_value(text)?);
    Ok(())
}

pub(crate) fn header_value(text: &str) -> Result<HeaderValue, S3Error> {
    let invalid = |_| S3Error::invalid_argument("a header's value", "must not contain control characters");
    HeaderValue::from_bytes(text.as_bytes()).map_err(invalid)
}

pub(crate) fn header_name(name: &str) -> Result<HeaderName, S3Error> {
    name.parse().map_err(|_| S3Error::invalid_argument(name, "is not a valid header name"))
}

/// Turns `x-amz-*` and `content-md5` query parameters into headers: SDKs move them to the query when they presign a URL.
pub(crate) fn add_headers_from_query(headers: &mut HeaderMap, query: &Query) -> Result<(), S3Error> {
    // The header wins, because signature version 2 covers it and not the parameter.
    if let Some(md5) = query.non_empty("content-md5").filter(|_| !headers.contains_key("content-md5")) {
        set_header(headers, "content-md5", md5)?;
    }
    for (name, value) in query.iter().filter(|(name, _)| is_amz_parameter(name)) {
        let name = header_name(name)?;
        let suffix = name.as_str().trim_start_matches("x-amz-");
        // The JavaScript SDK presigns a PutObject without its body, and adds the checksum of no bytes.
        let is_placeholder =
            matches!((suffix, value), ("checksum-crc32", "AAAAAA==") | ("sdk-checksum-algorithm", _));
        if !is_placeholder && !SIGNATURE_PARAMETERS.contains(&suffix) {
            set_header(headers, name, value)?;
        }
    }
    Ok(())
}

pub(crate) fn refuse_unsupported_headers(headers: &HeaderMap) -> Result<(), S3Error> {
    // Some clients send an empty header for an option that is not set.
    let options =
        headers.iter().filter(|(name, value)| name.as_str().starts_with("x-amz-") && !value.is_empty());
    for (name, value) in options {
        let is_supported = match name.as_str() {
            "x-amz-grant-read" | "x-amz-grant-full-control" => true,
            "x-amz-bucket-object-lock-enabled" => value.as_bytes().eq_ignore_ascii_case(b"false"),
            // That class permits fewer copies, and does not demand them.
            "x-amz-storage-class" if value != STORAGE_CLASS && value != "REDUCED_REDUNDANCY" => {
                return Err(S3Error::new(
                    ErrorCode::InvalidStorageClass,
                    "the only storage class is STANDARD",
                ));
            }
            "x-amz-expected-bucket-owner" | "x-amz-source-expected-bucket-owner" if value != OWNER => {
                return Err(S3Error::new(
                    ErrorCode::AccessDenied,
                    format!("the owner of every bucket is {OWNER}"),
                ));
            }
            name => !UNSUPPORTED_PREFIXES.iter().any(|prefix| name.starts_with(prefix)),
        };
        if !is_supported {
            // The value may be an encryption key, so the message leaves it out.
            return Err(S3Error::not_implemented(format_args!("what the header {name} asks for")));
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::header_map;

    #[test]
    fn missing_features_are_refused() {
        for (line, expected) in [
            ("x-amz-acl: private", None),
            ("x-amz-user-agent: any", None),
            ("x-amz-storage-class: REDUCED_REDUNDANCY", None),
            ("x-amz-grant-write: id=a", Some(ErrorCode::NotImplemented)),
            ("x-amz-server-side-encryption-customer-key: a", Some(ErrorCode::NotImplemented)),
            ("x-amz-storage-class: GLACIER", Some(ErrorCode::InvalidStorageClass)),
            ("x-amz-expected-bucket-owner: 123", Some(ErrorCode::AccessDenied)),
        ] {
            assert_eq!(
                refuse_unsupported_headers(&header_map(line)).err().map(|error| error.code),
                expected,
                "{line}"
            );
        }
    }

    #[test]
    fn a_presigned_url_carries_headers() {
        let query = "X-Amz-Meta-A=b+c&X-Amz-Signature=1&x-amz-checksum-crc32=AAAAAA%3D%3D&x-id=PutObject";
        let mut headers = HeaderMap::new();
        add_headers_from_query(&mut headers, &Query::parse(query).unwrap()).unwrap();
        assert_eq!(headers, header_map("x-amz-meta-a: b c"));
    }
}
