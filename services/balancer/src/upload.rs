//! The body of a request on its way to a backend.
//!
//! The backend sees the body end only after the client's last byte. The start of the body is kept, so that a request that a
//! backend declined can be sent to the next one.

use crate::body::{BodyPart, Sink, Source};
use crate::moving::{Moving, Party};
use axum::http::HeaderMap;
use bytes::Bytes;
use std::io;

/// A body is no longer kept once the parts that follow its first one bring it above this many bytes.
const REPLAY_BYTES_MAX: usize = 64 << 10;

/// See the module.
pub(crate) struct Upload<S> {
    source: S,
    /// All data read so far, as the first part and a copy of the later ones; `None` once that is too much.
    replay: Option<(Bytes, Vec<u8>)>,
    /// Whether the client has sent the whole body.
    is_read: bool,
    trailers: Option<HeaderMap>,
    /// Whether the latest [`run`](Self::run) sent the whole body.
    pub(crate) is_sent: bool,
}

impl<S: Source> Upload<S> {
    /// Takes what has arrived of the body. Fails if that is malformed, before any backend sees the request.
    pub(crate) fn new(mut source: S) -> io::Result<Self> {
        let BodyPart { data, is_last, trailers } = source.buffered()?;
        Ok(Self { source, replay: Some((data, Vec::new())), is_read: is_last, trailers, is_sent: false })
    }

    /// Whether the body can be sent from its start.
    pub(crate) fn is_replayable(&self) -> bool {
        self.replay.is_some()
    }

    /// Whether the request is complete without data or trailers.
    pub(crate) fn is_empty(&self) -> bool {
        self.is_read
            && self.trailers.is_none()
            && self.replay.as_ref().is_some_and(|(first, rest)| first.is_empty() && rest.is_empty())
    }

    /// Sends the body from its start. An error is the client's. If the backend takes no more, the upload just ends: the
    /// backend may have answered early, and reading its response tells.
    pub(crate) async fn run(&mut self, sink: &mut impl Sink, moving: &Moving) -> io::Result<()> {
        let (first, rest) = self.replay.as_ref().expect("a request is retried only while its body is kept");
        let data = if rest.is_empty() { first.clone() } else { [&first[..], &rest[..]].concat().into() };
        let mut part = BodyPart { data, is_last: self.is_read, trailers: self.trailers.clone() };
        self.is_sent = false;
        loop {
            moving.awaits(Party::Backend);
            if let Err(error) = sink.send(part).await {
                tracing::debug!(%error, "a backend takes no more of a request");
                return Ok(());
            }
            if self.is_read {
                self.is_sent = true;
                moving.awaits(Party::Backend);
                return Ok(());
            }
            moving.awaits(Party::Client);
            part = self.source.next().await?;
            self.keep(&part);
        }
    }

    fn keep(&mut self, part: &BodyPart) {
        (self.is_read, self.trailers) = (part.is_last, part.trailers.clone());
        self.replay.take_if(|(first, rest)| first.len() + rest.len() + part.data.len() > REPLAY_BYTES_MAX);
        if let Some((_, rest)) = &mut self.replay {
            rest.extend_from_slice(&part.data);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::http1_body::{BodyEncoding, Http1Sink, Http1Source};
    use service_http1::{Body, Framing, Wire};

    /// The backend receives the last chunk only of a complete and well-formed body, and the same body in a second attempt.
    #[tokio::test]
    async fn only_a_complete_body_ends() {
        for (received, is_valid) in
            [("2\r\nbc\r\n0\r\n\r\n", true), ("2\r\nbc\r\n", false), ("2\r\nbc\r\n0 x\r\n\r\n", false)]
        {
            let (wire, body) = (&mut Wire::new(received.as_bytes()), &mut Body::new(Framing::Chunked));
            let mut upload = Upload::new(Http1Source { wire, body }).unwrap();
            for _attempt in 0..if is_valid { 2 } else { 1 } {
                let mut sink = Http1Sink::new(Vec::new(), Vec::new(), BodyEncoding::Chunks);
                assert_eq!(upload.run(&mut sink, &Moving::default()).await.is_ok(), is_valid, "{received:?}");
                assert_eq!(sink.stream == b"2\r\nbc\r\n0\r\n\r\n", is_valid, "{received:?}");
                assert_eq!(sink.stream.ends_with(b"0\r\n\r\n"), is_valid, "{received:?}");
            }
        }
    }

    /// A long body is streamed whole, and not kept.
    #[tokio::test]
    async fn a_long_body_is_not_kept() {
        for (length, is_kept) in [(REPLAY_BYTES_MAX, true), (REPLAY_BYTES_MAX + 1, false)] {
            let data = vec![7; length];
            let (wire, body) = (&mut Wire::new(&data[..]), &mut Body::new(Framing::Length(length as u64)));
            let mut upload = Upload::new(Http1Source { wire, body }).unwrap();
            let mut sink = Http1Sink::new(Vec::new(), Vec::new(), BodyEncoding::Plain);
            upload.run(&mut sink, &Moving::default()).await.unwrap();
            assert!(sink.stream == data && upload.is_sent && upload.is_replayable() == is_kept);
        }
    }
}
