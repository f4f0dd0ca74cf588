//! `flotilla file versioning` and `restore`, and the options of `list` and `delete` that concern versions.

use super::context::CommandContext;
use super::error::{Error, not_found};
use super::remote_path::RemotePath;
use crate::versions::{FileVersion, VersioningStatus};
use futures_util::future::ready;
use futures_util::{Stream, StreamExt, TryStreamExt};
use serde_json::json;
use service_cli::Failure;
use service_objects::VersionId;
use std::pin::pin;

#[derive(Debug, clap::Args)]
pub(super) struct VersioningArgs {
    /// The bucket's name
    #[arg(value_parser = super::remote_path::parse_bucket)]
    bucket: String,
    /// The status to set; without it, the status is shown
    status: Option<VersioningStatus>,
}

#[derive(Debug, clap::Args)]
pub(super) struct RestoreArgs {
    /// A file in a bucket with versioning
    #[arg(value_name = "BUCKET/KEY")]
    path: RemotePath,
    /// Store a copy of this version as the current file
    #[arg(long, value_name = "ID")]
    version_id: Option<VersionId>,
}

pub(super) async fn versioning(context: &CommandContext, args: VersioningArgs) -> Result<(), Failure> {
    let status = json!(context.api.versioning(&args.bucket, args.status).await?);
    context
        .report
        .result(status.as_str().unwrap_or_default(), &json!({ "bucket": args.bucket, "status": status }))
}

pub(super) async fn restore(
    context: &CommandContext,
    RestoreArgs { path, version_id }: RestoreArgs,
) -> Result<(), Failure> {
    let version = find_version(context, &path, version_id).await?;
    if version_id.is_none() && !version.delete_marker {
        return Err(Failure::from_error(format!(
            "{path} is not deleted; --version-id restores an earlier version"
        )));
    }
    context.api.restore(&version.path, version_id.map(|_| &version)).await?;
    context.report.result(&format!("restored {path}"), &json!({ "status": "restored", "path": version.path }))
}

/// The versions of the file `path`. A token for the folder `a/` may not look at `a`, and finds none.
pub(super) fn of_file(
    context: &CommandContext,
    path: &RemotePath,
) -> impl Stream<Item = Result<FileVersion, Error>> {
    context.api.versions(path).take_while(move |result| {
        ready(match result {
            Ok(version) => !path.is_folder() && version.path == path.to_string(),
            Err(error) => !matches!(error, Error::Denied(_)),
        })
    })
}

pub(super) async fn remove_one(
    context: &CommandContext,
    path: &RemotePath,
    id: VersionId,
) -> Result<(), Failure> {
    remove(context, find_version(context, path, Some(id)).await?).await
}

/// Removes every version of a file, or else of a folder. Returns whether there was any.
pub(super) async fn remove_all(
    context: &CommandContext,
    path: &RemotePath,
    is_recursive: bool,
) -> Result<bool, Failure> {
    let folder = path.as_folder();
    let is_file = pin!(of_file(context, path)).try_next().await?.is_some();
    if !is_file && pin!(context.api.versions(&folder)).try_next().await?.is_none() {
        return Ok(false);
    }
    if !is_file && !is_recursive {
        return Err(Failure::from_error(format!("{folder} contains versions; --recursive deletes them")));
    }
    // The latest versions go last, so that no old one becomes current meanwhile.
    for spares_latest in [true, false] {
        let versions = match is_file {
            true => of_file(context, path).left_stream(),
            false => context.api.versions(&folder).right_stream(),
        };
        let selected =
            versions.try_filter(|version| ready(!(spares_latest && version.latest))).map_err(Failure::from);
        selected.try_for_each_concurrent(context.parallel, |version| remove(context, version)).await?;
    }
    Ok(true)
}

async fn remove(
    context: &CommandContext,
    FileVersion { path, version_id, .. }: FileVersion,
) -> Result<(), Failure> {
    context.api.delete_version(&path, &version_id).await?;
    let json = json!({ "status": "deleted", "path": path, "version_id": version_id });
    context.report.result(&format!("deleted {path}, version {version_id}"), &json)
}

/// The version `id` of a file, or its latest.
async fn find_version(
    context: &CommandContext,
    path: &RemotePath,
    id: Option<VersionId>,
) -> Result<FileVersion, Failure> {
    let mut versions = pin!(context.api.versions(path));
    while let Some(version) = versions.try_next().await?.filter(|version| version.path == path.to_string()) {
        if id.is_none_or(|id| id.to_string() == version.version_id) {
            return Ok(version);
        }
    }
    Err(not_found(format!("no such file or version: {path}")))
}
