//! Sends a request to a backend by HTTP/1, and decides after a failure whether the backend can have started it.

use crate::backend::{Backend, Http1Connection};
use crate::body::{Responder, Source, malformed};
use crate::download::{Download, in_both_directions};
use crate::exchange::Exchange;
use crate::http1_body::{BodyEncoding, Http1Sink, Http1Source};
use crate::http1_head::{self, ConnectionMode};
use crate::plan::{Plan, RequestDelivery, Trouble};
use service_http1::{Body, Framing, Response, Wire};
use std::io;
use std::time::Duration;
use tokio::io::{AsyncReadExt, Interest};
use tokio::net::tcp::OwnedReadHalf;
use tokio::time::timeout;

/// How long after a backend's FIN its reset may arrive, if the request crossed the FIN. That takes at most one round trip.
const RESET_TIMEOUT: Duration = Duration::from_millis(100);

/// How long after its connections a stopping backend may close its listener.
const STOP_TIMEOUT: Duration = Duration::from_millis(100);

/// Sends the request on an idle connection, or else on a new one. Returns the status, and the connection after a 101.
pub(crate) async fn send<S: Source, R: Responder>(
    exchange: &mut Exchange<'_, S, R>,
    backend: &Backend,
) -> Result<(u16, Option<Http1Connection>), Trouble> {
    let plan = exchange.plan;
    let may_reuse = plan.route.pool.config.proxy.is_none() && plan.mode != ConnectionMode::Upgrade;
    let mut idle = if may_reuse { backend.waiting(plan.is_safe) } else { None };
    loop {
        let is_reused = idle.is_some();
        let mut connection = match idle.take() {
            Some(connection) => connection,
            None => Http1Connection::new(exchange.connect(backend).await?),
        };
        match attempt(exchange, &mut connection).await {
            Ok((101, _)) => return Ok((101, Some(connection))),
            Ok((status, is_reusable)) => {
                if may_reuse
                    && is_reusable
                    && exchange.upload.is_sent
                    && connection.reader.arrived().is_empty()
                {
                    backend.keep(connection);
                }
                return Ok((status, None));
            }
            // A backend that closes an idle connection has not failed.
            Err(Trouble::Program { delivery, .. }) if is_reused && exchange.may_resend(delivery) => {}
            Err(Trouble::Program { why, delivery: RequestDelivery::Discarded }) => {
                // Boxed, or its state would enlarge the task of every connection.
                return Err(match Box::pin(has_stopped(exchange, backend)).await? {
                    true => Trouble::Program { why, delivery: RequestDelivery::Discarded },
                    false => Trouble::delivered(why),
                });
            }
            Err(trouble) => return Err(trouble),
        }
    }
}

/// Whether `backend` refuses or drops a connection on which no request is sent. A backend that stops resets the connections in
/// its accept queue, unread. One that still serves has reset a new connection on purpose, and may have read the request.
async fn has_stopped<S: Source, R: Responder>(
    exchange: &mut Exchange<'_, S, R>,
    backend: &Backend,
) -> Result<bool, Trouble> {
    match exchange.connect(backend).await {
        Ok(mut probe) => Ok(matches!(timeout(STOP_TIMEOUT, probe.read(&mut [0])).await, Ok(Ok(0) | Err(_)))),
        Err(Trouble::Program { why, .. }) => Ok(why.kind() != io::ErrorKind::QuotaExceeded),
        Err(cancelled) => Err(cancelled),
    }
}

/// Returns the status, and whether the response allows another request on the connection.
async fn attempt<S: Source, R: Responder>(
    exchange: &mut Exchange<'_, S, R>,
    Http1Connection { reader, writer }: &mut Http1Connection,
) -> Result<(u16, bool), Trouble> {
    let Exchange { plan, moving, upload, download, .. } = exchange;
    let encoding = if plan.framing == Framing::Chunked { BodyEncoding::Chunks } else { BodyEncoding::Plain };
    let mut sink = Http1Sink::new(writer, plan.head.clone(), encoding);
    let why = match in_both_directions(upload.run(&mut sink, moving), receive(plan, reader, download)).await {
        Err(Trouble::Program { why, .. }) => why,
        ended => return ended,
    };
    let is_unanswered =
        reader.arrived().is_empty() && download.interim_responses == 0 && !download.has_started;
    let delivery = if !sink.has_written {
        RequestDelivery::NotStarted
    } else if plan.is_safe && is_unanswered && was_reset(&why, &reader.stream).await {
        RequestDelivery::Discarded
    } else {
        RequestDelivery::MayHaveStarted
    };
    Err(Trouble::Program { why, delivery })
}

/// Whether a connection that failed with `why` was reset. A backend that reads the request and then closes sends only a FIN; if
/// it closed before the request arrived, a reset follows the FIN.
async fn was_reset(why: &io::Error, stream: &OwnedReadHalf) -> bool {
    match why.kind() {
        io::ErrorKind::ConnectionReset | io::ErrorKind::BrokenPipe => true,
        io::ErrorKind::UnexpectedEof => {
            let is_reported =
                matches!(timeout(RESET_TIMEOUT, stream.ready(Interest::ERROR)).await, Ok(Ok(_)));
            // On a busy node the timer can fire before the runtime has seen the event.
            is_reported || matches!(stream.as_ref().take_error(), Ok(Some(_)))
        }
        _ => false,
    }
}

/// Forwards interim responses and the final one.
async fn receive<R: Responder>(
    plan: &Plan,
    wire: &mut Wire<OwnedReadHalf>,
    download: &mut Download<'_, R>,
) -> Result<(u16, bool), Trouble> {
    loop {
        let mut headers = Vec::new();
        let read = Response::read_as_proxy(wire.arrived(), &mut headers, plan.to_head);
        let Some((response, end)) = read.map_err(|why| Trouble::delivered(malformed(why)))? else {
            if !download.wait(wire.read()).await? {
                return Err(Trouble::delivered(io::ErrorKind::UnexpectedEof.into()));
            }
            continue;
        };
        http1_head::check_status(&response, plan.mode).map_err(|why| Trouble::delivered(malformed(why)))?;
        if http1_head::is_interim(response.status) {
            download.interim(&response).await?;
            wire.take(end);
            continue;
        }
        download.stage(&response)?;
        let outcome = (response.status, http1_head::allows_reuse(&response, plan.mode));
        let body = &mut Body::new(response.framing).keeping_trailers().accepting_line_feeds();
        wire.take(end);
        download.body(Http1Source { wire, body }).await?;
        return Ok(outcome);
    }
}
