//! Serves a client that speaks HTTP/2, with one task for each stream.
//!
//! This uses the `h2` library directly, because hyper's server cannot send interim responses.

use crate::balancer::BalancerState;
use crate::client_info::ClientInfo;
use crate::forward::{ForwardOutcome, forward, send_rejection, send_text};
use crate::http2_body::{Http2BodySink, Http2BodySource};
use crate::http2_head::{self, HEADER_LIST_BYTES_MAX};
use crate::measured_responder::MeasuredResponder;
use crate::route_traffic::RouteTraffic;
use crate::routed_request::RoutedRequest;
use axum::http::{Method, Request, Response, request};
use bytes::Bytes;
use common::task::SpawnBoxed;
use h2::server::{Builder, SendResponse};
use h2::{Ping, PingPong, Reason, RecvStream};
use service_host::{Connection, Failure};
use service_http1::HttpRejection;
use service_http1::proxy::{BodyPart, BodySink, Responder};
use std::io;
use std::pin::pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

/// The most requests that one connection has in flight.
const STREAMS_MAX: u32 = 200;

/// A client is pinged this often, and its connection ends if it does not answer within the timeout.
const PING_INTERVAL: Duration = Duration::from_secs(30);
const PING_TIMEOUT: Duration = Duration::from_secs(60);

/// Serves the connection until it ends. When the service stops, the client receives GOAWAY and open streams complete.
pub(crate) async fn serve_connection(
    balancer: &Arc<BalancerState>,
    connection: Connection,
    caller: ClientInfo,
) -> Result<(), Failure> {
    let idle_timeout = connection.idle_timeout();
    let handshake = Builder::new()
        .max_concurrent_streams(STREAMS_MAX)
        .initial_window_size(balancer.backlog.window_bytes)
        .initial_connection_window_size(balancer.backlog.window_bytes)
        .max_send_buffer_size(balancer.backlog.send_buffer_bytes())
        .max_header_list_size(HEADER_LIST_BYTES_MAX)
        .handshake::<_, Bytes>(connection);
    let mut connection = handshake.await?;
    let mut silence =
        pin!(await_ping_timeout(connection.ping_pong().expect("the first call returns the handle")));
    let (caller, mut streams) = (Arc::new(caller), JoinSet::new());
    let (mut stopping, mut is_stopping) = (balancer.host.stopping(), false);
    loop {
        tokio::select! {
            biased;
            () = &mut stopping, if !is_stopping => {
                is_stopping = true;
                connection.graceful_shutdown();
            }
            Some(ended) = streams.join_next() => {
                if let Err(error) = ended {
                    tracing::error!(%error, "the task of an HTTP/2 request panicked");
                }
            }
            accepted = connection.accept() => {
                let Some((request, stream)) = accepted.transpose()? else { return Ok(()) };
                streams.spawn_boxed(serve_stream(balancer.clone(), caller.clone(), request, stream));
            }
            // Answered pings keep the socket's own timeout from ending the connection of a browser that has left the site.
            () = sleep(idle_timeout), if streams.is_empty() && !is_stopping => {
                is_stopping = true;
                connection.graceful_shutdown();
            }
            () = &mut silence => return Err("the client does not answer pings".into()),
        }
    }
}

async fn await_ping_timeout(mut pings: PingPong) {
    loop {
        sleep(PING_INTERVAL).await;
        if !matches!(timeout(PING_TIMEOUT, pings.ping(Ping::opaque())).await, Ok(Ok(_))) {
            return;
        }
    }
}

async fn serve_stream(
    balancer: Arc<BalancerState>,
    caller: Arc<ClientInfo>,
    request: Request<RecvStream>,
    stream: SendResponse<Bytes>,
) {
    let responder = Http2Responder { stream, head: None, body: None };
    let mut responder = MeasuredResponder::new(responder, &balancer.http_metrics);
    if let Err(error) = handle_request(&balancer, &caller, request, &mut responder).await {
        tracing::debug!(%error, "an HTTP/2 request was aborted");
        responder.inner.stream.send_reset(Reason::INTERNAL_ERROR);
    }
}

async fn handle_request(
    balancer: &BalancerState,
    caller: &ClientInfo,
    request: Request<RecvStream>,
    responder: &mut MeasuredResponder<'_, Http2Responder>,
) -> io::Result<()> {
    let (head, mut stream) = request.into_parts();
    let to_head = head.method == Method::HEAD;
    if let Some(lookup) = balancer.host.look_up_acme_challenge(
        head.method.as_str(),
        head.uri.host().unwrap_or_default(),
        head.uri.path(),
    ) && let Some(answer) = lookup.await
    {
        return send_text(responder, 200, answer, false).await;
    }
    let mut plan =
        match route_request(balancer, caller, &head, stream.is_end_stream(), &mut responder.traffic) {
            Ok(plan) => plan,
            Err(HttpRejection { status, why }) => {
                return send_rejection(balancer, responder, (status, why), to_head).await;
            }
        };
    // A client that has begun its body waits for no 100.
    plan.request.expects_continue &= stream.flow_control().used_capacity() == 0;
    let (mut source, timer) = (Http2BodySource { stream, is_request: true }, pin!(sleep(Duration::ZERO)));
    match forward(balancer, &plan, &mut source, responder, timer).await? {
        ForwardOutcome::Answered(_) => Ok(()),
        ForwardOutcome::Upgraded(..) => unreachable!("an HTTP/2 request offers no upgrade"),
        ForwardOutcome::Refused(status, why) => {
            send_rejection(balancer, responder, (status, &why), to_head).await
        }
    }
}

/// Plans the request from its HTTP/1 form, so that both versions pass the same checks and filters.
fn route_request<'a>(
    balancer: &BalancerState,
    caller: &'a ClientInfo,
    head: &request::Parts,
    has_ended: bool,
    traffic: &mut Option<Arc<RouteTraffic>>,
) -> Result<RoutedRequest<'a>, HttpRejection> {
    let (text, mut headers) = (http2_head::to_http1(head, has_ended)?, Vec::new());
    let read = service_http1::Request::read_as_proxy(&text, &mut headers)?;
    let (request, _) = read.expect("the head was written to its end");
    RoutedRequest::new(&balancer.routing_table(), balancer.host.refusals(), caller, &request, traffic)
}

struct Http2Responder {
    stream: SendResponse<Bytes>,
    /// The staged head.
    head: Option<Response<()>>,
    /// Set once the final head has been sent.
    body: Option<Http2BodySink>,
}

impl BodySink for Http2Responder {
    async fn send(&mut self, part: BodyPart) -> io::Result<()> {
        if let Some(head) = self.head.take() {
            if head.status().is_informational() {
                return self.stream.send_informational(head).map_err(io::Error::other);
            }
            // gRPC reports an error by a head that ends the stream.
            let has_ended = part.is_last && part.data.is_empty() && part.trailers.is_none();
            let stream = self.stream.send_response(head, has_ended).map_err(io::Error::other)?;
            self.body = Some(Http2BodySink { stream, has_ended });
        }
        self.body.as_mut().expect("a head is staged before the first part").send(part).await
    }
}

impl Responder for Http2Responder {
    fn stage_head(&mut self, response: &service_http1::Response<'_, '_>) -> io::Result<()> {
        self.head = Some(http2_head::to_client_response(response)?);
        Ok(())
    }

    fn poll_cancelled(&mut self, context: &mut Context<'_>) -> Poll<io::Error> {
        let reset = match &mut self.body {
            Some(body) => body.stream.poll_reset(context),
            None => self.stream.poll_reset(context),
        };
        reset.map(|reset| io::Error::other(reset.map_or_else(|error| error, h2::Error::from)))
    }
}
