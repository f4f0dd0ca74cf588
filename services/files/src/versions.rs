//! The routes for a bucket's versioning, and those that list, read, restore and remove versions.

use crate::bucket::authorized_list_request;
use crate::file::{self, FileUrl, file_info, objects_for};
use crate::wire::{FileInfo, ListQuery};
use axum::extract::{Path, Query, State};
use axum::http::{HeaderMap, Method};
use axum::response::{NoContent, Response};
use axum::{Extension, Json};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use service_host::{BudgetHolder, Caller, Host, JsonBody, Problem, Right};
use service_objects::{Condition, DeletionOutcome, Error, Objects, VersionId, Versioning};

pub(crate) const VERSIONING_URL: &str = "/v1/files/-/versioning";
pub(crate) const VERSIONS_URL: &str = "/v1/files/-/versions";

/// Whether a bucket keeps old versions.
#[derive(Clone, Copy, Debug, Serialize, Deserialize, JsonSchema, clap::ValueEnum)]
#[serde(rename_all = "lowercase")]
pub(crate) enum VersioningStatus {
    // A bucket cannot return to this.
    #[value(skip)]
    Unversioned,
    Enabled,
    Suspended,
}

/// A bucket's versioning.
#[derive(Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct BucketVersioning {
    /// Only `enabled` and `suspended` can be set.
    pub(crate) status: VersioningStatus,
}

/// Selects a page of a bucket's versions.
#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct FileVersionListQuery {
    /// Lists only keys that start with this.
    prefix: Option<String>,
    /// The `next` of the previous page.
    after: Option<String>,
    /// The most versions to return; 1 to 1000, default 1000.
    limit: Option<usize>,
}

/// A page of versions, in order of key and then newest first.
#[derive(Serialize, Deserialize, JsonSchema)]
pub(crate) struct FileVersionList {
    /// The versions and delete markers.
    pub(crate) versions: Vec<FileVersion>,
    /// Pass this as `after` to get the next page. Absent on the last page.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) next: Option<String>,
}

/// A version of a file, or a delete marker.
#[derive(Serialize, Deserialize, JsonSchema)]
pub(crate) struct FileVersion {
    /// `BUCKET/KEY`.
    pub(crate) path: String,
    /// 16 hex digits, or `null` if it was written while versioning was not enabled.
    pub(crate) version_id: String,
    /// Whether the file has no newer version or marker.
    pub(crate) latest: bool,
    /// Whether it records a deletion.
    pub(crate) delete_marker: bool,
    /// The length in bytes; 0 for a delete marker.
    pub(crate) size: u64,
    /// When it was written, in ms since 1970.
    pub(crate) modified_ms: u64,
}

/// Names a version.
#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct FileVersionQuery {
    /// The version's id.
    version_id: String,
}

/// Says what to bring back.
#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct FileRestoreQuery {
    /// The version to copy. Without it, a deleted file loses its delete markers, and any other stays as it is.
    version_id: Option<String>,
}

pub(crate) async fn get_versioning(
    State(host): State<Host>,
    Extension(caller): Extension<Caller>,
    Path(bucket): Path<String>,
) -> Result<Json<BucketVersioning>, Problem> {
    caller.may_see_bucket(&bucket)?;
    let status = match Objects::of(&host)?.bucket(&bucket).await?.versioning() {
        None => VersioningStatus::Unversioned,
        Some(Versioning::Enabled) => VersioningStatus::Enabled,
        Some(Versioning::Suspended) => VersioningStatus::Suspended,
    };
    Ok(Json(BucketVersioning { status }))
}

pub(crate) async fn set_versioning(
    State(host): State<Host>,
    Extension(caller): Extension<Caller>,
    Path(bucket): Path<String>,
    JsonBody(request): JsonBody<BucketVersioning>,
) -> Result<Json<BucketVersioning>, Problem> {
    caller.may_access_file(Right::Write, &bucket)?;
    let versioning = match request.status {
        VersioningStatus::Unversioned => {
            return Err(Problem::bad_request("status must be enabled or suspended"));
        }
        VersioningStatus::Enabled => Versioning::Enabled,
        VersioningStatus::Suspended => Versioning::Suspended,
    };
    Objects::of(&host)?.set_versioning(&bucket, versioning).await?;
    Ok(Json(request))
}

/// The cursor is a version id, which may be empty, a slash and a key.
pub(crate) async fn list(
    State(host): State<Host>,
    Extension(caller): Extension<Caller>,
    Path(bucket): Path<String>,
    Query(query): Query<FileVersionListQuery>,
) -> Result<Json<FileVersionList>, Problem> {
    let cursor = query.after.as_deref().filter(|after| !after.is_empty()).unwrap_or("/").split_once('/');
    let (id, key) =
        cursor.ok_or_else(|| Problem::bad_request("after must be the next of an earlier page"))?;
    let after_id = (!id.is_empty()).then(|| parse_id(id)).transpose()?;
    let files =
        ListQuery { prefix: query.prefix, delimiter: None, after: Some(key.to_owned()), limit: query.limit };
    let request = authorized_list_request(&caller, &bucket, &files)?;
    let page = Objects::of(&host)?.list_versions(&bucket, &request, after_id).await?;
    let next_id = page.next_id().map(|id| id.to_string()).unwrap_or_default();
    let versions = page.entries.into_iter().map(|version| FileVersion {
        path: format!("{bucket}/{}", version.key),
        version_id: version.id.to_string(),
        latest: version.is_latest,
        delete_marker: version.info.is_none(),
        size: version.info.map_or(0, |info| info.size),
        modified_ms: version.modified_ms,
    });
    Ok(Json(FileVersionList {
        versions: versions.collect(),
        next: page.next.map(|key| format!("{next_id}/{key}")),
    }))
}

pub(crate) async fn get(
    State(host): State<Host>,
    Extension(caller): Extension<Caller>,
    Extension(holder): Extension<BudgetHolder>,
    Path(url): Path<FileUrl>,
    Query(query): Query<FileVersionQuery>,
    method: Method,
    headers: HeaderMap,
) -> Result<Response, Problem> {
    let (objects, path) =
        (Objects::of(&host)?.with_holder(Some(&holder)), url.authorize(&caller, Right::Read)?);
    let object = objects.get_version(&path, Some(parse_id(&query.version_id)?)).await?;
    file::read_response(objects, object, method, headers).await
}

pub(crate) async fn restore(
    State(host): State<Host>,
    Extension(caller): Extension<Caller>,
    Path(url): Path<FileUrl>,
    Query(query): Query<FileRestoreQuery>,
) -> Result<Json<FileInfo>, Problem> {
    let (objects, path) = (objects_for(&host, &caller)?, url.authorize(&caller, Right::Write)?);
    let object = match query.version_id {
        Some(id) => objects.revert(&path, parse_id(&id)?).await?,
        None => objects.undelete(&path).await?,
    };
    Ok(Json(file_info(path.to_string(), &object.info)))
}

pub(crate) async fn delete(
    State(host): State<Host>,
    Extension(caller): Extension<Caller>,
    Path(url): Path<FileUrl>,
    Query(query): Query<FileVersionQuery>,
) -> Result<NoContent, Problem> {
    let (objects, path) = (objects_for(&host, &caller)?, url.authorize(&caller, Right::Write)?);
    match objects.delete_version(&path, Some(parse_id(&query.version_id)?), &Condition::NONE).await? {
        DeletionOutcome::NotFound => Err(Error::NoSuchVersion.into()),
        _ => Ok(NoContent),
    }
}

fn parse_id(text: &str) -> Result<VersionId, Problem> {
    text.parse::<VersionId>().map_err(Problem::bad_request)
}
