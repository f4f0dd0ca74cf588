//! One request from its head to its answer: id, guard, turn, handler, problem, metrics.
//!
//! Whatever a handler returns, the answer carries the request's id and leaves the connection in order: a body that
//! was refused is either read away or takes the connection with it.

use crate::audit::Writer;
use crate::http::about::{Parameter, Place};
use crate::http::activity::Activity;
use crate::http::answer_body::{AnswerBody, disable_proxy_buffering};
use crate::http::body::RequestBody;
use crate::http::front::{Front, RequestSource, Response};
use crate::http::json;
use crate::http::keep_alive::LongPoll;
use crate::http::needs::Needs;
use crate::http::problem::Problem;
use crate::http::request_id::{REQUEST_ID, RequestId};
use crate::http::target::{self, Query};
use crate::http::traced;
use crate::stages::Stages;
use access::{Caller, StreamPermit, What, Witness, redact_secrets};
use axum::body::Body;
use futures_util::future::BoxFuture;
use hyper::body::Incoming;
use hyper::header::{CACHE_CONTROL, CONNECTION, CONTENT_TYPE, HeaderValue, X_CONTENT_TYPE_OPTIONS};
use hyper::http::request::Parts;
use hyper::{Method, Request, StatusCode};
use proto::{Code, DEFAULT_SPACE, EMPTY_BODY_BYTES_MAX, Error, Right, is_empty_body};
use std::convert::Infallible;
use std::net::IpAddr;
use std::sync::Arc;
use tokio::time::Instant;
use tracing::Instrument;

/// How routes begin that name a space.
const SPACES_PATH: &str = "/v1/spaces/";

/// How much of a path the log has.
const TARGET_SAID_MAX: usize = 200;

/// An answer as hyper takes it, which knows of failures.
pub(crate) type Answered = Result<hyper::Response<AnswerBody>, Infallible>;

/// An answer on its way: the one box that a request takes.
pub(crate) type Answering = BoxFuture<'static, Answered>;

/// A request that has come, and all that its answer needs.
pub(crate) struct Exchange {
    pub(crate) front: Arc<Front>,
    pub(crate) connection: Arc<Activity>,
    /// The client's address.
    pub(crate) peer: Option<IpAddr>,
    pub(crate) request: Request<Incoming>,
    /// The place of its route among those that are counted; none where its path is not served.
    pub(crate) place: Option<usize>,
    /// The parameters that its endpoint takes.
    pub(crate) takes: &'static [Parameter],
    /// Whether its endpoint reads a body; if not, a request with one is rejected.
    pub(crate) accepts_body: bool,
    /// What its caller must be allowed.
    pub(crate) needs: Needs,
}

/// One request, as a handler sees it.
pub(crate) struct Asked<'a> {
    pub(crate) front: &'a Front,
    pub(crate) head: &'a Parts,
    pub(crate) id: RequestId,
    pub(crate) body: &'a mut RequestBody,
    pub(crate) caller: Caller,
    peer: Option<IpAddr>,
    /// Writes down what an admin does.
    witness: Option<&'a Witness<'a>>,
    /// The route's path, as documents write it.
    path: &'static str,
    takes: &'static [Parameter],
    accepts_body: bool,
}

impl<'a> Asked<'a> {
    /// What stands in the path where the route's has `name` in braces, as it came.
    pub(crate) fn part(&self, name: &str) -> &'a str {
        let mut found = "";
        target::follow(self.path, self.head.uri.path(), |known, given| {
            if known == name {
                found = given;
            }
        });
        found
    }

    /// The space that the path names; none for `default`.
    pub(crate) fn space(&self) -> Option<&'a str> {
        let named = || Some(self.part("space")).filter(|name| *name != DEFAULT_SPACE);
        if self.path.starts_with(SPACES_PATH) { named() } else { None }
    }

    /// Where the request comes from.
    pub(crate) fn source(&self) -> RequestSource {
        RequestSource::new(self.peer, self.head)
    }

    /// Says more of what an admin does, for the audit log: no secret.
    pub(crate) fn note(&self, more: &str) {
        if let Some(witness) = self.witness {
            witness.add(more);
        }
    }

    /// The parameters of the query, all of which the endpoint must take.
    pub(crate) fn query(&self) -> Result<Query<'a>, Problem> {
        Query::parse(self.head.uri.query(), self.query_names())
    }

    fn query_names(&self) -> impl Iterator<Item = &'static str> + Clone + use<> {
        self.takes.iter().filter(|parameter| parameter.place == Place::Query).map(|parameter| parameter.name)
    }

    /// Whether the request has a body that the handler would ignore.
    fn has_unread_body(&self) -> bool {
        !self.accepts_body && !self.body.has_ended()
    }

    /// Reads such a body, and rejects it unless it says nothing.
    async fn check_unread_body(&mut self) -> Result<(), Problem> {
        match self.body.read(self.front.body_limits(EMPTY_BODY_BYTES_MAX, Code::BatchTooLarge)).await {
            Ok((body, _)) if is_empty_body(&body) => return Ok(()),
            Err(problem) if problem.status == StatusCode::UNAUTHORIZED || problem.asks_to_wait() => {
                return Err(problem);
            }
            Ok(_) | Err(_) => {}
        }
        let advice = match self.query_names().collect::<Vec<_>>().join(", ") {
            names if names.is_empty() => "send the request without one".to_owned(),
            names => format!("send its options in the query string, which takes {names}"),
        };
        Err(Problem::bad_request(format!(
            "{} {} takes no request body: {advice}",
            self.head.method, self.path
        )))
    }
}

impl Exchange {
    /// Has `handler` answer, as one of so many at once; who comes when there are too many is refused.
    pub(crate) fn work<H>(self, handler: H) -> impl Future<Output = Answered>
    where
        H: AsyncFnOnce(Asked<'_>) -> Result<Response, Problem>,
    {
        self.answer(true, handler)
    }

    /// Has `handler` answer however many there are: a full node must still be seen to be full.
    pub(crate) fn look<H>(self, handler: H) -> impl Future<Output = Answered>
    where
        H: AsyncFnOnce(Asked<'_>) -> Result<Response, Problem>,
    {
        self.answer(false, handler)
    }

    /// Has `handler` answer, which may take as long as a stream does: it counts among those, and not as work.
    pub(crate) fn tell<H>(self, handler: H) -> impl Future<Output = Answered>
    where
        H: AsyncFnOnce(Asked<'_>) -> Result<Telling, Problem>,
    {
        self.answer(false, handler)
    }

    async fn answer<H, M>(self, is_bounded: bool, handler: H) -> Answered
    where
        H: AsyncFnOnce(Asked<'_>) -> Result<M, Problem>,
        M: Made,
    {
        let Self { front, connection, peer, request, place, takes, accepts_body, needs } = self;
        let began = Instant::now();
        let (head, incoming) = request.into_parts();
        let mut body = RequestBody::new(incoming, &head.headers);
        let (id, path) = (RequestId::of(&head.headers), front.traffic.path(place));
        let span = tracing::debug_span!("request", %id, method = %head.method, route = path);
        let answering = async {
            let caller = Caller::default();
            let body = &mut body;
            let asked = Asked {
                front: &front,
                head: &head,
                id,
                body,
                caller,
                peer,
                witness: None,
                path,
                takes,
                accepts_body,
            };
            told(admitted(is_bounded, needs, asked, handler).await.map(|made| made.ready(&connection)), id)
        };
        let traced = traced::begin(&front.tracer, &head, id, began);
        let (mut response, mut stages) = Stages::of(traced, answering.instrument(span)).await;
        let took = began.elapsed();
        front.traffic.answered(place, &head.method, response.status(), took);
        if let Some(unsaid) = front.slow_log.names(stages.work_in(took)) {
            let (status, took_ms) = (response.status().as_u16(), took.as_millis());
            // Before the cut, which could leave too little of a secret to recognise.
            let target = redact_secrets(head.uri.path());
            let target = &target[..target.floor_char_boundary(TARGET_SAID_MAX)];
            tracing::warn!(%id, method = %head.method, target, status, took_ms, %stages, unsaid, "request was slow");
        }
        if let Some(span) = stages.span() {
            span.answered(place.map(|_| path), response.status().as_u16());
        }
        drop(stages);
        sign(&mut response, &head.method, id);
        if !body.settle().await {
            response.headers_mut().insert(CONNECTION, HeaderValue::from_static("close"));
            connection.part_gently();
        }
        if !connection.is_stream() {
            connection.answered();
        }
        Ok(response)
    }
}

/// What a handler makes.
pub(crate) trait Made {
    /// The answer as hyper takes it.
    fn ready(self, connection: &Arc<Activity>) -> hyper::Response<AnswerBody>;

    fn status(&self) -> StatusCode;
}

impl Made for Response {
    fn ready(self, _: &Arc<Activity>) -> hyper::Response<AnswerBody> {
        self.map(AnswerBody::Whole)
    }

    fn status(&self) -> StatusCode {
        self.status()
    }
}

/// An answer that is told whole or bit by bit.
pub(crate) enum Telling {
    Whole(Response),
    /// Server-sent events, with their share of the streams.
    Events(Body, StreamPermit),
    /// JSON behind keep-alives, with its share of the streams.
    LongPoll(LongPoll, StreamPermit),
}

impl Made for Telling {
    fn ready(self, connection: &Arc<Activity>) -> hyper::Response<AnswerBody> {
        let (body, share, is_events) = match self {
            Self::Whole(response) => return response.ready(connection),
            Self::Events(body, share) => (body, share, true),
            Self::LongPoll(poll, share) => (poll.into_body(Arc::clone(connection)), share, false),
        };
        let mut response = hyper::Response::new(AnswerBody::stream(body, connection, share, is_events));
        let content_type = if is_events { "text/event-stream" } else { json::TYPE };
        response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static(content_type));
        response
    }

    fn status(&self) -> StatusCode {
        match self {
            Self::Whole(response) => response.status(),
            Self::Events(..) | Self::LongPoll(..) => StatusCode::OK,
        }
    }
}

/// The handler's answer, once the request was let in.
async fn admitted<H, M>(
    is_bounded: bool,
    needs: Needs,
    mut asked: Asked<'_>,
    handler: H,
) -> Result<M, Problem>
where
    H: AsyncFnOnce(Asked<'_>) -> Result<M, Problem>,
    M: Made,
{
    asked.front.guard(asked.head).await?;
    asked.caller = let_in(&asked, needs)?;
    asked.body.require_valid_token(&asked.front.authenticator, &asked.caller);
    let full = || Error::new(Code::Overloaded, "requests in flight have reached their limit");
    let _turn = match is_bounded {
        true => Some(asked.front.requests.enter(1).ok_or_else(full)?),
        false => None,
    };
    let (front, is_read) = (asked.front, asked.head.method.is_safe());
    if needs == Needs::Cluster(Right::Admin) && !is_read {
        // Seldom, and so no part of every request's future.
        return Box::pin(noted(asked, handler)).await;
    }
    if asked.has_unread_body() {
        Box::pin(asked.check_unread_body()).await?;
    }
    let reader = is_read.then(|| asked.caller.clone());
    let made = Writer::scope(Some(Writer::Caller(asked.caller.clone())), handler(asked)).await?;
    reader.map_or(Ok(()), |reader| front.check_still_known(&reader)).map(|()| made)
}

/// The handler's answer to an admin, and a word on it in the audit log.
async fn noted<H, M>(asked: Asked<'_>, handler: H) -> Result<M, Problem>
where
    H: AsyncFnOnce(Asked<'_>) -> Result<M, Problem>,
    M: Made,
{
    let what = format!("{} {}", asked.head.method, asked.head.uri.path());
    let witness = Witness::new(&asked.front.authenticator, &asked.caller, what);
    let mut asked: Asked<'_> = asked;
    asked.witness = Some(&witness);
    let checked = if asked.has_unread_body() { asked.check_unread_body().await } else { Ok(()) };
    let made = match checked {
        Ok(()) => Writer::scope(Some(Writer::Caller(asked.caller.clone())), handler(asked)).await,
        Err(problem) => Err(problem),
    };
    let status = made.as_ref().map_or_else(|problem| problem.status, Made::status);
    witness.saw(status.as_u16());
    made
}

/// Who asks, where they may.
fn let_in(asked: &Asked<'_>, needs: Needs) -> Result<Caller, Problem> {
    if needs == Needs::Nothing {
        return Ok(Caller::Nobody);
    }
    let caller = asked.front.identify(asked.head)?;
    match needs {
        Needs::Nothing => {}
        Needs::Anything(right) => caller
            .may(right, What::Anything)
            .map_err(|error| naming_key(asked, &caller, right).unwrap_or(error))?,
        Needs::Keys(right) => {
            let what = What::SomeKeys(asked.space().unwrap_or(DEFAULT_SPACE));
            caller.may(right, what).map_err(|error| naming_key(asked, &caller, right).unwrap_or(error))?;
        }
        Needs::Cluster(right) => caller.may(right, What::Cluster)?,
    }
    Ok(caller)
}

/// The refusal of a caller who lacks `right`, with the key that the request's path or query names; `None` where it names none.
fn naming_key(asked: &Asked<'_>, caller: &Caller, right: Right) -> Option<Error> {
    let (space, query) = (asked.space().unwrap_or(DEFAULT_SPACE), asked.query().ok()?);
    let in_path = target::decode(asked.part("key"), target::Plus::Literal).ok()?;
    let key = Some(&*in_path).filter(|key| !key.is_empty()).or_else(|| query.bytes("key"));
    let what = key
        .map(|key| What::Key(space, key))
        .or_else(|| query.bytes("prefix").map(|prefix| What::Keys(space, prefix)))
        .or_else(|| query.bytes("near").map(What::KeyAnywhere));
    caller.may(right, what?).err()
}

/// The answer, or the problem as one; either is traced.
fn told(
    answered: Result<hyper::Response<AnswerBody>, Problem>,
    id: RequestId,
) -> hyper::Response<AnswerBody> {
    match answered {
        Ok(response) => {
            tracing::debug!(status = response.status().as_u16(), "answered");
            response
        }
        Err(problem) => {
            let (status, code, outcome) = (problem.status.as_u16(), problem.code, problem.outcome());
            if problem.status == StatusCode::INTERNAL_SERVER_ERROR {
                tracing::error!(%id, status, code, outcome, "refused: {}", problem.detail);
            } else {
                tracing::debug!(status, code, outcome, "refused: {}", problem.detail);
            }
            problem.into_response(id).map(AnswerBody::Whole)
        }
    }
}

/// Adds what every answer carries.
fn sign(response: &mut hyper::Response<AnswerBody>, method: &Method, id: RequestId) {
    response.headers_mut().insert(REQUEST_ID, id.header());
    disable_proxy_buffering(response);
    if matches!(*method, Method::GET | Method::HEAD) {
        // A cache may keep an answer, and asks each time whether it still holds. Nobody's value is run as a script.
        response.headers_mut().insert(CACHE_CONTROL, HeaderValue::from_static("no-cache"));
        response.headers_mut().insert(X_CONTENT_TYPE_OPTIONS, HeaderValue::from_static("nosniff"));
    }
}
