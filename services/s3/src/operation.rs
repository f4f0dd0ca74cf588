//! Selects the operation from a request's method, target and query, and refuses what this service does not implement.
//!
//! S3 tells operations apart by query parameters. An unknown one is therefore an error: `PUT /bucket/key?renameObject`
//! must not run as PutObject and empty the object. Only reads of an object ignore them, since pages add cache busters.

use crate::error::{ErrorCode, S3Error};
use crate::query::Query;
use crate::target::Target;
use axum::http::{HeaderMap, Method};

/// An operation, by its name in the S3 API reference. HeadObject is GetObject without the body.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Operation {
    ListBuckets,
    CreateBucket,
    HeadBucket,
    DeleteBucket,
    GetBucketLocation,
    GetBucketVersioning,
    PutBucketVersioning,
    GetBucketAcl,
    PutBucketAcl,
    GetBucketPolicyStatus,
    GetBucketPolicy,
    PutBucketPolicy,
    DeleteBucketPolicy,
    GetPublicAccessBlock,
    PutPublicAccessBlock,
    DeletePublicAccessBlock,
    GetBucketOwnershipControls,
    PutBucketOwnershipControls,
    DeleteBucketOwnershipControls,
    GetBucketTagging,
    PutBucketTagging,
    DeleteBucketTagging,
    GetBucketCors,
    PutBucketCors,
    DeleteBucketCors,
    GetBucketLifecycleConfiguration,
    PutBucketLifecycleConfiguration,
    DeleteBucketLifecycle,
    /// A read of a configuration that no bucket can have; S3 answers with this code.
    GetAbsentConfiguration(ErrorCode),
    ListObjects,
    ListObjectsV2,
    ListObjectVersions,
    ListMultipartUploads,
    DeleteObjects,
    PostObject,
    GetObject,
    GetObjectAttributes,
    PutObject,
    CopyObject,
    DeleteObject,
    GetObjectAcl,
    PutObjectAcl,
    GetObjectTagging,
    PutObjectTagging,
    DeleteObjectTagging,
    CreateMultipartUpload,
    UploadPart,
    UploadPartCopy,
    ListParts,
    CompleteMultipartUpload,
    AbortMultipartUpload,
}

/// A method, the query parameter that selects the operation (none if empty), and the operation's other parameters.
type Route = (&'static str, &'static str, Operation, &'static [&'static str]);

const SERVICE_ROUTES: &[Route] =
    &[("GET", "", Operation::ListBuckets, &["prefix", "max-buckets", "continuation-token", "bucket-region"])];

/// `metadata` is a hint of MinIO's clients, which expect other servers to ignore it.
#[rustfmt::skip]
const BUCKET_ROUTES: &[Route] = {
    use Operation::*;
    &[
        ("GET", "list-type", ListObjectsV2, &["prefix", "delimiter", "encoding-type", "max-keys", "continuation-token", "start-after", "fetch-owner", "metadata"]),
        ("GET", "versions", ListObjectVersions, &["prefix", "delimiter", "encoding-type", "max-keys", "key-marker", "version-id-marker", "metadata"]),
        ("GET", "uploads", ListMultipartUploads, &["prefix", "delimiter", "encoding-type", "max-uploads", "key-marker", "upload-id-marker"]),
        ("GET", "location", GetBucketLocation, &[]),
        ("GET", "versioning", GetBucketVersioning, &[]),
        ("GET", "acl", GetBucketAcl, &[]),
        ("GET", "cors", GetBucketCors, &[]),
        ("GET", "policyStatus", GetBucketPolicyStatus, &[]),
        ("GET", "policy", GetBucketPolicy, &[]),
        ("GET", "publicAccessBlock", GetPublicAccessBlock, &[]),
        ("GET", "ownershipControls", GetBucketOwnershipControls, &[]),
        ("GET", "lifecycle", GetBucketLifecycleConfiguration, &[]),
        ("GET", "tagging", GetBucketTagging, &[]),
        ("GET", "object-lock", GetAbsentConfiguration(ErrorCode::ObjectLockConfigurationNotFoundError), &[]),
        ("GET", "", ListObjects, &["prefix", "delimiter", "encoding-type", "max-keys", "marker"]),
        ("HEAD", "", HeadBucket, &[]),
        ("PUT", "policy", PutBucketPolicy, &[]),
        ("PUT", "publicAccessBlock", PutPublicAccessBlock, &[]),
        ("PUT", "ownershipControls", PutBucketOwnershipControls, &[]),
        ("PUT", "acl", PutBucketAcl, &[]),
        ("PUT", "tagging", PutBucketTagging, &[]),
        ("PUT", "lifecycle", PutBucketLifecycleConfiguration, &[]),
        ("PUT", "versioning", PutBucketVersioning, &[]),
        ("PUT", "cors", PutBucketCors, &[]),
        ("PUT", "", CreateBucket, &[]),
        ("POST", "delete", DeleteObjects, &[]),
        ("POST", "", PostObject, &[]),
        ("DELETE", "policy", DeleteBucketPolicy, &[]),
        ("DELETE", "publicAccessBlock", DeletePublicAccessBlock, &[]),
        ("DELETE", "ownershipControls", DeleteBucketOwnershipControls, &[]),
        ("DELETE", "tagging", DeleteBucketTagging, &[]),
        ("DELETE", "lifecycle", DeleteBucketLifecycle, &[]),
        ("DELETE", "cors", DeleteBucketCors, &[]),
        ("DELETE", "", DeleteBucket, &[]),
    ]
};

const OBJECT_ROUTES: &[Route] = {
    use Operation::*;
    &[
        ("GET", "uploadId", ListParts, &["max-parts", "part-number-marker", "encoding-type"]),
        ("GET", "attributes", GetObjectAttributes, &["versionId"]),
        ("GET", "tagging", GetObjectTagging, &["versionId"]),
        ("GET", "acl", GetObjectAcl, &["versionId"]),
        ("GET", "", GetObject, &[]),
        ("HEAD", "", GetObject, &[]),
        ("PUT", "uploadId", UploadPart, &["partNumber"]),
        ("PUT", "tagging", PutObjectTagging, &["versionId"]),
        ("PUT", "acl", PutObjectAcl, &["versionId"]),
        ("PUT", "", PutObject, &[]),
        ("POST", "uploads", CreateMultipartUpload, &[]),
        ("POST", "uploadId", CompleteMultipartUpload, &[]),
        ("DELETE", "uploadId", AbortMultipartUpload, &[]),
        ("DELETE", "tagging", DeleteObjectTagging, &["versionId"]),
        ("DELETE", "", DeleteObject, &["versionId"]),
    ]
};

/// The subresources of an object that can be read in S3, but not here.
const UNSUPPORTED_OBJECT_READS: [&str; 3] = ["retention", "legal-hold", "torrent"];

/// Parameters of presigned URLs besides `x-amz-*`, and the operation's name that some SDKs add.
const COMMON_PARAMETERS: [&str; 6] =
    ["AWSAccessKeyId", "Signature", "Expires", "content-type", "content-md5", "x-id"];

impl Operation {
    /// Its label in metrics.
    pub(crate) fn name(self) -> String {
        match self {
            Self::GetAbsentConfiguration(_) => "GetBucketConfiguration".to_owned(),
            operation => format!("{operation:?}"),
        }
    }

    pub(crate) fn select(
        method: &Method,
        target: &Target,
        query: &Query,
        headers: &HeaderMap,
    ) -> Result<Self, S3Error> {
        let routes = match (target.bucket.as_str(), target.key.as_str()) {
            ("", _) => SERVICE_ROUTES,
            (_, "") => BUCKET_ROUTES,
            _ => OBJECT_ROUTES,
        };
        let route = routes.iter().find(|(route_method, selector, ..)| {
            method == route_method && (selector.is_empty() || query.get(selector).is_some())
        });
        let is_unknown = |name: &str| match route {
            Some((_, _, Self::GetObject, _)) => UNSUPPORTED_OBJECT_READS.contains(&name),
            Some((_, selector, _, parameters)) => name != *selector && !parameters.contains(&name),
            None => true,
        };
        if let Some((name, _)) = query.iter().find(|(name, _)| is_unknown(name) && !is_common(name)) {
            return Err(S3Error::not_implemented(format_args!("{method} with the query parameter {name}")));
        }
        let has_copy_source = || {
            let name = "x-amz-copy-source";
            headers.contains_key(name) || query.iter().any(|(other, _)| other.eq_ignore_ascii_case(name))
        };
        match route.map(|(_, _, operation, _)| *operation) {
            Some(Self::PutObject) if has_copy_source() => Ok(Self::CopyObject),
            Some(Self::UploadPart) if has_copy_source() => Ok(Self::UploadPartCopy),
            Some(operation) => Ok(operation),
            None => Err(S3Error::new(
                ErrorCode::MethodNotAllowed,
                format!("{method} does not apply to this path"),
            )),
        }
    }
}

/// Whether a query parameter is the signature's, or stands for a header.
pub(crate) fn is_amz_parameter(name: &str) -> bool {
    name.get(..6).is_some_and(|prefix| prefix.eq_ignore_ascii_case("x-amz-"))
}

fn is_common(name: &str) -> bool {
    is_amz_parameter(name) || COMMON_PARAMETERS.contains(&name)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn select(line: &str) -> Result<Operation, ErrorCode> {
        let (method, url) = line.split_once(' ').unwrap();
        let (path, query) = url.split_once('?').unwrap_or((url, ""));
        let (target, query) = (Target::parse(None, path).unwrap(), Query::parse(query).unwrap());
        Operation::select(&method.parse().unwrap(), &target, &query, &HeaderMap::new())
            .map_err(|error| error.code)
    }

    #[test]
    fn the_query_selects_the_operation() {
        for (line, expected) in [
            ("GET /", Ok(Operation::ListBuckets)),
            ("GET /abc/?prefix=a&list-type=2", Ok(Operation::ListObjectsV2)),
            ("GET /abc/key?v=3", Ok(Operation::GetObject)),
            ("PUT /abc/key?x-id=PutObject&X-Amz-Expires=5", Ok(Operation::PutObject)),
            ("PUT /abc/key?uploadId=1&partNumber=1&x-amz-copy-source=a/b", Ok(Operation::UploadPartCopy)),
            ("PUT /abc/key?partNumber=1", Err(ErrorCode::NotImplemented)),
            ("PUT /abc/key?renameObject", Err(ErrorCode::NotImplemented)),
            ("DELETE /abc?website", Err(ErrorCode::NotImplemented)),
            ("GET /abc/key?torrent", Err(ErrorCode::NotImplemented)),
            ("POST /abc/key?restore", Err(ErrorCode::NotImplemented)),
            ("PATCH /abc/key", Err(ErrorCode::MethodNotAllowed)),
        ] {
            assert_eq!(select(line), expected, "{line}");
        }
    }
}
