//! `/v1/cluster/shards`: moves shards between groups.

use crate::api::controller::{self, Changing, change_doc};
use crate::http::context::RequestContext;
use crate::http::response::Response;
use crate::http::route::{POST, Route, limited};
use crate::whole::whole;
use http_routes::Permission::Cluster;
use http_routes::{Content, Problem};
use proto::{ControllerChange, GroupId, Right, ShardId};
use schemars::JsonSchema;
use serde::Deserialize;

pub(super) fn routes() -> Vec<Route> {
    vec![
        Route::new(POST, "/v1/cluster/shards/{id}/move", Cluster(Right::Admin), limited(send)).doc(
            change_doc("moveShard", "Move a shard to another group")
                .parameters(&[controller::shard("id")])
                .body(Content::request::<Destination>()),
        ),
    ]
}

/// The destination group of a shard move.
#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(rename = "ShardDestination")]
struct Destination {
    #[serde(deserialize_with = "whole")]
    #[schemars(range(min = 1))]
    to: u64,
}

async fn send(mut context: RequestContext<'_>) -> Result<Response, Problem> {
    let changing = Changing::of(&context)?;
    let shard = ShardId(controller::id(&context, "id")?);
    let Destination { to } = controller::body(&mut context).await?;
    changing.carry_out(ControllerChange::ShardMove { shard, to: GroupId(to) }).await
}
