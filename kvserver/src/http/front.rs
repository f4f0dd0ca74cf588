//! What all connections share: the node, the settings, what is held and counted, and how handlers ask the node.

use crate::http::body::BodyLimits;
use crate::http::config::Config;
use crate::http::origin::{Origins, Stranger};
use crate::http::permit::{Gate, Share};
use crate::http::suspension::SuspensionDetector;
use crate::http::target::Query;
use crate::http::traffic::Traffic;
use crate::permission::Permitted;
use crate::service::Service;
use crate::stages::SlowLog;
use crate::tokens::{Leases, Store};
use access::{Authenticator, Caller, StreamOwner, StreamPermit, StreamQuota};
use axum::body::Body;
use bytes::Bytes;
use futures_util::StreamExt;
use http_body_util::Full;
use http_routes::Problem;
use hyper::StatusCode;
use hyper::header::{AUTHORIZATION, HeaderValue};
use hyper::http::request::Parts;
use proto::{Code, Error, Limits, Outcome, PROGRAM_HEADER};
use raftstore::Clock;
use std::net::IpAddr;
use std::sync::{Arc, OnceLock};
use std::time::Duration;
use tokio::sync::{Semaphore, oneshot};
use tokio::time::Instant;
use traces::Tracer;

/// An answer: its body is always whole in memory, and bounded by what handlers ask the service for.
pub(crate) type Response = hyper::Response<Full<Bytes>>;

/// How much longer than the deadline the service is waited for, so that its own answer, which knows the outcome,
/// comes first.
pub(crate) const GRACE: Duration = Duration::from_millis(500);

/// Answers of up to this many bytes are not counted. A connection holds one at most: all 4,096 hold 256 MiB of them.
const ANSWER_BYTES_UNCOUNTED: usize = 64 << 10;

/// The most bytes of larger answers that are held at once, until they are sent; what finds no room is answered 429.
const ANSWER_BYTES_IN_FLIGHT_MAX: usize = 256 << 20;

/// How many requests look at the node at once; further ones wait for their turn.
const LOOKS_MAX: usize = 8;

/// A caller may hold this many streams for each one that is free: two thirds of all streams, which is half of all connections.
const STREAMS_PER_FREE_STREAM: usize = 2;

/// The value of [`PROGRAM_HEADER`] in the requests of a node's services.
const NODE_PROGRAM: &str = "node";

/// Where a request comes from: it tells callers without a token apart.
#[derive(Clone, Copy, Debug)]
pub(crate) struct RequestSource {
    address: Option<IpAddr>,
    claims_to_be_node: bool,
}

impl RequestSource {
    pub(crate) fn new(address: Option<IpAddr>, head: &Parts) -> Self {
        let claims_to_be_node = head.headers.get(PROGRAM_HEADER).is_some_and(|value| value == NODE_PROGRAM);
        Self { address, claims_to_be_node }
    }
}

/// What all connections share.
pub(crate) struct Front {
    /// The node. Of keys and leases it is asked through [`keys`](Self::keys), which looks at who asks.
    pub(crate) service: Arc<dyn Service>,
    pub(crate) authenticator: Arc<Authenticator>,
    leases: Leases,
    /// The time of day, for tokens.
    clock: Arc<dyn Clock>,
    pub(crate) config: Config,
    pub(crate) limits: Limits,
    pub(crate) shards: u32,
    /// The cluster's name, to which cursors are tied.
    pub(crate) cluster: String,
    pub(crate) origins: Origins,
    pub(crate) traffic: Traffic,
    /// `/openapi.json`, generated on the first request for it.
    pub(crate) openapi: OnceLock<Bytes>,
    pub(crate) suspension: SuspensionDetector,
    pub(crate) slow_log: SlowLog,
    pub(crate) tracer: Tracer,
    pub(crate) requests: Gate,
    pub(crate) service_requests: Gate,
    pub(crate) bodies: Gate,
    pub(crate) answers: Arc<Gate>,
    /// Looking takes a thread from those that may block, which are for others, too.
    pub(crate) looks: Arc<Semaphore>,
    /// Streams hold their connections for as long as they like, and must leave some to others.
    pub(crate) streams: Arc<StreamQuota>,
}

impl Front {
    pub(crate) fn new(
        config: Config,
        service: Arc<dyn Service>,
        (authenticator, clock, tracer): (Arc<Authenticator>, Arc<dyn Clock>, Tracer),
        traffic: Traffic,
    ) -> Self {
        let cluster = service.cluster();
        let streams_max = (config.connections_max * 3 / 4).max(1);
        Self {
            limits: service.limits(),
            leases: Leases::new(service.shards()),
            shards: service.shards(),
            origins: Origins::new(config.allowed_hosts.clone(), &cluster),
            cluster: cluster.cluster,
            traffic,
            openapi: OnceLock::new(),
            suspension: SuspensionDetector::new(Arc::clone(&clock)),
            slow_log: SlowLog::new(Duration::from_millis(config.slow_ms)),
            tracer,
            requests: Gate::new(config.requests_in_flight_max),
            service_requests: Gate::new(config.requests_in_flight_max),
            bodies: Gate::new(config.body_bytes_in_flight_max),
            answers: Arc::new(Gate::new(ANSWER_BYTES_IN_FLIGHT_MAX)),
            looks: Arc::new(Semaphore::new(LOOKS_MAX)),
            streams: StreamQuota::new(streams_max, STREAMS_PER_FREE_STREAM),
            config,
            service,
            authenticator,
            clock,
        }
    }

    /// Refuses what a browser may have been misused to send.
    pub(crate) async fn guard(&self, head: &Parts) -> Result<(), Problem> {
        match self.origins.admit(head) {
            Ok(()) => Ok(()),
            // A node that joined since brought its name along: rarely asked, so no part of every request's future.
            Err(Stranger::OtherHost(_)) => Box::pin(self.admit_again(head)).await,
            Err(stranger) => Err(stranger.into()),
        }
    }

    /// Who asks, as the head says.
    ///
    /// # Errors
    /// 401 where that is nobody any more.
    pub(crate) fn identify(&self, head: &Parts) -> Result<Caller, Problem> {
        let token = match self.authenticator.mode() {
            access::Mode::Off => None,
            _ => access::token_in(|name| head.headers.get(name).map(|value| value.as_bytes())),
        };
        match self.authenticator.identify(token) {
            // A browser keeps a cookie for longer than it is good, and is to be let in to where a new one is had.
            Err(error) if error.code == Code::Unauthorized && !head.headers.contains_key(AUTHORIZATION) => {
                Ok(self.authenticator.identify(None)?)
            }
            caller => Ok(caller?),
        }
    }

    /// `body`, which is made as it goes and ends once its caller's token is good no more.
    pub(crate) fn while_known(&self, caller: &Caller, body: Body) -> Body {
        match caller {
            Caller::Holder(_) => {
                let revoked = self.authenticator.revoked(caller.clone());
                Body::from_stream(body.into_data_stream().take_until(revoked))
            }
            Caller::Nobody | Caller::Anybody => body,
        }
    }

    /// What comes of `answering`, which may take long, unless its caller's token is good no more before that; `outcome` is what
    /// becomes of it then.
    pub(crate) async fn as_long_as_known<T>(
        &self,
        caller: &Caller,
        outcome: Outcome,
        answering: impl Future<Output = Result<T, Problem>>,
    ) -> Result<T, Problem> {
        let Caller::Holder(_) = caller else { return answering.await };
        tokio::select! {
            biased;
            () = self.authenticator.revoked(caller.clone()) => Err(known_no_more(caller, outcome)),
            answer = answering => answer,
        }
    }

    /// Refuses what was read for a caller whose token is good no more: it may have taken long.
    pub(crate) fn check_still_known(&self, caller: &Caller) -> Result<(), Problem> {
        match self.authenticator.still_knows(caller) {
            true => Ok(()),
            false => Err(known_no_more(caller, Outcome::None)),
        }
    }

    /// The way to keys, for `caller`.
    pub(crate) fn keys<'a>(&'a self, caller: &'a Caller) -> Permitted<'a> {
        Permitted {
            service: &*self.service,
            caller,
            authenticator: &self.authenticator,
            leases: &self.leases,
        }
    }

    /// The cluster's tokens and audit log.
    pub(crate) fn tokens(&self) -> Store {
        let (service, authenticator) = (self.service.clone(), self.authenticator.clone());
        Store { service, clock: self.clock.clone(), authenticator }
    }

    async fn admit_again(&self, head: &Parts) -> Result<(), Problem> {
        let cluster = self.look(|node| node.cluster()).await;
        self.origins.learn(&cluster);
        Ok(self.origins.admit(head)?)
    }

    /// What `at` sees of the node, on a thread that may block: the node's locks may be held for long and its disk be slow,
    /// and no other request waits for that. The turn ends with the look, also where its caller is gone.
    pub(crate) async fn look<T, F>(&self, at: F) -> T
    where
        T: Send + 'static,
        F: FnOnce(&dyn Service) -> T + Send + 'static,
    {
        let turn = Arc::clone(&self.looks).acquire_owned().await.expect("turns to look are never closed");
        let node = Arc::clone(&self.service);
        let (tell, told) = oneshot::channel();
        let looking = Arc::clone(&node).offload(Box::pin(async move {
            let seen = at(&*node);
            drop(turn);
            if tell.send(seen).is_err() {
                tracing::debug!("nobody waits for this look any more");
            }
        }));
        looking.await;
        told.await.expect("looking at the node does not panic")
    }

    /// An answer with a body that may be large. Such a body holds its share of the memory for answers until its last
    /// byte is written or its connection is gone: hyper drops it no sooner.
    ///
    /// # Errors
    /// `overloaded` where there is no room, with `outcome`: what was asked was done by now.
    pub(crate) fn counted_body(
        &self,
        content_type: &'static str,
        bytes: impl Into<Bytes>,
        outcome: Outcome,
    ) -> Result<Response, Problem> {
        let bytes = bytes.into();
        if bytes.len() <= ANSWER_BYTES_UNCOUNTED {
            return Ok(body(content_type, bytes));
        }
        let held = self.answers.hold(bytes).ok_or_else(|| answers_full(outcome))?;
        Ok(body(content_type, held))
    }

    /// The share of the memory for answers that one of `bytes` takes until it is sent; none where it is small.
    ///
    /// # Errors
    /// As [`counted_body`](Self::counted_body).
    pub(crate) fn answer_share(&self, bytes: usize, outcome: Outcome) -> Result<Option<Share>, Problem> {
        if bytes <= ANSWER_BYTES_UNCOUNTED {
            return Ok(None);
        }
        Ok(Some(self.answers.share(bytes).ok_or_else(|| answers_full(outcome))?))
    }

    /// A stream's share of the connections, counted against `caller`.
    ///
    /// # Errors
    /// `overloaded` where there are too many in all or of this caller, with `outcome`.
    pub(crate) fn stream_share(
        &self,
        caller: &Caller,
        source: RequestSource,
        outcome: Outcome,
    ) -> Result<StreamPermit, Problem> {
        let owner = StreamOwner::new(caller, source.address, source.claims_to_be_node);
        Ok(self.streams.acquire(owner).map_err(|error| Error { outcome, ..error })?)
    }

    /// When the answer is due: `timeout` of the query from now on.
    pub(crate) fn deadline(&self, query: &Query<'_>) -> Result<Instant, Problem> {
        let given = query.number("timeout", 1, self.config.timeout_ms_max)?;
        Ok(Instant::now() + Duration::from_millis(given.unwrap_or(self.config.timeout_ms_default)))
    }

    /// How a body of up to `bytes_max` bytes is read.
    pub(crate) fn body_limits(&self, bytes_max: usize, too_large: Code) -> BodyLimits<'_> {
        BodyLimits { bytes_max, too_large, timeout: self.config.body_read_timeout(), gate: &self.bodies }
    }
}

fn known_no_more(caller: &Caller, outcome: Outcome) -> Problem {
    let message = format!("the token {} was good no more before the answer was there", caller.name());
    Error { code: Code::Unauthorized, outcome, message }.into()
}

fn answers_full(outcome: Outcome) -> Error {
    let message = "answers that are not sent yet take up all memory set aside for them";
    Error { code: Code::Overloaded, outcome, message: message.into() }
}

/// An answer with a body of `content_type`.
pub(crate) fn body(content_type: &'static str, bytes: impl Into<Bytes>) -> Response {
    let mut response = Response::new(Full::new(bytes.into()));
    response.headers_mut().insert(hyper::header::CONTENT_TYPE, HeaderValue::from_static(content_type));
    response
}

/// An answer without a body.
pub(crate) fn empty(status: StatusCode) -> Response {
    let mut response = Response::new(Full::default());
    *response.status_mut() = status;
    response
}
