//! What clients get from a node that is cut off. The port stays open, because stale reads need no quorum.
//!
//! As in Consul without a leader, every other request fails with 500. Each response closes its connection, so that a balancer
//! can choose another node for the next request.

use crate::query::ConsulQueryParams;
use crate::response::{ConsulApiError, read_response_headers};
use axum::body::Body;
use axum::extract::{Request, State};
use axum::http::Method;
use axum::http::header::CONNECTION;
use axum::http::request::Parts;
use axum::middleware::Next;
use axum::response::{IntoResponse, Response};
use service_host::{BudgetHolder, Host};
use std::time::Duration;
use tokio::time::Instant;

const NO_LEADER: &str = "No cluster leader: this node is cut off from the cluster";

/// The longest wait of a stale blocking query. It would miss changes; without any wait, its client would spin.
const STALE_WAIT_MAX: Duration = Duration::from_secs(1);

/// A stale read that takes longer needs the cluster after all.
const STALE_READ_TIMEOUT: Duration = Duration::from_secs(3);

/// The layer around all routes.
pub(crate) async fn answer_while_cut_off(
    State(host): State<Host>,
    params: ConsulQueryParams,
    request: Request,
    next: Next,
) -> Response {
    if request.uri().path().starts_with("/v1/status/") {
        return next.run(request).await;
    }
    let is_read = matches!(*request.method(), Method::GET | Method::HEAD);
    if !is_read && host.is_cut_off() {
        return close_after(ConsulApiError::internal(NO_LEADER));
    }
    let (began, (head, body)) = (Instant::now(), request.into_parts());
    let stale = (is_read && params.allows_stale()).then(|| (head.clone(), next.clone()));
    tokio::select! {
        biased;
        response = next.run(Request::from_parts(head, body)) => return response,
        () = host.cut_off() => {}
    }
    match stale {
        Some((head, next)) => {
            let wait = params.wait_timeout().map_or(Duration::ZERO, |wait| wait.min(STALE_WAIT_MAX));
            close_after(read_local_copy(head, wait.saturating_sub(began.elapsed()), next).await)
        }
        None if is_read => close_after(ConsulApiError::internal(NO_LEADER)),
        None => {
            close_after(ConsulApiError::internal(format!("{NO_LEADER}; the request may have taken effect")))
        }
    }
}

/// Repeats a stale read, which blocks for at most `wait`.
async fn read_local_copy(mut head: Parts, wait: Duration, next: Next) -> Result<Response, ConsulApiError> {
    // The first `wait` of a query counts, and 0 would mean the default.
    let (path, query) = (head.uri.path(), head.uri.query().unwrap_or_default());
    let target = format!("{path}?wait={}ms&{query}", wait.as_millis().max(1));
    head.uri = target.parse().map_err(|_| ConsulApiError::bad_request("the URL is too long"))?;
    let holder = head.extensions.get_or_insert_default::<BudgetHolder>().clone();
    tokio::select! {
        biased;
        response = next.run(Request::from_parts(head, Body::empty())) => {
            Ok((read_response_headers(false), response).into_response())
        }
        () = holder.sleep_outside_queue(STALE_READ_TIMEOUT) => Err(ConsulApiError::internal(NO_LEADER)),
    }
}

fn close_after(response: impl IntoResponse) -> Response {
    ([(CONNECTION, "close")], response).into_response()
}
