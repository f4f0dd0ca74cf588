//! `flotilla file delete`.

use super::context::CommandContext;
use super::error::{Error, not_found};
use super::remote_path::RemotePath;
use super::versions;
use client::files::ListDepth;
use futures_util::{StreamExt, TryStreamExt, stream};
use reqwest::StatusCode;
use serde_json::json;
use service_cli::{Failure, confirm_loss};
use service_objects::VersionId;

#[derive(Debug, clap::Args)]
pub(super) struct RemoveArgs {
    /// Files, folders or buckets. Without --recursive, a bucket must be empty
    #[arg(required = true, value_name = "BUCKET[/KEY]")]
    paths: Vec<RemotePath>,
    /// Delete folders and buckets with all their files
    #[arg(long, short)]
    recursive: bool,
    /// Remove this version or delete marker for good
    #[arg(long, value_name = "ID", conflicts_with_all = ["recursive", "all_versions"])]
    version_id: Option<VersionId>,
    /// Remove all versions and delete markers for good
    #[arg(long)]
    all_versions: bool,
    /// Do not ask for confirmation; --recursive needs this without a terminal
    #[arg(long, short)]
    yes: bool,
}

pub(super) async fn remove(context: &CommandContext, args: RemoveArgs) -> Result<(), Failure> {
    if args.recursive && !args.yes {
        let names = Vec::from_iter(args.paths.iter().map(RemotePath::to_string)).join(", ");
        confirm_loss(&format!("this deletes everything in {names}"), "").await?;
    }
    for path in &args.paths {
        if let Some(id) = args.version_id {
            versions::remove_one(context, path, id).await?;
        } else if args.all_versions && versions::remove_all(context, path, args.recursive).await? {
            if path.key.is_empty() {
                remove_bucket(context, path).await?;
            }
        } else if context.api.stat_unless_folder(path).await?.is_some() {
            context.api.delete(&path.to_string()).await?;
            print_deleted(context, &path.to_string())?;
        } else {
            remove_folder(context, path, args.recursive).await?;
        }
    }
    Ok(())
}

async fn remove_folder(
    context: &CommandContext,
    path: &RemotePath,
    is_recursive: bool,
) -> Result<(), Failure> {
    let folder = path.as_folder();
    let mut pages = std::pin::pin!(context.api.pages(&folder, ListDepth::Recursive));
    let mut has_files = false;
    while let Some(page) = pages.try_next().await? {
        has_files |= !page.files.is_empty();
        if has_files && !is_recursive {
            return Err(Failure::from_error(format!("{folder} contains files; --recursive deletes them")));
        }
        let deletes =
            page.files.iter().map(|file| async move { (file, context.api.delete(&file.path).await) });
        let mut results = stream::iter(deletes).buffer_unordered(context.parallel);
        while let Some((file, result)) = results.next().await {
            match result {
                Ok(()) => print_deleted(context, &file.path)?,
                Err(error) => context.report.failed(&file.path, error)?,
            }
        }
    }
    context.report.check_no_failures()?;
    if !path.key.is_empty() {
        return if has_files { Ok(()) } else { Err(not_found(format!("no such file or folder: {path}"))) };
    }
    remove_bucket(context, path).await
}

async fn remove_bucket(context: &CommandContext, path: &RemotePath) -> Result<(), Failure> {
    match context.api.delete_bucket(&path.bucket).await {
        Err(Error::Refused { status: StatusCode::CONFLICT, detail }) => Err(Failure::from_error(format!(
            "{detail}; another client may still be writing to it, or it has versions, which --all-versions deletes"
        ))),
        Err(error) => Err(error.into()),
        Ok(()) => print_deleted(context, &path.to_string()),
    }
}

fn print_deleted(context: &CommandContext, path: &str) -> Result<(), Failure> {
    context.report.result(&format!("deleted {path}"), &json!({ "status": "deleted", "path": path }))
}
