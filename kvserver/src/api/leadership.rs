//! `/v1/cluster/groups/{id}/lead`: transfers a group's leadership.

use crate::api::calls::TIMEOUT;
use crate::api::controller::{self, IF_EPOCH};
use crate::api::refusals::{OF_BODIES, OF_MAP, TRANSFER_REFUSED};
use crate::http::about::{About, Body, Content, Parameter, Status};
use crate::http::condition;
use crate::http::exchange::Asked;
use crate::http::front::{GRACE, Response};
use crate::http::json;
use crate::http::needs::Needs;
use crate::http::problem::Problem;
use crate::http::route::{Endpoint, Route};
use crate::service::{LeaderJson, TransferError};
use crate::whole::whole;
use proto::{Code, Error, GroupId, NodeId, Right};
use schemars::JsonSchema;
use serde::Deserialize;
use tokio::time::timeout_at;

pub(super) const ROUTES: &[Route] = &[Route {
    path: "/v1/cluster/groups/{id}/lead",
    endpoints: &[Endpoint {
        methods: &["POST"],
        answer: |exchange| Box::pin(exchange.work(lead)),
        needs: Needs::Cluster(Right::Admin),
        about: &LEAD,
    }],
}];

const GROUP: Parameter =
    Parameter::path("id", "The group; 0 is the controller.", || json::whole(0..=u64::MAX));

const LEAD: About = About {
    id: "leadGroup",
    summary: "Transfer a group's leadership to a node",
    details: "Answers once the node leads. Balancing leaves the group there until its next election. Repeating the \
              request is safe.",
    takes: &[GROUP, IF_EPOCH, TIMEOUT],
    body: Some(Body { is_required: true, contents: &[Content::taken::<NewLeader>()] }),
    answers: &[Status::new(200, "The node leads.", &[]).with(&[Content::given::<LeaderJson>()])],
    refuses: &[OF_MAP, OF_BODIES, &[TRANSFER_REFUSED]],
};

/// The node that is to lead.
#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(rename = "LeaderRequest")]
struct NewLeader {
    #[serde(deserialize_with = "whole")]
    #[schemars(range(min = 1))]
    node: u64,
}

async fn lead(mut asked: Asked<'_>) -> Result<Response, Problem> {
    let query = asked.query()?;
    let expect = condition::of_change(&asked.head.headers)?;
    let group = controller::id(&asked, "id")?;
    let NewLeader { node } = controller::body(&mut asked).await?;
    let deadline = asked.front.deadline(&query)?;
    let transfer = asked.front.service.transfer_leadership(expect, GroupId(group), NodeId(node), deadline);
    let late = |_| Err(TransferError::Unknown("the transfer did not end within the deadline".into()));
    match timeout_at(deadline + GRACE, transfer).await.unwrap_or_else(late) {
        Ok(term) => Ok(json::answer(&LeaderJson { group, leader: node, term })),
        Err(TransferError::Map(error)) => Err(error.into()),
        Err(TransferError::Refused(why)) => Err(Problem::transfer_refused(why)),
        Err(TransferError::Unavailable(why)) => Err(Error::new(Code::Unavailable, why).into()),
        Err(TransferError::Unknown(why)) => Err(Error::unknown(Code::Timeout, why).into()),
    }
}
