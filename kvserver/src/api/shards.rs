//! `/v1/cluster/shards`: moves shards between groups.

use crate::api::controller::{self, MapChangeRequest, change_doc};
use crate::http::context::RequestContext;
use crate::http::response::Response;
use crate::http::route::{POST, Route, limited};
use crate::json_integer::whole;
use http_routes::Permission::Cluster;
use http_routes::{BodyContent, Problem};
use proto::{ControllerChange, GroupId, Right, ShardId};
use schemars::JsonSchema;
use serde::Deserialize;

pub(super) fn routes() -> Vec<Route> {
    vec![
        Route::new(POST, "/v1/cluster/shards/{id}/move", Cluster(Right::Admin), limited(move_shard)).doc(
            change_doc("moveShard", "Move a shard to another group")
                .parameters(&[controller::shard_parameter("id")])
                .body(BodyContent::request::<MoveShardRequest>()),
        ),
    ]
}

/// The destination group of a shard move.
#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(rename = "ShardDestination")]
struct MoveShardRequest {
    #[serde(deserialize_with = "whole")]
    #[schemars(range(min = 1))]
    to: u64,
}

async fn move_shard(mut context: RequestContext<'_>) -> Result<Response, Problem> {
    let changing = MapChangeRequest::from_context(&context)?;
    let shard = ShardId(controller::parse_path_id(&context, "id")?);
    let MoveShardRequest { to } = controller::parse_body(&mut context).await?;
    changing.execute(ControllerChange::ShardMove { shard, to: GroupId(to) }).await
}
