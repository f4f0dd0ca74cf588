//! tus 1.0.0, the protocol for resumable uploads (<https://tus.io/protocols/resumable-upload>).
//!
//! A tus upload is a sequential upload of `service_objects`, so any node can continue it. This file checks the version and
//! selects the method; `creation` answers `POST`, and `append` stores the bytes of a request.

mod append;
mod creation;
mod headers;
mod upload;

use crate::file::objects_for;
use crate::request::{BodyReader, header_text};
use axum::Extension;
use axum::body::Body;
use axum::extract::{Path, State};
use axum::http::header::{ALLOW, CACHE_CONTROL};
use axum::http::{HeaderMap, Method, StatusCode};
use axum::response::{IntoResponse, Response};
use headers::{
    CHECKSUM_ALGORITHMS, METHOD_OVERRIDE, TUS_CHECKSUM_ALGORITHM, TUS_EXTENSION, TUS_MAX_SIZE, TUS_RESUMABLE,
    TUS_VERSION,
};
use service_host::{BudgetHolder, Caller, Host, Problem};
use service_objects::{Error, OBJECT_BYTES_MAX};
use upload::TusUpload;

const VERSION: &str = "1.0.0";

const EXTENSIONS: &str =
    "creation,creation-with-upload,creation-defer-length,checksum,expiration,termination,concatenation";

/// Answers `OPTIONS`.
pub(crate) async fn describe_server() -> Response {
    let capabilities = [
        (TUS_RESUMABLE, VERSION),
        (TUS_VERSION, VERSION),
        (TUS_EXTENSION, EXTENSIONS),
        (TUS_CHECKSUM_ALGORITHM, CHECKSUM_ALGORITHMS),
    ];
    (StatusCode::NO_CONTENT, capabilities, [(TUS_MAX_SIZE, OBJECT_BYTES_MAX)]).into_response()
}

/// Answers the creation URL. `location_prefix` leads from there to the uploads' URLs; it is relative, so that it holds below a
/// proxy's prefix.
pub(crate) async fn serve_endpoint(
    location_prefix: &str,
    host: &Host,
    caller: &Caller,
    holder: &BudgetHolder,
    headers: &HeaderMap,
    body: Body,
) -> Response {
    respond(Method::POST, headers, async |method| match method {
        Method::POST => {
            let objects = objects_for(host, caller)?.with_holder(Some(holder));
            creation::create(&objects, caller, headers, body, location_prefix).await
        }
        _ => Ok(method_not_allowed("OPTIONS, POST")),
    })
    .await
}

/// Answers an upload's URL. A header can override the method, so every route that leads here must require the right to upload.
pub(crate) async fn serve_upload(
    State(host): State<Host>,
    Extension(caller): Extension<Caller>,
    Extension(holder): Extension<BudgetHolder>,
    Path(id): Path<String>,
    method: Method,
    headers: HeaderMap,
    body: Body,
) -> Response {
    respond(method, &headers, async |method| {
        let objects = objects_for(&host, &caller)?.with_holder(Some(&holder));
        match method {
            Method::PATCH => return append::patch(&host, &objects, &caller, &id, &headers, body).await,
            Method::HEAD | Method::DELETE => expect_no_body(&headers, body).await?,
            _ => return Ok(method_not_allowed("DELETE, HEAD, OPTIONS, PATCH")),
        }
        let upload = TusUpload::load(&objects, &caller, &id).await?;
        if method == Method::HEAD {
            // The node that stored the last byte may have died before it named the file.
            let upload = upload.complete_if_full(&objects).await?;
            return Ok((upload.progress_headers(), upload.description_headers(), ()).into_response());
        }
        match objects.abort_upload(&upload.state).await {
            // The file of a completed upload stays.
            Ok(()) | Err(Error::UploadCompleted) => Ok(StatusCode::NO_CONTENT.into_response()),
            Err(error) => Err(error.into()),
        }
    })
    .await
}

/// Runs `handle` with the method that the client means, if the client speaks this version.
async fn respond(
    method: Method,
    headers: &HeaderMap,
    handle: impl AsyncFnOnce(Method) -> Result<Response, Problem>,
) -> Response {
    let result = match effective_method(method, headers) {
        Ok(Method::OPTIONS) => return describe_server().await,
        Ok(method) if headers.get(TUS_RESUMABLE).is_some_and(|version| version == VERSION) => {
            handle(method).await
        }
        Ok(_) => {
            let detail = format!("a tus request needs the header tus-resumable: {VERSION}");
            Ok(([(TUS_VERSION, VERSION)], Problem::new(StatusCode::PRECONDITION_FAILED, detail))
                .into_response())
        }
        Err(problem) => Err(problem),
    };
    ([(TUS_RESUMABLE, VERSION), (CACHE_CONTROL, "no-store")], result.map_err(append::with_retried_status))
        .into_response()
}

fn effective_method(method: Method, headers: &HeaderMap) -> Result<Method, Problem> {
    let Some(name) = header_text(headers, &METHOD_OVERRIDE)? else { return Ok(method) };
    name.parse().map_err(|_| Problem::bad_request(format!("{METHOD_OVERRIDE} names no method: {name}")))
}

fn method_not_allowed(allowed: &'static str) -> Response {
    let problem =
        Problem::new(StatusCode::METHOD_NOT_ALLOWED, format!("this path has the methods {allowed}"));
    ([(ALLOW, allowed)], problem).into_response()
}

async fn expect_no_body(headers: &HeaderMap, body: Body) -> Result<(), Problem> {
    match BodyReader::new(headers, body, u64::MAX)?.read_expecting_end().await? {
        true => Ok(()),
        false => Err(Problem::bad_request("this request takes no body")),
    }
}
