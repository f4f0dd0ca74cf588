//! What of a message the proxy passes on. Browsers send the console's cookie to every port of a host, and a site's author chooses
//! the origin, so a flotilla token never leaves here.

use crate::request_path::decode_parameter;
use crate::visitor::Visitor;
use axum::http::header::{CONNECTION, SET_COOKIE, TRANSFER_ENCODING, VIA};
use axum::http::{HeaderMap, HeaderName, HeaderValue};
use reqwest::Url;
use service_host::{COOKIE, PROGRAM_HEADER};
use service_http1::{Framing, Refusal, is_hop_by_hop};
use std::net::IpAddr;

/// This server's name in `Via`.
const PSEUDONYM: &str = "flotilla-web";

/// A request that has passed so many proxy rules is in a loop.
const HOPS_MAX: usize = 3;

/// The number of hexadecimal digits in a token's secret.
const SECRET_DIGITS: usize = 64;

/// The headers for the origin.
///
/// # Errors
/// If the request is in a loop, or has a malformed header.
pub(crate) fn request_headers(visitor: &Visitor<'_>, peer: IpAddr) -> Result<HeaderMap, Refusal> {
    let request = visitor.request;
    let hops = request.headers_of("via").map(|via| String::from_utf8_lossy(via).matches(PSEUDONYM).count());
    if hops.sum::<usize>() >= HOPS_MAX {
        return Err(Refusal { status: 508, why: "proxy rules send this request round in a loop" });
    }
    let malformed = Refusal { status: 400, why: "a header is malformed" };
    let value = |bytes: &[u8]| HeaderValue::from_bytes(bytes).map_err(|_| malformed);
    let (mut headers, options) = (HeaderMap::new(), connection_options(request.headers_of("connection")));
    for header in request.headers {
        let name = HeaderName::try_from(header.name).map_err(|_| malformed)?;
        let kept = match name.as_str() {
            name if is_for_this_hop(name, &options) || is_replaced(name) => None,
            "cookie" => cookies_without_tokens(header.value),
            _ => (!has_token(header.value)).then(|| header.value.to_vec()),
        };
        if let Some(kept) = kept {
            headers.append(name, value(&kept)?);
        }
    }
    let peer = peer.to_canonical().to_string();
    let before = request.headers_of("x-forwarded-for").filter(|before| !has_token(before));
    let chain = before.chain([peer.as_bytes()]).collect::<Vec<_>>().join(&b", "[..]);
    headers.insert("x-forwarded-for", value(&chain)?);
    headers.insert("x-forwarded-host", value(request.host.as_bytes())?);
    headers.insert("x-forwarded-proto", HeaderValue::from_static(visitor.scheme()));
    headers.append(VIA, value(format!("1.1 {PSEUDONYM}").as_bytes())?);
    match request.framing {
        Framing::Length(length) => drop(headers.insert("content-length", length.into())),
        // Without it, the client would drop the body of a GET.
        Framing::Chunked => drop(headers.insert(TRANSFER_ENCODING, HeaderValue::from_static("chunked"))),
        Framing::Empty | Framing::UntilClose => {}
    }
    Ok(headers)
}

/// Removes the query parameters that hold a token.
pub(crate) fn remove_tokens(url: &mut Url) {
    let is_kept = |pair: &&str| !has_token(&decode_parameter(pair));
    let query = url.query().map(|query| query.split('&').filter(is_kept).collect::<Vec<_>>().join("&"));
    url.set_query(query.as_deref());
}

/// The origin's headers that the browser gets, apart from the body's length. An origin may not sign the browser in to the console.
pub(crate) fn response_headers(headers: &HeaderMap) -> impl Iterator<Item = (&HeaderName, &HeaderValue)> {
    let options = connection_options(headers.get_all(CONNECTION).iter().map(HeaderValue::as_bytes));
    headers.iter().filter(move |(name, value)| {
        let sets_token = *name == SET_COOKIE && is_token_cookie(value.as_bytes());
        !(is_for_this_hop(name.as_str(), &options) || *name == "content-length" || sets_token)
    })
}

/// The header names that `Connection` lists, in lowercase.
fn connection_options<'a>(lines: impl Iterator<Item = &'a [u8]>) -> Vec<Vec<u8>> {
    let names = lines.flat_map(|line| line.split(|byte| *byte == b','));
    names.map(|name| name.trim_ascii().to_ascii_lowercase()).collect()
}

fn is_for_this_hop(name: &str, options: &[Vec<u8>]) -> bool {
    is_hop_by_hop(name)
        || name.starts_with("proxy-")
        || options.iter().any(|option| option == name.as_bytes())
}

/// Whether the proxy answers or writes this request header itself.
fn is_replaced(name: &str) -> bool {
    matches!(name, "expect" | "forwarded" | "host" | "x-real-ip" | PROGRAM_HEADER)
        || name.starts_with("x-forwarded-")
}

fn is_token_cookie(cookie: &[u8]) -> bool {
    cookie.split(|byte| *byte == b'=').next().is_some_and(|name| name.trim_ascii() == COOKIE.as_bytes())
}

fn cookies_without_tokens(line: &[u8]) -> Option<Vec<u8>> {
    let cookies =
        line.split(|byte| *byte == b';').filter(|cookie| !is_token_cookie(cookie) && !has_token(cookie));
    let kept = cookies.collect::<Vec<_>>().join(&b';').trim_ascii().to_vec();
    (!kept.is_empty()).then_some(kept)
}

/// Whether the text contains `fl_<name>_<secret>`. An origin's own credentials pass.
fn has_token(text: &[u8]) -> bool {
    let is_secret =
        |part: &[u8]| part.get(..SECRET_DIGITS).is_some_and(|all| all.iter().all(u8::is_ascii_hexdigit));
    let parts = || text.split(|byte| *byte == b'_');
    parts().zip(parts().skip(2)).any(|(prefix, secret)| prefix.ends_with(b"fl") && is_secret(secret))
}
