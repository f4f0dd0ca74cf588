//! Routes a request, and prepares it for the backends of its pool.

use crate::backend::Backend;
use crate::client_info::ClientInfo;
use crate::config::AffinityKey;
use crate::route_traffic::RouteTraffic;
use crate::table::{CompiledRoute, RoutingTable};
use service_host::{Refusal, RefusalKind, RefusalLog};
use service_http1::proxy::{ExchangeError, ProxyOptions, ProxyRequest, Responder, ResponseForwarder};
use service_http1::{FORWARDED_FOR, Framing, HttpRejection, Request, split_header_list};
use service_recipes::stable_hash;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;
use tokio::net::TcpStream;

const NO_ROUTE: Refusal<'static> = Refusal {
    kind: RefusalKind::HostName,
    source: "balancer",
    reason: "no route matches a request's host and path",
    remedy: "if the name is yours, add a route for it",
};

/// A routed request.
pub(crate) struct RoutedRequest<'a> {
    pub(crate) route: Arc<CompiledRoute>,
    pub(crate) request: ProxyRequest,
    pub(crate) caller: &'a ClientInfo,
    /// The client's address, also behind a trusted proxy.
    pub(crate) address: IpAddr,
    /// Requests with the same key go to the same backend, if the pool hashes.
    pub(crate) key: u64,
    /// Whether it only reads (RFC 9110, 9.2.1) and has no body.
    pub(crate) is_safe: bool,
    /// Whether it has `TE: trailers`, which gRPC servers require.
    pub(crate) accepts_trailers: bool,
    /// The request's first line, if the route logs it.
    pub(crate) line: Option<String>,
}

impl<'a> RoutedRequest<'a> {
    /// Finds the route of `request`, counts the request against its limit, and writes the head to forward. `traffic` receives the
    /// route's counters, also if the limit rejects the request.
    pub(crate) fn new(
        table: &RoutingTable,
        refusals: &RefusalLog,
        caller: &'a ClientInfo,
        request: &Request<'_, '_>,
        traffic: &mut Option<Arc<RouteTraffic>>,
    ) -> Result<Self, HttpRejection> {
        // A backend that answers 2xx to it would stop reading the connection as HTTP.
        if request.method == "CONNECT" {
            return Err(HttpRejection { status: 400, why: "CONNECT is not supported" });
        }
        let target = request.origin_form();
        let route = table.find_route(request.host, &target).cloned();
        let Some(route) = route else {
            refusals.record(NO_ROUTE, &format_args!("{}: {}", caller.peer, request.host));
            return Err(HttpRejection { status: 404, why: "no route matches this host and path" });
        };
        *traffic = Some(route.traffic.clone());
        let behind = caller.forwarded_client(request.headers_of(FORWARDED_FOR));
        let address = behind.unwrap_or(caller.address);
        if route.limit.as_ref().is_some_and(|limit| !limit.try_admit(address)) {
            return Err(HttpRejection { status: 429, why: "too many requests come from this address" });
        }
        let timeout = Duration::from_millis(route.pool.config.answer_ms);
        let options = ProxyOptions {
            client_address: &caller.peer_text,
            scheme: if caller.is_secure { "https" } else { "http" },
            is_trusted: caller.is_trusted,
            private_cookie: service_host::COOKIE,
            drops_interim: false,
            head_timeout: timeout,
            body_timeout: timeout,
        };
        let mut codings = request.headers_of("te").flat_map(split_header_list);
        Ok(Self {
            request: ProxyRequest::new(request, &options),
            caller,
            address,
            key: affinity_hash(&route.pool.config.key, (caller, behind), request, &target),
            line: route.config.log.then(|| format!("{} {}{target}", request.method, request.host)),
            route,
            is_safe: matches!(request.method, "GET" | "HEAD" | "OPTIONS")
                && request.framing == Framing::Empty,
            accepts_trailers: codings.any(|coding| coding.eq_ignore_ascii_case(b"trailers")),
        })
    }

    /// Opens a new connection to `backend`, unless the client cancels the request.
    pub(crate) async fn connect_to_backend(
        &self,
        backend: &Backend,
        download: &mut ResponseForwarder<'_, impl Responder>,
    ) -> Result<TcpStream, ExchangeError> {
        let connecting = backend.connect(&self.route.pool.config, (self.caller.peer, self.caller.local));
        download.run_unless_cancelled(connecting).await?.map_err(ExchangeError::not_started)
    }
}

/// Hashes the request's affinity key.
fn affinity_hash(
    key: &AffinityKey,
    (caller, behind): (&ClientInfo, Option<IpAddr>),
    request: &Request<'_, '_>,
    target: &str,
) -> u64 {
    let cookie = |name: &str| {
        let cookies = request.headers_of("cookie").flat_map(|list| list.split(|byte| *byte == b';'));
        let mut pairs = cookies.map(<[u8]>::trim_ascii);
        pairs.find_map(|pair| pair.strip_prefix(name.as_bytes())?.strip_prefix(b"="))
    };
    let key_value = match key {
        AffinityKey::Address => None,
        AffinityKey::Path => Some(target.as_bytes()),
        AffinityKey::Header(name) => request.header(name),
        AffinityKey::Cookie(name) => cookie(name),
    };
    match (key_value, behind) {
        (Some(key_value), _) => stable_hash(key_value, 0),
        (None, Some(behind)) => stable_hash(behind.to_string().as_bytes(), 0),
        (None, None) => caller.key,
    }
}
