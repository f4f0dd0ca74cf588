//! Translates heads between HTTP/2 and the HTTP/1 form in which the balancer checks, routes and filters all messages.
//!
//! The `http` types cannot hold CR, LF or NUL, nor a space in a method, name or path, so no field can break out of its line.

use crate::routed_request::RoutedRequest;
use axum::http::header::{CONTENT_LENGTH, COOKIE, HOST, HeaderValue, TE};
use axum::http::{Method, Request, Response, Version, request, response};
use service_http1::proxy::{UpstreamConnectionMode, protocol_error};
use service_http1::{Framing, HeadWriter, Header, HttpRejection, is_hop_by_hop};
use std::io;

/// The largest header list that the balancer accepts from an HTTP/2 peer; the same as an HTTP/1 head.
pub(crate) const HEADER_LIST_BYTES_MAX: u32 = 64 << 10;

/// The HTTP/1 form of a client's request. `has_ended` says that it has no body.
pub(crate) fn to_http1(head: &request::Parts, has_ended: bool) -> Result<Vec<u8>, HttpRejection> {
    let target = head.uri.path_and_query().map_or("/", |target| target.as_str());
    if !(target.starts_with('/') || (target == "*" && head.method == Method::OPTIONS)) {
        return Err(HttpRejection { status: 400, why: "the target must be a path" });
    }
    let mut text = Vec::new();
    let mut writer = HeadWriter::start_request(head.method.as_str(), target, true, &mut text);
    let authority = head.uri.authority().map(|authority| authority.as_str().as_bytes());
    let host = authority.or_else(|| head.headers.get(HOST).map(HeaderValue::as_bytes));
    writer.header("host", host.unwrap_or_default());
    if !has_ended && !head.headers.contains_key(CONTENT_LENGTH) {
        writer.header("transfer-encoding", "chunked");
    }
    // HTTP/2 may split the cookie header; HTTP/1 servers expect one line (RFC 9113, 8.2.3).
    let cookies: Vec<&[u8]> = head.headers.get_all(COOKIE).iter().map(HeaderValue::as_bytes).collect();
    if !cookies.is_empty() {
        writer.header("cookie", cookies.join(&b"; "[..]));
    }
    for (name, value) in head.headers.iter().filter(|(name, _)| **name != HOST && **name != COOKIE) {
        writer.header(name.as_str(), value.as_bytes());
    }
    writer.end();
    Ok(text)
}

/// The request for an HTTP/2 backend at `address`, from the head that the balancer wrote for `plan`.
pub(crate) fn to_backend_request(plan: &RoutedRequest<'_>, address: &str) -> io::Result<Request<()>> {
    let invalid = || protocol_error("the request has no HTTP/2 form");
    let mut lines = plan.request.head.split(|byte| *byte == b'\n').map(<[u8]>::trim_ascii_end);
    let mut words = lines.next().ok_or_else(invalid)?.split(|byte| *byte == b' ');
    let (method, target) = words.next().zip(words.next()).ok_or_else(invalid)?;
    let mut request = Request::builder().method(method).version(Version::HTTP_2);
    let mut authority = address.as_bytes();
    for line in lines.take_while(|line| !line.is_empty()) {
        let (name, value) = line.split_at(line.iter().position(|byte| *byte == b':').ok_or_else(invalid)?);
        let value = value[1..].trim_ascii_start();
        match str::from_utf8(name).map_err(protocol_error)? {
            "host" if value.is_empty() => {}
            "host" => authority = value,
            name if is_hop_by_hop(name) => {}
            name => request = request.header(name, value),
        }
    }
    if plan.accepts_trailers {
        request = request.header(TE, "trailers");
    }
    let uri = axum::http::Uri::builder().scheme("http").authority(authority).path_and_query(target);
    request.uri(uri.build().map_err(|_| invalid())?).body(()).map_err(|_| invalid())
}

/// The HTTP/1 form of a backend's response. `has_ended` says that no data and no trailers follow. The error is the reason for a
/// 502.
pub(crate) fn response_to_http1<'h, 'b>(
    head: &'b response::Parts,
    headers: &'h mut Vec<Header<'b>>,
    to_head: bool,
    has_ended: bool,
) -> Result<service_http1::Response<'h, 'b>, &'static str> {
    headers.extend(
        head.headers.iter().map(|(name, value)| Header { name: name.as_str(), value: value.as_bytes() }),
    );
    let (status, reason) = (head.status.as_u16(), head.status.canonical_reason().unwrap_or_default());
    let mut response =
        service_http1::Response { status, reason, headers, framing: Framing::Empty, keeps_alive: true };
    response.check_status(UpstreamConnectionMode::KeepAlive)?;
    let mut lengths = head.headers.get_all(CONTENT_LENGTH).iter();
    if lengths
        .next()
        .is_some_and(|first| response.content_length().is_none() || lengths.any(|other| other != first))
    {
        return Err("the response's content-length is malformed");
    }
    response.framing = match response.content_length() {
        _ if to_head || matches!(status, 100..=199 | 204 | 304) => Framing::Empty,
        Some(length) => Framing::Length(length),
        None if has_ended => Framing::Length(0),
        None => Framing::Chunked,
    };
    Ok(response)
}

/// The head of `response` as an HTTP/2 client receives it.
pub(crate) fn to_client_response(response: &service_http1::Response<'_, '_>) -> io::Result<Response<()>> {
    let mut head = Response::builder().status(response.status);
    // A head that ends the stream needs no length, and gRPC would take one for a trailer.
    let is_implied = response.framing == Framing::Length(0) && response.content_length().is_none();
    if let Some(length) = response.announced_length().filter(|_| !is_implied) {
        head = head.header(CONTENT_LENGTH, length);
    }
    for copied in response.end_to_end_headers() {
        head = head.header(copied.name, copied.value);
    }
    head.body(()).map_err(protocol_error)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A response from an HTTP/2 backend gets the framing by which an HTTP/1 client finds its end, or is refused.
    #[test]
    fn responses_get_an_unambiguous_framing() {
        for (status, lengths, has_ended, expected) in [
            (200, &["5"][..], false, Some(Framing::Length(5))),
            (200, &["5", "5"], false, Some(Framing::Length(5))),
            (200, &[], false, Some(Framing::Chunked)),
            (200, &[], true, Some(Framing::Length(0))),
            (304, &["5"], true, Some(Framing::Empty)),
            (200, &["5", "6"], false, None),
            (200, &["5, 5"], false, None),
            (101, &[], false, None),
        ] {
            let response = Response::builder().status(status);
            let response =
                lengths.iter().fold(response, |response, length| response.header(CONTENT_LENGTH, *length));
            let (head, mut headers) = (response.body(()).unwrap().into_parts().0, Vec::new());
            let framing =
                response_to_http1(&head, &mut headers, false, has_ended).map(|response| response.framing);
            assert_eq!(framing.ok(), expected, "{status} {lengths:?}");
        }
    }
}
