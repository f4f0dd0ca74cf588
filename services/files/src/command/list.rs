//! `flotilla file list`. It prints page by page, so a listing of any length needs little memory.

use super::context::CommandContext;
use super::error::not_found;
use super::remote_path::RemotePath;
use super::versions;
use crate::wire::FileInfo;
use client::files::ListDepth;
use common::sort::SortIndirect;
use futures_util::{StreamExt, TryStreamExt};
use serde_json::{Value, json};
use service_cli::Failure;
use service_cli::escape::escape_line;
use service_cli::terminal::format_bytes;

#[derive(Debug, clap::Args)]
pub(super) struct ListArgs {
    /// A bucket, folder or file; without it, the buckets are listed
    #[arg(value_name = "BUCKET[/KEY]")]
    path: Option<RemotePath>,
    /// List the files in all subfolders
    #[arg(long, short)]
    recursive: bool,
    /// List every version and delete marker, newest first, also in subfolders
    #[arg(long, requires = "path")]
    versions: bool,
    /// Show the size of each bucket, with its old versions and unfinished uploads
    #[arg(long, conflicts_with = "path")]
    sizes: bool,
}

pub(super) async fn list(context: &CommandContext, args: ListArgs) -> Result<(), Failure> {
    let depth = if args.recursive { ListDepth::Recursive } else { ListDepth::OneLevel };
    let Some(path) = args.path else { return list_buckets(context, depth, args.sizes).await };
    if args.versions {
        return list_versions(context, &path).await;
    }
    let file = context.api.stat_unless_folder(&path).await?;
    if let Some(file) = &file {
        ListRow::file(file).print(context)?;
    }
    let has_entries = list_folder(context, &path.as_folder(), depth).await?;
    if file.is_none() && !has_entries && !path.key.is_empty() {
        return Err(not_found(format!("no such file or folder: {path}")));
    }
    Ok(())
}

async fn list_versions(context: &CommandContext, path: &RemotePath) -> Result<(), Failure> {
    let (folder, mut exists) = (path.as_folder(), path.key.is_empty());
    let mut versions = std::pin::pin!(versions::of_file(context, path).chain(context.api.versions(&folder)));
    while let Some(version) = versions.try_next().await? {
        let (state, size) = match (version.delete_marker, version.latest) {
            (true, _) => ("deleted", None),
            (false, true) => ("current", Some(version.size)),
            (false, false) => ("old", Some(version.size)),
        };
        let path = &format!("{:<16}  {state:<7}  {}", version.version_id, version.path);
        ListRow { time_ms: Some(version.modified_ms), size, path, json: json!(version) }.print(context)?;
        exists = true;
    }
    if exists { Ok(()) } else { Err(not_found(format!("no such file or folder: {path}"))) }
}

async fn list_buckets(context: &CommandContext, depth: ListDepth, has_sizes: bool) -> Result<(), Failure> {
    for bucket in context.api.buckets().await? {
        let path = format!("{}/", bucket.name);
        let mut json = json!({ "type": "bucket", "path": path, "created_ms": bucket.created_ms });
        let mut size = None;
        if has_sizes && let Some(counted) = context.api.bucket_size(&bucket.name).await? {
            size = Some(counted.size + counted.version_bytes + counted.upload_bytes);
            json["usage"] = json!(counted);
        }
        ListRow { time_ms: Some(bucket.created_ms), size, path: &path, json }.print(context)?;
        if depth == ListDepth::Recursive {
            list_folder(context, &RemotePath { bucket: bucket.name, key: String::new() }, depth).await?;
        }
    }
    Ok(())
}

/// Returns whether the folder has any entry.
async fn list_folder(
    context: &CommandContext,
    folder: &RemotePath,
    depth: ListDepth,
) -> Result<bool, Failure> {
    let mut pages = std::pin::pin!(context.api.pages(folder, depth));
    let mut has_entries = false;
    while let Some(page) = pages.try_next().await? {
        let folders = page.folders.iter().map(|path| ListRow::folder(path));
        let mut rows: Vec<ListRow<'_>> = folders.chain(page.files.iter().map(ListRow::file)).collect();
        rows.sort_indirect_by_key(|row| row.path);
        rows.iter().try_for_each(|row| row.print(context))?;
        has_entries |= !rows.is_empty();
    }
    Ok(has_entries)
}

struct ListRow<'a> {
    time_ms: Option<u64>,
    size: Option<u64>,
    path: &'a str,
    json: Value,
}

impl<'a> ListRow<'a> {
    fn file(file: &'a FileInfo) -> Self {
        let mut json = json!(file);
        json["type"] = "file".into();
        Self { time_ms: Some(file.modified_ms), size: Some(file.size), path: &file.path, json }
    }

    fn folder(path: &'a str) -> Self {
        Self { time_ms: None, size: None, path, json: json!({ "type": "folder", "path": path }) }
    }

    /// The columns have fixed widths, so that they line up across pages.
    fn text(&self) -> String {
        let seconds = self.time_ms.and_then(|ms| i64::try_from(ms / 1_000).ok());
        let time = seconds.and_then(|seconds| jiff::Timestamp::from_second(seconds).ok());
        let time = time.map_or_else(|| "-".to_owned(), |time| time.to_string());
        let size = self.size.map_or_else(|| "-".to_owned(), format_bytes);
        format!("{time:<20}  {size:>10}  {}", escape_line(self.path))
    }

    /// Unlike the other commands, `list` stops when its reader has gone.
    fn print(&self, context: &CommandContext) -> Result<(), Failure> {
        Ok(context.report.format.write_text_or_json(self.text(), &self.json)?)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Files and folders line up, and a key's control characters are escaped.
    #[test]
    fn rows_line_up() {
        let path = "docs/a\x1b[2J\n".to_owned();
        let file = FileInfo { path, size: 1536, etag: String::new(), sha256: None, modified_ms: 86_400_999 };
        assert_eq!(ListRow::file(&file).text(), r"1970-01-02T00:00:00Z     1.5 KiB  docs/a\u001b[2J\n");
        assert_eq!(ListRow::folder("docs/b/").text(), "-                              -  docs/b/");
    }
}
