//! `/v1/cluster/rebalance` and `/v1/cluster/plan`: rebalances shards and replicas, and previews a change's moves.

use crate::api::controller::{self, MapChangeRequest, change_doc};
use crate::api::headers;
use crate::http::context::RequestContext;
use crate::http::response::Response;
use crate::http::route::{POST, Route, limited};
use crate::json_integer::whole_or_null;
use crate::service::MovePlanJson;
use http_routes::Permission::Cluster;
use http_routes::{BodyContent, Problem, ResponseDoc};
use proto::{ControllerChange, GroupId, GroupsToAdd, Right};
use schemars::JsonSchema;
use serde::Deserialize;
use shardctrler::bounds::GROUPS_MAX;

pub(super) fn routes() -> Vec<Route> {
    vec![
        Route::new(POST, "/v1/cluster/rebalance", Cluster(Right::Admin), limited(rebalance))
            .doc(change_doc("rebalance", "Balance shards over groups and replicas over nodes")),
        Route::new(POST, "/v1/cluster/plan", Cluster(Right::Read), limited(plan_moves)).doc(
            change_doc("plan", "Preview the moves that a change would cause, without applying it")
                .details("Either `add_groups` or `remove_group`.")
                .body(BodyContent::request::<MovePlanRequest>())
                .responses(&[
                    ResponseDoc::json::<MovePlanJson>(200, "The moves, by shard.").headers(&[headers::EPOCH])
                ]),
        ),
    ]
}

/// The change to preview: exactly one of the two fields.
#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(rename = "PlannedChange")]
struct MovePlanRequest {
    #[serde(default, deserialize_with = "whole_or_null")]
    #[schemars(range(min = 1, max = GROUPS_MAX))]
    add_groups: Option<u32>,
    #[serde(default, deserialize_with = "whole_or_null")]
    #[schemars(range(min = 1))]
    remove_group: Option<u64>,
}

async fn rebalance(context: RequestContext<'_>) -> Result<Response, Problem> {
    MapChangeRequest::from_context(&context)?.execute(ControllerChange::ShardRebalance).await
}

async fn plan_moves(mut context: RequestContext<'_>) -> Result<Response, Problem> {
    let changing = MapChangeRequest::from_context(&context)?;
    let MovePlanRequest { add_groups, remove_group } = controller::parse_body(&mut context).await?;
    let change = match (add_groups, remove_group) {
        (Some(count), None) => ControllerChange::GroupAdd { groups: GroupsToAdd::Count(count), weight: 1 },
        (None, Some(group)) => ControllerChange::GroupRemove { group: GroupId(group) },
        _ => return Err(Problem::bad_request("body must hold either add_groups or remove_group")),
    };
    changing.plan(change).await
}
