//! Bodies on HTTP/1 connections. Chunks are decoded and encoded anew, so the next hop parses no framing that the sender wrote.

use super::error::protocol_error;
use super::response::ClientCapabilities;
use super::stream::{BodyPart, BodySink, BodySource, Responder};
use crate::body::BodyDecoder;
use crate::buffered_stream::BufferedStream;
use crate::head::{Framing, Response};
use crate::head_writer::append_slices;
use http::{HeaderMap, HeaderName, HeaderValue};
use std::io;
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncWrite, AsyncWriteExt};
use tokio::time::timeout;

/// After an early response, the rest of the request's body is discarded for at most this long to keep the connection.
const DISCARD_TIMEOUT: Duration = Duration::from_secs(5);

/// Reads one body from a connection.
pub struct Http1BodyReader<'a, S> {
    pub(super) wire: &'a mut BufferedStream<S>,
    pub(super) body: BodyDecoder,
}

impl<'a, S: AsyncRead + Unpin + Send> Http1BodyReader<'a, S> {
    /// The body of the request whose head was just taken from `wire`.
    pub fn new(wire: &'a mut BufferedStream<S>, framing: Framing) -> Self {
        Self { wire, body: BodyDecoder::new(framing) }
    }

    /// Discards the rest of the body, and returns whether it ended in time.
    pub async fn discard_rest(&mut self) -> bool {
        if self.body.is_done() {
            return true;
        }
        let rest = async {
            while !self.next().await?.is_last {}
            io::Result::Ok(())
        };
        matches!(timeout(DISCARD_TIMEOUT, rest).await, Ok(Ok(())))
    }
}

impl<S: AsyncRead + Unpin + Send> BodySource for Http1BodyReader<'_, S> {
    fn take_buffered(&mut self) -> io::Result<BodyPart> {
        let data = if self.body.is_chunked() {
            let mut data = Vec::new();
            let count = self.body.take_data(self.wire.arrived(), &mut data).map_err(protocol_error)?;
            self.wire.take(count);
            data.into()
        } else {
            let count = self.body.take(self.wire.arrived()).map_err(protocol_error)?;
            self.wire.take_bytes(count)
        };
        let is_last = self.body.is_done();
        let trailers = if is_last && self.body.has_trailers() { trailer_map(&self.body)? } else { None };
        Ok(BodyPart { data, is_last, trailers })
    }

    async fn next(&mut self) -> io::Result<BodyPart> {
        loop {
            let part = self.take_buffered()?;
            if part.is_last || !part.data.is_empty() {
                return Ok(part);
            }
            if let Some(left) = self.body.response_bytes_left()
                && let Some(data) = self.wire.try_read_bulk(left).await?
            {
                self.body.take(&data).map_err(protocol_error)?;
                return Ok(BodyPart { data, is_last: self.body.is_done(), trailers: None });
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

fn trailer_map(body: &BodyDecoder) -> io::Result<Option<HeaderMap>> {
    let mut trailers = HeaderMap::new();
    for field in body.trailers() {
        let name = HeaderName::try_from(field.name).map_err(protocol_error)?;
        trailers.append(name, HeaderValue::from_bytes(field.value).map_err(protocol_error)?);
    }
    Ok(Some(trailers).filter(|trailers| !trailers.is_empty()))
}

/// How a body is written.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum OutgoingBodyFraming {
    Plain,
    Chunks,
    ChunksWithTrailers,
}

/// Writes messages to a connection.
pub(super) struct Http1MessageWriter<W> {
    pub(super) stream: W,
    /// The unsent head, which leaves in one write with the first part.
    pending: Vec<u8>,
    encoding: OutgoingBodyFraming,
    /// Whether the connection has accepted a byte.
    pub(super) has_written: bool,
}

impl<W> Http1MessageWriter<W> {
    pub(super) fn new(stream: W, head: Vec<u8>, encoding: OutgoingBodyFraming) -> Self {
        Self { stream, pending: head, encoding, has_written: false }
    }

    fn append_chunk(&mut self, part: &BodyPart) {
        let out = &mut self.pending;
        if !part.data.is_empty() {
            append_slices(out, &[format!("{:x}\r\n", part.data.len()).as_bytes(), &part.data, b"\r\n"]);
        }
        if part.is_last {
            append_slices(out, &[b"0\r\n"]);
            let trailers =
                part.trailers.iter().filter(|_| self.encoding == OutgoingBodyFraming::ChunksWithTrailers);
            for (name, value) in trailers.flatten() {
                append_slices(out, &[name.as_str().as_bytes(), b": ", value.as_bytes(), b"\r\n"]);
            }
            append_slices(out, &[b"\r\n"]);
        }
    }
}

impl<W: AsyncWrite + Unpin + Send> BodySink for Http1MessageWriter<W> {
    async fn send(&mut self, part: BodyPart) -> io::Result<()> {
        if self.encoding != OutgoingBodyFraming::Plain {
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

/// Writes responses to an HTTP/1 client.
pub struct Http1Responder<W> {
    sink: Http1MessageWriter<W>,
    /// From the current request.
    pub client: ClientCapabilities,
    /// Whether the connection may carry another request after the staged response.
    pub keeps_alive: bool,
}

impl<W> Http1Responder<W> {
    /// A responder without a staged response.
    pub fn new(stream: W, client: ClientCapabilities) -> Self {
        Self {
            sink: Http1MessageWriter::new(stream, Vec::new(), OutgoingBodyFraming::Plain),
            client,
            keeps_alive: false,
        }
    }

    /// The connection, for a tunnel after a 101.
    pub fn into_stream(self) -> W {
        self.sink.stream
    }
}

impl<W: AsyncWrite + Unpin + Send> BodySink for Http1Responder<W> {
    fn send(&mut self, part: BodyPart) -> impl Future<Output = io::Result<()>> + Send {
        self.sink.send(part)
    }
}

impl<W: AsyncWrite + Unpin + Send> Responder for Http1Responder<W> {
    fn stage_head(&mut self, response: &Response<'_, '_>) -> io::Result<()> {
        self.sink.pending.clear();
        self.keeps_alive = response.write_head(self.client, &mut self.sink.pending);
        let is_chunked = response.framing == Framing::Chunked && self.client.is_modern;
        self.sink.encoding =
            if is_chunked { OutgoingBodyFraming::ChunksWithTrailers } else { OutgoingBodyFraming::Plain };
        Ok(())
    }
}
