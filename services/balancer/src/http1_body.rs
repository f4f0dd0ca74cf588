//! Bodies on HTTP/1 connections. Chunks are decoded and encoded anew, so the next hop parses no framing that the sender wrote.

use crate::body::{BodyPart, Sink, Source, malformed};
use crate::headers::HeaderFilter;
use axum::http::{HeaderMap, HeaderName, HeaderValue};
use service_http1::{Body, Wire};
use std::io;
use tokio::io::{AsyncRead, AsyncWrite, AsyncWriteExt};

/// Reads one body from a connection.
pub(crate) struct Http1Source<'a, S> {
    pub(crate) wire: &'a mut Wire<S>,
    pub(crate) body: &'a mut Body,
}

impl<S: AsyncRead + Unpin + Send> Source for Http1Source<'_, S> {
    fn buffered(&mut self) -> io::Result<BodyPart> {
        if !self.body.is_chunked() {
            let count = self.body.take(self.wire.arrived()).map_err(malformed)?;
            return Ok(BodyPart {
                data: self.wire.split(count),
                is_last: self.body.is_done(),
                trailers: None,
            });
        }
        let mut data = Vec::new();
        let count = self.body.take_data(self.wire.arrived(), &mut data).map_err(malformed)?;
        self.wire.take(count);
        let is_last = self.body.is_done();
        Ok(BodyPart {
            data: data.into(),
            is_last,
            trailers: if is_last { trailers(self.body)? } else { None },
        })
    }

    async fn next(&mut self) -> io::Result<BodyPart> {
        loop {
            let part = self.buffered()?;
            if part.is_last || !part.data.is_empty() {
                return Ok(part);
            }
            if !self.wire.read().await? {
                return match self.body.ends_with_connection() {
                    true => Ok(BodyPart { is_last: true, ..part }),
                    false => Err(io::ErrorKind::UnexpectedEof.into()),
                };
            }
        }
    }
}

fn trailers(body: &Body) -> io::Result<Option<HeaderMap>> {
    let mut trailers = HeaderMap::new();
    for field in body.trailers().iter().filter(|field| HeaderFilter::default().is_end_to_end(field.name)) {
        let name = HeaderName::try_from(field.name).map_err(malformed)?;
        trailers.append(name, HeaderValue::from_bytes(field.value).map_err(malformed)?);
    }
    Ok(Some(trailers).filter(|trailers| !trailers.is_empty()))
}

/// How a body is written.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum BodyEncoding {
    Plain,
    Chunks,
    ChunksWithTrailers,
}

/// Writes messages to a connection.
pub(crate) struct Http1Sink<W> {
    pub(crate) stream: W,
    /// The unsent head, which leaves in one write with the first part.
    pub(crate) pending: Vec<u8>,
    pub(crate) encoding: BodyEncoding,
    /// Whether the connection has accepted a byte.
    pub(crate) has_written: bool,
}

impl<W> Http1Sink<W> {
    pub(crate) fn new(stream: W, head: Vec<u8>, encoding: BodyEncoding) -> Self {
        Self { stream, pending: head, encoding, has_written: false }
    }

    fn append_chunk(&mut self, part: &BodyPart) {
        let mut append =
            |pieces: &[&[u8]]| pieces.iter().for_each(|piece| self.pending.extend_from_slice(piece));
        if !part.data.is_empty() {
            append(&[format!("{:x}\r\n", part.data.len()).as_bytes(), &part.data, b"\r\n"]);
        }
        if part.is_last {
            append(&[b"0\r\n"]);
            let trailers = part.trailers.iter().filter(|_| self.encoding == BodyEncoding::ChunksWithTrailers);
            for (name, value) in trailers.flatten() {
                append(&[name.as_str().as_bytes(), b": ", value.as_bytes(), b"\r\n"]);
            }
            append(&[b"\r\n"]);
        }
    }
}

impl<W: AsyncWrite + Unpin + Send> Sink for Http1Sink<W> {
    async fn send(&mut self, part: BodyPart) -> io::Result<()> {
        if self.encoding != BodyEncoding::Plain {
            self.append_chunk(&part);
        } else if !self.pending.is_empty() {
            self.pending.extend_from_slice(&part.data);
        }
        let mut bytes = if self.pending.is_empty() { &part.data[..] } else { &self.pending[..] };
        if !self.has_written && !bytes.is_empty() {
            bytes = &bytes[self.stream.write(bytes).await?..];
            self.has_written = true;
        }
        self.stream.write_all(bytes).await?;
        self.pending.clear();
        // TLS may hold back the end of a write until the next one.
        self.stream.flush().await
    }
}
