//! Forwards one request, whichever protocol its client speaks: tries backends, and answers for the balancer if none does.

use crate::backend::{AtWork, Http1Connection};
use crate::balancer::Balancer;
use crate::body::{BodyPart, Responder, Source};
use crate::caller::Caller;
use crate::download::Download;
use crate::exchange::Exchange;
use crate::moving::Moving;
use crate::plan::{Plan, RequestDelivery, Trouble};
use crate::tries::Tries;
use crate::upload::Upload;
use crate::{http1_backend, http2_backend};
use axum::http::StatusCode;
use service_http1::{Framing, Header, Response};
use std::io;
use std::pin::Pin;
use tokio::time::{Instant, Sleep};

/// How a request has ended.
pub(crate) enum ForwardOutcome {
    /// The client has the whole response, with this status.
    Answered(u16),
    /// The client has a 101, and the backend waits on this connection.
    Upgraded(Http1Connection, AtWork),
    /// The client has no final response: the caller sends this status and reason by [`refuse`].
    Refused(u16, String),
}

/// Forwards the request of `plan`, whose body comes from `source`. After an error the caller must abort the response.
pub(crate) async fn forward(
    (balancer, caller, plan): (&Balancer, &Caller, &Plan),
    source: impl Source,
    responder: &mut impl Responder,
    timer: Pin<&mut Sleep>,
) -> io::Result<ForwardOutcome> {
    let (log, moving) = (plan.line.as_ref().map(|line| (line, Instant::now())), &Moving::default());
    if plan.expects_leave {
        let (headers, framing) = (&[][..], Framing::Empty);
        responder.stage(&Response {
            status: 100,
            reason: "Continue",
            headers,
            framing,
            keeps_alive: true,
        })?;
        responder.send(BodyPart::default()).await?;
    }
    balancer.budget.earn();
    let outcome = match Upload::new(source) {
        Ok(upload) => {
            let download = Download::new(plan, responder, moving, timer);
            try_backends(balancer, &mut Exchange { plan, caller, moving, upload, download }).await?
        }
        Err(error) => client_failure(error)?,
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
pub(crate) async fn refuse(
    balancer: &Balancer,
    responder: &mut impl Responder,
    (status, why): (u16, &str),
    to_head: bool,
) -> io::Result<()> {
    balancer.refused(status);
    let text = format!("{why}\n");
    let mut headers = vec![Header { name: "content-type", value: b"text/plain; charset=utf-8" }];
    if matches!(status, 429 | 503) {
        headers.push(Header { name: "retry-after", value: b"1" });
    }
    let reason =
        StatusCode::from_u16(status).ok().and_then(|status| status.canonical_reason()).unwrap_or_default();
    let framing = Framing::Length(text.len() as u64);
    responder.stage(&Response { status, reason, headers: &headers, framing, keeps_alive: false })?;
    let data = if to_head { String::new() } else { text };
    responder.send(BodyPart { data: data.into(), is_last: true, trailers: None }).await
}

async fn try_backends<S: Source, R: Responder>(
    balancer: &Balancer,
    exchange: &mut Exchange<'_, S, R>,
) -> io::Result<ForwardOutcome> {
    let plan = exchange.plan;
    let pool = &plan.route.pool;
    let mut tries = Tries::new(pool, &balancer.budget);
    loop {
        let (member, work) = match tries.next(plan.key) {
            Ok(chosen) => chosen,
            Err(unavailable) => return Ok(ForwardOutcome::Refused(503, unavailable.to_string())),
        };
        let backend = &pool.members[member].backend;
        let ended = match pool.config.http2 {
            // Boxed, or its state would enlarge the task of every connection.
            true => Box::pin(http2_backend::send(exchange, backend)).await.map(|status| (status, None)),
            false => http1_backend::send(exchange, backend).await,
        };
        match ended {
            Ok((status, tunnel)) => {
                tries.answered(member, status);
                return Ok(match tunnel {
                    Some(connection) => ForwardOutcome::Upgraded(connection, work),
                    None => ForwardOutcome::Answered(status),
                });
            }
            Err(Trouble::Caller(why) | Trouble::Program { why, .. }) if exchange.download.has_started => {
                return Err(why);
            }
            Err(Trouble::Caller(why)) => return client_failure(why),
            Err(Trouble::Program { why, delivery }) => {
                let delivery =
                    if exchange.may_resend(delivery) { delivery } else { RequestDelivery::MayHaveStarted };
                if let Err((status, why)) = tries.failed(member, &why, delivery) {
                    return Ok(ForwardOutcome::Refused(status, why));
                }
            }
        }
    }
}

fn client_failure(error: io::Error) -> io::Result<ForwardOutcome> {
    match error.kind() {
        io::ErrorKind::InvalidData => Ok(ForwardOutcome::Refused(400, error.to_string())),
        io::ErrorKind::TimedOut => {
            Ok(ForwardOutcome::Refused(408, "the rest of the request did not come".to_owned()))
        }
        _ => Err(error),
    }
}
