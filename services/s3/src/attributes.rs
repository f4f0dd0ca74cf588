//! Translates between S3's headers and what is stored with an object: attributes, checksum, entity tag and time.

use crate::canned_acl::{ACL_HEADER, Acl};
use crate::checksum::{Checksum, ChecksumAlgorithm};
use crate::error::{ErrorCode, S3Error, VERSION_ID};
use crate::headers::{header, header_name, header_value, set_header};
use crate::tagging::parse_tagging_header;
use crate::versioning::version_header;
use crate::xml::XmlWriter;
use axum::http::header::{CONTENT_TYPE, ETAG, LAST_MODIFIED};
use axum::http::{HeaderMap, HeaderValue};
use http_routes::conditions::http_date;
use service_objects::{Attributes, ETag, ObjectInfo};
use std::collections::BTreeMap;

/// The standard headers that an object keeps. A read can override each with a `response-` parameter.
pub(crate) const STORED_HEADERS: [&str; 6] = [
    "cache-control",
    "content-disposition",
    "content-encoding",
    "content-language",
    "content-type",
    "expires",
];

const METADATA_PREFIX: &str = "x-amz-meta-";

/// S3's limit for the names and values of user metadata.
const METADATA_BYTES_MAX: usize = 2 << 10;

/// The attributes that a write's headers ask for.
pub(crate) fn parse_attributes(headers: &HeaderMap) -> Result<Attributes, S3Error> {
    let mut attributes = Attributes::default();
    for (name, value) in headers {
        let name = name.as_str();
        let (stored, stored_name) = match name.strip_prefix(METADATA_PREFIX) {
            Some(suffix) => (&mut attributes.metadata, suffix),
            None if STORED_HEADERS.contains(&name) => (&mut attributes.headers, name),
            None => continue,
        };
        let text =
            str::from_utf8(value.as_bytes()).map_err(|_| S3Error::invalid_argument(name, "must be UTF-8"))?;
        stored
            .entry(stored_name.to_owned())
            .and_modify(|list| list.extend([",", text]))
            .or_insert_with(|| text.to_owned());
    }
    remove_aws_chunked(&mut attributes.headers);
    if attributes.metadata.iter().map(|(name, value)| name.len() + value.len()).sum::<usize>()
        > METADATA_BYTES_MAX
    {
        let why = format!("the x-amz-meta- headers are longer than {METADATA_BYTES_MAX} bytes");
        return Err(S3Error::new(ErrorCode::MetadataTooLarge, why));
    }
    attributes.tags = parse_tagging_header(header(headers, "x-amz-tagging")?.unwrap_or_default())?;
    Acl::from_headers(headers)?.unwrap_or_default().store_in(&mut attributes);
    attributes.check()?;
    Ok(attributes)
}

/// `aws-chunked` describes the request's body, not the object.
fn remove_aws_chunked(headers: &mut BTreeMap<String, String>) {
    let Some((name, codings)) = headers.remove_entry("content-encoding") else { return };
    let kept: Vec<&str> = codings.split(',').filter(|coding| coding.trim() != "aws-chunked").collect();
    if !kept.is_empty() {
        headers.insert(name, kept.join(",").trim().to_owned());
    }
}

/// Adds an object's attributes to a response. Another interface may have stored text that no header can carry; S3 counts
/// such entries in `x-amz-missing-meta`.
pub(crate) fn add_attribute_headers(headers: &mut HeaderMap, attributes: &Attributes) {
    headers.insert(CONTENT_TYPE, HeaderValue::from_static("binary/octet-stream"));
    let standard = attributes
        .headers
        .iter()
        .filter(|(name, _)| *name != ACL_HEADER)
        .map(|(name, value)| (header_name(name), value));
    let metadata = attributes
        .metadata
        .iter()
        .map(|(name, value)| (header_name(&format!("{METADATA_PREFIX}{name}")), value));
    let mut missing = 0_usize;
    for (name, value) in standard.chain(metadata) {
        match (name, header_value(value)) {
            (Ok(name), Ok(value)) => drop(headers.insert(name, value)),
            _ => missing += 1,
        }
    }
    for (name, count) in [("x-amz-missing-meta", missing), ("x-amz-tagging-count", attributes.tags.len())] {
        if count > 0 {
            headers.insert(name, count.into());
        }
    }
}

/// Adds `ETag`, `Last-Modified` and the version id.
pub(crate) fn add_validators(headers: &mut HeaderMap, info: &ObjectInfo) -> Result<(), S3Error> {
    headers.extend(version_header(VERSION_ID, info.version_id()));
    set_header(headers, ETAG, &quoted(info.etag))?;
    set_header(headers, LAST_MODIFIED, &http_date(info.modified_ms))
}

pub(crate) fn quoted(etag: ETag) -> String {
    format!("\"{etag}\"")
}

/// The quoted entity tag of a part.
pub(crate) fn part_etag(md5: [u8; 16]) -> String {
    quoted(ETag { md5, parts: 0 })
}

/// The stored form of a checksum: the algorithm's name, a colon and S3's text form, as in `CRC32:NhCmhg==`. A SHA-512
/// is [packed](Checksum::pack_sha512).
pub(crate) fn encode_checksum(checksum: &Checksum) -> Vec<u8> {
    checksum.pack_sha512().unwrap_or_else(|| format!("{}:{checksum}", checksum.algorithm.name()).into_bytes())
}

/// `None` if there is no checksum, or one of an algorithm that this release does not know.
pub(crate) fn decode_checksum(stored: Option<&[u8]>) -> Option<Checksum> {
    if let Some(checksum) = Checksum::unpack_sha512(stored?) {
        return Some(checksum);
    }
    let (name, text) = str::from_utf8(stored?).ok()?.split_once(':')?;
    Checksum::parse(ChecksumAlgorithm::parse(name).ok()?, text).ok()
}

/// The value of `ChecksumType`.
pub(crate) fn checksum_type(is_composite: bool) -> &'static str {
    if is_composite { "COMPOSITE" } else { "FULL_OBJECT" }
}

/// Adds the header of a stored checksum.
pub(crate) fn add_checksum_header(headers: &mut HeaderMap, stored: Option<&[u8]>) -> Result<(), S3Error> {
    let Some(checksum) = decode_checksum(stored) else { return Ok(()) };
    set_header(headers, checksum.algorithm.header_name(), &checksum.to_string())
}

/// Adds the header that tells how an object's checksum was computed.
pub(crate) fn add_checksum_type_header(headers: &mut HeaderMap, info: &ObjectInfo) {
    if let Some(checksum) = decode_checksum(info.checksum.as_deref()) {
        headers
            .insert("x-amz-checksum-type", HeaderValue::from_static(checksum_type(checksum.is_composite())));
    }
}

/// Writes the element of a stored checksum.
pub(crate) fn write_checksum<'a>(xml: &'a mut XmlWriter, stored: Option<&[u8]>) -> &'a mut XmlWriter {
    match decode_checksum(stored) {
        Some(checksum) => xml.value(checksum.algorithm.xml_name(), checksum),
        None => xml,
    }
}

/// Writes an object's checksum and its type.
pub(crate) fn write_object_checksum<'a>(xml: &'a mut XmlWriter, info: &ObjectInfo) -> &'a mut XmlWriter {
    let stored = info.checksum.as_deref();
    let checksum_type = decode_checksum(stored).map(|checksum| checksum_type(checksum.is_composite()));
    write_checksum(xml, stored).optional("ChecksumType", checksum_type)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::header_map;

    #[test]
    fn attributes_return_as_headers() {
        let request = "content-encoding: aws-chunked, gzip\nx-amz-meta-a: 1\nx-amz-meta-a: 2\nx-amz-tagging: k=v\nhost: h";
        let mut attributes = parse_attributes(&header_map(request)).unwrap();
        attributes.metadata.insert("not a name".to_owned(), String::new());
        let mut response = HeaderMap::new();
        add_attribute_headers(&mut response, &attributes);
        let expected = "content-type: binary/octet-stream\ncontent-encoding: gzip\nx-amz-meta-a: 1,2\n\
                        x-amz-missing-meta: 1\nx-amz-tagging-count: 1";
        assert_eq!(response, header_map(expected));
    }

    #[test]
    fn stored_checksums_keep_their_form() {
        let longest = b"SHA256:uWBwpe1dxI4Vw8Gf0X9ynOdw/SS6VBzfWm9giiv1sf4=-10000";
        assert!(longest.len() <= service_objects::CHECKSUM_BYTES_MAX);
        let packed = [&[1, 0x27, 0x10][..], &[7; 64]].concat();
        assert!(packed.len() <= service_objects::CHECKSUM_BYTES_MAX);
        assert!(decode_checksum(Some(&packed)).unwrap().to_string().ends_with("Bw==-10000"));
        for stored in [&b"CRC32:NhCmhg=="[..], longest, &packed] {
            assert_eq!(encode_checksum(&decode_checksum(Some(stored)).unwrap()), stored);
        }
        assert_eq!(decode_checksum(Some(b"FUTURE:AAAA")), None);
    }

    #[test]
    fn times_have_whole_seconds() {
        assert_eq!(crate::xml::iso_time(1_000_000_000_999), "2001-09-09T01:46:40.000Z");
    }
}
