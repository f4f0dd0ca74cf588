//! Uploads whose parts any number of clients write by offset, at any nodes. Every request is safe to repeat.

use crate::file::{attributes, creatable_path, file_info, objects_for, write_condition};
use crate::request::{BodyReader, stated_digest};
use crate::wire::{self, CONTENT_DIGEST, FileInfo, PartInfo, PartQuery, UploadInfo, sha256_from_hex};
use axum::body::Body;
use axum::extract::{Path, Query, State};
use axum::http::HeaderMap;
use axum::response::NoContent;
use axum::{Extension, Json};
use common::hex;
use http_routes::conditions::is_conditional_write;
use service_host::{BudgetHolder, Caller, Host, JsonBody, Problem, Right};
use service_objects::{Condition, Error, NewUpload, ObjectInfo, Objects, Upload, UploadKind};

pub(crate) async fn create(
    State(host): State<Host>,
    Extension(caller): Extension<Caller>,
    JsonBody(request): JsonBody<wire::NewUpload>,
) -> Result<Json<UploadInfo>, Problem> {
    let (objects, path) = (objects_for(&host, &caller)?, creatable_path(&caller, &request.path)?);
    let parse =
        |hex| sha256_from_hex(hex).ok_or_else(|| Problem::bad_request("sha256 must be 64 hex digits"));
    let mut new = NewUpload::new(path, UploadKind::Offset);
    new.sha256 = request.sha256.as_deref().map(parse).transpose()?;
    new.size = Some(request.size);
    new.attributes = attributes(&new.path, None);
    // The prefix keeps these names apart from those that tus chooses.
    new.name = request.name.map(|name| format!("parallel:{name}"));
    new.defers_bucket = true;
    let upload = objects.create_upload(new).await?;
    objects.ensure_bucket(upload.path.bucket()).await?;
    describe(&objects, upload).await
}

pub(crate) async fn get(
    State(host): State<Host>,
    Extension(caller): Extension<Caller>,
    Path(id): Path<String>,
) -> Result<Json<UploadInfo>, Problem> {
    let objects = objects_for(&host, &caller)?;
    let upload = load(&objects, &id).await?;
    caller.may_access_file(Right::Read, &upload.path.to_string())?;
    describe(&objects, upload).await
}

pub(crate) async fn put_part(
    State(host): State<Host>,
    Extension(caller): Extension<Caller>,
    Extension(holder): Extension<BudgetHolder>,
    Path(id): Path<String>,
    Query(PartQuery { offset }): Query<PartQuery>,
    headers: HeaderMap,
    body: Body,
) -> Result<Json<PartInfo>, Problem> {
    let objects = objects_for(&host, &caller)?.with_holder(Some(&holder));
    let upload = load_for_writing(&objects, &caller, &id).await?;
    if upload.completed.is_some() {
        return Err(Error::UploadCompleted.into());
    }
    let room = upload.size.unwrap_or(u64::MAX).saturating_sub(offset);
    let digests = [stated_digest(&headers, CONTENT_DIGEST)?];
    let staged = BodyReader::new(&headers, body, room)?.stage(&objects, &upload.path, &digests).await?;
    let part = part_info(offset, staged.size(), staged.sha256());
    objects.put_part_at(&upload, offset, staged).await?;
    Ok(Json(part))
}

pub(crate) async fn complete(
    State(host): State<Host>,
    Extension(caller): Extension<Caller>,
    Path(id): Path<String>,
    headers: HeaderMap,
) -> Result<Json<FileInfo>, Problem> {
    let objects = objects_for(&host, &caller)?;
    let upload = load_for_writing(&objects, &caller, &id).await?;
    let info = match is_conditional_write(&headers) {
        true => complete_conditionally(&objects, &upload, &headers).await?,
        false => objects.complete(&upload, None, &Condition::NONE).await?,
    };
    Ok(Json(file_info(upload.path.to_string(), &info)))
}

async fn complete_conditionally(
    objects: &Objects,
    upload: &Upload,
    headers: &HeaderMap,
) -> Result<ObjectInfo, Problem> {
    let current = match objects.get(&upload.path).await {
        Ok(object) => Some(object.info),
        Err(Error::NoSuchKey) => None,
        Err(error) => return Err(error.into()),
    };
    let result = match write_condition(headers, current.as_ref()) {
        Ok(condition) => objects.complete(upload, None, &condition).await.map_err(Problem::from),
        Err(problem) => Err(problem),
    };
    match result {
        // A repeated request must not fail on the file that the first one wrote.
        Err(problem) => {
            reload_if_completed(objects, upload).await?.and_then(|upload| upload.completed).ok_or(problem)
        }
        result => result,
    }
}

/// The current state of `upload`, if any request has completed it.
pub(crate) async fn reload_if_completed(objects: &Objects, upload: &Upload) -> Result<Option<Upload>, Error> {
    match objects.upload(upload.id).await {
        Ok(current) if current.created_ms == upload.created_ms && current.completed.is_some() => {
            // The other request may not have confirmed the bucket yet. This repeats only that step.
            objects.complete(&current, None, &Condition::NONE).await?;
            Ok(Some(current))
        }
        Ok(_) | Err(Error::NoSuchUpload) => Ok(None),
        Err(error) => Err(error),
    }
}

pub(crate) async fn abort(
    State(host): State<Host>,
    Extension(caller): Extension<Caller>,
    Path(id): Path<String>,
) -> Result<NoContent, Problem> {
    let objects = objects_for(&host, &caller)?;
    objects.abort_upload(&load_for_writing(&objects, &caller, &id).await?).await?;
    Ok(NoContent)
}

/// Whether an upload is of this interface: those of S3 are of another kind, and those of tus have a note.
pub(crate) fn is_parallel(upload: &Upload) -> bool {
    upload.kind == UploadKind::Offset && upload.note.is_empty()
}

async fn load(objects: &Objects, id: &str) -> Result<Upload, Problem> {
    let (stored_id, _) = id.split_once('-').ok_or(Error::NoSuchUpload)?;
    let upload = objects.upload(stored_id.parse()?).await?;
    if public_id(&upload) != id || !is_parallel(&upload) {
        return Err(Error::NoSuchUpload.into());
    }
    Ok(upload)
}

async fn load_for_writing(objects: &Objects, caller: &Caller, id: &str) -> Result<Upload, Problem> {
    let upload = load(objects, id).await?;
    caller.may_create_file(&upload.path.to_string())?;
    Ok(upload)
}

/// The id in URLs. Uploads of one name share the stored id, so the creation time keeps the writers of an aborted upload away
/// from its successor.
pub(crate) fn public_id(upload: &Upload) -> String {
    format!("{}-{:x}", upload.id, upload.created_ms)
}

async fn describe(objects: &Objects, upload: Upload) -> Result<Json<UploadInfo>, Problem> {
    let (parts, completed) = match objects.parts(&upload).await {
        Ok(parts) => (parts, false),
        Err(Error::UploadCompleted) => (Vec::new(), true),
        Err(error) => return Err(error.into()),
    };
    Ok(Json(UploadInfo {
        id: public_id(&upload),
        path: upload.path.to_string(),
        size: upload.size.unwrap_or_default(),
        sha256: upload.sha256.map(|digest| hex::encode(&digest)),
        expires_ms: upload.expires_ms,
        completed,
        parts: parts.iter().map(|part| part_info(part.offset, part.size, part.sha256)).collect(),
    }))
}

fn part_info(offset: u64, length: u64, sha256: Option<wire::Sha256Digest>) -> PartInfo {
    PartInfo { offset, length, sha256: sha256.map(|digest| hex::encode(&digest)).unwrap_or_default() }
}
