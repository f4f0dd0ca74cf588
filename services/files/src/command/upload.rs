//! `flotilla file put`.
//!
//! A file is read twice: once for its digests and once to send it. The node checks every request against the digests of the
//! first pass, so a file that changes in between is never stored as a mix. The digests also name the upload, which is how a
//! second run finds the parts of the first.

use super::api::parse_url;
use super::blocking::run_blocking;
use super::context::CommandContext;
use super::digest::{read_in_pieces, split_range};
use super::error::Error;
use super::remote_path::RemotePath;
use super::report::{CopiedFile, CopyStatus};
use super::sources::{SourceFile, find_sources};
use crate::wire::{self, Sha256Digest};
use client::files::{FileContent, Upload, UploadPart};
use common::hex;
use futures_util::{StreamExt, TryStreamExt, stream};
use reqwest::StatusCode;
use service_cli::Failure;
use sha2::{Digest, Sha256};
use std::fs::{File, Metadata};
use std::io;
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::PathBuf;
use std::pin::pin;
use std::sync::Arc;

/// Parts are a multiple of this, which is two chunks. A file that fits in one part goes in one request.
const PART_BYTES_UNIT: u64 = 8 << 20;

const CHANGED: &str = "the file changed while it was read; run the command again when nothing writes to it";

#[derive(Debug, clap::Args)]
pub(super) struct PutArgs {
    /// Files and folders, or - for standard input, which is buffered in a temporary file (TMPDIR)
    #[arg(required = true, value_name = "SOURCE")]
    sources: Vec<PathBuf>,
    /// The name in the cluster. Sources keep their names below it if it is a bucket, ends with a slash, or there are several. A
    /// missing bucket is created
    #[arg(value_name = "BUCKET[/KEY]")]
    destination: RemotePath,
    /// Also send files that are stored with the same SHA-256, which mends damaged ones. Such an upload does not resume
    #[arg(long)]
    force: bool,
}

pub(super) async fn put(context: &CommandContext, args: PutArgs) -> Result<(), Failure> {
    let how_to_resume = "run the same command again to resume";
    let print = |file: CopiedFile| context.report.copied(&file.path, &file);
    if args.sources == [PathBuf::from("-")] && !args.destination.is_folder() {
        let file = run_blocking(buffer_stdin).await?;
        let work = async {
            context.report.expect_bytes(file.metadata().map_err(Failure::from_error)?.len());
            print(upload_file(context, file, "-".to_owned(), &args.destination, args.force).await?)
        };
        return context.run_resumable(how_to_resume, work).await;
    }
    let sources = find_sources(&args.sources, &args.destination, &context.report)?;
    context.run_resumable(how_to_resume, upload_all(context, &sources, args.force, print)).await
}

/// Stores `sources`, and calls `on_stored` for each. Continues after a file that fails, and then fails at the end.
pub(super) async fn upload_all(
    context: &CommandContext,
    sources: &[SourceFile],
    force: bool,
    mut on_stored: impl FnMut(CopiedFile) -> Result<(), Failure>,
) -> Result<(), Failure> {
    sources.iter().for_each(|source| context.report.expect_bytes(source.size));
    let uploads = sources.iter().map(|source| async move {
        let local = source.local.display().to_string();
        let result = match File::open(&source.local) {
            Ok(file) => upload_file(context, file, local.clone(), &source.remote, force).await,
            Err(error) => Err(unreadable(error)),
        };
        (local, result)
    });
    let mut results = stream::iter(uploads).buffer_unordered(context.parallel);
    while let Some((local, result)) = results.next().await {
        match result {
            Ok(file) => on_stored(file)?,
            Err(error) => context.report.failed(&local, error)?,
        }
    }
    context.report.check_no_failures()
}

/// An upload needs its size and digest in advance, and a retry needs the bytes again.
fn buffer_stdin() -> Result<File, Failure> {
    let buffered =
        tempfile::tempfile().and_then(|mut file| io::copy(&mut io::stdin().lock(), &mut file).map(|_| file));
    buffered.map_err(|error| {
        let folder = std::env::temp_dir();
        Failure::on_path(
            "buffer standard input in",
            &folder,
            format!("{error}; TMPDIR selects another folder"),
        )
    })
}

async fn upload_file(
    context: &CommandContext,
    file: File,
    local: String,
    remote: &RemotePath,
    force: bool,
) -> Result<CopiedFile, Error> {
    let file = run_blocking(move || HashedFile::read(file)).await?;
    let (status, transferred_bytes) = if !force && is_stored(context, &file, remote).await? {
        context.report.skip_bytes(file.size());
        (CopyStatus::Unchanged, 0)
    } else if file.parts.len() > 1 {
        (CopyStatus::Stored, upload_in_parts(context, &file, remote, force).await?)
    } else {
        let content = FileContent::File(Arc::clone(&file.file), 0..file.size());
        let sent = context.api.put(remote, content, &file.sha256).await;
        sent.or_else(|error| file.check_unchanged().and(Err(error)))?;
        context.report.move_bytes(file.size());
        (CopyStatus::Stored, file.size())
    };
    let (path, sha256) = (remote.to_string(), Some(hex::encode(&file.sha256)));
    Ok(CopiedFile {
        status,
        path,
        local,
        size: file.size(),
        transferred_bytes,
        sha256,
        verified: Some("sha256"),
    })
}

async fn is_stored(context: &CommandContext, file: &HashedFile, remote: &RemotePath) -> Result<bool, Error> {
    Ok(context.api.stat(remote).await?.and_then(|stored| stored.sha256) == Some(hex::encode(&file.sha256)))
}

/// Returns how many bytes had to be sent.
async fn upload_in_parts(
    context: &CommandContext,
    file: &HashedFile,
    remote: &RemotePath,
    force: bool,
) -> Result<u64, Error> {
    let upload = open_upload(context, file, remote, force).await?;
    if upload.completed {
        // An interrupted run's completion has just finished. The node reports that only while the file is still current.
        context.report.skip_bytes(file.size());
        return Ok(0);
    }
    let missing = Vec::from_iter(file.parts.iter().filter(|part| !upload.has_part(part)).cloned());
    let missing_bytes: u64 = missing.iter().map(|part| part.content.size()).sum();
    context.report.skip_bytes(file.size() - missing_bytes);
    let Err(error) = send_and_complete(context, file, &upload, missing).await else {
        return Ok(missing_bytes);
    };
    if let Err(changed) = file.check_unchanged() {
        // The new contents will have another upload.
        context.api.abort_upload(&upload.id).await?;
        return Err(changed);
    }
    match error {
        // Another run of the same command may have completed the upload first.
        Error::Refused { .. } if !force && is_stored(context, file, remote).await? => Ok(missing_bytes),
        // Somebody else has written parts of this upload, which would block every later run too.
        Error::Refused { status: StatusCode::CONFLICT, detail } => {
            context.api.abort_upload(&upload.id).await?;
            Err(Error::File(format!("{detail}; the upload was discarded, so run the command again")))
        }
        error => Err(error),
    }
}

async fn open_upload(
    context: &CommandContext,
    file: &HashedFile,
    remote: &RemotePath,
    force: bool,
) -> Result<Upload, Error> {
    let sha256 = hex::encode(&file.sha256);
    // The node scopes the name to the path. By that name, a forced upload would find the one that stored the damaged file.
    let name = (!force).then(|| format!("put-{}-{sha256}", file.size()));
    let url = parse_url(&remote.to_string())?;
    Ok(context.api.files.open_upload(&url, file.size(), &file.sha256, name.as_deref()).await?)
}

async fn send_and_complete(
    context: &CommandContext,
    file: &HashedFile,
    upload: &Upload,
    parts: Vec<UploadPart>,
) -> Result<(), Error> {
    file.check_unchanged()?;
    let mut stored = pin!(context.api.files.put_parts(upload, parts));
    while let Some(length) = stored.try_next().await? {
        context.report.move_bytes(length);
        file.check_unchanged()?;
    }
    Ok(context.api.files.finish_upload(upload).await?)
}

/// An open file with its digests.
struct HashedFile {
    file: Arc<File>,
    /// From before the digests were computed.
    metadata: Metadata,
    sha256: Sha256Digest,
    parts: Vec<UploadPart>,
}

impl HashedFile {
    fn read(file: File) -> Result<Self, Error> {
        let file = Arc::new(file);
        let metadata = file.metadata().map_err(unreadable)?;
        let (mut whole, mut parts) = (Sha256::new(), Vec::new());
        for range in split_range(0..metadata.len(), part_bytes(metadata.len())) {
            // The first part's digest is a prefix of the whole file's, so small files are hashed only once.
            let mut part = (range.start > 0).then(Sha256::new);
            let update =
                |piece: &[u8]| part.iter_mut().chain([&mut whole]).for_each(|hasher| hasher.update(piece));
            read_in_pieces(&file, range.clone(), update).map_err(unreadable)?;
            let sha256 = part.unwrap_or_else(|| whole.clone()).finalize().into();
            parts.push(UploadPart {
                offset: range.start,
                content: FileContent::File(Arc::clone(&file), range),
                sha256,
            });
        }
        let hashed = Self { file, metadata, sha256: whole.finalize().into(), parts };
        hashed.check_unchanged()?;
        // Files in /proc claim to be empty.
        if hashed.file.read_at(&mut [0], hashed.size()).map_err(unreadable)? > 0 {
            return Err(Error::File(
                "the file is longer than its size says; pass it on standard input".to_owned(),
            ));
        }
        Ok(hashed)
    }

    fn size(&self) -> u64 {
        self.metadata.len()
    }

    fn check_unchanged(&self) -> Result<(), Error> {
        let version = |metadata: &Metadata| (metadata.len(), metadata.mtime(), metadata.mtime_nsec());
        let now = self.file.metadata().map_err(unreadable)?;
        if version(&now) == version(&self.metadata) { Ok(()) } else { Err(Error::File(CHANGED.to_owned())) }
    }
}

fn unreadable(error: io::Error) -> Error {
    match error.kind() {
        io::ErrorKind::UnexpectedEof => Error::File(CHANGED.to_owned()),
        _ => Error::File(format!("cannot read the file: {error}")),
    }
}

/// Depends on the size alone, so that every run cuts a file in the same places.
fn part_bytes(size: u64) -> u64 {
    size.div_ceil(wire::PARTS_MAX).max(1).next_multiple_of(PART_BYTES_UNIT)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Parts grow only when a file would have too many of them.
    #[test]
    fn parts_stay_within_the_limit() {
        let largest = PART_BYTES_UNIT * wire::PARTS_MAX;
        assert_eq!(
            [0, largest, largest + 1].map(part_bytes),
            [PART_BYTES_UNIT, PART_BYTES_UNIT, 2 * PART_BYTES_UNIT]
        );
        assert!(u64::MAX.div_ceil(part_bytes(u64::MAX)) <= wire::PARTS_MAX);
    }

    /// One pass yields the digests of the file and of each part, and a later write is noticed.
    #[test]
    fn a_file_is_hashed_and_watched() {
        let bytes = Vec::from_iter((0..PART_BYTES_UNIT + 5).map(|index| (index % 251) as u8));
        let file = tempfile::tempfile().unwrap();
        file.write_all_at(&bytes, 0).unwrap();
        let hashed = HashedFile::read(file).unwrap();
        let digests = Vec::from_iter(hashed.parts.iter().map(|part| part.sha256));
        let expected =
            bytes.chunks(PART_BYTES_UNIT as usize).map(|part| Sha256Digest::from(Sha256::digest(part)));
        assert_eq!(digests, Vec::from_iter(expected));
        assert_eq!(hashed.sha256, Sha256Digest::from(Sha256::digest(&bytes)));
        hashed.check_unchanged().unwrap();
        hashed.file.write_all_at(b"more", hashed.size()).unwrap();
        assert!(matches!(hashed.check_unchanged(), Err(Error::File(why)) if why == CHANGED));
    }
}
