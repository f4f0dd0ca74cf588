//! The transport of the world: HTTP/1.1 through reqwest, with pooled connections. It follows no redirects and
//! uses no proxies, retries nothing that may have been sent, and never reads more than a codec would accept.

use crate::names::Names;
use crate::transport::{
    BATCH_CONTENT_TYPE, EPOCH_HEADER, FORWARDED_HEADER, Listening, REQUEST_ID_HEADER, Request, Response,
    Transport, TransportError,
};
use crate::{Config, Credentials, Error};
use bytes::{Bytes, BytesMut};
use futures_util::StreamExt;
use futures_util::future::BoxFuture;
use reqwest::Method;
use reqwest::header::{CONTENT_TYPE, HeaderMap, HeaderName, HeaderValue, RETRY_AFTER};
use std::error::Error as _;
use std::io;
use std::str::FromStr;
use std::time::Duration;
use traces::{Context as TraceContext, TRACEPARENT, TRACESTATE};

/// No answer may be longer: what [`proto::decode`] would refuse need not be read.
const ANSWER_BYTES_MAX: usize = 64 << 20;

/// How long an unused connection is kept.
const IDLE_MAX: Duration = Duration::from_secs(60);

/// The [`Transport`] of a client that is given no other. A transport that carries some requests by a way of its own
/// leaves the others to this one.
#[derive(Clone, Debug)]
pub struct Http {
    client: reqwest::Client,
    credentials: Credentials,
}

impl Http {
    /// Takes the timeouts and the bound on connections from `config`; connects to no node yet.
    ///
    /// # Errors
    /// [`Error::Config`] where the system refuses what HTTP needs.
    pub fn new(config: &Config) -> Result<Self, Error> {
        let credentials = config.credentials.clone();
        let client = credentials
            .http()
            .connect_timeout(config.connect_timeout)
            .dns_resolver(Names::default())
            .pool_idle_timeout(IDLE_MAX)
            .pool_max_idle_per_host(config.batches_per_node + 1)
            .tcp_nodelay(true)
            .build();
        let refused = |error: reqwest::Error| Error::Config { field: "transport", reason: error.to_string() };
        Ok(Self { client: client.map_err(refused)?, credentials })
    }

    /// A request to the node at `address`, for what the client has no call for: `path` begins with a slash.
    pub fn request(&self, method: reqwest::Method, address: &str, path: &str) -> reqwest::RequestBuilder {
        self.client.request(method, self.credentials.url(address, path))
    }

    /// Why a request to `address` was not answered. Only of one that changes nothing may it turn out afterwards that the node
    /// could not even read it: a connection that has carried others before may break off for any reason.
    async fn failure(&self, address: &str, is_read: bool, error: reqwest::Error) -> TransportError {
        if (is_read || error.is_connect())
            && let Some(misfit) = self.credentials.misfit(&self.client, address, &error).await
        {
            return TransportError::Misfit(misfit);
        }
        failure(error)
    }

    async fn exchange(
        &self,
        request: Request<'_>,
        trace: Option<TraceContext>,
        on_chunk: &(dyn Fn() + Sync),
    ) -> Result<Response, TransportError> {
        let is_read = request.body.is_none();
        let to = |method| self.request(method, request.address, request.path);
        let outgoing = match request.body {
            Some(body) => to(Method::POST).header(CONTENT_TYPE, BATCH_CONTENT_TYPE).body(body),
            None => to(Method::GET),
        };
        let outgoing = outgoing.header(REQUEST_ID_HEADER, format!("{:032x}", request.request_id));
        let outgoing = match &trace {
            Some(trace) => outgoing.headers(headers_of(trace)),
            None => outgoing,
        };
        let response = match outgoing.send().await {
            Ok(response) => response,
            Err(error) => return Err(self.failure(request.address, is_read, error).await),
        };
        let status = response.status().as_u16();
        let retry_after = number(&response, RETRY_AFTER.as_str()).map(Duration::from_secs);
        let epoch = number(&response, EPOCH_HEADER);
        let forwarded = number(&response, FORWARDED_HEADER).unwrap_or(0);
        Ok(Response { status, retry_after, epoch, forwarded, body: read_body(response, on_chunk).await? })
    }
}

impl Transport for Http {
    fn send<'a>(&'a self, request: Request<'a>) -> BoxFuture<'a, Result<Response, TransportError>> {
        Box::pin(self.exchange(request, None, &|| {}))
    }

    fn send_traced<'a>(
        &'a self,
        request: Request<'a>,
        trace: TraceContext,
    ) -> BoxFuture<'a, Result<Response, TransportError>> {
        Box::pin(self.exchange(request, Some(trace), &|| {}))
    }

    fn long_poll<'a>(
        &'a self,
        request: Request<'a>,
        on_keep_alive: &'a (dyn Fn() + Sync),
    ) -> BoxFuture<'a, Result<Response, TransportError>> {
        Box::pin(self.exchange(request, None, on_keep_alive))
    }

    fn listen<'a>(
        &'a self,
        address: &'a str,
        path: &'a str,
    ) -> BoxFuture<'a, Result<Listening, TransportError>> {
        let asked = self.request(Method::GET, address, path).send();
        Box::pin(async move {
            let answer = asked.await.map_err(failure)?;
            let status = answer.status().as_u16();
            let pieces = answer.bytes_stream().map(|piece| piece.map_err(failure));
            Ok((status, pieces.boxed()))
        })
    }
}

/// What says of which trace a request is a part.
fn headers_of(trace: &TraceContext) -> HeaderMap {
    let texts = [(TRACEPARENT, trace.to_string()), (TRACESTATE, trace.state.to_string())];
    let header = |(name, text): (&'static str, String)| {
        let value = HeaderValue::try_from(text).expect("a trace's context is plain ASCII");
        (!value.is_empty()).then_some((HeaderName::from_static(name), value))
    };
    texts.into_iter().filter_map(header).collect()
}

/// A header's number, where it holds one.
fn number<T: FromStr>(response: &reqwest::Response, header: &str) -> Option<T> {
    response.headers().get(header).and_then(|value| value.to_str().ok()?.parse().ok())
}

async fn read_body(
    mut response: reqwest::Response,
    on_chunk: &(dyn Fn() + Sync),
) -> Result<Bytes, TransportError> {
    let mut body = BytesMut::new();
    while let Some(chunk) = response.chunk().await.map_err(failure)? {
        on_chunk();
        if body.len() + chunk.len() > ANSWER_BYTES_MAX {
            return Err(TransportError::TooLarge { bytes_max: ANSWER_BYTES_MAX });
        }
        body.extend_from_slice(&chunk);
    }
    Ok(body.freeze())
}

/// Only a failure to connect, or a request that could not even be built, is certain not to have been sent.
fn failure(error: reqwest::Error) -> TransportError {
    let error = error.without_url();
    let mut causes = vec![error.to_string()];
    let mut source = error.source();
    let mut is_refused = false;
    while let Some(cause) = source {
        causes.push(cause.to_string());
        is_refused |= cause
            .downcast_ref::<io::Error>()
            .is_some_and(|cause| cause.kind() == io::ErrorKind::ConnectionRefused);
        source = cause.source();
    }
    if error.is_connect() {
        // What lies between says in other words that there was no connection.
        let why = format!("cannot connect: {}", causes.pop().unwrap_or_default());
        if is_refused { TransportError::Refused(why) } else { TransportError::NotSent(why) }
    } else if error.is_builder() {
        TransportError::NotSent(causes.join(": "))
    } else {
        TransportError::NoAnswer(causes.join(": "))
    }
}
