//! Forwards one request, whichever protocol its client speaks: tries backends, and answers for the balancer if none does.

use crate::backend::{Http1Connection, InflightGuard};
use crate::balancer::BalancerState;
use crate::failure_kind::BackendFailureKind;
use crate::routed_request::RoutedRequest;
use crate::{http1_backend, http2_backend};
use service_http1::proxy::{
    BodyPart, BodySource, ExchangeError, LastUploadActivity, ProxyExchange, RequestDeliveryState, Responder,
};
use service_http1::{Framing, Header, Response, reason_phrase};
use std::io;
use std::pin::Pin;
use tokio::time::{Instant, Sleep};

/// How a request has ended.
pub(crate) enum ForwardOutcome {
    /// The client has the whole response, with this status.
    Answered(u16),
    /// The client has a 101, and the backend waits on this connection.
    Upgraded(Http1Connection, InflightGuard),
    /// The client has no final response: the caller sends this status and reason by [`send_rejection`].
    Refused(u16, String),
}

/// Forwards the request of `plan`, whose body comes from `source`. After an error the caller must abort the response.
pub(crate) async fn forward(
    balancer: &BalancerState,
    plan: &RoutedRequest<'_>,
    source: &mut impl BodySource,
    responder: &mut impl Responder,
    timer: Pin<&mut Sleep>,
) -> io::Result<ForwardOutcome> {
    let (log, progress) =
        (plan.line.as_ref().map(|line| (line, Instant::now())), LastUploadActivity::default());
    if plan.request.expects_continue {
        responder.send_continue().await?;
    }
    balancer.budget.deposit_for_request();
    let responder = &mut balancer.backlog.count(responder, plan.route.pool.config.http2);
    let outcome = match ProxyExchange::new(&plan.request, source, responder, &progress, timer) {
        Ok(ref mut exchange) => try_backends(balancer, plan, exchange).await?,
        Err(error) => client_error_outcome(error)?,
    };
    if let Some((line, began)) = log {
        let status = match &outcome {
            ForwardOutcome::Answered(status) | ForwardOutcome::Refused(status, _) => *status,
            ForwardOutcome::Upgraded(..) => 101,
        };
        let (caller, took) = (plan.address, began.elapsed());
        tracing::info!(%caller, status, ?took, pool = plan.route.pool.name, "{line}");
    }
    Ok(outcome)
}

/// Sends a response of the balancer's own. `to_head` says that it answers `HEAD`.
pub(crate) async fn send_rejection(
    balancer: &BalancerState,
    responder: &mut impl Responder,
    (status, why): (u16, &str),
    to_head: bool,
) -> io::Result<()> {
    balancer.count_rejection(status);
    send_text(responder, status, format!("{why}\n"), to_head).await
}

/// Sends a response of the balancer's own.
pub(crate) async fn send_text(
    responder: &mut impl Responder,
    status: u16,
    text: String,
    to_head: bool,
) -> io::Result<()> {
    let mut headers = vec![Header { name: "content-type", value: b"text/plain; charset=utf-8" }];
    if matches!(status, 429 | 503) {
        headers.push(Header { name: "retry-after", value: b"1" });
    }
    let (reason, framing) = (reason_phrase(status), Framing::Length(text.len() as u64));
    responder.stage_head(&Response { status, reason, headers: &headers, framing, keeps_alive: false })?;
    let data = if to_head { String::new() } else { text };
    responder.send(BodyPart { data: data.into(), is_last: true, trailers: None }).await
}

/// Tries backends in turn, as long as none has started the request.
async fn try_backends(
    balancer: &BalancerState,
    plan: &RoutedRequest<'_>,
    exchange: &mut ProxyExchange<'_, impl BodySource, impl Responder>,
) -> io::Result<ForwardOutcome> {
    let (pool, mut failed) = (&plan.route.pool, Vec::new());
    loop {
        let (member, work) = match pool.choose_backend(plan.key, &failed) {
            Ok(chosen) => chosen,
            Err(why) => {
                balancer.record_if_full(pool, plan.caller.peer);
                return Ok(ForwardOutcome::Refused(503, why));
            }
        };
        let backend = &pool.members[member].backend;
        let ended = match pool.config.http2 {
            // Boxed, or its state would enlarge the task of every connection.
            true => Box::pin(http2_backend::send_request(plan, exchange, backend, &balancer.backlog))
                .await
                .map(|status| (status, None)),
            false => http1_backend::send_request(plan, exchange, backend).await,
        };
        let (error, delivery) = match ended {
            Ok((status, tunnel)) => {
                pool.record_response(member, status);
                let upgraded = tunnel.map(|connection| ForwardOutcome::Upgraded(connection, work));
                return Ok(upgraded.unwrap_or(ForwardOutcome::Answered(status)));
            }
            Err(ExchangeError::Client(error) | ExchangeError::Upstream(error, _))
                if exchange.download.has_started =>
            {
                return Err(error);
            }
            Err(ExchangeError::Client(error)) => return client_error_outcome(error),
            Err(ExchangeError::Upstream(error, delivery)) => (error, delivery),
        };
        tracing::debug!(pool = pool.name, backend = backend.address, %error, ?delivery, "a request failed");
        // The node's own shortage says nothing about the backend.
        if error.kind() == io::ErrorKind::QuotaExceeded {
            balancer.host.refusals().record_socket_error(balancer.host.name(), &error);
            return Ok(ForwardOutcome::Refused(503, "the balancer has too many connections".to_owned()));
        }
        let symptom = BackendFailureKind::from_error(&error);
        pool.record_failure(member, symptom);
        failed.push(member);
        let has_others = failed.len() <= pool.config.retries as usize && failed.len() < pool.members.len();
        // A request that no backend has started adds no load, so its retry needs no budget.
        let is_affordable = || delivery == RequestDeliveryState::NotStarted || balancer.budget.try_withdraw();
        if !(has_others && exchange.may_resend(delivery) && is_affordable()) {
            let status = if symptom == BackendFailureKind::TimedOut { 504 } else { 502 };
            return Ok(ForwardOutcome::Refused(status, format!("a backend of pool {} {symptom}", pool.name)));
        }
    }
}

fn client_error_outcome(error: io::Error) -> io::Result<ForwardOutcome> {
    match error.kind() {
        io::ErrorKind::InvalidData => Ok(ForwardOutcome::Refused(400, error.to_string())),
        io::ErrorKind::TimedOut => {
            Ok(ForwardOutcome::Refused(408, "the rest of the request did not come".to_owned()))
        }
        _ => Err(error),
    }
}
