//! `/v1/cluster/moves`: how shards move, and that one stays.

use crate::api::calls::TIMEOUT;
use crate::api::controller::{self, CHANGE, CHANGE_AS_SAID, Changing, IF_EPOCH};
use crate::http::about::{About, Body, Content};
use crate::http::exchange::Asked;
use crate::http::front::Response;
use crate::http::needs::Needs;
use crate::http::problem::Problem;
use crate::http::route::{Endpoint, Route};
use crate::whole::{whole_or_null, whole_or_told_null};
use proto::{ControllerChange, Right, ShardId};
use schemars::JsonSchema;
use serde::Deserialize;
use shardctrler::bounds::MOVES_MAX;

pub(super) const ROUTES: &[Route] = &[
    Route {
        path: "/v1/cluster/moves",
        endpoints: &[Endpoint {
            methods: &["PUT"],
            answer: |exchange| Box::pin(exchange.work(set)),
            needs: Needs::Cluster(Right::Admin),
            about: &SET,
        }],
    },
    Route {
        path: "/v1/cluster/moves/{shard}",
        endpoints: &[Endpoint {
            methods: &["DELETE"],
            answer: |exchange| Box::pin(exchange.work(cancel)),
            needs: Needs::Cluster(Right::Admin),
            about: &CANCEL,
        }],
    },
];

const SET: About = About {
    id: "setMoves",
    summary: "Pause, resume or throttle moves",
    details: "Either `paused`, or both `copy_bytes_per_second` (null for no limit) and `moves_max`.",
    body: Some(Body { is_required: true, contents: &[Content::taken::<Pace>()] }),
    ..CHANGE_AS_SAID
};

const CANCEL: About = About {
    id: "cancelMove",
    summary: "Leave a shard where it is",
    takes: &[controller::shard("shard"), IF_EPOCH, TIMEOUT],
    ..CHANGE
};

/// How moves are to go on: `paused` alone, or both limits.
#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(rename = "PaceOfMoves")]
struct Pace {
    paused: Option<bool>,
    /// Null for no limit, which is not the same as nothing said.
    #[serde(default, deserialize_with = "whole_or_told_null")]
    #[schemars(range(min = 1))]
    copy_bytes_per_second: Option<Option<u64>>,
    #[serde(default, deserialize_with = "whole_or_null")]
    #[schemars(range(min = 1, max = MOVES_MAX))]
    moves_max: Option<u32>,
}

async fn set(mut asked: Asked<'_>) -> Result<Response, Problem> {
    let changing = Changing::of(&asked)?;
    let pace: Pace = controller::body(&mut asked).await?;
    let change = match (pace.paused, pace.copy_bytes_per_second, pace.moves_max) {
        (Some(true), None, None) => ControllerChange::MovesPause,
        (Some(false), None, None) => ControllerChange::MovesResume,
        (None, Some(copy_bytes_per_second), Some(moves_max)) => {
            ControllerChange::MovesThrottle { copy_bytes_per_second, moves_max }
        }
        _ => {
            return Err(Problem::bad_request(
                "body must hold either paused alone, or both copy_bytes_per_second (null: no limit) and moves_max",
            ));
        }
    };
    changing.carry_out(change).await
}

async fn cancel(asked: Asked<'_>) -> Result<Response, Problem> {
    let changing = Changing::of(&asked)?;
    let shard = ShardId(controller::id(&asked, "shard")?);
    changing.carry_out(ControllerChange::MoveCancel { shard }).await
}
