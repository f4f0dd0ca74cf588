//! `flotilla file show`.

use super::context::CommandContext;
use super::error::not_found;
use super::remote_path::RemotePath;
use crate::usage::BucketSize;
use client::files::ListDepth;
use futures_util::TryStreamExt;
use serde_json::{Value, json};
use service_cli::Failure;
use service_cli::escape::escape_line;
use service_cli::terminal::format_bytes;
use service_host::html::format_time;

#[derive(Debug, clap::Args)]
pub(super) struct ShowArgs {
    /// A file, a folder or a bucket
    #[arg(value_name = "BUCKET[/KEY]")]
    path: RemotePath,
}

pub(super) async fn show(context: &CommandContext, ShowArgs { path }: ShowArgs) -> Result<(), Failure> {
    if path.key.is_empty()
        && let Some(size) = context.api.bucket_size(&path.bucket).await?
    {
        return show_bucket(context, &path, &size);
    }
    let Some(file) = context.api.stat_unless_folder(&path).await? else {
        return show_folder(context, &path).await;
    };
    let mut json = json!(file);
    json["type"] = "file".into();
    let fields = [
        ("file", file.path),
        ("size", format_bytes(file.size)),
        ("modified", format!("{} UTC", format_time(file.modified_ms))),
        ("etag", file.etag),
        ("sha256", file.sha256.unwrap_or_else(|| "-".to_owned())),
    ];
    print(context, &fields, &json)
}

fn show_bucket(context: &CommandContext, path: &RemotePath, size: &BucketSize) -> Result<(), Failure> {
    let mut json =
        json!({ "type": "bucket", "path": path.to_string(), "files": size.files, "size": size.size });
    let mut fields = vec![
        ("bucket", path.to_string()),
        ("files", size.files.to_string()),
        ("size", format_bytes(size.size)),
    ];
    for (label, member, bytes) in [
        ("versions", "version_bytes", Some(size.version_bytes).filter(|bytes| *bytes > 0)),
        ("uploads", "upload_bytes", Some(size.upload_bytes).filter(|bytes| *bytes > 0)),
        ("quota", "quota_bytes", size.quota_bytes),
    ] {
        if let Some(bytes) = bytes {
            json[member] = bytes.into();
            fields.push((label, format_bytes(bytes)));
        }
    }
    print(context, &fields, &json)
}

async fn show_folder(context: &CommandContext, path: &RemotePath) -> Result<(), Failure> {
    let (folder, mut files, mut bytes) = (path.as_folder(), 0, 0);
    let mut pages = std::pin::pin!(context.api.pages(&folder, ListDepth::Recursive));
    while let Some(page) = pages.try_next().await? {
        files += page.files.len();
        bytes += page.files.iter().map(|file| file.size).sum::<u64>();
    }
    if files == 0 && !path.key.is_empty() {
        return Err(not_found(format!("no such file or folder: {path}")));
    }
    let kind = if path.key.is_empty() { "bucket" } else { "folder" };
    let json = json!({ "type": kind, "path": folder.to_string(), "files": files, "size": bytes });
    let fields = [(kind, folder.to_string()), ("files", files.to_string()), ("size", format_bytes(bytes))];
    print(context, &fields, &json)
}

fn print(context: &CommandContext, fields: &[(&str, String)], json: &Value) -> Result<(), Failure> {
    let lines =
        Vec::from_iter(fields.iter().map(|(name, value)| format!("{name:<10}{}", escape_line(value))));
    Ok(context.report.format.write_text_or_json(lines.join("\n"), json)?)
}
