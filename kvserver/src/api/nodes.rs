//! `/v1/cluster/nodes`: nodes drained and forgotten, and when a silent one counts as dead.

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
                .details("A node that was silent for so long has its replicas rebuilt on others.")
                .body(Content::request::<Judgement>()),
        ),
        Route::new(DELETE, "/v1/cluster/nodes/{id}", Cluster(Right::Admin), limited(remove))
            .doc(change_doc("removeNode", "Forget a node that holds no replica").parameters(&[ID])),
        Route::new(POST, "/v1/cluster/nodes/{id}/drain", Cluster(Right::Admin), limited(drain))
            .doc(change_doc("drainNode", "Move all replicas off a node").parameters(&[ID])),
        Route::new(POST, "/v1/cluster/nodes/{id}/undrain", Cluster(Right::Admin), limited(undrain))
            .doc(change_doc("undrainNode", "Take a drain back").parameters(&[ID])),
    ]
}

/// How nodes are judged.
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

/// The node in the path, of which a change is asked.
fn named<'a>(context: &RequestContext<'a>) -> Result<(Changing<'a>, NodeId), Problem> {
    Ok((Changing::of(context)?, NodeId(controller::id(context, "id")?)))
}
