//! `flotilla file get`.
//!
//! Every range is requested with `If-Match`, so all of them belong to one version of the file. Ranges go to a partial file,
//! which gets the final name only after its checksum is verified.

use super::api::file_url;
use super::blocking::run_blocking;
use super::context::CommandContext;
use super::digest::{Verifier, multipart_etag, split_range};
use super::error::{Error, not_found};
use super::local_target::LocalTarget;
use super::partial_file::{PartialFile, RANGE_BYTES};
use super::remote_path::RemotePath;
use super::report::{CopiedFile, CopyStatus};
use crate::wire::FileInfo;
use futures_util::{StreamExt, TryStreamExt, stream};
use reqwest::StatusCode;
use service_cli::Failure;
use service_cli::output::EscapingStdoutWriter;
use std::fs::File;
use std::io::{self, IsTerminal, Write};
use std::ops::Range;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};
use std::pin::pin;
use std::sync::Arc;

const REPLACED: &str = "the file was replaced or deleted in the cluster before it was fetched completely";
const UNVERIFIED: &str = "not verified, because it was stored in parts without a checksum of the whole file";

#[derive(Debug, clap::Args)]
pub(super) struct GetArgs {
    /// A file, a folder or a bucket. If a file and a folder share the name, a trailing slash selects the folder
    #[arg(value_name = "BUCKET[/KEY]")]
    source: RemotePath,
    /// The local name, or - for standard output. The source keeps its name below it if it ends with a slash, or if the source
    /// is a file and this is a folder
    #[arg(value_name = "TARGET", default_value = ".")]
    target: PathBuf,
    /// Replace local files that differ
    #[arg(long, short)]
    force: bool,
}

/// A remote file and where it goes.
pub(super) struct Download {
    pub remote: FileInfo,
    pub target: LocalTarget,
}

pub(super) async fn get(context: &CommandContext, args: GetArgs) -> Result<(), Failure> {
    let GetArgs { source, target, force } = args;
    let file = context.api.stat_unless_folder(&source).await?;
    let is_inside_target = target.as_os_str().as_bytes().ends_with(b"/") || target.file_name().is_none();
    let downloads = match file {
        Some(file) if target.as_os_str() == "-" => return write_to_stdout(context, &file).await,
        None if target.as_os_str() == "-" => {
            // Fails if the token may not read it.
            context.api.stat(&source).await?;
            return Err(not_found(format!(
                "no such file, and a folder cannot go to standard output: {source}"
            )));
        }
        Some(remote) => {
            let exact = LocalTarget::exact(&target).filter(|_| !is_inside_target && !target.is_dir());
            vec![Download {
                remote,
                target: exact.map_or_else(|| LocalTarget::below(&target, source.name()), Ok)?,
            }]
        }
        // Whether the target exists must not matter, or a second run would not find the files of the first.
        None if is_inside_target => {
            plan_folder(context, &source, &target, &format!("{}/", source.name())).await?
        }
        None => plan_folder(context, &source, &target, "").await?,
    };
    context
        .run_resumable("run the same command again to resume", download_all(context, &downloads, force))
        .await
}

/// Maps the files below `source` to `root`, with `prefix` before their relative paths.
async fn plan_folder(
    context: &CommandContext,
    source: &RemotePath,
    root: &Path,
    prefix: &str,
) -> Result<Vec<Download>, Failure> {
    let files = context.api.files_below(&source.as_folder()).await?;
    if files.is_empty() && !source.key.is_empty() {
        return Err(not_found(format!("no such file or folder: {source}")));
    } else if files.is_empty() {
        context.report.note(&format!("the bucket is empty: {}", source.bucket));
    }
    let (folder, mut downloads) = (source.as_folder().to_string(), Vec::new());
    for remote in files {
        let relative = format!("{prefix}{}", remote.path.strip_prefix(&folder).unwrap_or(&remote.path));
        // S3 clients mark a folder with an empty file whose key ends with a slash.
        let planned = match remote.size == 0 && remote.path.ends_with('/') {
            true if relative.is_empty() => Ok(None),
            true => LocalTarget::below(root, relative.strip_suffix('/').unwrap_or(&relative))
                .and_then(LocalTarget::create_as_folder)
                .map(|()| None),
            false => LocalTarget::below(root, &relative).map(Some),
        };
        match planned {
            Ok(target) => downloads.extend(target.map(|target| Download { remote, target })),
            Err(error) => context.report.failed(&remote.path, error)?,
        }
    }
    Ok(downloads)
}

/// Fetches `downloads`. Continues after a file that fails, and then fails at the end.
pub(super) async fn download_all(
    context: &CommandContext,
    downloads: &[Download],
    force: bool,
) -> Result<(), Failure> {
    downloads.iter().for_each(|download| context.report.expect_bytes(download.remote.size));
    let fetches = downloads
        .iter()
        .map(|download| async move { (download, download_file(context, download, force).await) });
    let mut results = stream::iter(fetches).buffer_unordered(context.parallel);
    while let Some((download, result)) = results.next().await {
        match result {
            Ok(file) => context.report.copied(&file.local, &file)?,
            Err(error) => context.report.failed(&download.remote.path, error)?,
        }
    }
    context.report.check_no_failures()
}

async fn download_file(
    context: &CommandContext,
    download: &Download,
    force: bool,
) -> Result<CopiedFile, Error> {
    let Download { remote, target } = download;
    let needs_parts = Verifier::for_file(remote).algorithm().is_none() && target.path().exists();
    let part_lengths = if needs_parts { context.api.part_lengths(remote).await? } else { None };
    let (owned_target, owned_remote) = (target.clone(), remote.clone());
    let (status, transferred_bytes) =
        match run_blocking(move || prepare(&owned_target, owned_remote, part_lengths.as_deref(), force))
            .await?
        {
            None => {
                context.report.skip_bytes(remote.size);
                (CopyStatus::Unchanged, 0)
            }
            Some((partial, replaced)) => {
                (CopyStatus::Fetched, complete(context, download, Arc::new(partial), replaced).await?)
            }
        };
    Ok(CopiedFile {
        status,
        path: remote.path.clone(),
        local: target.path().display().to_string(),
        size: remote.size,
        transferred_bytes,
        sha256: remote.sha256.clone(),
        verified: Verifier::for_file(remote).algorithm(),
    })
}

/// Returns the partial file and the file that it will replace, or `None` if the target already has the right contents.
fn prepare(
    target: &LocalTarget,
    remote: FileInfo,
    part_lengths: Option<&[u64]>,
    force: bool,
) -> Result<Option<(PartialFile, Option<File>)>, Error> {
    let (folder, path) = (target.open_parent()?, target.path());
    let existing = target.open_existing(&folder)?;
    if let Some(existing) = &existing {
        let is_same = existing.metadata().and_then(|metadata| match part_lengths {
            _ if metadata.len() != remote.size => Ok(Some(false)),
            Some(lengths) => Ok(Some(multipart_etag(existing, lengths)? == remote.etag)),
            None => Verifier::for_file(&remote).check_file(existing, remote.size),
        });
        let why = match is_same.map_err(|error| Error::on_path("read", &path, error))? {
            Some(true) => return Ok(None),
            Some(false) => "has other contents",
            None => "exists, and the stored file has no checksum to compare it with",
        };
        if !force {
            return Err(Error::File(format!("{} {why}; --force replaces it", path.display())));
        }
    }
    let partial = PartialFile::open(folder, &target.name, remote)
        .map_err(|error| Error::on_path("write", &path, error))?;
    Ok(Some((partial, existing)))
}

/// Fetches what `partial` lacks, verifies it and names it. Returns how many bytes had to be fetched.
async fn complete(
    context: &CommandContext,
    download: &Download,
    partial: Arc<PartialFile>,
    replaced: Option<File>,
) -> Result<u64, Error> {
    let fetches = split_range(0..download.remote.size, RANGE_BYTES)
        .map(|range| fetch_range(context, download, &partial, range));
    let fetched = stream::iter(fetches)
        .buffer_unordered(context.parallel)
        .try_fold(0, async |sum, bytes| Ok(sum + bytes))
        .await;
    let unwritable = |error| write_error(&download.target, &error);
    let fetched_bytes = match fetched {
        Err(error) if is_replaced(&error) => {
            partial.discard().map_err(unwritable)?;
            return Err(Error::File(REPLACED.to_owned()));
        }
        fetched => fetched?,
    };
    let is_intact = run_blocking(move || {
        let is_intact = partial.verify()?;
        if is_intact == Some(false) { partial.discard() } else { partial.publish(replaced.as_ref()) }
            .map(|()| is_intact)
    });
    check_verdict(
        context,
        &download.remote,
        is_intact.await.map_err(unwritable)?,
        "the download was discarded, so try again",
    )?;
    Ok(fetched_bytes)
}

/// Returns how many bytes had to be fetched.
async fn fetch_range(
    context: &CommandContext,
    download: &Download,
    partial: &Arc<PartialFile>,
    range: Range<u64>,
) -> Result<u64, Error> {
    let _slot = context.data_slot().await;
    let (offset, length) = (range.start, range.end - range.start);
    let unwritable = |error| write_error(&download.target, &error);
    let (reader, writer) = (Arc::clone(partial), Arc::clone(partial));
    if run_blocking(move || reader.has_range(offset..offset + length)).await.map_err(unwritable)? {
        context.report.skip_bytes(length);
        return Ok(0);
    }
    let bytes = context.api.read(&download.remote, range).await?;
    context.report.move_bytes(length);
    run_blocking(move || writer.write_range(offset, &bytes)).await.map_err(unwritable)?;
    Ok(length)
}

/// The bytes are out before the checksum is known, so only the exit code tells whether they are right.
async fn write_to_stdout(context: &CommandContext, file: &FileInfo) -> Result<(), Failure> {
    if !io::stdout().is_terminal() {
        context.report.expect_bytes(file.size);
    }
    let work = async {
        let url = file_url(&file.path)?;
        let mut ranges =
            pin!(context.api.files.download(&url, &file.etag, 0..file.size).map_err(Error::from));
        let (mut verifier, mut stdout) = (Verifier::for_file(file), EscapingStdoutWriter::default());
        while let Some(bytes) = ranges.next().await {
            let bytes =
                bytes.map_err(
                    |error| if is_replaced(&error) { Error::File(REPLACED.to_owned()) } else { error },
                )?;
            verifier.update(&bytes);
            stdout.write_all(&bytes)?;
            context.report.move_bytes(bytes.len() as u64);
        }
        stdout.flush()?;
        Ok(check_verdict(context, file, verifier.finish(), "discard the output")?)
    };
    context.report.show_progress_during(work).await
}

fn check_verdict(
    context: &CommandContext,
    file: &FileInfo,
    is_intact: Option<bool>,
    consequence: &str,
) -> Result<(), Error> {
    match is_intact {
        Some(true) => {}
        Some(false) => {
            return Err(Error::File(format!("the bytes do not match the file's checksum; {consequence}")));
        }
        None => context.report.note(&format!("{}: {UNVERIFIED}", file.path)),
    }
    Ok(())
}

fn is_replaced(error: &Error) -> bool {
    error.has_status(StatusCode::PRECONDITION_FAILED) || error.has_status(StatusCode::NOT_FOUND)
}

fn write_error(target: &LocalTarget, error: &io::Error) -> Error {
    match error.kind() {
        io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded => Error::Fatal(Failure::on_path(
            "write",
            &target.path(),
            format!("{error}; free space, then resume"),
        )),
        _ => Error::on_path("write", &target.path(), error),
    }
}
