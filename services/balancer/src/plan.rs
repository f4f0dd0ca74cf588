//! What is to be done with a request, and what may come in between.

use crate::caller::Caller;
use crate::config::Key;
use crate::headers::{FORWARDED_FOR, list_items};
use crate::http1_head::{self, ConnectionMode};
use crate::table::{Route, Table};
use service_http1::{Framing, Refusal, Request};
use service_recipes::draw;
use std::io;
use std::net::IpAddr;
use std::sync::Arc;

/// Room for the head of a usual request, in bytes.
const HEAD_BYTES: usize = 1 << 10;

/// A request that is to be handed on.
pub(crate) struct Plan {
    pub(crate) route: Arc<Route>,
    /// The head as an HTTP/1 backend receives it.
    pub(crate) head: Vec<u8>,
    /// Who asks, also through a proxy.
    pub(crate) address: IpAddr,
    /// Callers with the same come to the same program, where the pool wants that.
    pub(crate) key: u64,
    pub(crate) framing: Framing,
    pub(crate) to_head: bool,
    /// Whether it only reads (RFC 9110, 9.2.1) and has no body.
    pub(crate) is_safe: bool,
    pub(crate) is_modern: bool,
    pub(crate) mode: ConnectionMode,
    pub(crate) expects_leave: bool,
    /// Whether it has `TE: trailers`, which gRPC servers require.
    pub(crate) accepts_trailers: bool,
    /// The request's first line, where it is logged.
    pub(crate) line: Option<String>,
}

impl Plan {
    /// Finds the route of `request`, counts the request against its limit, and writes the head to forward.
    pub(crate) fn new(table: &Table, caller: &Caller, request: &Request<'_, '_>) -> Result<Self, Refusal> {
        // A backend that answers 2xx to it would stop reading the connection as HTTP.
        if request.method == "CONNECT" {
            return Err(Refusal { status: 400, why: "CONNECT is not supported" });
        }
        let target = request.origin_form();
        let route = table.route(request.host, &target).cloned();
        let route = route.ok_or(Refusal { status: 404, why: "no route leads from this host and path" })?;
        let behind = caller.behind(request.headers_of(FORWARDED_FOR));
        let address = behind.unwrap_or(caller.address);
        if route.limit.as_ref().is_some_and(|limit| !limit.admits(address)) {
            return Err(Refusal { status: 429, why: "too many requests come from this address" });
        }
        let mut head = Vec::with_capacity(HEAD_BYTES);
        let mode = http1_head::write_request(request, caller, &mut head);
        let mut codings = request.headers_of("te").flat_map(list_items);
        Ok(Self {
            head,
            address,
            key: key_of(&route.pool.config.key, (caller, behind), request, &target),
            line: route.config.log.then(|| format!("{} {}{target}", request.method, request.host)),
            route,
            framing: request.framing,
            to_head: request.method == "HEAD",
            is_safe: matches!(request.method, "GET" | "HEAD" | "OPTIONS")
                && request.framing == Framing::Empty,
            is_modern: request.is_modern,
            mode,
            expects_leave: request.expects_leave,
            accepts_trailers: codings.any(|coding| coding.eq_ignore_ascii_case(b"trailers")),
        })
    }
}

/// Why a program's answer did not come.
#[derive(Debug)]
pub(crate) enum Trouble {
    /// The client is gone, too slow (`TimedOut`), or sent a malformed request (`InvalidData`).
    Caller(io::Error),
    /// The backend failed.
    Program { why: io::Error, delivery: RequestDelivery },
}

impl Trouble {
    /// A failure of a backend that may have started the request.
    pub(crate) fn delivered(why: io::Error) -> Self {
        Self::Program { why, delivery: RequestDelivery::MayHaveStarted }
    }

    /// A failure of a backend that certainly has not started the request.
    pub(crate) fn not_started(why: io::Error) -> Self {
        Self::Program { why, delivery: RequestDelivery::NotStarted }
    }
}

/// What the balancer knows about a request that a backend did not answer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum RequestDelivery {
    /// No byte of it was written, or an HTTP/2 backend declared that it had not processed it.
    NotStarted,
    /// It is safe, and the backend reset the connection before any byte of a response. A kernel does that when a socket is
    /// closed with the request unread. A server can also force a reset after reading, so other requests never get this verdict.
    Discarded,
    /// It must not be sent again.
    MayHaveStarted,
}

/// By what callers are told apart.
fn key_of(
    key: &Key,
    (caller, behind): (&Caller, Option<IpAddr>),
    request: &Request<'_, '_>,
    target: &str,
) -> u64 {
    let cookie = |name: &str| {
        let cookies = request.headers_of("cookie").flat_map(|list| list.split(|byte| *byte == b';'));
        let mut pairs = cookies.map(<[u8]>::trim_ascii);
        pairs.find_map(|pair| pair.strip_prefix(name.as_bytes())?.strip_prefix(b"="))
    };
    let said = match key {
        Key::Address => None,
        Key::Path => Some(target.as_bytes()),
        Key::Header(name) => request.header(name),
        Key::Cookie(name) => cookie(name),
    };
    match (said, behind) {
        (Some(said), _) => draw(said, 0),
        (None, Some(behind)) => draw(behind.to_string().as_bytes(), 0),
        (None, None) => caller.key,
    }
}
