//! Reads the headers and bodies of requests that write files.
//!
//! The node sends `100 Continue` when a handler first reads the body, so every check that needs no body comes before that.

use crate::wire::{Sha256Digest, parse_digest_header};
use axum::body::{Body, HttpBody};
use axum::http::header::CONTENT_ENCODING;
use axum::http::{HeaderMap, HeaderName};
use bytes::Bytes;
use common::error::io_error_kinds;
use futures_util::StreamExt;
use service_host::Problem;
use service_objects::{Error, Hashes, OBJECT_BYTES_MAX, ObjectPath, Objects, Staged};
use std::io;

/// A request's body, as a stream of at most `bytes_max`.
pub(crate) struct BodyReader {
    pieces: axum::body::BodyDataStream,
    declared_bytes: Option<u64>,
    received_bytes: u64,
    bytes_max: u64,
}

/// Returns the value of a header that may appear once.
pub(crate) fn header_text<'a>(headers: &'a HeaderMap, name: &HeaderName) -> Result<Option<&'a str>, Problem> {
    let mut values = headers.get_all(name).iter();
    let text = values.next().map(|value| value.to_str()).transpose().ok().filter(|_| values.next().is_none());
    text.ok_or_else(|| Problem::bad_request(format!("the header {name} must be ASCII and appear only once")))
}

/// Returns the SHA-256 in the digest header `name`.
pub(crate) fn stated_digest(
    headers: &HeaderMap,
    name: &'static str,
) -> Result<Option<Sha256Digest>, Problem> {
    let digest = header_text(headers, &HeaderName::from_static(name))?.map(parse_digest_header);
    digest.transpose().map_err(|why| Problem::bad_request(format!("{name}: {why}")))
}

impl BodyReader {
    /// Refuses a body that is encoded, or whose declared length exceeds `bytes_max`.
    pub(crate) fn new(headers: &HeaderMap, body: Body, bytes_max: u64) -> Result<Self, Problem> {
        let encoding = header_text(headers, &CONTENT_ENCODING)?;
        if let Some(encoding) = encoding.filter(|encoding| !encoding.eq_ignore_ascii_case("identity")) {
            return Err(Problem::unsupported_encoding(encoding));
        }
        let (declared_bytes, bytes_max) = (body.size_hint().exact(), bytes_max.min(OBJECT_BYTES_MAX));
        if declared_bytes.is_some_and(|bytes| bytes > bytes_max) {
            return Err(Error::TooLarge { limit: bytes_max }.into());
        }
        Ok(Self { pieces: body.into_data_stream(), declared_bytes, received_bytes: 0, bytes_max })
    }

    /// The bytes still to come, unless the body is chunked.
    pub(crate) fn remaining_bytes(&self) -> Option<u64> {
        self.declared_bytes.map(|bytes| bytes.saturating_sub(self.received_bytes))
    }

    /// Returns the next bytes, or `None` at the end. Cancelling the call loses nothing.
    pub(crate) async fn next(&mut self) -> Result<Option<Bytes>, Problem> {
        let Some(piece) = self.pieces.next().await.transpose().map_err(interruption)? else {
            return Ok(None);
        };
        self.received_bytes += piece.len() as u64;
        if self.received_bytes > self.bytes_max {
            return Err(Error::TooLarge { limit: self.bytes_max }.into());
        }
        Ok(Some(piece))
    }

    /// Whether the body has no bytes. It may consume some if there are any.
    pub(crate) async fn read_expecting_end(&mut self) -> Result<bool, Problem> {
        Ok(self.declared_bytes.unwrap_or(0) == 0 && self.next().await?.is_none())
    }

    /// Makes the whole body durable for `path`, if it has each SHA-256 in `digests`.
    pub(crate) async fn stage(
        mut self,
        objects: &Objects,
        path: &ObjectPath,
        digests: &[Option<Sha256Digest>],
    ) -> Result<Staged, Problem> {
        let mut writer = objects.stage(path, self.declared_bytes, Hashes::Md5AndSha256).await?;
        while let Some(piece) = self.next().await? {
            writer.write(piece).await?;
        }
        let staged = writer.finish().await?;
        if digests.iter().any(|digest| digest.is_some() && *digest != staged.sha256()) {
            return Err(Error::DigestMismatch.into());
        }
        Ok(staged)
    }
}

fn interruption(error: axum::Error) -> Problem {
    match io_error_kinds(&error).any(|kind| kind == io::ErrorKind::TimedOut) {
        true => Problem::request_timeout("the rest of the body did not arrive in time"),
        false => Problem::bad_request(format!("the body did not arrive whole: {error}")),
    }
}
