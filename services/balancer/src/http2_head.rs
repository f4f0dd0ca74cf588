//! The heads that the balancer writes when the client, the backend or both speak HTTP/2.
//!
//! hyper frames a message by the headers that it is given, so those must state what was parsed. HTTP/2 also lets a client send
//! what an HTTP/1 request line cannot hold; such requests are refused here.

use crate::caller::Caller;
use crate::cookies;
use crate::headers::{FORWARDED_FOR, FORWARDED_HOST, FORWARDED_PROTO, HeaderFilter, needs_own_connection};
use hyper::body::Frame;
use hyper::header::{CONNECTION, CONTENT_LENGTH, HOST, HeaderMap, HeaderValue, TE, TRANSFER_ENCODING};
use hyper::http::{request, response};
use hyper::{Method, StatusCode, Version};
use service_http1::is_host;

/// The host and the target of a request, as an HTTP/1 backend can read them.
#[derive(Debug)]
pub(crate) struct Destination {
    pub(crate) host: String,
    pub(crate) target: String,
}

impl Destination {
    /// Returns the reason for a 400 if the request has none.
    pub(crate) fn of(head: &request::Parts) -> Result<Self, &'static str> {
        let host = match (head.uri.authority(), head.headers.get(HOST)) {
            (Some(authority), _) => authority.as_str(),
            (None, Some(host)) => host.to_str().map_err(|_| "the host is not text")?,
            (None, None) => "",
        };
        if !is_host(host) {
            return Err("the host is malformed");
        }
        if head.method == Method::CONNECT {
            return Err("CONNECT is not supported");
        }
        let target = head.uri.path_and_query().map_or("/", |target| target.as_str());
        if !(target.starts_with('/') || (target == "*" && head.method == Method::OPTIONS)) {
            return Err("the target must be a path");
        }
        Ok(Self { host: host.to_owned(), target: target.to_owned() })
    }
}

/// Turns the head of an HTTP/2 request into the one that the backend receives. `length` is the body's, if it is known.
pub(crate) fn rewrite_request(
    head: &mut request::Parts,
    length: Option<u64>,
    caller: &Caller,
    Destination { host, target }: &Destination,
    to_http2: bool,
) -> Result<(), hyper::http::Error> {
    let received = std::mem::take(&mut head.headers);
    let sent = &mut head.headers;
    if let Some(length) = length.filter(|length| *length > 0 || received.contains_key(CONTENT_LENGTH)) {
        sent.insert(CONTENT_LENGTH, length.into());
    }
    if to_http2 {
        head.version = Version::HTTP_2;
        if head.uri.authority().is_none() {
            head.uri = format!("http://{host}{target}").parse()?;
        }
    } else {
        head.version = Version::HTTP_11;
        head.uri = target.parse()?;
        sent.insert(HOST, host.parse()?);
        // hyper would send a GET of unknown length without its body.
        if length.is_none() {
            sent.insert(TRANSFER_ENCODING, HeaderValue::from_static("chunked"));
        }
        if needs_own_connection(head.method.as_str(), length != Some(0)) {
            sent.insert(CONNECTION, HeaderValue::from_static("close"));
        }
    }
    // gRPC servers require it. HTTP/2 allows no other value.
    if received.contains_key(TE) {
        sent.insert(TE, HeaderValue::from_static("trailers"));
    }
    let earlier = received.get_all(FORWARDED_FOR).iter().filter(|_| caller.is_trusted);
    let chain: Vec<&str> =
        earlier.filter_map(|line| line.to_str().ok()).chain([caller.peer_text.as_str()]).collect();
    sent.insert(FORWARDED_FOR, chain.join(", ").parse()?);
    for (name, value) in [(FORWARDED_PROTO, caller.protocol()), (FORWARDED_HOST, host)] {
        if !(caller.is_trusted && received.contains_key(name)) {
            sent.insert(name, value.parse()?);
        }
    }
    let filter = filter_of(&received);
    copy(&received, sent, |name| filter.forwards(name, caller.is_trusted));
    cookies::hand_on(sent);
    Ok(())
}

/// Removes the fields that a client may not set from a request's trailers, which some servers merge into the headers.
pub(crate) fn filter_trailers<T>(frame: Frame<T>) -> Frame<T> {
    match frame.into_trailers() {
        Ok(received) => {
            let mut sent = HeaderMap::new();
            copy(&received, &mut sent, |name| HeaderFilter::default().forwards(name, false));
            Frame::trailers(sent)
        }
        Err(data) => data,
    }
}

/// Turns the head of a backend's response into the one that the client receives, and returns whether an HTTP/1 backend
/// connection may be reused after it. The error is the reason for a 502.
pub(crate) fn rewrite_response(head: &mut response::Parts) -> Result<bool, &'static str> {
    if head.status.is_informational() {
        return Err("the response switches protocols though no upgrade was offered");
    }
    let received = std::mem::take(&mut head.headers);
    let values = |name| received.get_all(name).iter().map(HeaderValue::as_bytes).collect::<Vec<_>>();
    let (length, announces_body) = match (&values(CONTENT_LENGTH)[..], &values(TRANSFER_ENCODING)[..]) {
        ([], []) => (None, false),
        ([], [coding]) if coding.eq_ignore_ascii_case(b"chunked") => (None, true),
        ([_], []) => {
            let length = content_length(&received).ok_or("content-length is not a number")?;
            (Some(length), length > 0)
        }
        _ => return Err("the response's framing is ambiguous"),
    };
    if let Some(length) = length.filter(|_| head.status != StatusCode::NO_CONTENT) {
        head.headers.insert(CONTENT_LENGTH, length.into());
    }
    let filter = filter_of(&received);
    copy(&received, &mut head.headers, |name| filter.is_end_to_end(name));
    // A backend that announces a body where the status allows none may still send it.
    Ok(!(announces_body && matches!(head.status, StatusCode::NO_CONTENT | StatusCode::NOT_MODIFIED)))
}

/// The value of `Content-Length`, if it consists of digits.
pub(crate) fn content_length(headers: &HeaderMap) -> Option<u64> {
    let digits = headers.get(CONTENT_LENGTH)?.to_str().ok()?;
    digits.parse().ok().filter(|_| !digits.starts_with('+'))
}

fn filter_of(headers: &HeaderMap) -> HeaderFilter<'_> {
    HeaderFilter::new(headers.get_all(CONNECTION).iter().map(HeaderValue::as_bytes))
}

fn copy(from: &HeaderMap, to: &mut HeaderMap, is_copied: impl Fn(&str) -> bool) {
    for (name, value) in from.iter().filter(|(name, _)| is_copied(name.as_str())) {
        to.append(name, value.clone());
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use hyper::{Request, Response};

    /// A request that has no HTTP/1 form is refused.
    #[test]
    fn malformed_destinations_are_refused() {
        for (method, uri, host, is_valid) in [
            ("GET", "http://a:80/b?c", "ignored", true),
            ("GET", "/b", "a", true),
            ("OPTIONS", "*", "a", true),
            ("GET", "*", "a", false),
            ("GET", "http://user@a/", "a", false),
            ("GET", "/b", "a b", false),
            ("CONNECT", "a:1", "a", false),
        ] {
            let request = Request::builder().method(method).uri(uri).header(HOST, host).body(()).unwrap();
            assert_eq!(Destination::of(&request.into_parts().0).is_ok(), is_valid, "{method} {uri} {host}");
        }
    }

    /// A response is forwarded only if its end has one reading, and its connection is reused only if no body may follow.
    #[test]
    fn ambiguous_responses_are_refused() {
        let (length, coding) = ("content-length", "transfer-encoding");
        for (status, headers, reusable) in [
            (200, &[(length, "5"), ("connection", length)][..], Some(true)),
            (200, &[(coding, "chunked")], Some(true)),
            (204, &[(length, "5")], Some(false)),
            (304, &[(coding, "chunked")], Some(false)),
            (200, &[(length, "5"), (coding, "chunked")], None),
            (200, &[(length, "5"), (length, "5")], None),
            (200, &[(length, "5, 5")], None),
            (200, &[(coding, "gzip, chunked")], None),
            (101, &[], None),
        ] {
            let response = Response::builder().status(status);
            let response =
                headers.iter().fold(response, |response, (name, value)| response.header(*name, *value));
            let mut head = response.body(()).unwrap().into_parts().0;
            assert_eq!(rewrite_response(&mut head).ok(), reusable, "{status} {headers:?}");
            let keeps_length = reusable == Some(true) && headers[0].0 == length;
            assert_eq!(head.headers.len(), usize::from(keeps_length), "{status} {headers:?}");
        }
    }
}
