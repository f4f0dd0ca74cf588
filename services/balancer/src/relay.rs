//! Serves a client that speaks HTTP/1, request by request.

use crate::backend::Http1Connection;
use crate::balancer::Balancer;
use crate::body::{BodyPart, Responder, Sink, Source};
use crate::caller::Caller;
use crate::forward::{ForwardOutcome, forward, refuse};
use crate::http1_body::{BodyEncoding, Http1Sink, Http1Source};
use crate::http1_head::{self, ClientCapabilities};
use crate::plan::Plan;
use service_host::Connection;
use service_http1::{Body, Framing, Request, Response, Wire};
use std::io;
use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;
use tokio::io::{AsyncWriteExt, ReadHalf, WriteHalf, copy_bidirectional, join, split};
use tokio::time::{Sleep, sleep, timeout};

/// After an early response, the rest of the request's body is discarded for at most this long to keep the connection.
const DISCARD_TIMEOUT: Duration = Duration::from_secs(5);

/// See the module.
pub(crate) struct Relay<'a> {
    balancer: &'a Balancer,
    caller: Caller,
    reader: Wire<ReadHalf<Connection>>,
    responder: Http1Responder,
    timer: Pin<Box<Sleep>>,
}

impl<'a> Relay<'a> {
    pub(crate) fn new(balancer: &'a Balancer, connection: Connection, caller: Caller) -> Self {
        let (reader, writer) = split(connection);
        let responder = Http1Responder {
            sink: Http1Sink::new(writer, Vec::new(), BodyEncoding::Plain),
            client: ClientCapabilities { is_modern: true, keeps_alive: false },
            is_last_response: true,
        };
        Self {
            balancer,
            caller,
            reader: Wire::new(reader),
            responder,
            timer: Box::pin(sleep(Duration::ZERO)),
        }
    }

    /// Hands on one request after the other, until the caller has no more.
    pub(crate) async fn run(mut self) -> io::Result<()> {
        while let Some(plan) = self.next_request().await? {
            let mut body = Body::new(plan.framing);
            let source = Http1Source { wire: &mut self.reader, body: &mut body };
            let request = (self.balancer, &self.caller, &plan);
            match forward(request, source, &mut self.responder, self.timer.as_mut()).await? {
                ForwardOutcome::Answered(_) => {}
                ForwardOutcome::Upgraded(backend, _work) => return self.tunnel(backend).await,
                ForwardOutcome::Refused(status, why) => {
                    return self.refuse((status, &why), plan.to_head).await;
                }
            }
            if self.responder.is_last_response || !(body.is_done() || self.discard(&mut body).await) {
                break;
            }
        }
        Ok(())
    }

    /// Reads the next head. `None` ends the connection: the client has closed it, or its request was refused.
    async fn next_request(&mut self) -> io::Result<Option<Plan>> {
        let mut since = None;
        let (refusal, to_head) = loop {
            match Request::read_as_proxy(self.reader.arrived(), &mut Vec::new()) {
                Ok(Some((request, end))) => match Plan::new(&self.balancer.table(), &self.caller, &request) {
                    Ok(plan) => {
                        self.responder.client = ClientCapabilities {
                            is_modern: request.is_modern,
                            keeps_alive: request.keeps_alive,
                        };
                        self.reader.take(end);
                        return Ok(Some(plan));
                    }
                    Err(refusal) => break (refusal, request.method == "HEAD"),
                },
                Ok(None) => {}
                Err(refusal) => break (refusal, false),
            }
            if !self.reader.read_head(&mut since).await? {
                return Ok(None);
            }
        };
        self.refuse((refusal.status, refusal.why), to_head).await?;
        Ok(None)
    }

    /// Reads the rest of `body`, and returns whether it ended in time.
    async fn discard(&mut self, body: &mut Body) -> bool {
        let mut source = Http1Source { wire: &mut self.reader, body };
        let rest = async {
            while !source.next().await?.is_last {}
            io::Result::Ok(())
        };
        matches!(timeout(DISCARD_TIMEOUT, rest).await, Ok(Ok(())))
    }

    /// Lets both sides go on in the protocol that they have agreed on.
    async fn tunnel(&mut self, mut backend: Http1Connection) -> io::Result<()> {
        let writer = &mut self.responder.sink.stream;
        writer.write_all(backend.reader.arrived()).await?;
        writer.flush().await?;
        backend.writer.write_all(self.reader.arrived()).await?;
        let mut client = join(&mut self.reader.stream, writer);
        copy_bidirectional(&mut client, &mut join(backend.reader.stream, backend.writer)).await?;
        Ok(())
    }

    /// Answers for the balancer itself, and ends the connection: what follows a request that was not read cannot be told from it.
    async fn refuse(&mut self, refusal: (u16, &str), to_head: bool) -> io::Result<()> {
        self.responder.client.keeps_alive = false;
        refuse(self.balancer, &mut self.responder, refusal, to_head).await
    }
}

struct Http1Responder {
    sink: Http1Sink<WriteHalf<Connection>>,
    /// From the current request.
    client: ClientCapabilities,
    /// Whether the staged response ends the connection.
    is_last_response: bool,
}

impl Sink for Http1Responder {
    fn send(&mut self, part: BodyPart) -> impl Future<Output = io::Result<()>> + Send {
        self.sink.send(part)
    }
}

impl Responder for Http1Responder {
    fn stage(&mut self, response: &Response<'_, '_>) -> io::Result<()> {
        self.sink.pending.clear();
        http1_head::write_response(response, self.client, &mut self.sink.pending);
        let is_chunked = response.framing == Framing::Chunked && self.client.is_modern;
        self.sink.encoding = if is_chunked { BodyEncoding::ChunksWithTrailers } else { BodyEncoding::Plain };
        self.is_last_response = http1_head::ends_connection(response, self.client);
        Ok(())
    }

    /// A client that has shut down its sending side may still read, so only a failed write shows that it is gone.
    fn poll_cancelled(&mut self, _context: &mut Context<'_>) -> Poll<io::Error> {
        Poll::Pending
    }
}
