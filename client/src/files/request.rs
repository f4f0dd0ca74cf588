//! Internal: the requests to `/v1/files`, without a way to send them. Each is safe to repeat.
//!
//! `FileClient` sends them with a time limit. `flotilla file` sends the same ones for as long as their bytes move.

use crate::Credentials;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use reqwest::{Method, RequestBuilder};
use serde::Serialize;
use std::ops::Range;

/// The path of the bucket list, and the prefix of all other paths.
pub const ROOT_URL: &str = "/v1/files";

/// The path that creates uploads for parallel writers.
pub const UPLOADS_URL: &str = "/v1/files/-/uploads";

/// The header with the digest of a whole file.
pub const REPR_DIGEST: &str = "repr-digest";

/// The header with the digest of one request's body.
pub const CONTENT_DIGEST: &str = "content-digest";

/// A SHA-256 digest.
pub type Sha256Digest = [u8; 32];

/// A request that any node can serve.
#[derive(Debug)]
pub struct FileRequest {
    method: Method,
    target: String,
    headers: Vec<(&'static str, String)>,
    body: Bytes,
}

impl FileRequest {
    /// A request without a body. `target` is the escaped path and query.
    pub fn new(method: Method, target: String) -> Self {
        Self { method, target, headers: Vec::new(), body: Bytes::new() }
    }

    /// A request with a JSON body.
    pub fn json(method: Method, target: &str, body: &impl Serialize) -> Self {
        let body = serde_json::to_vec(body).expect("strings and numbers serialize");
        Self::new(method, target.to_owned())
            .with_header("content-type", "application/json".to_owned())
            .with_body(body.into())
    }

    /// Reads a range that is not empty. The node answers 412 if the file has been replaced.
    pub fn read(target: String, etag: &str, range: Range<u64>) -> Self {
        Self::new(Method::GET, target)
            .with_header("if-match", etag.to_owned())
            .with_header("range", format!("bytes={}-{}", range.start, range.end - 1))
    }

    /// Stores the body as a whole file.
    pub fn put(target: String, sha256: &Sha256Digest) -> Self {
        Self::new(Method::PUT, target).with_header(REPR_DIGEST, digest_header(sha256))
    }

    /// Stores the body as a part of an upload.
    pub fn put_part(upload: &str, offset: u64, sha256: &Sha256Digest) -> Self {
        Self::new(Method::PUT, format!("{}?offset={offset}", upload_url(upload)))
            .with_header(CONTENT_DIGEST, digest_header(sha256))
    }

    /// Gives an uploaded file its name. The node may read the whole file first.
    pub fn complete_upload(upload: &str) -> Self {
        Self::new(Method::POST, complete_url(upload))
    }

    /// Discards an upload.
    pub fn abort_upload(upload: &str) -> Self {
        Self::new(Method::DELETE, upload_url(upload))
    }

    /// Sets the body.
    #[must_use]
    pub fn with_body(self, body: Bytes) -> Self {
        Self { body, ..self }
    }

    /// The path and query.
    pub fn target(&self) -> &str {
        &self.target
    }

    /// One attempt at `node`.
    pub fn to_http(&self, http: &reqwest::Client, credentials: &Credentials, node: &str) -> RequestBuilder {
        let mut builder = http.request(self.method.clone(), credentials.url(node, &self.target));
        for (name, value) in &self.headers {
            builder = builder.header(*name, value);
        }
        builder.body(self.body.clone())
    }

    fn with_header(mut self, name: &'static str, value: String) -> Self {
        self.headers.push((name, value));
        self
    }
}

/// Returns the URL path of the upload `id`.
pub fn upload_url(id: &str) -> String {
    format!("{UPLOADS_URL}/{}", percent_encode(id))
}

/// Returns the URL path that completes the upload `id`.
pub fn complete_url(id: &str) -> String {
    format!("{}/complete", upload_url(id))
}

/// Escapes every byte but the unreserved characters of RFC 3986.
pub fn percent_encode(text: &str) -> String {
    const ESCAPED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'.').remove(b'_').remove(b'~');
    utf8_percent_encode(text, ESCAPED).to_string()
}

/// Returns the value of a [`REPR_DIGEST`] or [`CONTENT_DIGEST`] header.
pub fn digest_header(digest: &Sha256Digest) -> String {
    format!("sha-256=:{}:", STANDARD.encode(digest))
}
