//! Bodies on HTTP/2 streams, with flow control: the balancer takes a part only after it has passed on the previous one.

use axum::http::HeaderMap;
use bytes::Bytes;
use futures_util::FutureExt;
use h2::{RecvStream, SendStream};
use service_http1::HeaderFilter;
use service_http1::proxy::{BodyPart, BodySink, BodySource};
use std::future::poll_fn;
use std::io;
use std::time::Duration;
use tokio::time::timeout;

/// How long a peer may keep a stream's window closed.
const WINDOW_TIMEOUT: Duration = Duration::from_secs(600);

/// Reads one body from a stream. The library checks it against its `content-length`.
pub(crate) struct Http2BodySource {
    pub(crate) stream: RecvStream,
    /// Some servers merge a request's trailers into its headers, so they are filtered like an untrusted client's headers.
    pub(crate) is_request: bool,
}

impl Http2BodySource {
    fn filter_trailers(&self, received: &HeaderMap) -> HeaderMap {
        let filter = HeaderFilter::default();
        let is_copied = |name| {
            if self.is_request { filter.should_forward(name, false) } else { filter.is_end_to_end(name) }
        };
        let copied = received.iter().filter(|(name, _)| is_copied(name.as_str()));
        copied.map(|(name, value)| (name.clone(), value.clone())).collect()
    }
}

impl BodySource for Http2BodySource {
    fn take_buffered(&mut self) -> io::Result<BodyPart> {
        self.next().now_or_never().unwrap_or_else(|| Ok(BodyPart::default()))
    }

    async fn next(&mut self) -> io::Result<BodyPart> {
        if let Some(data) = self.stream.data().await.transpose().map_err(io::Error::other)? {
            self.stream.flow_control().release_capacity(data.len()).map_err(io::Error::other)?;
            return Ok(BodyPart { data, is_last: self.stream.is_end_stream(), trailers: None });
        }
        let trailers = self.stream.trailers().await.map_err(io::Error::other)?;
        let trailers =
            trailers.map(|trailers| self.filter_trailers(&trailers)).filter(|trailers| !trailers.is_empty());
        Ok(BodyPart { data: Bytes::new(), is_last: true, trailers })
    }
}

/// Writes one body to a stream whose head has been sent.
pub(crate) struct Http2BodySink {
    pub(crate) stream: SendStream<Bytes>,
    /// Whether the head carried `END_STREAM`, which leaves nothing to send.
    pub(crate) has_ended: bool,
}

impl Http2BodySink {
    /// Waits until the stream takes some of `wanted` bytes, and returns how many.
    async fn wait_for_capacity(&mut self, wanted: usize) -> io::Result<usize> {
        self.stream.reserve_capacity(wanted);
        while self.stream.capacity() == 0 {
            let granted =
                timeout(WINDOW_TIMEOUT, poll_fn(|context| self.stream.poll_capacity(context))).await?;
            granted.ok_or(io::ErrorKind::BrokenPipe)?.map_err(io::Error::other)?;
        }
        Ok(self.stream.capacity().min(wanted))
    }
}

impl BodySink for Http2BodySink {
    async fn send(&mut self, part: BodyPart) -> io::Result<()> {
        if self.has_ended {
            return Ok(());
        }
        let (mut rest, ends_with_data) = (&part.data[..], part.is_last && part.trailers.is_none());
        while !rest.is_empty() {
            let data;
            (data, rest) = rest.split_at(self.wait_for_capacity(rest.len()).await?);
            // A small queued frame would otherwise keep a whole read buffer alive.
            let data = Bytes::copy_from_slice(data);
            self.stream.send_data(data, ends_with_data && rest.is_empty()).map_err(io::Error::other)?;
        }
        match part.trailers {
            Some(trailers) => self.stream.send_trailers(trailers),
            None if part.is_last && part.data.is_empty() => self.stream.send_data(Bytes::new(), true),
            None => Ok(()),
        }
        .map_err(io::Error::other)
    }
}
