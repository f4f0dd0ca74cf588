//! Lists what is stored in parts: a bucket's unfinished uploads, and the parts of a file.

use crate::file::{FileUrl, file_info};
use crate::parallel::{is_parallel, public_id};
use axum::extract::{Path, Query, State};
use axum::{Extension, Json};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use service_host::{Caller, Host, Problem, Right};
use service_objects::{Error, ListRequest, ObjectPath, Objects, UploadId, UploadKind};

/// Each upload costs a scan of its parts.
const PAGE_UPLOADS: usize = 50;

/// Selects a page of unfinished uploads.
#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct OpenUploadQuery {
    /// `BUCKET` or `BUCKET/PREFIX`.
    prefix: String,
    /// The `next` of the previous page.
    after: Option<String>,
}

/// A page of unfinished uploads, in order of key.
#[derive(Serialize, Deserialize, JsonSchema)]
pub(crate) struct OpenUploadList {
    /// The uploads.
    pub uploads: Vec<OpenUpload>,
    /// Pass this as `after` to get the next page. Null on the last page.
    pub next: Option<String>,
}

/// An unfinished upload.
#[derive(Serialize, Deserialize, JsonSchema)]
pub(crate) struct OpenUpload {
    /// The `BUCKET/KEY` that the file gets on completion.
    pub path: String,
    /// The interface that can continue or discard it: `files`, `s3` or `tus`.
    pub interface: String,
    /// Names it below `/v1/files/-/uploads`, if the interface is `files`.
    pub id: Option<String>,
    /// The bytes of its parts.
    pub stored_bytes: u64,
    /// When it was created, in ms since 1970.
    pub created_ms: u64,
    /// When it is discarded, in ms since 1970.
    pub expires_ms: u64,
}

/// The parts of a file, from whose MD5s its entity tag is computed.
#[derive(Serialize, Deserialize, JsonSchema)]
pub(crate) struct FileParts {
    /// The value of the `ETag` header, with its quotes.
    pub etag: String,
    /// The bytes of each part; empty if the file was written in one piece.
    pub lengths: Vec<u64>,
}

pub(crate) async fn list_uploads(
    State(host): State<Host>,
    Extension(caller): Extension<Caller>,
    Query(query): Query<OpenUploadQuery>,
) -> Result<Json<OpenUploadList>, Problem> {
    caller.may_access_file(Right::Read, &query.prefix)?;
    let (bucket, prefix) = query.prefix.split_once('/').unwrap_or((&query.prefix, ""));
    let (after_id, after) = query.after.as_deref().map(parse_cursor).transpose()?.unzip();
    let request =
        ListRequest { prefix, delimiter: "", after: after.unwrap_or_default(), limit: PAGE_UPLOADS };
    let objects = Objects::of(&host)?;
    let (page, mut uploads) = (objects.list_uploads(bucket, &request, after_id).await?, Vec::new());
    for entry in &page.entries {
        match describe_upload(&objects, entry.id).await {
            Err(Error::NoSuchUpload | Error::UploadCompleted) => {}
            described => uploads.push(described?),
        }
    }
    let next = page.next.and(page.entries.last()).map(|last| format!("{}/{}", last.id, last.key));
    Ok(Json(OpenUploadList { uploads, next }))
}

pub(crate) async fn list_file_parts(
    State(host): State<Host>,
    Extension(caller): Extension<Caller>,
    Path(url): Path<FileUrl>,
) -> Result<Json<FileParts>, Problem> {
    caller.may_access_file(Right::Read, &url.path())?;
    let object = Objects::of(&host)?.get(&url.path().parse::<ObjectPath>()?).await?;
    let lengths = object.parts().iter().map(|part| part.range.end - part.range.start).collect();
    Ok(Json(FileParts { etag: file_info(url.path(), &object.info).etag, lengths }))
}

fn parse_cursor(cursor: &str) -> Result<(UploadId, &str), Problem> {
    let parsed = cursor.split_once('/').and_then(|(id, key)| Some((id.parse().ok()?, key)));
    parsed.ok_or_else(|| Problem::bad_request("after must be the `next` of the previous page"))
}

async fn describe_upload(objects: &Objects, id: UploadId) -> Result<OpenUpload, Error> {
    let upload = objects.upload(id).await?;
    let (interface, id) = match upload.kind {
        _ if is_parallel(&upload) => ("files", Some(public_id(&upload))),
        UploadKind::Numbered => ("s3", None),
        _ => ("tus", None),
    };
    Ok(OpenUpload {
        path: upload.path.to_string(),
        interface: interface.to_owned(),
        id,
        stored_bytes: objects.parts(&upload).await?.iter().map(|part| part.size).sum(),
        created_ms: upload.created_ms,
        expires_ms: upload.expires_ms,
    })
}
