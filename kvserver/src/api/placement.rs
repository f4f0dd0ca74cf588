//! `/v1/cluster/rebalance` and `/v1/cluster/plan`: shards and replicas balanced, and what a change would move.

use crate::api::controller::{self, CHANGE, CHANGE_AS_SAID, Changing};
use crate::api::headers;
use crate::http::about::{About, Body, Content, Status};
use crate::http::exchange::Asked;
use crate::http::front::Response;
use crate::http::needs::Needs;
use crate::http::problem::Problem;
use crate::http::route::{Endpoint, Route};
use crate::service::PlanJson;
use crate::whole::whole_or_null;
use proto::{ControllerChange, GroupId, NewGroups, Right};
use schemars::JsonSchema;
use serde::Deserialize;
use shardctrler::bounds::GROUPS_MAX;

pub(super) const ROUTES: &[Route] = &[
    Route {
        path: "/v1/cluster/rebalance",
        endpoints: &[Endpoint {
            methods: &["POST"],
            answer: |exchange| Box::pin(exchange.work(rebalance)),
            needs: Needs::Cluster(Right::Admin),
            about: &REBALANCE,
        }],
    },
    Route {
        path: "/v1/cluster/plan",
        endpoints: &[Endpoint {
            methods: &["POST"],
            answer: |exchange| Box::pin(exchange.work(plan)),
            needs: Needs::Cluster(Right::Read),
            about: &PLAN,
        }],
    },
];

const REBALANCE: About =
    About { id: "rebalance", summary: "Balance shards over groups and replicas over nodes", ..CHANGE };

const PLAN: About = About {
    id: "plan",
    summary: "Which moves a change would bring about; nothing is changed",
    details: "Either `add_groups` or `remove_group`.",
    body: Some(Body { is_required: true, contents: &[Content::taken::<Planned>()] }),
    answers: &[
        Status::new(200, "The moves, by shard.", &[headers::EPOCH]).with(&[Content::given::<PlanJson>()])
    ],
    ..CHANGE_AS_SAID
};

/// What to plan: one of the two.
#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(rename = "PlannedChange")]
struct Planned {
    #[serde(default, deserialize_with = "whole_or_null")]
    #[schemars(range(min = 1, max = GROUPS_MAX))]
    add_groups: Option<u32>,
    #[serde(default, deserialize_with = "whole_or_null")]
    #[schemars(range(min = 1))]
    remove_group: Option<u64>,
}

async fn rebalance(asked: Asked<'_>) -> Result<Response, Problem> {
    Changing::of(&asked)?.carry_out(ControllerChange::ShardRebalance).await
}

async fn plan(mut asked: Asked<'_>) -> Result<Response, Problem> {
    let changing = Changing::of(&asked)?;
    let Planned { add_groups, remove_group } = controller::body(&mut asked).await?;
    let change = match (add_groups, remove_group) {
        (Some(count), None) => ControllerChange::GroupAdd { groups: NewGroups::Count(count), weight: 1 },
        (None, Some(group)) => ControllerChange::GroupRemove { group: GroupId(group) },
        _ => return Err(Problem::bad_request("body must hold either add_groups or remove_group")),
    };
    changing.plan(change).await
}
