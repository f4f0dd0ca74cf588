//! `/v1/cluster/groups/{id}/lead`: transfers a group's leadership.

use crate::api::controller::{self, change_doc};
use crate::api::refusals::TRANSFER_REFUSED;
use crate::http::condition;
use crate::http::context::RequestContext;
use crate::http::response::Response;
use crate::http::route::{POST, Route, limited};
use crate::http::state::GRACE;
use crate::http::{json, problem};
use crate::service::{LeaderJson, TransferError};
use crate::whole::whole;
use http_routes::Permission::Cluster;
use http_routes::{Content, Parameter, Problem};
use hyper::StatusCode;
use proto::{Code, Error, GroupId, NodeId, Right};
use schemars::JsonSchema;
use serde::Deserialize;
use tokio::time::timeout_at;

pub(super) fn routes() -> Vec<Route> {
    vec![
        Route::new(POST, "/v1/cluster/groups/{id}/lead", Cluster(Right::Admin), limited(lead)).doc(
            change_doc("leadGroup", "Transfer a group's leadership to a node")
                .details(
                    "Answers once the node leads. Balancing leaves the group there until its next election. \
                     Repeating the request is safe.",
                )
                .parameters(&[GROUP])
                .body(Content::request::<NewLeader>())
                .json::<LeaderJson>(200, "The node leads.")
                .responses(&[TRANSFER_REFUSED]),
        ),
    ]
}

const GROUP: Parameter =
    Parameter::path("id", "The group; 0 is the controller.", || json::whole(0..=u64::MAX));

/// The transfer's target node.
#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(rename = "LeaderRequest")]
struct NewLeader {
    #[serde(deserialize_with = "whole")]
    #[schemars(range(min = 1))]
    node: u64,
}

async fn lead(mut context: RequestContext<'_>) -> Result<Response, Problem> {
    let query = context.query()?;
    let expect = condition::of_change(&context.head.headers)?;
    let group = controller::id(&context, "id")?;
    let NewLeader { node } = controller::body(&mut context).await?;
    let deadline = context.server.deadline(&query)?;
    let transfer = context.server.service.transfer_leadership(expect, GroupId(group), NodeId(node), deadline);
    let late = |_| Err(TransferError::Unknown("the transfer did not end within the deadline".into()));
    match timeout_at(deadline + GRACE, transfer).await.unwrap_or_else(late) {
        Ok(term) => Ok(json::answer(&LeaderJson { group, leader: node, term })),
        Err(TransferError::Map(error)) => Err(problem::of_controller(&error)),
        Err(TransferError::Refused(why)) => {
            Err(Problem::with_code(StatusCode::CONFLICT, "transfer_refused", why))
        }
        Err(TransferError::Unavailable(why)) => Err(Error::new(Code::Unavailable, why).into()),
        Err(TransferError::Unknown(why)) => Err(Error::unknown(Code::Timeout, why).into()),
    }
}
