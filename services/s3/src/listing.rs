//! The four listings of a bucket: objects in both versions of the API, object versions, and multipart uploads. They
//! share their parameters and differ in how they name the position from which a page continues.

use crate::attributes::{checksum_type, decode_checksum, quoted};
use crate::error::S3Error;
use crate::headers::STORAGE_CLASS;
use crate::owner::write_owner;
use crate::query::{Query, url_encode};
use crate::request::S3Request;
use crate::versioning::parse_version_id;
use crate::xml::{XmlWriter, iso_time};
use axum::response::{IntoResponse, Response};
use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD as BASE64;
use service_host::Right;
use service_objects::{ListRequest, Listing, ObjectInfo, UploadKind};
use std::borrow::Cow;

/// The most entries and common prefixes in one response.
const PAGE_ENTRIES_MAX: u32 = 1_000;

/// How a response writes keys: XML cannot carry most control characters.
#[derive(Clone, Copy)]
pub(crate) enum KeyEncoding {
    Plain,
    Url,
}

/// The parameters that all listings have.
struct PageRequest<'a> {
    bucket: &'a str,
    list: ListRequest<'a>,
    encoding: KeyEncoding,
}

pub(crate) async fn list_objects(request: &S3Request) -> Result<Response, S3Error> {
    let marker = request.query.get("marker").unwrap_or_default();
    let page = PageRequest::parse(request, "max-keys", marker)?;
    let listing = request.objects.list(page.bucket, &page.list).await?;
    let mut xml = page.begin_document("ListBucketResult", ["Name", "MaxKeys"], &listing);
    xml.text("Marker", &page.encoding.apply(marker))
        .optional("NextMarker", listing.next.as_ref().map(|key| page.encoding.apply(key)))
        .list("Contents", &listing.entries, |xml, object| {
            page.write_object(xml, &object.key, &object.info).element("Owner", write_owner)
        });
    Ok(page.finish_document(xml, &listing))
}

pub(crate) async fn list_objects_v2(request: &S3Request) -> Result<Response, S3Error> {
    let query = &request.query;
    if query.get("list-type") != Some("2") {
        return Err(S3Error::invalid_argument("list-type", "must be 2"));
    }
    let continuation = query.non_empty("continuation-token").map(decode_continuation_token).transpose()?;
    let after = continuation.as_deref().or(query.get("start-after")).unwrap_or_default();
    let page = PageRequest::parse(request, "max-keys", after)?;
    let has_owner = query.get("fetch-owner").is_some_and(|value| value.eq_ignore_ascii_case("true"));
    let listing = request.objects.list(page.bucket, &page.list).await?;
    let mut xml = page.begin_document("ListBucketResult", ["Name", "MaxKeys"], &listing);
    xml.value("KeyCount", listing.entries.len() + listing.prefixes.len())
        .optional("StartAfter", query.non_empty("start-after").map(|key| page.encoding.apply(key)))
        .optional("ContinuationToken", query.get("continuation-token"))
        .optional("NextContinuationToken", listing.next.as_ref().map(|key| BASE64.encode(key)))
        .list("Contents", &listing.entries, |xml, object| match has_owner {
            true => page.write_object(xml, &object.key, &object.info).element("Owner", write_owner),
            false => page.write_object(xml, &object.key, &object.info),
        });
    Ok(page.finish_document(xml, &listing))
}

pub(crate) async fn list_object_versions(request: &S3Request) -> Result<Response, S3Error> {
    let marker = request.query.get("key-marker").unwrap_or_default();
    let version_marker = request.query.non_empty("version-id-marker");
    let after_id = parse_version_id(version_marker)?;
    if after_id.is_some() && marker.is_empty() {
        return Err(S3Error::invalid_argument("version-id-marker", "needs a key-marker"));
    }
    let page = PageRequest::parse(request, "max-keys", marker)?;
    let listing = request.objects.list_versions(page.bucket, &page.list, after_id).await?;
    let mut xml = page.begin_document("ListVersionsResult", ["Name", "MaxKeys"], &listing);
    xml.text("KeyMarker", &page.encoding.apply(marker))
        .text("VersionIdMarker", version_marker.unwrap_or_default())
        .optional("NextKeyMarker", listing.next.as_ref().map(|key| page.encoding.apply(key)))
        .optional("NextVersionIdMarker", listing.next_id().map(|id| id.to_string()));
    for version in &listing.entries {
        xml.element(if version.info.is_some() { "Version" } else { "DeleteMarker" }, |xml| {
            let xml = match &version.info {
                Some(info) => page.write_object(xml, &version.key, info),
                None => xml
                    .text("Key", &page.encoding.apply(&version.key))
                    .text("LastModified", &iso_time(version.modified_ms)),
            };
            xml.value("VersionId", version.id)
                .value("IsLatest", version.is_latest)
                .element("Owner", write_owner)
        });
    }
    Ok(page.finish_document(xml, &listing))
}

/// Leaves out the uploads of other interfaces, which S3's operations cannot continue. A page may therefore be short.
pub(crate) async fn list_multipart_uploads(request: &S3Request) -> Result<Response, S3Error> {
    let marker = request.query.get("key-marker").unwrap_or_default();
    let id_marker = request.query.non_empty("upload-id-marker").filter(|_| !marker.is_empty());
    let invalid_id = |_| S3Error::invalid_argument("upload-id-marker", "must be the id of an upload");
    let after_id = id_marker.map(str::parse).transpose().map_err(invalid_id)?;
    let page = PageRequest::parse(request, "max-uploads", marker)?;
    let listing = request.objects.list_uploads(page.bucket, &page.list, after_id).await?;
    let last_upload = listing.entries.last().filter(|upload| listing.next.as_ref() == Some(&upload.key));
    let uploads = listing.entries.iter().filter(|upload| upload.kind == UploadKind::Numbered);
    let mut xml = page.begin_document("ListMultipartUploadsResult", ["Bucket", "MaxUploads"], &listing);
    xml.text("KeyMarker", &page.encoding.apply(marker))
        .text("UploadIdMarker", id_marker.unwrap_or_default())
        .optional("NextKeyMarker", listing.next.as_ref().map(|key| page.encoding.apply(key)))
        .optional("NextUploadIdMarker", last_upload.map(|upload| upload.id.to_string()))
        .list("Upload", uploads, |xml, upload| {
            xml.text("Key", &page.encoding.apply(&upload.key))
                .value("UploadId", upload.id)
                .element("Initiator", write_owner)
                .element("Owner", write_owner)
                .text("StorageClass", STORAGE_CLASS)
                .text("Initiated", &iso_time(upload.created_ms))
        });
    Ok(page.finish_document(xml, &listing))
}

/// A token is the last key of the previous page.
fn decode_continuation_token(token: &str) -> Result<String, S3Error> {
    let key = BASE64.decode(token).ok().and_then(|key| String::from_utf8(key).ok());
    key.ok_or_else(|| S3Error::invalid_argument("continuation-token", "must come from an earlier response"))
}

impl KeyEncoding {
    pub(crate) fn parse(query: &Query) -> Result<Self, S3Error> {
        match query.non_empty("encoding-type") {
            None => Ok(Self::Plain),
            Some("url") => Ok(Self::Url),
            Some(_) => Err(S3Error::invalid_argument("encoding-type", "must be url")),
        }
    }

    /// The value of `EncodingType`.
    pub(crate) fn name(self) -> Option<&'static str> {
        matches!(self, Self::Url).then_some("url")
    }

    pub(crate) fn apply(self, key: &str) -> Cow<'_, str> {
        match self {
            Self::Plain => key.into(),
            Self::Url => url_encode(key),
        }
    }
}

impl<'a> PageRequest<'a> {
    /// Also checks that the caller may read every key with the prefix.
    fn parse(request: &'a S3Request, limit_name: &str, after: &'a str) -> Result<Self, S3Error> {
        let query = &request.query;
        let prefix = query.get("prefix").unwrap_or_default();
        let bucket = request.authorized_bucket(Right::Read, prefix)?;
        let limit = query.number(limit_name)?.unwrap_or(PAGE_ENTRIES_MAX).min(PAGE_ENTRIES_MAX) as usize;
        let list =
            ListRequest { prefix, delimiter: query.get("delimiter").unwrap_or_default(), after, limit };
        Ok(Self { bucket, list, encoding: KeyEncoding::parse(query)? })
    }

    fn begin_document<T>(
        &self,
        root: &'static str,
        [bucket_element, limit_element]: [&str; 2],
        listing: &Listing<T>,
    ) -> XmlWriter {
        let delimiter = Some(self.list.delimiter).filter(|delimiter| !delimiter.is_empty());
        let mut xml = XmlWriter::new(root);
        xml.text(bucket_element, self.bucket)
            .text("Prefix", &self.encoding.apply(self.list.prefix))
            .optional("Delimiter", delimiter.map(|delimiter| self.encoding.apply(delimiter)))
            .value(limit_element, self.list.limit)
            .optional("EncodingType", self.encoding.name())
            .value("IsTruncated", listing.next.is_some());
        xml
    }

    fn write_object<'x>(&self, xml: &'x mut XmlWriter, key: &str, info: &ObjectInfo) -> &'x mut XmlWriter {
        let checksum = decode_checksum(info.checksum.as_deref());
        xml.text("Key", &self.encoding.apply(key))
            .text("LastModified", &iso_time(info.modified_ms))
            .text("ETag", &quoted(info.etag))
            .optional("ChecksumAlgorithm", checksum.as_ref().map(|checksum| checksum.algorithm.name()))
            .optional("ChecksumType", checksum.map(|checksum| checksum_type(checksum.is_composite())))
            .value("Size", info.size)
            .text("StorageClass", STORAGE_CLASS)
    }

    fn finish_document<T>(&self, mut xml: XmlWriter, listing: &Listing<T>) -> Response {
        xml.list("CommonPrefixes", &listing.prefixes, |xml, prefix| {
            xml.text("Prefix", &self.encoding.apply(prefix))
        });
        xml.into_response()
    }
}
