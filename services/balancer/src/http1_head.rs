//! The heads that the balancer writes for HTTP/1 messages that it forwards.
//!
//! The framing headers always come from the parsed [`Framing`], so the receiver finds the end of the body where the balancer
//! found it. They precede the copied headers, because some parsers stop at a header that they dislike.

#[cfg(test)]
mod tests;

use crate::caller::Caller;
use crate::cookies;
use crate::headers::{FORWARDED_FOR, FORWARDED_HOST, FORWARDED_PROTO, HeaderFilter, needs_own_connection};
use service_http1::{Framing, Header, Request, Response};
use std::borrow::Cow;

/// Upgrades after which the client would send further HTTP requests, past the routes and the header filter.
const HTTP_UPGRADES: [&str; 4] = ["h2", "h2c", "http", "tls"];

/// What the forwarded request asks of the backend connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ConnectionMode {
    /// The connection may carry further requests.
    KeepAlive,
    /// It ends after the response.
    Close,
    /// It becomes a tunnel if the backend answers 101, and ends otherwise.
    Upgrade,
}

/// What the client's request said about the response that it can read.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ClientCapabilities {
    /// Whether it speaks HTTP/1.1, and so knows chunks.
    pub(crate) is_modern: bool,
    pub(crate) keeps_alive: bool,
}

/// Appends the head of `request` as the backend receives it.
pub(crate) fn write_request(request: &Request<'_, '_>, caller: &Caller, out: &mut Vec<u8>) -> ConnectionMode {
    append(out, &[request.method.as_bytes(), b" ", request.origin_form().as_bytes()]);
    // HTTP/1.1 requires a host, and many servers refuse an empty one.
    let lacks_host = !request.is_modern && request.host.is_empty();
    if lacks_host {
        out.extend_from_slice(b" HTTP/1.0\r\n");
    } else {
        out.extend_from_slice(b" HTTP/1.1\r\n");
        header(out, "host", request.host.as_bytes());
    }
    match request.framing {
        Framing::Length(length) => content_length(out, length),
        Framing::Chunked => header(out, "transfer-encoding", b"chunked"),
        // Some servers answer 411 to a POST without a length.
        Framing::Empty if request.header("content-length").is_some() => content_length(out, 0),
        Framing::Empty | Framing::UntilClose => {}
    }
    let mode = if let Some(protocols) = upgrade_offer(request) {
        header(out, "connection", b"upgrade");
        header(out, "upgrade", protocols);
        ConnectionMode::Upgrade
    } else if lacks_host || needs_own_connection(request.method, request.framing != Framing::Empty) {
        header(out, "connection", b"close");
        ConnectionMode::Close
    } else {
        ConnectionMode::KeepAlive
    };
    write_forwarding_headers(request, caller, out);
    let filter = HeaderFilter::new(request.headers_of("connection"));
    for copied in request.headers.iter().filter(|header| filter.forwards(header.name, caller.is_trusted)) {
        let value = match copied.name.eq_ignore_ascii_case("cookie") {
            true => cookies::handed_on(copied.value),
            false => Some(Cow::Borrowed(copied.value)),
        };
        if let Some(value) = value {
            header(out, copied.name, &value);
        }
    }
    out.extend_from_slice(b"\r\n");
    mode
}

/// Appends the head of `response` as the client receives it.
pub(crate) fn write_response(response: &Response<'_, '_>, client: ClientCapabilities, out: &mut Vec<u8>) {
    let status = response.status;
    let digits = [status / 100, status / 10 % 10, status % 10]
        .map(|digit| b'0' + u8::try_from(digit).unwrap_or_default());
    append(out, &[b"HTTP/1.1 ", &digits, b" ", response.reason.as_bytes(), b"\r\n"]);
    if let Some(length) = announced_length(response) {
        content_length(out, length);
    } else if response.framing == Framing::Chunked && client.is_modern {
        header(out, "transfer-encoding", b"chunked");
    }
    match status {
        101 => {
            header(out, "connection", b"upgrade");
            header(out, "upgrade", response.header("upgrade").unwrap_or_default());
        }
        _ if is_interim(status) => {}
        _ if ends_connection(response, client) => header(out, "connection", b"close"),
        _ if !client.is_modern => header(out, "connection", b"keep-alive"),
        _ => {}
    }
    for copied in end_to_end_headers(response) {
        header(out, copied.name, copied.value);
    }
    out.extend_from_slice(b"\r\n");
}

/// Whether a response with this status precedes the final one.
pub(crate) fn is_interim(status: u16) -> bool {
    matches!(status, 100 | 102..=199)
}

/// Whether the client's connection ends after `response`.
pub(crate) fn ends_connection(response: &Response<'_, '_>, client: ClientCapabilities) -> bool {
    !client.keeps_alive
        || response.framing == Framing::UntilClose
        || (response.framing == Framing::Chunked && !client.is_modern)
}

/// The `Content-Length` that the client receives.
pub(crate) fn announced_length(response: &Response<'_, '_>) -> Option<u64> {
    match response.framing {
        Framing::Length(length) => Some(length),
        // For HEAD and 304 this is the length of the body that was left out.
        Framing::Empty if !matches!(response.status, 100..=199 | 204) => response.content_length(),
        _ => None,
    }
}

/// The headers of `response` that are copied to the client.
pub(crate) fn end_to_end_headers<'h, 'b>(
    response: &Response<'h, 'b>,
) -> impl Iterator<Item = &'h Header<'b>> {
    let connection = response.headers.iter().filter(|header| header.name.eq_ignore_ascii_case("connection"));
    let filter = HeaderFilter::new(connection.map(|header| header.value));
    response.headers.iter().filter(move |header| filter.is_end_to_end(header.name))
}

/// Refuses a status that cannot answer a request that was sent in `mode`.
pub(crate) fn check_status(response: &Response<'_, '_>, mode: ConnectionMode) -> Result<(), &'static str> {
    match response.status {
        ..=99 => Err("the response has a status below 100"),
        101 if mode != ConnectionMode::Upgrade => {
            Err("the response switches protocols though no upgrade was offered")
        }
        101 if response.header("upgrade").is_none() => Err("the response switches protocols and names none"),
        _ => Ok(()),
    }
}

/// Whether the backend connection may carry another request once the body of `response` has been read. A backend that
/// announces a body where the status allows none may still send it.
pub(crate) fn allows_reuse(response: &Response<'_, '_>, mode: ConnectionMode) -> bool {
    let announces_body = || {
        response.content_length().is_some_and(|length| length > 0)
            || response.header("transfer-encoding").is_some()
    };
    mode == ConnectionMode::KeepAlive
        && response.keeps_alive
        && !(response.framing == Framing::Empty && announces_body())
}

/// The `Upgrade` value to forward. HTTP/1.0 has no upgrades (RFC 9110, 7.8), and a tunnel cannot begin in the middle of chunks
/// that the balancer encodes anew.
fn upgrade_offer<'b>(request: &Request<'_, 'b>) -> Option<&'b [u8]> {
    if !request.upgrades || !request.is_modern || request.framing == Framing::Chunked {
        return None;
    }
    let carries_http = |protocols: &[u8]| {
        let mut words = protocols.split(|byte| !byte.is_ascii_alphanumeric());
        words.any(|word| HTTP_UPGRADES.iter().any(|name| word.eq_ignore_ascii_case(name.as_bytes())))
    };
    request.header("upgrade").filter(|protocols| !carries_http(protocols))
}

fn write_forwarding_headers(request: &Request<'_, '_>, caller: &Caller, out: &mut Vec<u8>) {
    append(out, &[FORWARDED_FOR.as_bytes(), b": "]);
    for earlier in request.headers_of(FORWARDED_FOR).filter(|_| caller.is_trusted) {
        append(out, &[earlier, b", "]);
    }
    append(out, &[caller.peer_text.as_bytes(), b"\r\n"]);
    for (name, value) in [(FORWARDED_PROTO, caller.protocol()), (FORWARDED_HOST, request.host)] {
        if !(caller.is_trusted && request.header(name).is_some()) {
            header(out, name, value.as_bytes());
        }
    }
}

fn content_length(out: &mut Vec<u8>, length: u64) {
    header(out, "content-length", length.to_string().as_bytes());
}

pub(crate) fn header(out: &mut Vec<u8>, name: &str, value: &[u8]) {
    append(out, &[name.as_bytes(), b": ", value, b"\r\n"]);
}

fn append(out: &mut Vec<u8>, parts: &[&[u8]]) {
    parts.iter().for_each(|part| out.extend_from_slice(part));
}
