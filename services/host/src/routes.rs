//! A service's HTTP: paths with what their callers must be allowed, and what all of them pass before the service sees them.

use crate::entrance::Entrance;
use crate::host::Host;
use crate::route_table::RouteTable;
use crate::supervisor::caught;
use crate::unread_input::AcceptedInput;
use access::{Caller, Witness};
use axum::Router;
use axum::body::{Body, HttpBody, to_bytes};
use axum::extract::{DefaultBodyLimit, Request, State};
use axum::handler::Handler;
use axum::http::header::{ACCEPT, CONTENT_TYPE};
use axum::http::{Method, StatusCode};
use axum::middleware::{Next, from_fn_with_state};
use axum::response::{IntoResponse, Redirect, Response};
use axum::routing::{MethodFilter, MethodRouter, any, on};
use client::Principal;
use http_body_util::Limited;
use http_routes::{Problem, SIGN_IN, relative_url};
use percent_encoding::{NON_ALPHANUMERIC, percent_encode};
use proto::{Code, Right};
use std::collections::BTreeMap;

/// How long a body may be where its route does not say, in bytes.
pub const BODY_BYTES_MAX: usize = 1 << 20;

/// Paths, methods and their handlers: functions of axum's extractors. `State<Host>` gives them the host,
/// `Extension<Caller>` who asks. A request with a body or a query that no extractor of its handler reads is answered 400.
#[derive(Default)]
pub struct Routes(Vec<Route>);

struct Route {
    path: String,
    filter: MethodFilter,
    needs: Right,
    body_bytes_max: usize,
    is_open: bool,
    input: AcceptedInput,
    handler: MethodRouter<Host>,
}

impl Routes {
    /// No routes yet.
    pub fn new() -> Self {
        Self::default()
    }

    /// Answers `GET` and `HEAD` of `path`, which starts with a slash and may have parts like `{room}`.
    #[must_use]
    pub fn get<H: Handler<T, Host>, T: 'static>(self, path: &str, needs: Right, handler: H) -> Self {
        self.on(MethodFilter::GET, path, needs, handler)
    }

    /// Answers `POST` of `path`.
    #[must_use]
    pub fn post<H: Handler<T, Host>, T: 'static>(self, path: &str, needs: Right, handler: H) -> Self {
        self.on(MethodFilter::POST, path, needs, handler)
    }

    /// Answers `PUT` of `path`.
    #[must_use]
    pub fn put<H: Handler<T, Host>, T: 'static>(self, path: &str, needs: Right, handler: H) -> Self {
        self.on(MethodFilter::PUT, path, needs, handler)
    }

    /// Answers `DELETE` of `path`.
    #[must_use]
    pub fn delete<H: Handler<T, Host>, T: 'static>(self, path: &str, needs: Right, handler: H) -> Self {
        self.on(MethodFilter::DELETE, path, needs, handler)
    }

    /// Answers the methods of `filter`.
    #[must_use]
    pub fn on<H, T>(mut self, filter: MethodFilter, path: &str, needs: Right, handler: H) -> Self
    where
        H: Handler<T, Host>,
        T: 'static,
    {
        let (path, handler) = (path.to_owned(), on(filter, handler));
        let (body_bytes_max, input) = (BODY_BYTES_MAX, AcceptedInput::of_handler::<T>());
        self.0.push(Route { path, filter, needs, body_bytes_max, is_open: false, input, handler });
        self
    }

    /// Has the route added last take bodies of up to `bytes`, instead of [`BODY_BYTES_MAX`].
    ///
    /// # Panics
    /// If there is none.
    #[must_use]
    pub fn body_bytes_max(mut self, bytes: usize) -> Self {
        self.0.last_mut().expect("a route, whose bodies are bounded").body_bytes_max = bytes;
        self
    }

    /// Has the route added last answer who has no token, too: what asks for one must.
    ///
    /// # Panics
    /// If there is none.
    #[must_use]
    pub fn open(mut self) -> Self {
        self.0.last_mut().expect("a route, which may be open").is_open = true;
        self
    }

    /// The routes below `prefix`, which starts with a slash, or is empty for the pages of a site.
    pub(crate) fn mount(self, prefix: &str, host: &Host) -> Router {
        let mut paths: BTreeMap<String, MethodRouter> = BTreeMap::new();
        for Route { path, filter, needs, body_bytes_max, is_open, input, handler } in self.0 {
            let path = match path.as_str() {
                "/" if !prefix.is_empty() => prefix.to_owned(),
                path => format!("{prefix}{path}"),
            };
            host.shared::<RouteTable>().add_route(host.name(), &path, filter);
            let input = if prefix.is_empty() { input.with_any_query() } else { input };
            let gate =
                Gate { host: host.clone(), entrance: host.entrance(needs), is_open, body_bytes_max, input };
            let handler = handler.route_layer(from_fn_with_state(gate, pass)).with_state(host.clone());
            let others = paths.remove(&path).unwrap_or_default();
            paths.insert(path, others.merge(handler));
        }
        paths.into_iter().fold(Router::new(), |router, (path, handler)| router.route(&path, handler))
    }
}

/// What a service would serve that is off.
pub(crate) fn switched_off(service: &'static str) -> Router {
    let paths = [format!("/v1/{service}"), format!("/v1/{service}/{{*path}}")];
    let detail =
        format!("the service {service} is off on this node: services.{service}.enabled = true turns it on");
    let off = || any(Problem::with_code(StatusCode::NOT_FOUND, "unknown_path", detail.clone()));
    paths.iter().fold(Router::new(), |router, path| router.route(path, off()))
}

/// `router`, which also says what it does not serve. A site at the root may take any path, but none of the API's.
pub(crate) fn answering_all(router: Router) -> Router {
    let unknown = any(async || Problem::unknown_path());
    router.route("/v1/{*path}", unknown).method_not_allowed_fallback(async |method: Method| {
        Problem::new(StatusCode::METHOD_NOT_ALLOWED, format!("this path does not take {method}"))
    })
}

/// What stands before a route.
#[derive(Clone)]
struct Gate {
    host: Host,
    entrance: Entrance,
    is_open: bool,
    body_bytes_max: usize,
    input: AcceptedInput,
}

/// Lets a request through to its handler, bounded, where its caller may ask; a handler that panics harms this request
/// alone.
async fn pass(State(gate): State<Gate>, mut request: Request, next: Next) -> Response {
    // Where nothing before this has looked, nobody has said who they are.
    let nobody = || gate.entrance.access.authenticator.identify(None).unwrap_or_default();
    let caller = request.extensions().get::<Caller>().cloned().unwrap_or_else(nobody);
    if !gate.is_open
        && let Err(error) = gate.entrance.admit(&caller)
    {
        let is_unknown = error.code == Code::Unauthorized;
        return if is_unknown && is_looked_at(&request) {
            sign_in(&request)
        } else {
            Problem::from(error).into_response()
        };
    }
    // The witness also writes its entry if this future is dropped, as by a timeout or a revocation.
    let witness = (gate.entrance.needs == Right::Admin && !request.method().is_safe()).then(|| {
        let what = format!("{} {}", request.method(), request.uri().path());
        Witness::new(&gate.entrance.access.authenticator, &caller, what)
    });
    let principal = gate.host.principal_of_request(&caller, request.method());
    request.extensions_mut().insert(caller);
    let (bytes, bytes_max) = (request.body().size_hint().lower(), gate.body_bytes_max);
    if bytes > bytes_max as u64 {
        if let Some(witness) = witness {
            witness.saw(StatusCode::PAYLOAD_TOO_LARGE.as_u16());
        }
        let why = format!("body of {bytes} bytes exceeds the limit of {bytes_max}");
        return Problem::new(StatusCode::PAYLOAD_TOO_LARGE, why).into_response();
    }
    // However the handler reads it. This bound takes the place of axum's own.
    let mut request = request.map(|body| Body::new(Limited::new(body, bytes_max)));
    DefaultBodyLimit::disable().apply(&mut request);
    let answered = match gate.input.check(request).await {
        Ok(request) => caught(async { Ok(Principal::scope(principal, next.run(request)).await) }).await,
        Err(problem) => Ok(problem.into_response()),
    };
    if let Some(witness) = witness {
        let status = answered.as_ref().map_or(StatusCode::INTERNAL_SERVER_ERROR, Response::status);
        witness.saw(status.as_u16());
    }
    match answered {
        Ok(response) => explained(response).await,
        Err(panic) => {
            let (node, service) = (gate.host.node(), gate.host.name());
            tracing::error!(%node, service, "request failed: {panic}");
            let why = "the service failed over this request";
            let problem = proto::Error::unknown(proto::Code::Internal, why);
            Problem::from(problem).into_response()
        }
    }
}

/// Whether a person opens a page, and no program asks.
fn is_looked_at(request: &Request) -> bool {
    let kinds = request.headers().get(ACCEPT).and_then(|kinds| kinds.to_str().ok());
    *request.method() == Method::GET && kinds.is_some_and(|kinds| kinds.contains("text/html"))
}

/// Sends a browser where a token is asked for, and back from there.
fn sign_in(request: &Request) -> Response {
    let page = request.uri().path_and_query().map_or("/", |page| page.as_str());
    let to = percent_encode(page.as_bytes(), NON_ALPHANUMERIC);
    Redirect::to(&relative_url(page, &format!("{SIGN_IN}?to={to}"))).into_response()
}

/// `response`, and where one of axum's extractors refused the request in plain words, the same words as a problem.
async fn explained(response: Response) -> Response {
    const WORDS_BYTES_MAX: usize = 4 << 10;
    let kind = response.headers().get(CONTENT_TYPE);
    let is_plain = kind.is_some_and(|kind| kind.as_bytes().starts_with(b"text/plain"));
    let is_short = response.body().size_hint().exact().is_some_and(|bytes| bytes <= WORDS_BYTES_MAX as u64);
    if !response.status().is_client_error() || !is_plain || !is_short {
        return response;
    }
    let status = response.status();
    let words = to_bytes(response.into_body(), WORDS_BYTES_MAX).await.unwrap_or_default();
    Problem::new(status, String::from_utf8_lossy(&words)).into_response()
}
