//! The calls on a bucket's policy. The bucket keeps the document as it was sent.

use crate::access_block::PublicAccessBlock;
use crate::buckets::read_bucket;
use crate::canned_acl::Acl;
use crate::error::{ErrorCode, S3Error};
use crate::payload::Payload;
use crate::policy::{BucketPolicy, POLICY_BYTES_MAX};
use crate::public_buckets::may_be_public;
use crate::request::{S3Request, reserve_for_document};
use crate::xml::XmlWriter;
use axum::body::Body;
use axum::http::StatusCode;
use axum::http::header::CONTENT_TYPE;
use axum::response::{IntoResponse, Response};
use service_host::Right;
use service_objects::Bucket;

/// The bucket's attribute that holds the document.
pub(crate) const ATTRIBUTE: &str = "policy";

pub(crate) async fn get_policy(request: &S3Request) -> Result<Response, S3Error> {
    let document = read_bucket(request).await?.attributes.remove(ATTRIBUTE);
    let document =
        document.ok_or_else(|| S3Error::new(ErrorCode::NoSuchBucketPolicy, "the bucket has no policy"))?;
    Ok(([(CONTENT_TYPE, "application/json")], document).into_response())
}

pub(crate) async fn put_policy(request: &S3Request, body: Body) -> Result<Response, S3Error> {
    let name = request.authorized_bucket(Right::Write, "")?;
    let _memory = reserve_for_document(&request.objects, POLICY_BYTES_MAX).await?;
    let document =
        Payload::new(&request.head, body, &request.authenticated)?.read_to_end(POLICY_BYTES_MAX).await?;
    if BucketPolicy::parse(&document, name)?.is_public() {
        check_may_publish(request).await?;
    }
    request.objects.set_bucket_attribute(name, ATTRIBUTE, Some(document.to_vec())).await?;
    Ok(StatusCode::NO_CONTENT.into_response())
}

async fn check_may_publish(request: &S3Request) -> Result<(), S3Error> {
    let why = if PublicAccessBlock::of(&read_bucket(request).await?)?.blocks_policy {
        "the bucket has BlockPublicPolicy set"
    } else if !may_be_public(request) {
        "the node's setting services.s3.public_buckets does not name this bucket"
    } else {
        return Ok(());
    };
    Err(S3Error::new(ErrorCode::AccessDenied, why))
}

/// Reports the bucket's policy and ACL, whatever its public access block, the node's settings and the ACLs of its objects say.
pub(crate) async fn get_policy_status(request: &S3Request) -> Result<Response, S3Error> {
    let bucket = read_bucket(request).await?;
    let mut xml = XmlWriter::new("PolicyStatus");
    xml.value("IsPublic", stored_policy(&bucket)?.is_public() || Acl::of_bucket(&bucket) == Acl::PublicRead);
    Ok(xml.into_response())
}

pub(crate) fn stored_policy(bucket: &Bucket) -> Result<BucketPolicy, S3Error> {
    let Some(document) = bucket.attributes.get(ATTRIBUTE) else { return Ok(BucketPolicy::default()) };
    // The parser's message quotes the policy, which an anonymous caller must not see.
    BucketPolicy::parse(document, &bucket.name).map_err(|_| {
        S3Error::new(
            ErrorCode::InternalError,
            format!("cannot read the policy of {}; put it again", bucket.name),
        )
    })
}
