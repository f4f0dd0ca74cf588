//! `/v1/services/pauses`: lists, pauses and resumes automations.

use crate::adapter::JsonBody;
use crate::automation_pauses::{AutomationPause, AutomationPauseList, REFRESH_TIMEOUT};
use crate::host::Host;
use crate::routes::Routes;
use access::{Caller, PermissionTarget};
use axum::extract::{Query, State};
use axum::http::header::{HeaderMap, IF_MATCH};
use axum::response::NoContent;
use axum::{Extension, Json};
use common::task::join_all;
use http_routes::Problem;
use proto::Epoch;
use proto::Right::{Admin, Read};
use schemars::JsonSchema;
use serde::Deserialize;
use std::time::Duration;
use tokio::time::{Instant, timeout, timeout_at};

const TIMEOUT_MS_DEFAULT: u32 = 10_000;

/// The routes, below `/v1/services`.
pub(crate) fn automation_routes() -> Routes {
    Routes::new()
        .route("GET /pauses", Read, list, "listPauses", "List the paused automations")
        .open()
        .route("POST /pauses", Admin, change, "changePauses", "Pause and resume automations")
        .extend_route_doc(|doc| {
            doc.with_details("Only `flotilla automation resume` activates restored tokens. With `If-Match: \"7\"`, the change is refused unless the map is at epoch 7.")
        })
}

#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
struct PauseListQuery {
    /// Whether the node first asks the controller for its current map.
    #[serde(default)]
    refresh: bool,
    /// How long to wait for that, in milliseconds; the node waits 2000 at most.
    timeout: Option<u32>,
}

#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
struct PauseChangeQuery {
    /// How long to wait for the controller, in milliseconds; default 10000.
    timeout: Option<u32>,
}

#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
struct PauseChange {
    /// The pauses that begin.
    #[serde(default)]
    add: Vec<AutomationPause>,
    /// The pauses that end.
    #[serde(default)]
    remove: Vec<AutomationPause>,
}

fn deadline(timeout_ms: Option<u32>) -> Instant {
    Instant::now() + Duration::from_millis(timeout_ms.unwrap_or(TIMEOUT_MS_DEFAULT).into())
}

/// For every valid token, however narrow, since workers need it.
async fn list(
    State(host): State<Host>,
    Extension(caller): Extension<Caller>,
    Query(query): Query<PauseListQuery>,
) -> Result<Json<AutomationPauseList>, Problem> {
    caller.may(Read, PermissionTarget::Anything)?;
    let pauses = host.automation_pauses();
    if query.refresh && timeout_at(deadline(query.timeout), pauses.refresh()).await.is_err() {
        tracing::debug!("the pauses are listed without the controller");
    }
    Ok(Json(pauses.list()))
}

/// Responds when all nodes that answer know of the change.
async fn change(
    State(host): State<Host>,
    Query(query): Query<PauseChangeQuery>,
    headers: HeaderMap,
    JsonBody(PauseChange { add, remove }): JsonBody<PauseChange>,
) -> Result<NoContent, Problem> {
    host.automation_pauses()
        .change(parse_expected_epoch(&headers)?, add, remove, deadline(query.timeout))
        .await?;
    // The change is committed, so nothing below may fail the request.
    let mut others = host.nodes().await.unwrap_or_else(|_| host.client().cached_cluster().nodes.clone());
    others.retain(|node| node.id != host.node());
    join_all(others.into_iter().map(|node| request_refresh(&host, node))).await;
    Ok(NoContent)
}

fn parse_expected_epoch(headers: &HeaderMap) -> Result<Option<Epoch>, Problem> {
    let Some(tag) = headers.get(IF_MATCH) else { return Ok(None) };
    match tag.to_str().ok().and_then(|tag| tag.trim_matches('"').parse().ok()) {
        Some(epoch) => Ok(Some(Epoch(epoch))),
        None => Err(Problem::bad_request("if-match must be an epoch of the map, as \"7\"")),
    }
}

async fn request_refresh(host: &Host, node: client::TopologyNode) {
    let path = format!("{}?refresh=true", AutomationPauseList::PATH);
    if !matches!(timeout(REFRESH_TIMEOUT, host.look(&node.http, &path)).await, Ok(Ok(_))) {
        tracing::debug!(node = %node.id, "the node learns of the pauses with its next map");
    }
}
