//! `flotilla file show`.

use super::CommandContext;
use super::api::ListDepth;
use super::error::not_found;
use super::remote_path::RemotePath;
use crate::usage::Usage;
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

async fn show_folder(context: &CommandContext, path: &RemotePath) -> Result<(), Failure> {
    let (folder, mut usage) = (path.as_folder(), Usage::default());
    let mut pages = std::pin::pin!(context.api.pages(&folder, ListDepth::Recursive));
    while let Some(page) = pages.try_next().await? {
        page.files.iter().for_each(|file| usage.add_file(file.size));
    }
    if usage.files == 0 && !path.key.is_empty() {
        return Err(not_found(format!("no such file or folder: {path}")));
    }
    let kind = if path.key.is_empty() { "bucket" } else { "folder" };
    let json = json!({ "type": kind, "path": folder.to_string(), "files": usage.files, "size": usage.bytes });
    let fields =
        [(kind, folder.to_string()), ("files", usage.files.to_string()), ("size", format_bytes(usage.bytes))];
    print(context, &fields, &json)
}

fn print(context: &CommandContext, fields: &[(&str, String)], json: &Value) -> Result<(), Failure> {
    let lines =
        Vec::from_iter(fields.iter().map(|(name, value)| format!("{name:<10}{}", escape_line(value))));
    Ok(context.report.format.write_text_or_json(lines.join("\n"), json)?)
}
