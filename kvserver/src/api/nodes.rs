//! `/v1/cluster/nodes`: drains and removes nodes, and sets the dead-node timeout.

use crate::api::controller::{self, Changing, ID, change_doc};
use crate::api::tokens::forget_node;
use crate::http::context::RequestContext;
use crate::http::response::Response;
use crate::http::route::{DELETE, POST, PUT, Route, limited};
use crate::whole::whole;
use http_routes::Permission::Cluster;
use http_routes::{Content, Problem};
use proto::{ControllerChange, NodeId, Right};
use schemars::JsonSchema;
use serde::Deserialize;
use shardctrler::bounds::DEAD_AFTER_MIN_MS;

pub(super) fn routes() -> Vec<Route> {
    vec![
        Route::new(PUT, "/v1/cluster/nodes", Cluster(Right::Admin), limited(set)).doc(
            change_doc("setNodes", "Set when a silent node counts as dead")
                .details("After this long without a heartbeat, a node's replicas are rebuilt on other nodes.")
                .body(Content::request::<Judgement>()),
        ),
        Route::new(DELETE, "/v1/cluster/nodes/{id}", Cluster(Right::Admin), limited(remove))
            .doc(change_doc("removeNode", "Remove a node that holds no replica").parameters(&[ID])),
        Route::new(POST, "/v1/cluster/nodes/{id}/drain", Cluster(Right::Admin), limited(drain))
            .doc(change_doc("drainNode", "Move all replicas off a node").parameters(&[ID])),
        Route::new(POST, "/v1/cluster/nodes/{id}/undrain", Cluster(Right::Admin), limited(undrain))
            .doc(change_doc("undrainNode", "Cancel a drain").parameters(&[ID])),
    ]
}

/// The time after which a silent node counts as dead.
#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(rename = "JudgementOfNodes")]
struct Judgement {
    #[serde(deserialize_with = "whole")]
    #[schemars(range(min = DEAD_AFTER_MIN_MS))]
    dead_after_ms: u64,
}

async fn set(mut context: RequestContext<'_>) -> Result<Response, Problem> {
    let changing = Changing::of(&context)?;
    let Judgement { dead_after_ms } = controller::body(&mut context).await?;
    changing.carry_out(ControllerChange::DeadAfter { ms: dead_after_ms }).await
}

async fn remove(context: RequestContext<'_>) -> Result<Response, Problem> {
    let (changing, node) = named(&context)?;
    let removed = changing.carry_out(ControllerChange::NodeRemove { node }).await?;
    forget_node(context.server, node).await;
    Ok(removed)
}

async fn drain(context: RequestContext<'_>) -> Result<Response, Problem> {
    let (changing, node) = named(&context)?;
    changing.carry_out(ControllerChange::NodeDrain { node }).await
}

async fn undrain(context: RequestContext<'_>) -> Result<Response, Problem> {
    let (changing, node) = named(&context)?;
    changing.carry_out(ControllerChange::NodeUndrain { node }).await
}

/// Parses the change's options and the node id in the path.
fn named<'a>(context: &RequestContext<'a>) -> Result<(Changing<'a>, NodeId), Problem> {
    Ok((Changing::of(context)?, NodeId(controller::id(context, "id")?)))
}
