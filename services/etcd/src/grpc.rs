//! gRPC on one HTTP/2 connection. Its calls run in the connection's task, so replies that are ready together leave in one write.
//! A call has a future of its own only if it cannot be [shared](shared).

pub(crate) mod connection;
mod corked_socket;
mod reset_flag;
mod shared;

use crate::auth::admission::{ConnectionCredentials, MethodAdmission};
use crate::endpoint::{Call, EtcdEndpoint};
use crate::exchange::{Requests, ResponsePiece, ResponseSink, Responses};
use crate::framing::Encoding;
use crate::methods::{METHODS, Method, unknown_method};
use crate::monitoring_state::CallCountGuard;
use crate::status::{GrpcCode, Status};
use access::etcd::EtcdCallCredentials;
use access::{BudgetHolder, MemoryAccount};
use axum::http::header::CONTENT_TYPE;
use axum::http::{HeaderMap, HeaderName, HeaderValue, Request, Response, StatusCode};
use bytes::Bytes;
use client::SharedWriteReply;
use futures_util::StreamExt;
use futures_util::future::BoxFuture;
use futures_util::stream::{self, BoxStream};
use h2::server::SendResponse;
use h2::{Ping, PingPong, RecvStream, SendStream};
use parking_lot::Mutex;
use percent_encoding::{AsciiSet, CONTROLS, utf8_percent_encode};
use service_host::{Connection, ConnectionAuth, Failure, OperationMetrics};
use std::future::poll_fn;
use std::io;
use std::net::SocketAddr;
use std::pin::{Pin, pin};
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock};
use std::task::{Context, Poll, ready};
use std::time::Duration;
use tokio::time::{Instant, sleep, timeout};

pub(crate) const GRPC_CONTENT_TYPE: &str = "application/grpc";
pub(crate) const STATUS_HEADER: HeaderName = HeaderName::from_static("grpc-status");
pub(crate) const MESSAGE_HEADER: HeaderName = HeaderName::from_static("grpc-message");

const ESCAPED_IN_MESSAGE: &AsciiSet = &CONTROLS.add(b'%');

/// Pings keep an idle watch open, and find a dead client. A client also has this long to show its credentials.
const PING_INTERVAL: Duration = Duration::from_secs(30);
const PING_TIMEOUT: Duration = Duration::from_secs(60);

/// What the calls of a connection share.
struct GrpcConnection {
    endpoint: Arc<EtcdEndpoint>,
    peer: SocketAddr,
    auth: ConnectionAuth,
    trust: ConnectionCredentials,
    is_authenticated: AtomicBool,
    holder: BudgetHolder,
    /// The calls that are sending. They share the holder's pace, which starts anew when a message finds no other.
    sending_calls: AtomicUsize,
    response_memory: MemoryAccount,
    /// For each of [`METHODS`].
    metrics: Vec<OnceLock<OperationMetrics>>,
}

/// Serves a call to its end.
type CallFuture<'a> = BoxFuture<'a, ()>;

type RequestPieces = BoxStream<'static, Result<Bytes, Status>>;

/// A call of a known method. Dropping it counts it as cancelled.
struct OpenCall<'a> {
    method: &'static Method,
    metrics: &'a OnceLock<OperationMetrics>,
    began: Instant,
    count: CallCountGuard<'a>,
    response: GrpcResponse<'a>,
}

/// The response to one call. The lock lets the call's future send, and wait for a reset meanwhile.
struct GrpcResponse<'a> {
    stream: Mutex<(SendResponse<Bytes>, Option<SendStream<Bytes>>)>,
    connection: &'a GrpcConnection,
}

/// The next piece of a body, whose room in the window is free again.
pub(crate) fn poll_piece(
    body: &mut RecvStream,
    context: &mut Context<'_>,
) -> Poll<Option<Result<Bytes, h2::Error>>> {
    let piece = ready!(body.poll_data(context));
    Poll::Ready(piece.map(|piece| {
        piece.and_then(|piece| body.flow_control().release_capacity(piece.len()).map(|()| piece))
    }))
}

impl GrpcConnection {
    fn new(endpoint: Arc<EtcdEndpoint>, socket: &Connection) -> Self {
        let (auth, holder) = (socket.pass(), socket.holder().clone());
        let trust = ConnectionCredentials::new(&endpoint, socket.client_identity().as_ref(), auth.is_good());
        Self {
            is_authenticated: AtomicBool::new(!trust.needs_token()),
            response_memory: endpoint.response_memory.with_holder(&holder),
            metrics: METHODS.iter().map(|_| OnceLock::new()).collect(),
            endpoint,
            peer: socket.peer(),
            auth,
            trust,
            holder,
            sending_calls: AtomicUsize::new(0),
        }
    }

    fn must_dismiss(&self, path: &str) -> bool {
        self.endpoint.sends_clients_away()
            && METHODS.iter().any(|it| it.grpc_path == path && it.is_dismissed(&self.endpoint.host))
    }

    /// Follows each `poll` of the connection. That flushes the socket, which counts as progress even if a call still waits.
    fn record_closed_windows<T>(&self, poll: Poll<T>) -> Poll<T> {
        if self.sending_calls.load(Ordering::Relaxed) > 0 {
            self.holder.download().record_blocked();
        }
        poll
    }

    async fn check_liveness(&self, mut pings: PingPong) -> Result<(), Failure> {
        loop {
            sleep(PING_INTERVAL).await;
            if !self.is_authenticated.load(Ordering::Relaxed) {
                return Err("the client has shown no credentials".into());
            }
            timeout(PING_TIMEOUT, pings.ping(Ping::opaque())).await??;
        }
    }

    /// `None` if the call has been refused.
    fn open_call(
        &self,
        request: Request<RecvStream>,
        response: SendResponse<Bytes>,
    ) -> Option<(OpenCall<'_>, Request<RecvStream>)> {
        let response = GrpcResponse { stream: Mutex::new((response, None)), connection: self };
        let content_type = request.headers().get(CONTENT_TYPE);
        if !content_type.is_some_and(|it| it.as_bytes().starts_with(GRPC_CONTENT_TYPE.as_bytes())) {
            let status =
                Status::fixed(GrpcCode::InvalidArgument, "HTTP/2 serves only gRPC here; use HTTP/1.1");
            response.finish(StatusCode::UNSUPPORTED_MEDIA_TYPE, Err(status));
            return None;
        }
        let path = request.uri().path();
        let Some((method, metrics)) = METHODS.iter().zip(&self.metrics).find(|(it, _)| it.grpc_path == path)
        else {
            response.finish(StatusCode::OK, Err(unknown_method(path)));
            return None;
        };
        let count = method.counters(&self.endpoint).start_call();
        Some((OpenCall { method, metrics, began: Instant::now(), count, response }, request))
    }

    async fn admit(&self, method: &Method, headers: &HeaderMap) -> Result<EtcdCallCredentials, Status> {
        if method.admission == MethodAdmission::Open {
            return Ok(EtcdCallCredentials::default());
        }
        let client = self.trust.admit(&self.endpoint, method.admission, headers).await?;
        self.auth.authorize_request(client.admitted_caller())?;
        self.is_authenticated.store(true, Ordering::Relaxed);
        Ok(client)
    }
}

impl<'a> OpenCall<'a> {
    /// Admits the client, and lets the method's handler serve the call.
    fn serve(self, request: Request<RecvStream>) -> CallFuture<'a> {
        let (head, body) = request.into_parts();
        let (headers, body) = (head.headers, pieces(body));
        Box::pin(async move {
            let admitting = async {
                let requires_leader = headers.get("hasleader").is_some_and(|it| it == "true");
                let client = self.response.connection.admit(self.method, &{ headers }).await?;
                self.run_handler((&client, requires_leader), body, None).await
            };
            let result = self.response.unless_reset(pin!(admitting)).await;
            self.finish(result);
        })
    }

    /// The same for a unary call whose client has been admitted.
    fn serve_admitted(
        self,
        client: EtcdCallCredentials,
        body: RequestPieces,
        shared_attempt: Option<SharedWriteReply>,
    ) -> CallFuture<'a> {
        Box::pin(async move {
            let result = self
                .response
                .unless_reset(pin!(self.run_handler((&client, false), body, shared_attempt)))
                .await;
            self.finish(result);
        })
    }

    async fn run_handler(
        &self,
        (client, requires_leader): (&EtcdCallCredentials, bool),
        body: RequestPieces,
        shared_attempt: Option<SharedWriteReply>,
    ) -> Result<(), Status> {
        let GrpcConnection { endpoint, peer, auth, response_memory, .. } = self.response.connection;
        let call = Call {
            shared_attempt: Mutex::new(shared_attempt),
            ..Call::new(endpoint, client, *peer, requires_leader)
        };
        let requests =
            Requests::new(body, Encoding::Protobuf, call.request_limit.message_bytes(), &call.request_memory);
        let responses =
            Responses { sink: &self.response, encoding: Encoding::Protobuf, account: response_memory };
        let revoked = async { Box::pin(auth.wait_for_revocation(client.caller.clone())).await };
        self.method.serve(&call, (requests, responses), revoked).await
    }

    fn finish(mut self, result: Result<(), Status>) {
        let (latency, host) = (self.method.latency(self.began), &self.response.connection.endpoint.host);
        self.count.record(&result, latency);
        let is_error = result.as_ref().is_err_and(|status| status.code != GrpcCode::Cancelled);
        self.metrics.get_or_init(|| host.operation_metrics(self.method.name())).record(is_error, latency);
        self.response.finish(StatusCode::OK, result);
    }
}

impl GrpcResponse<'_> {
    async fn unless_reset(
        &self,
        serving: Pin<&mut (dyn Future<Output = Result<(), Status>> + Send + '_)>,
    ) -> Result<(), Status> {
        tokio::select! {
            biased;
            result = serving => result,
            () = poll_fn(|context| self.poll_reset(context)) => Err(Status::CANCELLED),
        }
    }

    fn poll_reset(&self, context: &mut Context<'_>) -> Poll<()> {
        match &mut *self.stream.lock() {
            (_, Some(body)) => body.poll_reset(context).map(drop),
            (head, None) => head.poll_reset(context).map(drop),
        }
    }

    /// Sends as much of `rest` as the client's window takes, and returns how much that was.
    fn poll_send(&self, rest: &mut Bytes, context: &mut Context<'_>) -> Poll<Result<usize, h2::Error>> {
        let (head, body) = &mut *self.stream.lock();
        let body = match body {
            Some(body) => body,
            None => body.insert(head.send_response(response_head(StatusCode::OK, HeaderMap::new()), false)?),
        };
        body.reserve_capacity(rest.len());
        while body.capacity() == 0 {
            ready!(body.poll_capacity(context)).ok_or(h2::Reason::CANCEL)??;
        }
        let length = body.capacity().min(rest.len());
        Poll::Ready(body.send_data(rest.split_to(length), false).map(|()| length))
    }

    fn finish(self, http_status: StatusCode, result: Result<(), Status>) {
        let mut trailers = HeaderMap::with_capacity(3);
        trailers.insert(
            STATUS_HEADER,
            result
                .as_ref()
                .map_or_else(|status| (status.code as u16).into(), |()| HeaderValue::from_static("0")),
        );
        if let Err(status) = result {
            let message = utf8_percent_encode(&status.message, ESCAPED_IN_MESSAGE).to_string();
            trailers.insert(MESSAGE_HEADER, message.try_into().expect("it is printable ASCII"));
        }
        let sent = match self.stream.into_inner() {
            (_, Some(mut body)) => body.send_trailers(trailers),
            (mut head, None) => head.send_response(response_head(http_status, trailers), true).map(drop),
        };
        if let Err(error) = sent {
            tracing::trace!(%error, "a client has left before the end of its call");
        }
    }
}

impl ResponseSink for GrpcResponse<'_> {
    fn send(
        &self,
        ResponsePiece { bytes: mut message, is_first, .. }: ResponsePiece,
    ) -> BoxFuture<'_, Result<(), Status>> {
        Box::pin(async move {
            let sending_calls = &self.connection.sending_calls;
            if sending_calls.fetch_add(1, Ordering::Relaxed) == 0 && is_first {
                self.connection.holder.download().restart();
            }
            scopeguard::defer! { sending_calls.fetch_sub(1, Ordering::Relaxed); }
            while !message.is_empty() {
                // A closed window must count as a stall, or its client could hold memory for ever.
                let sending =
                    poll_fn(|context| self.poll_send(&mut message, context).map_err(io::Error::other));
                self.connection.holder.download().measure(sending).await.map_err(|_| Status::CANCELLED)?;
            }
            Ok(())
        })
    }
}

fn pieces(mut body: RecvStream) -> RequestPieces {
    stream::poll_fn(move |context| poll_piece(&mut body, context).map_err(Status::from)).boxed()
}

fn response_head(status: StatusCode, mut headers: HeaderMap) -> Response<()> {
    let mut response = Response::new(());
    headers.insert(CONTENT_TYPE, HeaderValue::from_static(GRPC_CONTENT_TYPE));
    (*response.status_mut(), *response.headers_mut()) = (status, headers);
    response
}
