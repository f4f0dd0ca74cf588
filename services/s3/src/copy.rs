//! CopyObject and UploadPartCopy. Both copy the bytes of one version of the source, which can take long.

use crate::attributes::{
    encode_checksum, parse_attributes, part_etag, quoted, write_checksum, write_object_checksum,
};
use crate::checksum::{ChecksumAlgorithm, Hasher};
use crate::conditions::{CopySourceHeaders, is_modified, write_condition};
use crate::error::{ErrorCode, S3Error};
use crate::multipart::{UploadChecksum, find_open_upload, required_part_number};
use crate::query::Query;
use crate::range::parse_copy_range;
use crate::request::{S3Request, check_version_id};
use crate::target::Target;
use crate::xml::{XmlWriter, iso_time};
use axum::response::Response;
use futures_util::TryStreamExt;
use service_host::Right;
use service_objects::{Error, Hashes, Object, ObjectPath, Objects, Staged};
use std::ops::Range;
use std::sync::Arc;

pub(crate) async fn copy_object(request: &Arc<S3Request>) -> Result<Response, S3Error> {
    let (objects, path) = (request.objects.clone(), request.creatable_path(&request.target.key)?);
    let mut condition = write_condition(&request.head.headers)?;
    let algorithm = request.header("x-amz-checksum-algorithm")?.map(ChecksumAlgorithm::parse).transpose()?;
    if request.header("x-amz-copy-source-range")?.is_some() {
        return Err(S3Error::invalid_argument("x-amz-copy-source-range", "applies only to UploadPartCopy"));
    }
    let source = read_source(request).await?;
    let mut attributes = parse_attributes(&request.head.headers)?;
    let replaces_metadata = is_replace(request, "x-amz-metadata-directive")?;
    if !replaces_metadata {
        attributes.headers.clone_from(&source.attributes.headers);
        attributes.metadata.clone_from(&source.attributes.metadata);
    }
    if !is_replace(request, "x-amz-tagging-directive")? {
        attributes.tags.clone_from(&source.attributes.tags);
    }
    let changes_nothing = !replaces_metadata && algorithm.is_none() && attributes == source.attributes;
    if source.path == path && changes_nothing && request.header("x-amz-storage-class")?.is_none() {
        let why = "a copy of an object onto itself needs x-amz-metadata-directive: REPLACE";
        return Err(S3Error::new(ErrorCode::InvalidRequest, why));
    }
    objects.check_destination(&path, Some(source.info.size), &condition).await?;
    let operation = async move {
        let copy = if algorithm.is_some() {
            if source.path == path {
                // Otherwise the old bytes could replace a write that was acknowledged during the copy.
                condition.version = Some(source.info.version);
            }
            let staged = stage_copy(&objects, &source, 0..source.info.size, &path, algorithm).await?;
            objects.put(&path, staged, attributes, &condition).await?
        } else {
            objects.copy(&source, &path, attributes, &condition).await?
        };
        let mut xml = XmlWriter::new("CopyObjectResult");
        xml.text("ETag", &quoted(copy.info.etag)).text("LastModified", &iso_time(copy.info.modified_ms));
        write_object_checksum(&mut xml, &copy.info);
        Ok(xml)
    };
    request.respond_when_done(operation).await
}

pub(crate) async fn upload_part_copy(request: &Arc<S3Request>) -> Result<Response, S3Error> {
    let number = required_part_number(&request.query)?;
    let upload = find_open_upload(request, request.creatable_path(&request.target.key)?).await?;
    let source = read_source(request).await?;
    let range = match request.header("x-amz-copy-source-range")? {
        Some(range) => parse_copy_range(range, source.info.size)?,
        None => 0..source.info.size,
    };
    let objects = request.objects.clone();
    let operation = async move {
        let algorithm = UploadChecksum::of(&upload).map(|checksum| checksum.algorithm);
        let staged = stage_copy(&objects, &source, range, &upload.path, algorithm).await?;
        let part = objects.put_part(&upload, number, staged).await?;
        let mut xml = XmlWriter::new("CopyPartResult");
        xml.text("ETag", &part_etag(part.md5)).text("LastModified", &iso_time(part.modified_ms));
        write_checksum(&mut xml, part.checksum.as_deref());
        Ok(xml)
    };
    request.respond_when_done(operation).await
}

/// The object that `x-amz-copy-source` names, if the caller may read it and the conditions on it hold.
async fn read_source(request: &S3Request) -> Result<Object, S3Error> {
    let source = request.header("x-amz-copy-source")?.unwrap_or_default();
    let (path, query) =
        source.find("?versionId=").map_or((source, ""), |at| (&source[..at], &source[at + 1..]));
    check_version_id(Query::parse(query)?.get("versionId"))?;
    let Target { bucket, key } = Target::parse(None, path)?;
    let object = request.objects.get(&request.path_of(Right::Read, &bucket, &key)?).await?;
    let info = &object.info;
    match is_modified(&CopySourceHeaders(&request.head.headers), info.etag, info.modified_ms)? {
        true => Ok(object),
        false => Err(Error::PreconditionFailed.into()),
    }
}

fn is_replace(request: &S3Request, directive: &str) -> Result<bool, S3Error> {
    match request.header(directive)? {
        None | Some("COPY") => Ok(false),
        Some("REPLACE") => Ok(true),
        Some(_) => Err(S3Error::invalid_argument(directive, "must be COPY or REPLACE")),
    }
}

/// Stages a range of `source` for `destination`, with a checksum if there is an algorithm.
async fn stage_copy(
    objects: &Objects,
    source: &Object,
    range: Range<u64>,
    destination: &ObjectPath,
    algorithm: Option<ChecksumAlgorithm>,
) -> Result<Staged, Error> {
    let (length, mut hasher) = (range.end - range.start, algorithm.map(Hasher::new));
    let pieces = objects.read(source, range).inspect_ok(|piece| {
        if let Some(hasher) = &mut hasher {
            hasher.update(piece);
        }
    });
    let staged = objects.stage_stream(destination, Some(length), Hashes::Md5, pieces).await?;
    Ok(staged.with_checksum(hasher.map(|hasher| encode_checksum(&hasher.finish()))))
}
