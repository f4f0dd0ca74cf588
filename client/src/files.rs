//! Reads and writes the cluster's files through `/v1/files`. Every request is idempotent, and is repeated at other nodes.

#[doc(hidden)]
pub mod request;
mod transport;
mod url;

pub use url::FileUrl;

use crate::{Client, Error};
use bytes::Bytes;
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use request::{FileRequest, ROOT_URL, UPLOADS_URL};
use reqwest::{Method, StatusCode};
use serde::{Deserialize, Serialize};
use serde_json::json;
use sha2::{Digest, Sha256};
use std::ops::Range;
use std::sync::Arc;
use transport::{FileTransport, SLOW_REQUEST_TIMEOUT, bad_request};

/// A client for the cluster's files. Clones are cheap and share their connections.
#[derive(Clone, Debug)]
pub struct FileClient(Arc<FileTransport>);

/// One version of a file.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct FileVersion {
    /// `BUCKET/KEY`.
    pub path: String,
    /// Its length in bytes.
    pub size: u64,
    /// Changes with the content.
    pub etag: String,
}

#[derive(Deserialize)]
struct FileListPage {
    files: Vec<FileVersion>,
    next: Option<String>,
}

#[derive(Deserialize)]
struct StartedUpload {
    id: String,
}

impl FileVersion {
    /// The file's name in jobs and messages.
    pub fn url(&self) -> String {
        format!("{}{}", FileUrl::SCHEME, self.path)
    }

    /// The file's path below `folder`; `None` if it is elsewhere.
    pub fn path_below(&self, folder: &FileUrl) -> Option<&str> {
        self.path.strip_prefix(&folder.to_folder().path())
    }
}

/// Methods fail with [`Error::Rejected`] if a node refuses the request, and with [`Error::Unavailable`] if no node serves it. In
/// the second case the request may have taken effect.
impl FileClient {
    /// A client with the nodes and the token of `client`. It connects on first use.
    pub fn new(client: &Client) -> Self {
        Self(Arc::new(FileTransport::new(client.clone())))
    }

    /// The files in the folder `url` at any depth, by name; if it has none, the file `url`.
    ///
    /// # Errors
    /// Also if there are more than `files_max`.
    pub async fn find(&self, url: &FileUrl, files_max: usize) -> Result<Vec<FileVersion>, Error> {
        let folder = url.to_folder();
        let mut found = self.list_prefix(&folder, files_max.saturating_add(1)).await?;
        if found.len() > files_max {
            return Err(bad_request(format!("more than {files_max} files: {url}")));
        }
        // S3 tools mark a folder with an empty file of its name.
        found.retain(|file| !(file.size == 0 && file.path.ends_with('/')));
        if found.is_empty() && folder != *url {
            found = self.list_prefix(url, 1).await?;
            found.retain(|file| file.path == url.path());
        }
        Ok(found)
    }

    /// The first `limit` files whose keys start with that of `prefix`. A missing bucket has none.
    ///
    /// # Errors
    /// As any method.
    pub async fn list_prefix(&self, prefix: &FileUrl, limit: usize) -> Result<Vec<FileVersion>, Error> {
        const PAGE_FILES_MAX: usize = 1_000;
        let (mut files, mut after) = (Vec::new(), String::new());
        while files.len() < limit {
            let count = PAGE_FILES_MAX.min(limit - files.len());
            let target = format!(
                "{ROOT_URL}/{}?prefix={}&limit={count}{after}",
                prefix.bucket(),
                escape(prefix.key())
            );
            let response = self.0.send(FileRequest::new(Method::GET, target)).await?;
            if response.status == StatusCode::NOT_FOUND {
                break;
            }
            let page: FileListPage = response.into_json()?;
            files.extend(page.files);
            let Some(next) = page.next else { break };
            after = format!("&after={}", escape(&next));
        }
        Ok(files)
    }

    /// Reads a range of `file` into memory; `None` if that version was overwritten or deleted. The range ends at the file's end.
    ///
    /// # Errors
    /// As any method.
    pub async fn read(&self, file: &FileVersion, range: Range<u64>) -> Result<Option<Bytes>, Error> {
        let (start, end) = (range.start, range.end.min(file.size));
        if start >= end {
            return Ok(Some(Bytes::new()));
        }
        let request = FileRequest::read(file_target(&file.path), &file.etag, start..end);
        let response = self.0.send(request).await?;
        if matches!(response.status, StatusCode::NOT_FOUND | StatusCode::PRECONDITION_FAILED) {
            return Ok(None);
        }
        let bytes = response.into_body()?;
        if bytes.len() as u64 != end - start {
            let last = format!("asked for {} bytes of {}, got {}", end - start, file.url(), bytes.len());
            return Err(Error::Unavailable { attempts: 1, last });
        }
        Ok(Some(bytes))
    }

    /// Creates or replaces a small file, and its bucket if that is missing.
    ///
    /// # Errors
    /// As any method.
    pub async fn put(&self, url: &FileUrl, content: Bytes) -> Result<(), Error> {
        let request = FileRequest::put(file_target(&url.path()), &Sha256::digest(&content).into());
        self.0.send(request.with_body(content)).await?.into_body().map(drop)
    }

    /// Deletes a file, if it exists.
    ///
    /// # Errors
    /// As any method.
    pub async fn delete(&self, url: &FileUrl) -> Result<(), Error> {
        let response = self.0.send(FileRequest::new(Method::DELETE, file_target(&url.path()))).await?;
        if response.status == StatusCode::NOT_FOUND { Ok(()) } else { response.into_body().map(drop) }
    }

    /// Checks that this client's token may read `url`, and that its bucket exists. Only a cluster that can store files has buckets.
    ///
    /// # Errors
    /// The node's refusal.
    pub async fn check_readable(&self, url: &FileUrl) -> Result<(), Error> {
        let target = format!("{ROOT_URL}/{}?prefix={}&limit=1", url.bucket(), escape(url.key()));
        let response = self.0.send(FileRequest::new(Method::GET, target)).await?;
        if response.status == StatusCode::NOT_FOUND {
            return Err(bad_request(format!(
                "there is no bucket {}; `flotilla file put` creates it",
                url.bucket()
            )));
        }
        response.into_body().map(drop)
    }

    /// Checks that this client's token may write to `folder`, and that the cluster can store files. It leaves no file.
    ///
    /// # Errors
    /// The node's refusal.
    pub async fn check_writable(&self, folder: &FileUrl) -> Result<(), Error> {
        self.abort_upload(&self.begin_upload(&folder.join("_probe"), 1).await?).await
    }

    /// Starts an upload and returns its id. The file does not exist until the upload is [completed](Self::complete_upload).
    ///
    /// # Errors
    /// As any method.
    pub async fn begin_upload(&self, url: &FileUrl, size: u64) -> Result<String, Error> {
        // With a name, a repeated request finds the same upload.
        let name = format!("job-{:032x}", rand::random::<u128>());
        let upload = json!({ "path": url.path(), "size": size, "name": name });
        let request = FileRequest::json(Method::POST, UPLOADS_URL, &upload);
        Ok(self.0.send(request).await?.into_json::<StartedUpload>()?.id)
    }

    /// Stores a part of an upload.
    ///
    /// # Errors
    /// As any method.
    pub async fn put_part(&self, upload: &str, offset: u64, content: Bytes) -> Result<(), Error> {
        let request = FileRequest::put_part(upload, offset, &Sha256::digest(&content).into());
        self.0.send(request.with_body(content)).await?.into_body().map(drop)
    }

    /// Gives the uploaded file its name. A repeated call writes nothing.
    ///
    /// # Errors
    /// Also if the upload was aborted or has expired.
    pub async fn complete_upload(&self, upload: &str) -> Result<(), Error> {
        let request = FileRequest::complete_upload(upload);
        self.0.send_within(request, SLOW_REQUEST_TIMEOUT).await?.into_body().map(drop)
    }

    /// Discards an upload, so that it can never be completed. The file of a completed upload stays.
    ///
    /// # Errors
    /// As any method.
    pub async fn abort_upload(&self, upload: &str) -> Result<(), Error> {
        let response = self.0.send(FileRequest::abort_upload(upload)).await?;
        let is_closed = matches!(response.status, StatusCode::NOT_FOUND | StatusCode::CONFLICT);
        if is_closed { Ok(()) } else { response.into_body().map(drop) }
    }
}

fn escape(text: &str) -> String {
    utf8_percent_encode(text, NON_ALPHANUMERIC).to_string()
}

/// Slashes in the key are escaped too, or the HTTP client would resolve a segment `..`.
fn file_target(path: &str) -> String {
    let (bucket, key) = path.split_once('/').unwrap_or((path, ""));
    format!("{ROOT_URL}/{bucket}/{}", escape(key))
}
