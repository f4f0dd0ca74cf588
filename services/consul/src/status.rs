//! `/v1/status`, and rejections for Consul's ACL routes.

use crate::answer::Refusal;
use crate::state::State;
use axum::Json;
use axum::http::StatusCode;
use client::GroupId;
use service_host::ListenerRoutes;

pub(crate) fn routes() -> ListenerRoutes<State> {
    let greeting = "flotilla answers here for Consul: see /v1/catalog/services\n";
    let no_acl = async || Refusal::new(StatusCode::UNAUTHORIZED, "ACL support disabled");
    ListenerRoutes::new("https://developer.hashicorp.com/consul/api-docs/status")
        .route("GET /", greeting, "Say what this port is")
        .route("GET /v1/status/leader", leader, "Read the address of the controller's leader")
        .route("GET /v1/status/peers", peers, "List the nodes' addresses")
        .route("ANY /v1/acl/{*path}", no_acl, "Refused: there are no ACLs")
        .route("ANY /v1/agent/token/{kind}", no_acl, "Refused: there are no ACLs")
}

/// The HTTP address of the controller's leader.
pub(crate) async fn leader_address(state: &State) -> Result<String, Refusal> {
    let cluster = state.host.client().cluster().await?;
    let leader = cluster.group(GroupId(0)).and_then(|group| group.leader);
    let node = cluster.nodes.iter().find(|node| Some(node.id) == leader).or(cluster.nodes.first());
    Ok(node.map(|node| node.http.clone()).unwrap_or_default())
}

async fn leader(state: State) -> Result<Json<String>, Refusal> {
    Ok(Json(leader_address(&state).await?))
}

async fn peers(state: State) -> Result<Json<Vec<String>>, Refusal> {
    let cluster = state.host.client().cluster().await?;
    Ok(Json(cluster.nodes.into_iter().map(|node| node.http).collect()))
}
