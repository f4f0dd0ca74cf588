//! Proxies a request to another origin, for a rule with status 200 and an absolute target.
//!
//! [`service_http1::proxy`] streams both bodies. Every request has its own connection, to an address that [`EgressPolicy`] has
//! just checked. A request is never sent twice, and the origin's redirects go to the browser.

use crate::egress::EgressPolicy;
use crate::forwarding::{OriginResponseWriter, origin_request};
use crate::response::write_rejection;
use crate::site_request::{SiteRequest, VaryHeaders};
use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use reqwest::Url;
use service_host::{Caller, ConnectionKind, RefusalLog, RequestMemory, StreamQuota, StreamQuotaKey};
use service_http1::proxy::{
    BodySource, ClientCapabilities, ExchangeError, Http1BodyReader, Http1Responder, LastUploadActivity,
    ProxyExchange, ProxyRequest, Responder,
};
use service_http1::{BufferedStream, HttpRejection};
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncWrite, AsyncWriteExt, split};
use tokio::net::TcpStream;
use tokio::time::{sleep, timeout};
use tokio_rustls::TlsConnector;
use tokio_rustls::rustls::pki_types::ServerName;

/// The most requests that a small node proxies at once, and a large one.
const SMALL_NODE_REQUESTS_MAX: usize = 512;
const LARGE_NODE_REQUESTS_MAX: usize = 1 << 16;

/// In between, it proxies one for this much of a cache's size: two per MiB of the memory limit.
const CACHE_BYTES_PER_REQUEST: usize = 8 << 10;

/// An address may have this many requests per free one: seven eighths of all, since it may be that of another proxy.
const REQUESTS_PER_FREE_REQUEST: usize = 7;

/// How long resolving the origin's name may take, and connecting to it.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);

/// How long one address may be silent before the next is tried as well (RFC 8305).
const FALLBACK_DELAY: Duration = Duration::from_millis(300);

const TIMED_OUT: HttpRejection = HttpRejection { status: 504, why: "the origin did not answer in time" };
const OVERLOADED: HttpRejection = HttpRejection { status: 503, why: "this node proxies too many requests" };
const BROKEN_BODY: HttpRejection =
    HttpRejection { status: 400, why: "the request's body is incomplete or malformed" };

/// A node's reverse proxy for site rules.
pub(crate) struct Proxy {
    egress: EgressPolicy,
    requests: Arc<StreamQuota>,
    tls: TlsConnector,
    refusals: RefusalLog,
}

/// A request's head on its way to an origin.
pub(crate) struct OriginRequestHead {
    url: Url,
    peer: IpAddr,
    forwarded: ProxyRequest,
    browser: ClientCapabilities,
    vary: VaryHeaders,
}

/// A connection to an origin, with or without TLS.
trait OriginStream: AsyncRead + AsyncWrite + Unpin + Send {}

impl<S: AsyncRead + AsyncWrite + Unpin + Send> OriginStream for S {}

impl OriginRequestHead {
    /// # Errors
    /// If the request cannot be passed on.
    pub(crate) fn new(
        visitor: &SiteRequest<'_>,
        peer: IpAddr,
        url: &str,
        vary: VaryHeaders,
    ) -> Result<Self, HttpRejection> {
        let url =
            Url::parse(url).map_err(|_| HttpRejection { status: 400, why: "the proxied URL is invalid" })?;
        Ok(Self {
            forwarded: origin_request(visitor, peer, &url)?,
            url,
            peer,
            browser: visitor.request.into(),
            vary,
        })
    }
}

/// The most requests that a node with this `memory` proxies at once.
pub(crate) fn requests_max(memory: &RequestMemory) -> usize {
    (memory.cache_bytes(usize::MAX) / CACHE_BYTES_PER_REQUEST)
        .clamp(SMALL_NODE_REQUESTS_MAX, LARGE_NODE_REQUESTS_MAX)
}

impl Proxy {
    pub(crate) fn new(egress: EgressPolicy, memory: &RequestMemory) -> Self {
        let refusals = memory.refusals().clone();
        Self {
            egress,
            requests: StreamQuota::with_refusals(
                "web proxy requests",
                requests_max(memory),
                REQUESTS_PER_FREE_REQUEST,
                &refusals,
                "raise memory_bytes_max, or spread the visitors over more nodes",
            ),
            refusals,
            tls: Arc::new(tls::system_roots_client_config()).into(),
        }
    }

    /// Forwards the request, whose body is next on `reader`, and writes the response. Returns whether another request may follow;
    /// `None` if this server answered with an error of its own.
    ///
    /// # Errors
    /// If a response cannot be completed. The caller closes the connection, so that the browser notices.
    pub(crate) async fn forward(
        &self,
        request: &OriginRequestHead,
        reader: &mut BufferedStream<impl AsyncRead + Unpin + Send>,
        writer: &mut (impl AsyncWrite + Unpin + Send),
    ) -> io::Result<Option<bool>> {
        let mut source = Http1BodyReader::new(reader, request.forwarded.framing);
        let browser = Http1Responder::new(&mut *writer, request.browser);
        let mut responder = OriginResponseWriter { browser, vary: &request.vary };
        let Err(refusal) = self.exchange_with_origin(request, &mut source, &mut responder).await? else {
            return Ok(Some(responder.browser.keeps_alive && source.discard_rest().await));
        };
        // The connection ends, because a part of the body may be unread.
        let mut out = Vec::new();
        write_rejection(refusal, !request.forwarded.is_head, &mut out);
        writer.write_all(&out).await?;
        writer.flush().await.map(|()| None)
    }

    /// The inner error is the answer for a browser that has received no final response.
    async fn exchange_with_origin(
        &self,
        OriginRequestHead { url, peer, forwarded, .. }: &OriginRequestHead,
        source: &mut impl BodySource,
        responder: &mut impl Responder,
    ) -> io::Result<Result<(), HttpRejection>> {
        let permit = self.requests.acquire_stream(StreamQuotaKey::new(&Caller::Nobody, Some(*peer), false));
        let descriptor = ConnectionKind::Upstream
            .admit_peer(peer)
            .map_err(|error| self.refusals.record_socket_error("web", &error));
        let (Ok(_permit), Ok(())) = (permit, descriptor) else {
            return Ok(Err(OVERLOADED));
        };
        let (reader, writer) = match self.connect(url).await {
            Ok(origin) => split(origin),
            Err(refusal) => return Ok(Err(refusal)),
        };
        if forwarded.expects_continue {
            responder.send_continue().await?;
        }
        let (progress, timer) = (LastUploadActivity::default(), pin!(sleep(Duration::ZERO)));
        let Ok(mut exchange) = ProxyExchange::new(forwarded, source, responder, &progress, timer) else {
            return Ok(Err(BROKEN_BODY));
        };
        match exchange.send_http1(&mut BufferedStream::new(reader), writer).await {
            Ok(_) => Ok(Ok(())),
            Err(ExchangeError::Client(error) | ExchangeError::Upstream(error, _))
                if exchange.download.has_started =>
            {
                Err(error)
            }
            Err(ExchangeError::Client(error)) if error.kind() == io::ErrorKind::TimedOut => {
                Ok(Err(TIMED_OUT))
            }
            Err(ExchangeError::Client(_)) => Ok(Err(BROKEN_BODY)),
            Err(ExchangeError::Upstream(error, _)) => {
                Ok(Err(origin_failure_response(url, &error, "the origin sent no valid response")))
            }
        }
    }

    /// Connects to a permitted address of the URL's host, and to no other.
    async fn connect(&self, url: &Url) -> Result<Box<dyn OriginStream>, HttpRejection> {
        let host = url.host_str().unwrap_or_default().trim_matches(['[', ']']);
        let resolving =
            self.egress.resolve_allowed_addresses(host, url.port_or_known_default().unwrap_or_default());
        let addresses = timeout(CONNECT_TIMEOUT, resolving).await.map_err(|_| TIMED_OUT)??;
        let connecting = async {
            let stream = connect_to_any(addresses).await?;
            stream.set_nodelay(true)?;
            if url.scheme() != "https" {
                return io::Result::<Box<dyn OriginStream>>::Ok(Box::new(stream));
            }
            let name = ServerName::try_from(host.to_owned()).map_err(io::Error::other)?;
            Ok(Box::new(self.tls.connect(name, stream).await?))
        };
        let connected = timeout(CONNECT_TIMEOUT, connecting).await.map_err(|_| TIMED_OUT)?;
        let why = "the origin refused the connection, or its certificate is not trusted";
        connected
            .inspect_err(|error| tls::record_handshake_error(&self.refusals, "web origins", host, error))
            .map_err(|error| origin_failure_response(url, &error, why))
    }
}

/// The first connection that succeeds. Each attempt starts when an earlier one has failed, or after [`FALLBACK_DELAY`].
async fn connect_to_any(addresses: Vec<SocketAddr>) -> io::Result<TcpStream> {
    let (mut addresses, mut attempts) = (addresses.into_iter(), FuturesUnordered::new());
    loop {
        attempts.extend(addresses.next().map(TcpStream::connect));
        match timeout(FALLBACK_DELAY, attempts.next()).await {
            Ok(Some(Err(_))) if addresses.len() + attempts.len() > 0 => {}
            Ok(ended) => return ended.unwrap_or_else(|| Err(io::ErrorKind::AddrNotAvailable.into())),
            Err(_) => {}
        }
    }
}

fn origin_failure_response(url: &Url, error: &io::Error, why: &'static str) -> HttpRejection {
    tracing::debug!(host = url.host_str(), %error, "the origin of a proxy rule failed");
    if error.kind() == io::ErrorKind::TimedOut { TIMED_OUT } else { HttpRejection { status: 502, why } }
}
