//! The body of a request on its way to an upstream.
//!
//! The upstream sees the body end only after the client's last byte. The start of the body is kept, so that a request that an
//! upstream declined can be sent to the next one.

use super::progress::{AwaitedProxySide, LastUploadActivity};
use super::stream::{BodyPart, BodySink, BodySource};
use bytes::Bytes;
use http::HeaderMap;
use std::io;

/// A body is no longer kept once the parts that follow its first one bring it above this many bytes.
const REPLAY_BYTES_MAX: usize = 64 << 10;

/// A request's body on its way to the upstream.
pub struct RequestBodyForwarder<'a, S> {
    source: &'a mut S,
    progress: &'a LastUploadActivity,
    /// All data read so far, as the first part and a copy of the later ones; `None` once that is too much.
    replay: Option<(Bytes, Vec<u8>)>,
    /// Whether the client has sent the whole body.
    is_read: bool,
    trailers: Option<HeaderMap>,
    /// Whether the latest [`forward_body`](Self::forward_body) sent the whole body.
    pub(super) is_sent: bool,
}

impl<'a, S: BodySource> RequestBodyForwarder<'a, S> {
    pub(super) fn new(source: &'a mut S, progress: &'a LastUploadActivity) -> io::Result<Self> {
        let BodyPart { data, is_last: is_read, trailers } = source.take_buffered()?;
        Ok(Self { source, progress, replay: Some((data, Vec::new())), is_read, trailers, is_sent: false })
    }

    /// Whether the body can be sent from its start.
    pub(super) fn is_replayable(&self) -> bool {
        self.replay.is_some()
    }

    /// Whether the request is complete without data or trailers.
    pub fn is_empty(&self) -> bool {
        self.is_read
            && self.trailers.is_none()
            && self.replay.as_ref().is_some_and(|(first, rest)| first.is_empty() && rest.is_empty())
    }

    /// Sends the body from its start. Only client failures are errors. If the upstream stops reading, the upload just ends: the
    /// upstream may have responded early, which reading its response will show.
    pub async fn forward_body(&mut self, sink: &mut impl BodySink) -> io::Result<()> {
        let (first, rest) = self.replay.as_ref().expect("a request is retried only while its body is kept");
        let data = if rest.is_empty() { first.clone() } else { [&first[..], &rest[..]].concat().into() };
        let mut part = BodyPart { data, is_last: self.is_read, trailers: self.trailers.clone() };
        self.is_sent = false;
        loop {
            self.progress.record_progress(AwaitedProxySide::Upstream);
            if let Err(error) = sink.send(part).await {
                tracing::debug!(%error, "an upstream stopped reading a request");
                return Ok(());
            }
            if self.is_read {
                self.is_sent = true;
                self.progress.record_progress(AwaitedProxySide::Upstream);
                return Ok(());
            }
            self.progress.record_progress(AwaitedProxySide::Client);
            part = self.source.next().await?;
            self.buffer_for_replay(&part);
        }
    }

    fn buffer_for_replay(&mut self, part: &BodyPart) {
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
    use crate::proxy::http1_stream::{Http1BodyReader, Http1MessageWriter, OutgoingBodyFraming};
    use crate::{BufferedStream, Framing};

    /// The upstream receives the last chunk only of a complete and well-formed body, and the same body in a second attempt.
    #[tokio::test]
    async fn only_a_complete_body_ends() {
        for (received, is_valid) in
            [("2\r\nbc\r\n0\r\n\r\n", true), ("2\r\nbc\r\n", false), ("2\r\nbc\r\n0 x\r\n\r\n", false)]
        {
            let (wire, progress) =
                (&mut BufferedStream::new(received.as_bytes()), LastUploadActivity::default());
            let mut source = Http1BodyReader::new(wire, Framing::Chunked);
            let mut upload = RequestBodyForwarder::new(&mut source, &progress).unwrap();
            for _attempt in 0..if is_valid { 2 } else { 1 } {
                let mut sink = Http1MessageWriter::new(Vec::new(), Vec::new(), OutgoingBodyFraming::Chunks);
                assert_eq!(upload.forward_body(&mut sink).await.is_ok(), is_valid, "{received:?}");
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
            let (wire, progress) = (&mut BufferedStream::new(&data[..]), LastUploadActivity::default());
            let mut source = Http1BodyReader::new(wire, Framing::Length(length as u64));
            let mut upload = RequestBodyForwarder::new(&mut source, &progress).unwrap();
            let mut sink = Http1MessageWriter::new(Vec::new(), Vec::new(), OutgoingBodyFraming::Plain);
            upload.forward_body(&mut sink).await.unwrap();
            assert!(sink.stream == data && upload.is_sent && upload.is_replayable() == is_kept);
        }
    }
}
