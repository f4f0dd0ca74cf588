//! `/v1/cluster/shards`: moves shards between groups.

use crate::api::controller::{self, MapChangeOptions, map_change_doc};
use crate::http::context::RequestContext;
use crate::http::response::Response;
use crate::http::route::{POST, Route, limited_handler};
use crate::json_integer::deserialize_integer;
use http_routes::RoutePermission::Cluster;
use http_routes::{BodyContentDoc, Problem};
use proto::{ControllerChange, GroupId, Right, ShardId};
use schemars::JsonSchema;
use serde::Deserialize;

pub(super) fn routes() -> Vec<Route> {
    vec![
        Route::new(POST, "/v1/cluster/shards/{id}/move", Cluster(Right::Admin), limited_handler(move_shard))
            .with_doc(
                map_change_doc("moveShard", "Move a shard to another group")
                    .with_parameters(&[controller::shard_parameter("id")])
                    .with_required_body(BodyContentDoc::json_request_body::<MoveShardRequest>()),
            ),
    ]
}

/// The destination group of a shard move.
#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(rename = "ShardDestination")]
struct MoveShardRequest {
    #[serde(deserialize_with = "deserialize_integer")]
    #[schemars(range(min = 1))]
    to: u64,
}

async fn move_shard(mut context: RequestContext<'_>) -> Result<Response, Problem> {
    let changing = MapChangeOptions::from_context(&context)?;
    let shard = ShardId(controller::parse_path_id(&context, "id")?);
    let MoveShardRequest { to } = controller::parse_body(&mut context).await?;
    changing.send_map_change(ControllerChange::ShardMove { shard, to: GroupId(to) }).await
}
