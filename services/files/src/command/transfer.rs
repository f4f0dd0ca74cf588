//! `flotilla file send` and `receive`: `put` and `get` in a folder that a random code names.
//!
//! ```text
//! transfers/CODE/manifest    written first as "sending", and last with the list of files
//! transfers/CODE/files/…
//! ```
//!
//! The manifest lets a receiver tell a wrong code from a sender in progress, and a complete transfer from one that has begun
//! to expire. It is deleted last, so that an interrupted `receive` can finish at any point.

use super::code::TransferCode;
use super::context::CommandContext;
use super::digest::{Verifier, split_range};
use super::download::{Download, download_all};
use super::error::{Error, not_found};
use super::local_target::LocalTarget;
use super::partial_file::RANGE_BYTES;
use super::remote_path::RemotePath;
use super::sources::{SourceFile, find_sources};
use super::upload::upload_all;
use crate::wire::{FileInfo, TRANSFERS_BUCKET};
use client::files::FileContent;
use futures_util::{StreamExt, TryStreamExt, stream};
use reqwest::StatusCode;
use serde::{Deserialize, Serialize};
use serde_json::json;
use service_cli::Failure;
use service_cli::arguments::parse_wait;
use service_cli::output::OutputFormat;
use service_cli::terminal::format_bytes;
use sha2::{Digest, Sha256};
use std::collections::HashMap;
use std::path::{Path, PathBuf};
use std::time::Duration;
use tokio::time::Instant;

const MANIFEST_NAME: &str = "manifest";
const FILES_FOLDER: &str = "files/";
const FILES_MAX: usize = 100_000;
/// Room for [`FILES_MAX`] keys of the greatest length.
const MANIFEST_BYTES_MAX: u64 = 256 << 20;
const POLL_INTERVAL: Duration = Duration::from_millis(500);

#[derive(Debug, clap::Args)]
pub(super) struct SendArgs {
    /// Files and folders
    #[arg(required = true, value_name = "SOURCE")]
    sources: Vec<PathBuf>,
    /// Continue the interrupted transfer that has this code
    #[arg(long, value_name = "CODE")]
    resume: Option<TransferCode>,
}

#[derive(Debug, clap::Args)]
pub(super) struct ReceiveArgs {
    /// The code that `send` printed
    code: TransferCode,
    /// Where to put the files
    #[arg(default_value = ".")]
    folder: PathBuf,
    /// Leave the transfer in the cluster for other receivers, until it expires
    #[arg(long)]
    keep: bool,
    /// Replace local files that differ
    #[arg(long, short)]
    force: bool,
    /// How long to wait for a sender that has not finished
    #[arg(long, value_name = "TIME", default_value = "1h", value_parser = parse_wait)]
    wait: Duration,
}

/// A later format gets a new `state`.
#[derive(Serialize, Deserialize)]
#[serde(tag = "state", rename_all = "snake_case")]
enum Manifest {
    Sending,
    Complete { files: Vec<ManifestEntry> },
}

#[derive(Serialize, Deserialize)]
struct ManifestEntry {
    /// Relative to the folder of files.
    name: String,
    size: u64,
    sha256: String,
}

pub(super) async fn send(context: &CommandContext, args: SendArgs) -> Result<(), Failure> {
    let code = args.resume.clone().unwrap_or_else(TransferCode::random);
    let folder = transfer_folder(&code);
    let sources = find_sources(&args.sources, &folder.join(FILES_FOLDER), &context.report)?;
    context.report.check_no_failures()?;
    if !(1..=FILES_MAX).contains(&sources.len()) {
        return Err(Failure::Failed(format!(
            "a transfer has 1 to {FILES_MAX} files, not {}; send an archive",
            sources.len()
        )));
    }
    // Only codes that were drawn at random may be in use.
    if args.resume.is_some() && context.api.stat(&folder.join(MANIFEST_NAME)).await?.is_none() {
        return Err(not_found(format!(
            "the transfer was received or has expired; send it without --resume: {code}"
        )));
    }
    write_manifest(context, &folder, &Manifest::Sending).await?;
    context.report.result(&code.to_string(), &json!({ "code": code.to_string() }))?;
    let how_to_resume = format!("to resume, repeat the command with --resume {code}");
    context.report.note(&format!("on the other machine, run: flotilla file receive {code}"));
    context.report.note(&format!("if this command is interrupted, repeat it with --resume {code}"));
    match context.run_resumable(&how_to_resume, upload_transfer(context, &folder, &sources)).await {
        Err(Failure::Failed(why)) => Err(Failure::Failed(format!("{why}; {how_to_resume}"))),
        result => result,
    }
}

async fn upload_transfer(
    context: &CommandContext,
    folder: &RemotePath,
    sources: &[SourceFile],
) -> Result<(), Failure> {
    let (prefix, mut files) = (folder.join(FILES_FOLDER).to_string(), Vec::new());
    upload_all(context, sources, false, |file| {
        let name = file.path.strip_prefix(&prefix).expect("sources are below their destination").to_owned();
        files.push(ManifestEntry { name, size: file.size, sha256: file.sha256.clone().unwrap_or_default() });
        // As text, stdout has only the code, for scripts.
        if context.report.format == OutputFormat::Json {
            context.report.copied(&file.path, &file)
        } else {
            Ok(())
        }
    })
    .await?;
    let size = format_bytes(files.iter().map(|file| file.size).sum());
    write_manifest(context, folder, &Manifest::Complete { files }).await?;
    context.report.note(&format!("sent {size}; the transfer expires in 24 hours"));
    Ok(())
}

pub(super) async fn receive(context: &CommandContext, args: ReceiveArgs) -> Result<(), Failure> {
    let folder = transfer_folder(&args.code);
    let work = async {
        let entries = wait_for_sender(context, &args.code, args.wait).await?;
        let stored = context.api.files_below(&folder.join(FILES_FOLDER)).await?;
        let downloads = plan_downloads(context, &folder, entries, &stored, &args.folder)?;
        download_all(context, &downloads, args.force).await?;
        if !args.keep
            && let Err(error) = delete_transfer(context, &folder, &stored).await
        {
            let why = Failure::from(error);
            context
                .report
                .note(&format!("all files have arrived, but the transfer stays until it expires: {why}"));
        }
        Ok(())
    };
    context.run_resumable("run the same command again to resume", work).await
}

async fn wait_for_sender(
    context: &CommandContext,
    code: &TransferCode,
    wait: Duration,
) -> Result<Vec<ManifestEntry>, Failure> {
    let (path, deadline) = (transfer_folder(code).join(MANIFEST_NAME), Instant::now() + wait);
    let mut has_waited = false;
    loop {
        let Some(file) = context.api.stat(&path).await? else {
            return Err(not_found(format!(
                "no transfer has this code; it may have been received or have expired: {code}"
            )));
        };
        match read_manifest(context, &file).await {
            Ok(Manifest::Complete { files }) => return Ok(files),
            Ok(Manifest::Sending) => {}
            // The sender has just replaced it.
            Err(error) if error.has_status(StatusCode::PRECONDITION_FAILED) => {}
            Err(error) => return Err(error.into()),
        }
        if Instant::now() >= deadline {
            let advice = format!("raise --wait, or have the sender repeat the command with --resume {code}");
            return Err(Failure::Failed(format!("the sender has not finished; {advice}")));
        }
        if !std::mem::replace(&mut has_waited, true) {
            context.report.note("waiting for the sender to finish");
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// The manifest decides what is fetched and which digest it must have. A file that is no longer stored fails when it is
/// requested, unless an earlier run has already fetched it.
fn plan_downloads(
    context: &CommandContext,
    folder: &RemotePath,
    entries: Vec<ManifestEntry>,
    stored: &[FileInfo],
    root: &Path,
) -> Result<Vec<Download>, Failure> {
    let etags: HashMap<&str, &str> =
        stored.iter().map(|file| (file.path.as_str(), file.etag.as_str())).collect();
    let mut downloads = Vec::new();
    for ManifestEntry { name, size, sha256 } in entries {
        let path = folder.join(FILES_FOLDER).join(&name).to_string();
        let etag = etags.get(path.as_str()).copied().unwrap_or("*").to_owned();
        match LocalTarget::below(root, &name) {
            Ok(target) => {
                downloads.push(Download {
                    remote: FileInfo { path, size, etag, sha256: Some(sha256), modified_ms: 0 },
                    target,
                });
            }
            Err(error) => context.report.failed(&path, error)?,
        }
    }
    Ok(downloads)
}

async fn delete_transfer(
    context: &CommandContext,
    folder: &RemotePath,
    files: &[FileInfo],
) -> Result<(), Error> {
    let deletes = files.iter().map(|file| context.api.delete(&file.path));
    stream::iter(deletes).buffer_unordered(context.parallel).try_collect::<()>().await?;
    context.api.delete(&folder.join(MANIFEST_NAME).to_string()).await
}

async fn write_manifest(
    context: &CommandContext,
    folder: &RemotePath,
    manifest: &Manifest,
) -> Result<(), Error> {
    let json = serde_json::to_vec(manifest).expect("strings and numbers serialize");
    let sha256 = Sha256::digest(&json).into();
    context.api.put(&folder.join(MANIFEST_NAME), FileContent::Memory(json.into()), &sha256).await
}

async fn read_manifest(context: &CommandContext, file: &FileInfo) -> Result<Manifest, Error> {
    let unreadable =
        |why: &str| Error::File(format!("cannot read {}: {why}; have the files sent again", file.path));
    if file.size > MANIFEST_BYTES_MAX {
        return Err(unreadable("it is too large"));
    }
    let (mut json, mut verifier) = (Vec::new(), Verifier::for_file(file));
    for range in split_range(0..file.size, RANGE_BYTES) {
        json.extend_from_slice(&context.api.read(file, range).await?);
    }
    verifier.update(&json);
    if verifier.finish() == Some(false) {
        return Err(unreadable("it does not match its checksum"));
    }
    serde_json::from_slice(&json).map_err(|error| unreadable(&error.to_string()))
}

fn transfer_folder(code: &TransferCode) -> RemotePath {
    RemotePath { bucket: TRANSFERS_BUCKET.to_owned(), key: format!("{code}/") }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Senders and receivers may run different releases, so the manifest's bytes are fixed.
    #[test]
    fn the_manifest_has_a_fixed_form() {
        for json in [
            r#"{"state":"sending"}"#,
            r#"{"state":"complete","files":[{"name":"a/b","size":3,"sha256":"00"}]}"#,
        ] {
            assert_eq!(
                serde_json::to_string(&serde_json::from_str::<Manifest>(json).unwrap()).unwrap(),
                json
            );
        }
    }
}
