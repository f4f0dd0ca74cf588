//! One request at one node: streams its body, reads the response, and counts the bytes that move.

use super::error::FileError;
use super::request::{FileContent, FileRequest};
use crate::Credentials;
use bytes::Bytes;
use futures_util::stream;
use reqwest::{RequestBuilder, Response, StatusCode};
use serde_json::Value;
use std::fs::File;
use std::io;
use std::ops::Range;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, OnceLock};

/// How much of a file is read at once for a request's body.
const BODY_PIECE_BYTES: u64 = 256 << 10;

/// The progress of a client's unfinished requests. Clones share the count.
#[derive(Clone, Debug, Default)]
pub struct TransferProgress(Arc<AtomicU64>);

impl TransferProgress {
    /// What the current attempts have received, or sent from local files. An attempt's bytes leave the count when it ends, so
    /// a progress bar adds the lengths of the finished requests, and counts no retry twice.
    pub fn in_flight_bytes(&self) -> u64 {
        self.0.load(Relaxed)
    }
}

/// A node's response.
#[derive(Debug)]
#[non_exhaustive]
pub struct FileResponse {
    /// The node's scheme and address, which complete a relative URL in the body.
    pub origin: String,
    /// The HTTP status.
    pub status: StatusCode,
    /// The whole body.
    pub body: Bytes,
}

impl FileResponse {
    pub(super) fn into_success(self) -> Result<Self, FileError> {
        if self.status.is_success() { Ok(self) } else { Err(self.refusal()) }
    }

    pub(super) fn refusal(&self) -> FileError {
        let problem: Value = serde_json::from_slice(&self.body).unwrap_or_default();
        FileError::Refused { status: self.status, detail: problem["detail"].as_str().map(str::to_owned) }
    }
}

/// What one attempt has moved, in either direction.
pub(super) struct TransferAttempt {
    bytes: AtomicU64,
    /// The sum of `bytes` over all live attempts.
    progress: TransferProgress,
    /// The HTTP client reports a failed body as it does a failed connection; this tells them apart.
    read_error: OnceLock<String>,
}

impl TransferAttempt {
    pub(super) fn new(progress: TransferProgress) -> Arc<Self> {
        Arc::new(Self { bytes: AtomicU64::new(0), progress, read_error: OnceLock::new() })
    }

    pub(super) fn moved_bytes(&self) -> u64 {
        self.bytes.load(Relaxed)
    }

    /// The failure to read the request's body, for which no node is to blame.
    pub(super) fn local_error(&self) -> Option<FileError> {
        self.read_error.get().cloned().map(FileError::LocalRead)
    }

    pub(super) fn build_request(
        self: &Arc<Self>,
        http: &reqwest::Client,
        credentials: &Credentials,
        node: &str,
        request: &FileRequest,
    ) -> RequestBuilder {
        let mut builder = http.request(request.method.clone(), credentials.url(node, &request.target));
        for (name, value) in &request.headers {
            builder = builder.header(*name, value);
        }
        match &request.body {
            FileContent::Memory(bytes) => builder.body(bytes.clone()),
            FileContent::File(file, range) => builder
                .header("content-length", request.body.size())
                .body(file_body(Arc::clone(file), range.clone(), Arc::clone(self))),
        }
    }

    /// Returns `None` if the body is longer than `bytes_max`.
    pub(super) async fn read_body(
        &self,
        mut response: Response,
        bytes_max: u64,
    ) -> reqwest::Result<Option<Bytes>> {
        let mut body = Vec::with_capacity(response.content_length().unwrap_or(0).min(bytes_max) as usize);
        while let Some(piece) = response.chunk().await? {
            if (body.len() + piece.len()) as u64 > bytes_max {
                return Ok(None);
            }
            self.record(piece.len() as u64);
            body.extend_from_slice(&piece);
        }
        Ok(Some(body.into()))
    }

    fn record(&self, bytes: u64) {
        self.bytes.fetch_add(bytes, Relaxed);
        self.progress.0.fetch_add(bytes, Relaxed);
    }
}

impl Drop for TransferAttempt {
    fn drop(&mut self) {
        self.progress.0.fetch_sub(*self.bytes.get_mut(), Relaxed);
    }
}

fn file_body(file: Arc<File>, range: Range<u64>, attempt: Arc<TransferAttempt>) -> reqwest::Body {
    reqwest::Body::wrap_stream(stream::try_unfold(range, move |rest| {
        let (file, attempt) = (Arc::clone(&file), Arc::clone(&attempt));
        let read = common::task::spawn_blocking(move || -> io::Result<_> {
            let length = rest.end.saturating_sub(rest.start).min(BODY_PIECE_BYTES);
            if length == 0 {
                return Ok(None);
            }
            let mut piece = vec![0_u8; length as usize];
            read_exact_at(&file, &mut piece, rest.start).inspect_err(|error| {
                attempt.read_error.get_or_init(|| error.to_string());
            })?;
            attempt.record(length);
            Ok(Some((piece, rest.start + length..rest.end)))
        });
        async move { read.await.unwrap_or_else(|error| Err(io::Error::other(error))) }
    }))
}

#[cfg(unix)]
fn read_exact_at(file: &File, buffer: &mut [u8], offset: u64) -> io::Result<()> {
    std::os::unix::fs::FileExt::read_exact_at(file, buffer, offset)
}

#[cfg(not(unix))]
fn read_exact_at(_file: &File, _buffer: &mut [u8], _offset: u64) -> io::Result<()> {
    Err(io::ErrorKind::Unsupported.into())
}
