//! The path of every request: parse, authenticate, refuse what is unsupported, run the operation, and finish the response.
//!
//! hyper sends `100 Continue` when the body is first read. All checks here come before that, so a client that waits for it
//! does not send a body in vain.

use crate::error::S3Error;
use crate::headers::{add_headers_from_query, header, refuse_unsupported_headers};
use crate::operation::Operation;
use crate::query::Query;
use crate::request::{S3Request, check_version_id};
use crate::target::{Target, VirtualHostDomain};
use crate::{
    acl, auth, buckets, completion, copy, cors, delete, listing, multipart, post, read, tagging, write,
};
use axum::body::{Body, HttpBody};
use axum::extract::{Request, State};
use axum::http::header::{CONNECTION, EXPECT};
use axum::http::request::Parts;
use axum::http::{HeaderMap, HeaderValue, Method};
use axum::response::Response;
use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use service_host::{Host, OperationName};
use service_objects::{Objects, check_bucket_name};
use std::sync::{Arc, OnceLock};

/// What all requests to a node share.
pub(crate) struct Endpoint {
    pub(crate) host: Host,
    pub(crate) domain: VirtualHostDomain,
}

/// A request's body after authentication.
enum RequestBody {
    Unread(Body),
    /// Read up to the beginning of its file.
    Form(Box<post::Form>),
}

pub(crate) async fn handle(State(endpoint): State<Arc<Endpoint>>, request: Request) -> Response {
    let id = format!("{:016X}", rand::random::<u64>());
    let (head, body) = request.into_parts();
    let has_body = !body.is_end_stream();
    let (mut headers, mut operation) = (HeaderMap::new(), None);
    // hyper sends no `100 Continue` for an empty body. The AWS CLI 1 then misreads the next response on the connection.
    if !has_body && head.headers.contains_key(EXPECT) {
        headers.insert(CONNECTION, HeaderValue::from_static("close"));
    }
    let mut response =
        endpoint.serve(&id, head, body, &mut headers, &mut operation).await.unwrap_or_else(|error| {
            // hyper closes a connection whose request was not read to its end, so the client must not reuse it.
            if has_body {
                headers.insert(CONNECTION, HeaderValue::from_static("close"));
            }
            error.into_response(&id)
        });
    response.headers_mut().extend(headers);
    response
        .extensions_mut()
        .insert(OperationName(operation.map_or_else(|| "other".to_owned(), Operation::name)));
    let id = HeaderValue::try_from(id).expect("hex digits are a valid header value");
    response.headers_mut().insert("x-amz-request-id", id);
    response
}

impl Endpoint {
    /// `cors_headers` receives the headers that the response needs even if it is an error, and `selected` the operation.
    async fn serve(
        &self,
        id: &str,
        mut head: Parts,
        body: Body,
        cors_headers: &mut HeaderMap,
        selected: &mut Option<Operation>,
    ) -> Result<Response, S3Error> {
        let host_bucket = header(&head.headers, "host")?.and_then(|host| self.domain.bucket_of(host));
        let target = Target::parse(host_bucket, head.uri.path())?;
        let query = Query::parse(head.uri.query().unwrap_or_default())?;
        let objects = Objects::of(&self.host)?.with_holder(head.extensions.get());
        if head.method == Method::OPTIONS {
            return cors::answer_preflight(&objects, &target.bucket, &head.headers).boxed().await;
        }
        if let Some(origin) = header(&head.headers, "origin")? {
            *cors_headers =
                cors::response_headers(&objects, &target.bucket, origin, &head.method).boxed().await?;
        }
        let operation = Operation::select(&head.method, &target, &query, &head.headers);
        *selected = operation.as_ref().ok().copied();
        let (authenticated, input) = match operation {
            // A form carries its credentials in its body.
            Ok(Operation::PostObject) => {
                let (authenticated, form) =
                    post::authenticate(&self.host, &objects, &head, &target, body).boxed().await?;
                (authenticated, RequestBody::Form(Box::new(form)))
            }
            _ => {
                (auth::authenticate(&self.host, &head, &query, host_bucket).await?, RequestBody::Unread(body))
            }
        };
        let operation = operation?;
        if operation != Operation::ListBuckets {
            check_bucket_name(&target.bucket)?;
        }
        check_version_id(query.get("versionId"))?;
        add_headers_from_query(&mut head.headers, &query)?;
        refuse_unsupported_headers(&head.headers)?;
        let (id, host) = (id.to_owned(), self.host.clone());
        let (objects, document_memory) = (objects.with_caller(&authenticated.caller), OnceLock::new());
        let request =
            Arc::new(S3Request { id, host, objects, head, target, query, authenticated, document_memory });
        let work = match input {
            RequestBody::Unread(body) => start(operation, &request, body),
            RequestBody::Form(form) => post::post_object(&request, *form).boxed(),
        };
        request.run_as_caller(work).await
    }
}

/// The operation's future. It is boxed, so that a request carries the state of its own operation only.
fn start(
    operation: Operation,
    request: &Arc<S3Request>,
    body: Body,
) -> BoxFuture<'_, Result<Response, S3Error>> {
    match operation {
        Operation::ListBuckets => buckets::list_buckets(request).boxed(),
        Operation::CreateBucket => buckets::create_bucket(request, body).boxed(),
        Operation::HeadBucket => buckets::head_bucket(request).boxed(),
        Operation::DeleteBucket => buckets::delete_bucket(request).boxed(),
        Operation::GetBucketLocation => {
            buckets::get_empty_configuration(request, "LocationConstraint").boxed()
        }
        Operation::GetBucketVersioning => {
            buckets::get_empty_configuration(request, "VersioningConfiguration").boxed()
        }
        Operation::GetAbsentConfiguration(code) => buckets::get_absent(request, code).boxed(),
        Operation::GetBucketAcl | Operation::GetObjectAcl => acl::get_acl(request).boxed(),
        Operation::PutBucketAcl | Operation::PutObjectAcl => acl::put_acl(request, body).boxed(),
        Operation::GetBucketTagging => tagging::get_bucket_tagging(request).boxed(),
        Operation::PutBucketTagging => tagging::put_bucket_tagging(request, body).boxed(),
        Operation::DeleteBucketTagging => buckets::delete_attribute(request, tagging::ATTRIBUTE).boxed(),
        Operation::GetBucketCors => cors::get_bucket_cors(request).boxed(),
        Operation::PutBucketCors => cors::put_bucket_cors(request, body).boxed(),
        Operation::DeleteBucketCors => buckets::delete_attribute(request, cors::ATTRIBUTE).boxed(),
        Operation::ListObjects => listing::list_objects(request).boxed(),
        Operation::ListObjectsV2 => listing::list_objects_v2(request).boxed(),
        Operation::ListObjectVersions => listing::list_object_versions(request).boxed(),
        Operation::ListMultipartUploads => listing::list_multipart_uploads(request).boxed(),
        Operation::GetObject => read::get_object(request).boxed(),
        Operation::GetObjectAttributes => read::get_object_attributes(request).boxed(),
        Operation::PutObject => write::put_object(request, body).boxed(),
        Operation::CopyObject => copy::copy_object(request).boxed(),
        Operation::DeleteObject => delete::delete_object(request).boxed(),
        Operation::DeleteObjects => delete::delete_objects(request, body).boxed(),
        Operation::GetObjectTagging => tagging::get_object_tagging(request).boxed(),
        Operation::PutObjectTagging => tagging::put_object_tagging(request, body).boxed(),
        Operation::DeleteObjectTagging => tagging::delete_object_tagging(request).boxed(),
        Operation::CreateMultipartUpload => multipart::create_upload(request).boxed(),
        Operation::UploadPart => multipart::upload_part(request, body).boxed(),
        Operation::UploadPartCopy => copy::upload_part_copy(request).boxed(),
        Operation::ListParts => multipart::list_parts(request).boxed(),
        Operation::CompleteMultipartUpload => completion::complete_upload(request, body).boxed(),
        Operation::AbortMultipartUpload => multipart::abort_upload(request).boxed(),
        Operation::PostObject => unreachable!("a form's body is read before its operation starts"),
    }
}
