//! `/v1/cluster/nodes`: drains and removes nodes, and sets the dead-node timeout.

use crate::api::controller::{self, ID, MapChangeOptions, map_change_doc};
use crate::api::tokens::revoke_node_token;
use crate::http::context::RequestContext;
use crate::http::response::Response;
use crate::http::route::{DELETE, POST, PUT, Route, limited_handler};
use crate::json_integer::deserialize_integer;
use http_routes::RoutePermission::Cluster;
use http_routes::{BodyContentDoc, Problem};
use proto::{ControllerChange, NodeId, Right};
use schemars::JsonSchema;
use serde::Deserialize;
use shardctrler::bounds::DEAD_AFTER_MIN_MS;

pub(super) fn routes() -> Vec<Route> {
    vec![
        Route::new(PUT, "/v1/cluster/nodes", Cluster(Right::Admin), limited_handler(set_dead_timeout))
            .with_doc(
                map_change_doc("setNodes", "Set when a silent node counts as dead")
                    .with_details(
                        "After this long without a heartbeat, a node's replicas are rebuilt on other nodes.",
                    )
                    .with_required_body(BodyContentDoc::json_request_body::<DeadNodeTimeoutJson>()),
            ),
        Route::new(DELETE, "/v1/cluster/nodes/{id}", Cluster(Right::Admin), limited_handler(remove_node))
            .with_doc(
                map_change_doc("removeNode", "Remove a node that holds no replica").with_parameters(&[ID]),
            ),
        Route::new(POST, "/v1/cluster/nodes/{id}/drain", Cluster(Right::Admin), limited_handler(drain_node))
            .with_doc(map_change_doc("drainNode", "Move all replicas off a node").with_parameters(&[ID])),
        Route::new(
            POST,
            "/v1/cluster/nodes/{id}/undrain",
            Cluster(Right::Admin),
            limited_handler(undrain_node),
        )
        .with_doc(map_change_doc("undrainNode", "Cancel a drain").with_parameters(&[ID])),
    ]
}

/// The time after which a silent node counts as dead.
#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(rename = "JudgementOfNodes")]
struct DeadNodeTimeoutJson {
    #[serde(deserialize_with = "deserialize_integer")]
    #[schemars(range(min = DEAD_AFTER_MIN_MS))]
    dead_after_ms: u64,
}

async fn set_dead_timeout(mut context: RequestContext<'_>) -> Result<Response, Problem> {
    let changing = MapChangeOptions::from_context(&context)?;
    let DeadNodeTimeoutJson { dead_after_ms } = controller::parse_body(&mut context).await?;
    changing.send_map_change(ControllerChange::DeadAfter { ms: dead_after_ms }).await
}

async fn remove_node(context: RequestContext<'_>) -> Result<Response, Problem> {
    let (changing, node) = parse_node_request(&context)?;
    let removed = changing.send_map_change(ControllerChange::NodeRemove { node }).await?;
    revoke_node_token(context.server, node).await;
    Ok(removed)
}

async fn drain_node(context: RequestContext<'_>) -> Result<Response, Problem> {
    let (changing, node) = parse_node_request(&context)?;
    changing.send_map_change(ControllerChange::NodeDrain { node }).await
}

async fn undrain_node(context: RequestContext<'_>) -> Result<Response, Problem> {
    let (changing, node) = parse_node_request(&context)?;
    changing.send_map_change(ControllerChange::NodeUndrain { node }).await
}

/// Parses the change's options and the node id in the path.
fn parse_node_request<'a>(context: &RequestContext<'a>) -> Result<(MapChangeOptions<'a>, NodeId), Problem> {
    Ok((MapChangeOptions::from_context(context)?, NodeId(controller::parse_path_id(context, "id")?)))
}
