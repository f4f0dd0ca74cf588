//! Has another origin answer a request, for a rule with status 200 and an absolute target.
//!
//! Both bodies stream, with one read of each in memory. Every request has a connection of its own, to an address that
//! [`Egress`] has just checked. A request is never sent twice, and the origin's redirects go to the browser.

use crate::egress::{Egress, EgressError};
use crate::forwarding::{remove_tokens, request_headers, response_headers};
use crate::response::Head;
use crate::visitor::{Vary, Visitor};
use axum::http::header::{CONTENT_LENGTH, TRANSFER_ENCODING};
use axum::http::{HeaderMap, Method};
use futures_util::stream;
use reqwest::dns::{Addrs, Name, Resolve, Resolving};
use reqwest::{Response, Url};
use service_host::deepest;
use service_http1::{Body, Framing, Refusal, Wire};
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::pin::pin;
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncWrite, AsyncWriteExt};
use tokio::sync::{Semaphore, mpsc};
use tokio::time::{sleep, timeout};

/// The most requests that a node proxies at once.
const REQUESTS_MAX: usize = 512;

/// How long resolving the origin's name may take, and connecting to it.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);

/// How long the origin may take to start its response after the last piece of the request.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(30);

/// How long a response's body may pause.
const BODY_TIMEOUT: Duration = Duration::from_secs(300);

const TIMED_OUT: Refusal = Refusal { status: 504, why: "the origin did not answer in time" };
const OVERLOADED: Refusal = Refusal { status: 503, why: "this node proxies too many requests" };

/// See the module.
pub(crate) struct Proxy {
    egress: Egress,
    requests: Semaphore,
}

/// A request's head on its way to an origin.
pub(crate) struct ProxyRequest {
    method: Method,
    url: Url,
    headers: HeaderMap,
    framing: Framing,
    expects_continue: bool,
    keeps_alive: bool,
    is_modern: bool,
    vary: Vary,
}

impl ProxyRequest {
    /// # Errors
    /// If the request cannot be passed on.
    pub(crate) fn new(visitor: &Visitor<'_>, peer: IpAddr, url: &str, vary: Vary) -> Result<Self, Refusal> {
        let request = visitor.request;
        let mut url =
            Url::parse(url).map_err(|_| Refusal { status: 400, why: "the proxied URL is invalid" })?;
        remove_tokens(&mut url);
        let method = Method::try_from(request.method).ok().filter(|method| method != Method::CONNECT);
        Ok(Self {
            method: method.ok_or(Refusal { status: 501, why: "this method is not proxied" })?,
            url,
            headers: request_headers(visitor, peer)?,
            framing: request.framing,
            expects_continue: request.expects_leave,
            keeps_alive: request.keeps_alive,
            is_modern: request.is_modern,
            vary,
        })
    }
}

impl Proxy {
    pub(crate) fn new(egress: Egress) -> Self {
        Self { egress, requests: Semaphore::new(REQUESTS_MAX) }
    }

    /// Passes on the request, whose body is next on `client`, and writes the response. Returns whether another request may follow.
    ///
    /// # Errors
    /// If a response cannot be completed. The caller closes the connection, so that the browser notices.
    pub(crate) async fn forward<S>(&self, request: ProxyRequest, client: &mut Wire<S>) -> io::Result<bool>
    where
        S: AsyncRead + AsyncWrite + Unpin,
    {
        let (Ok(_permit), Ok(_descriptor)) =
            (self.requests.try_acquire(), service_host::ConnectionKind::Upstream.admit())
        else {
            return refuse(&request, OVERLOADED, client).await;
        };
        let http = match self.client_for(&request.url).await {
            Ok(http) => http,
            Err(refusal) => return refuse(&request, refusal, client).await,
        };
        if request.expects_continue {
            client.stream.write_all(b"HTTP/1.1 100 Continue\r\n\r\n").await?;
        }
        let (mut upload, body) = Upload::new(request.framing);
        let outgoing =
            http.request(request.method.clone(), request.url.clone()).headers(request.headers.clone());
        let outgoing = body.into_iter().fold(outgoing, reqwest::RequestBuilder::body);
        match await_response(outgoing, &mut upload, client).await {
            Ok(response) => relay(&request, response, &mut upload, client).await,
            Err(refusal) => refuse(&request, refusal, client).await,
        }
    }

    /// An HTTP client that connects to the permitted addresses of the URL's host and to no others.
    async fn client_for(&self, url: &Url) -> Result<reqwest::Client, Refusal> {
        let (host, port) =
            (url.host_str().unwrap_or_default(), url.port_or_known_default().unwrap_or_default());
        let addresses = match timeout(CONNECT_TIMEOUT, self.egress.resolve(host, port)).await {
            Ok(Ok(addresses)) => addresses,
            Ok(Err(EgressError::Forbidden)) => {
                let why = "the origin's address is not public, and services.web.proxy_allow does not list it";
                return Err(Refusal { status: 502, why });
            }
            Ok(Err(EgressError::Unresolved(cause))) => {
                tracing::debug!(host, cause, "cannot resolve the origin of a proxy rule");
                return Err(Refusal { status: 502, why: "the origin's name cannot be resolved" });
            }
            Err(_) => return Err(TIMED_OUT),
        };
        let builder =
            service_host::web().dns_resolver(CheckedAddresses(addresses)).connect_timeout(CONNECT_TIMEOUT);
        let builder = builder.redirect(reqwest::redirect::Policy::none()).retry(reqwest::retry::never());
        builder.http1_only().pool_max_idle_per_host(0).build().map_err(origin_failed)
    }
}

/// Stands in for DNS, whose second answer could differ from the one that was checked.
struct CheckedAddresses(Vec<SocketAddr>);

impl Resolve for CheckedAddresses {
    fn resolve(&self, _name: Name) -> Resolving {
        let addresses: Addrs = Box::new(self.0.clone().into_iter());
        Box::pin(std::future::ready(Ok(addresses)))
    }
}

/// The request's body on its way from the browser to the origin.
struct Upload {
    body: Body,
    /// Takes data, and whether they are the last. `None` once all are sent, or the origin takes no more.
    sender: Option<mpsc::Sender<(Vec<u8>, bool)>>,
}

impl Upload {
    fn new(framing: Framing) -> (Self, Option<reqwest::Body>) {
        let body = Body::new(framing);
        if body.is_done() {
            return (Self { body, sender: None }, None);
        }
        let (sender, receiver) = mpsc::channel::<(Vec<u8>, bool)>(1);
        let pieces = stream::try_unfold(Some(receiver), async |receiver| {
            let Some(mut receiver) = receiver else { return Ok::<_, io::Error>(None) };
            // A body that breaks off must not look complete to the origin.
            let (data, is_last) = receiver.recv().await.ok_or(io::ErrorKind::UnexpectedEof)?;
            Ok(Some((data, (!is_last).then_some(receiver))))
        });
        (Self { body, sender: Some(sender) }, Some(reqwest::Body::wrap_stream(pieces)))
    }

    /// Passes on one read; never returns once the upload has ended. Dropping the future loses nothing.
    async fn advance<S: AsyncRead + Unpin>(&mut self, client: &mut Wire<S>) -> io::Result<()> {
        let Some(sender) = self.sender.clone() else { return std::future::pending().await };
        let Ok(permit) = sender.reserve().await else {
            self.sender = None;
            return Ok(());
        };
        if client.arrived().is_empty() && !client.read().await? {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        let mut data = Vec::new();
        let count = self.body.take_data(client.arrived(), &mut data).map_err(io::Error::other)?;
        client.take(count);
        permit.send((data, self.body.is_done()));
        if self.body.is_done() {
            self.sender = None;
        }
        Ok(())
    }
}

/// Uploads until the origin's head arrives, which may be before the upload ends.
async fn await_response<S: AsyncRead + Unpin>(
    request: reqwest::RequestBuilder,
    upload: &mut Upload,
    client: &mut Wire<S>,
) -> Result<Response, Refusal> {
    let mut response = pin!(request.send());
    let response = loop {
        tokio::select! {
            biased;
            response = &mut response => break response.map_err(origin_failed)?,
            sent = upload.advance(client) => {
                sent.map_err(|_| Refusal { status: 400, why: "the request's body is incomplete or malformed" })?;
            }
            () = sleep(RESPONSE_TIMEOUT) => return Err(TIMED_OUT),
        }
    };
    match response.status().is_informational() {
        true => Err(Refusal { status: 502, why: "the origin switched protocols without being asked" }),
        false => Ok(response),
    }
}

/// Writes the response while the upload goes on. Returns whether another request may follow.
async fn relay<S: AsyncRead + AsyncWrite + Unpin>(
    request: &ProxyRequest,
    mut response: Response,
    upload: &mut Upload,
    client: &mut Wire<S>,
) -> io::Result<bool> {
    let (status, headers) = (response.status().as_u16(), response.headers());
    let has_body = request.method != Method::HEAD && !matches!(status, 204 | 304);
    let length = headers.get(CONTENT_LENGTH).filter(|_| !headers.contains_key(TRANSFER_ENCODING));
    let length = length.and_then(|length| length.to_str().ok()?.parse::<u64>().ok());
    let is_open_ended = has_body && length.is_none();
    let is_chunked = is_open_ended && request.is_modern;
    let keeps_alive = request.keeps_alive && upload.body.is_done() && (is_chunked || !is_open_ended);
    let mut out = Vec::new();
    let mut head = Head::new(status, &mut out);
    response_headers(headers).for_each(|(name, value)| head.header(name.as_str(), value));
    head.vary(&request.vary);
    head.connection(keeps_alive, request.is_modern);
    match length {
        Some(length) => head.header("content-length", length.to_string()),
        None if is_chunked => head.header("transfer-encoding", "chunked"),
        None => {}
    }
    head.end();
    send(client, &out).await?;
    loop {
        let data = tokio::select! {
            data = response.chunk() => data.map_err(|error| io::Error::other(error.without_url()))?,
            sent = upload.advance(client) => {
                sent?;
                continue;
            }
            () = sleep(BODY_TIMEOUT) => return Err(io::ErrorKind::TimedOut.into()),
        };
        match data {
            // An empty chunk would end the body.
            Some(data) if data.is_empty() => {}
            Some(data) if is_chunked => {
                send(client, &[format!("{:x}\r\n", data.len()).as_bytes(), &data, b"\r\n"].concat()).await?;
            }
            Some(data) => send(client, &data).await?,
            None if is_chunked => return send(client, b"0\r\n\r\n").await.map(|()| keeps_alive),
            None => return Ok(keeps_alive),
        }
    }
}

async fn send<S: AsyncWrite + Unpin>(client: &mut Wire<S>, bytes: &[u8]) -> io::Result<()> {
    client.stream.write_all(bytes).await?;
    client.stream.flush().await
}

/// Answers in the origin's place, and ends the connection: a part of the body may be unread.
async fn refuse<S: AsyncWrite + Unpin>(
    request: &ProxyRequest,
    refusal: Refusal,
    client: &mut Wire<S>,
) -> io::Result<bool> {
    let mut out = Vec::new();
    let mut head = Head::new(refusal.status, &mut out);
    head.connection(false, request.is_modern);
    head.end_with_text(refusal.why, request.method != Method::HEAD);
    send(client, &out).await.map(|()| false)
}

fn origin_failed(error: reqwest::Error) -> Refusal {
    let host = error.url().and_then(Url::host_str);
    tracing::debug!(host, cause = deepest(&error), "the origin of a proxy rule failed");
    match (error.is_timeout(), error.is_connect()) {
        (true, _) => TIMED_OUT,
        (_, true) => Refusal {
            status: 502,
            why: "the origin refused the connection, or its certificate is not trusted",
        },
        _ => Refusal { status: 502, why: "the origin sent no valid response" },
    }
}
