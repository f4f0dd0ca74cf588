//! The head of a response as the client receives it, and what it means for both connections.

use super::request::UpstreamConnectionMode;
use crate::head::{Framing, Header, Request, Response};
use crate::head_writer::HeadWriter;
use crate::headers::HeaderFilter;

/// The client's capabilities, from its request. The default closes the connection.
#[derive(Clone, Copy, Debug, Default)]
pub struct ClientCapabilities {
    /// Whether it speaks HTTP/1.1, and so knows chunks.
    pub(super) is_modern: bool,
    pub(super) keeps_alive: bool,
}

impl From<&Request<'_, '_>> for ClientCapabilities {
    fn from(request: &Request<'_, '_>) -> Self {
        Self { is_modern: request.is_modern, keeps_alive: request.keeps_alive }
    }
}

impl<'h, 'b> Response<'h, 'b> {
    /// The `Content-Length` that a proxy's client receives.
    pub fn announced_length(&self) -> Option<u64> {
        match self.framing {
            Framing::Length(length) => Some(length),
            // For HEAD and 304 this is the length of the body that was left out.
            Framing::Empty if !matches!(self.status, 100..=199 | 204) => self.content_length(),
            _ => None,
        }
    }

    /// The headers that a proxy copies to its client.
    pub fn end_to_end_headers(&self) -> impl Iterator<Item = &'h Header<'b>> {
        let filter = HeaderFilter::new(self.headers);
        self.headers.iter().filter(move |header| filter.is_end_to_end(header.name))
    }

    /// Refuses a status that cannot answer a request that was sent in `mode`.
    pub fn check_status(&self, mode: UpstreamConnectionMode) -> Result<(), &'static str> {
        match self.status {
            ..=99 => Err("the response has a status below 100"),
            101 if mode != UpstreamConnectionMode::Upgrade => {
                Err("the response switches protocols though no upgrade was offered")
            }
            101 if self.header("upgrade").is_none() => Err("the response switches protocols and names none"),
            _ => Ok(()),
        }
    }

    /// Whether this response precedes the final one.
    pub(super) fn is_interim(&self) -> bool {
        matches!(self.status, 100 | 102..=199)
    }

    /// Whether the upstream connection may carry another request once the body has been read. An upstream that announces a body
    /// where the status allows none may still send it.
    pub(super) fn allows_reuse(&self, mode: UpstreamConnectionMode) -> bool {
        let announces_body = || {
            self.content_length().is_some_and(|length| length > 0)
                || self.header("transfer-encoding").is_some()
        };
        mode == UpstreamConnectionMode::KeepAlive
            && self.keeps_alive
            && !(self.framing == Framing::Empty && announces_body())
    }

    /// Appends the head for an HTTP/1 client, and returns whether its connection may carry another request.
    pub(super) fn write_head(&self, client: ClientCapabilities, out: &mut Vec<u8>) -> bool {
        let mut head = HeadWriter::start_response(self.status, self.reason, out);
        let mut keeps_alive = client.keeps_alive;
        match (self.announced_length(), self.framing) {
            (Some(length), _) => head.header("content-length", length.to_string()),
            (None, Framing::Empty) => {}
            (None, Framing::Chunked) if client.is_modern => head.header("transfer-encoding", "chunked"),
            // Only the end of the connection can end this body.
            (None, _) => keeps_alive = false,
        }
        if self.status == 101 {
            head.header("connection", "upgrade");
            head.header("upgrade", self.header("upgrade").unwrap_or_default());
        } else if !self.is_interim() {
            head.write_connection_header(keeps_alive, client.is_modern);
        }
        self.end_to_end_headers().for_each(|copied| head.header(copied.name, copied.value));
        head.end();
        keeps_alive
    }
}
