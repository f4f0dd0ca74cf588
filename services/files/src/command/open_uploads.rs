//! `flotilla file upload`: the unfinished uploads, whose parts take room until they expire.

use super::context::CommandContext;
use super::error::{Error, not_found};
use super::remote_path::RemotePath;
use crate::parts::OpenUpload;
use futures_util::TryStreamExt;
use serde_json::json;
use service_cli::Failure;
use service_cli::escape::escape_line;
use service_cli::terminal::format_bytes;
use service_host::html::format_time;
use std::pin::pin;

#[derive(Debug, clap::Subcommand)]
pub(super) enum UploadCommand {
    /// List unfinished uploads, with their start, stored bytes and interface
    #[command(visible_alias = "ls", after_long_help = "Example:\n  flotilla file upload list docs")]
    List {
        /// A bucket, or the start of its keys
        #[arg(value_name = "BUCKET[/PREFIX]")]
        prefix: RemotePath,
    },
    /// Discard the parts that an interrupted put has stored for a file
    #[command(
        visible_alias = "rm",
        after_long_help = "Example:\n  flotilla file upload delete docs/film.mp4"
    )]
    Delete {
        /// The file that was being stored
        #[arg(value_name = "BUCKET/KEY")]
        path: RemotePath,
    },
}

pub(super) async fn run(context: &CommandContext, command: UploadCommand) -> Result<(), Failure> {
    match command {
        UploadCommand::List { prefix } => list(context, &prefix).await,
        UploadCommand::Delete { path } => delete(context, &path).await,
    }
}

async fn list(context: &CommandContext, prefix: &RemotePath) -> Result<(), Failure> {
    let mut pages = pin!(context.api.open_uploads(prefix));
    while let Some(page) = pages.try_next().await? {
        for upload in page {
            let (time, size) = (format_time(upload.created_ms), format_bytes(upload.stored_bytes));
            let line = format!("{time}  {size:>10}  {:<5}  {}", upload.interface, escape_line(&upload.path));
            context.report.format.write_text_or_json(line, json!(upload))?;
        }
    }
    Ok(())
}

async fn delete(context: &CommandContext, file: &RemotePath) -> Result<(), Failure> {
    let (mut pages, mut is_found) = (pin!(context.api.open_uploads(file)), false);
    while let Some(page) = pages.try_next().await? {
        for OpenUpload { path, interface, id, .. } in
            page.into_iter().filter(|upload| upload.path == file.to_string())
        {
            is_found = true;
            let Some(id) = id else {
                let why = format!("only a client of {interface} or a lifecycle rule can discard this upload");
                context.report.failed(&path, Error::File(why))?;
                continue;
            };
            context.api.abort_upload(&id).await?;
            context.report.result(
                &format!("discarded an upload of {path}"),
                &json!({ "status": "discarded", "path": path }),
            )?;
        }
    }
    if is_found {
        context.report.check_no_failures()
    } else {
        Err(not_found(format!("no unfinished upload: {file}")))
    }
}
