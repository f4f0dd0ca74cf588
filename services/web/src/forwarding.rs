//! Filters the messages that the proxy forwards. Browsers send the console's cookie to every port of a host, and a site's
//! author chooses the origin, so the proxy never forwards a flotilla token.

use crate::request_path::decode_parameter;
use crate::site_request::{SiteRequest, VaryHeaders};
use base64::prelude::{BASE64_STANDARD, Engine};
use percent_encoding::percent_decode_str;
use reqwest::Url;
use service_host::{COOKIE, PROGRAM_HEADER};
use service_http1::proxy::{BodyPart, BodySink, Http1Responder, ProxyOptions, ProxyRequest, Responder};
use service_http1::{
    FORWARDED_FOR, Framing, Header, HeaderFilter, HttpRejection, Request, Response, cookie_name,
    retain_cookies,
};
use std::io;
use std::net::IpAddr;
use std::time::Duration;
use tokio::io::AsyncWrite;

/// This server's name in `Via`.
const PSEUDONYM: &str = "flotilla-web";

/// A request that has passed so many proxy rules is in a loop.
const HOPS_MAX: usize = 3;

/// The number of hexadecimal digits in a token's secret.
const SECRET_DIGITS: usize = 64;

/// How long the origin may take to start its response after the last piece of the request.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(30);

/// How long a response's body may pause.
const BODY_TIMEOUT: Duration = Duration::from_secs(300);

/// The request as the origin at `url` receives it.
///
/// # Errors
/// If the request is in a loop, or asks for a tunnel.
pub(crate) fn origin_request(
    visitor: &SiteRequest<'_>,
    peer: IpAddr,
    url: &Url,
) -> Result<ProxyRequest, HttpRejection> {
    let request = visitor.request;
    if request.method == "CONNECT" {
        return Err(HttpRejection { status: 501, why: "this method is not proxied" });
    }
    let hops = request.headers_of("via").map(|via| String::from_utf8_lossy(via).matches(PSEUDONYM).count());
    if hops.sum::<usize>() >= HOPS_MAX {
        return Err(HttpRejection { status: 508, why: "proxy rules send this request round in a loop" });
    }
    let mut headers = OwnedHeaders::copy_end_to_end(request.headers, |name, value| match name {
        "cookie" => retain_cookies(value, |cookie| !has_token(cookie)).map(Vec::from),
        "forwarded" | "x-real-ip" | PROGRAM_HEADER => None,
        _ if name.starts_with("x-forwarded-") && name != FORWARDED_FOR => None,
        _ => (!has_token(value)).then(|| value.to_vec()),
    });
    headers.push_header("x-forwarded-host", request.host);
    headers.push_header("via", format!("1.1 {PSEUDONYM}"));
    headers.push_default("accept", "*/*");
    headers.push_default("user-agent", "flotilla");
    if !url.username().is_empty() || url.password().is_some() {
        let credentials = format!("{}:{}", url.username(), url.password().unwrap_or_default());
        let credentials = BASE64_STANDARD.encode(Vec::from_iter(percent_decode_str(&credentials)));
        headers.push_default("authorization", format!("Basic {credentials}"));
    }
    let options = ProxyOptions {
        client_address: &peer.to_canonical().to_string(),
        scheme: visitor.scheme(),
        // Of the browser's forwarding headers only the chain of addresses is left.
        is_trusted: true,
        private_cookie: COOKIE,
        drops_interim: true,
        head_timeout: RESPONSE_TIMEOUT,
        body_timeout: BODY_TIMEOUT,
    };
    let host = url.authority().rsplit('@').next().unwrap_or_default();
    let (target, headers) = (&target_without_tokens(url), &headers.as_borrowed());
    Ok(ProxyRequest::new(&Request { host, target, headers, upgrades: false, ..*request }, &options))
}

/// Writes an origin's response to the browser, without trailers. An origin may not sign the browser in to the console.
pub(crate) struct OriginResponseWriter<'a, W> {
    pub(crate) browser: Http1Responder<W>,
    pub(crate) vary: &'a VaryHeaders,
}

impl<W: AsyncWrite + Unpin + Send> BodySink for OriginResponseWriter<'_, W> {
    async fn send(&mut self, part: BodyPart) -> io::Result<()> {
        self.browser.send(BodyPart { trailers: None, ..part }).await
    }
}

impl<W: AsyncWrite + Unpin + Send> Responder for OriginResponseWriter<'_, W> {
    fn stage_head(&mut self, response: &Response<'_, '_>) -> io::Result<()> {
        let mut headers = OwnedHeaders::copy_end_to_end(response.headers, |name, value| {
            (name != "set-cookie" || cookie_name(value) != COOKIE.as_bytes()).then(|| value.to_vec())
        });
        if !self.vary.0.is_empty() && response.status >= 200 {
            headers.push_header("vary", self.vary.0.join(", "));
        }
        // Chunked framing lets the browser keep its connection.
        let framing =
            if response.framing == Framing::UntilClose { Framing::Chunked } else { response.framing };
        self.browser.stage_head(&Response { headers: &headers.as_borrowed(), framing, ..*response })
    }
}

/// Headers with lowercase names.
struct OwnedHeaders(Vec<(String, Vec<u8>)>);

impl OwnedHeaders {
    /// The length and the end-to-end headers, with the values that `rewrite` returns. `Connection` is applied here, so that it
    /// cannot remove a header that is added later.
    fn copy_end_to_end(headers: &[Header<'_>], rewrite: impl Fn(&str, &[u8]) -> Option<Vec<u8>>) -> Self {
        let filter = HeaderFilter::new(headers);
        let named = headers.iter().map(|header| (header.name.to_ascii_lowercase(), header.value));
        let kept = named.filter(|(name, _)| {
            name == "content-length" || (filter.is_end_to_end(name) && !name.starts_with("proxy-"))
        });
        Self(kept.filter_map(|(name, value)| rewrite(&name, value).map(|value| (name, value))).collect())
    }

    fn push_header(&mut self, name: &str, value: impl Into<Vec<u8>>) {
        self.0.push((name.to_owned(), value.into()));
    }

    fn push_default(&mut self, name: &str, value: impl Into<Vec<u8>>) {
        if self.0.iter().all(|(known, _)| known != name) {
            self.push_header(name, value);
        }
    }

    fn as_borrowed(&self) -> Vec<Header<'_>> {
        self.0.iter().map(|(name, value)| Header { name, value }).collect()
    }
}

/// The URL's path and query, without the parameters that hold a token.
fn target_without_tokens(url: &Url) -> String {
    let Some(query) = url.query() else { return url.path().to_owned() };
    let kept: Vec<&str> = query.split('&').filter(|pair| !has_token(&decode_parameter(pair))).collect();
    format!("{}?{}", url.path(), kept.join("&"))
}

/// Whether the text contains `fl_<name>_<secret>`. An origin's own credentials pass.
fn has_token(text: &[u8]) -> bool {
    let is_secret =
        |part: &[u8]| part.get(..SECRET_DIGITS).is_some_and(|all| all.iter().all(u8::is_ascii_hexdigit));
    let parts = || text.split(|byte| *byte == b'_');
    parts().zip(parts().skip(2)).any(|(prefix, secret)| prefix.ends_with(b"fl") && is_secret(secret))
}
