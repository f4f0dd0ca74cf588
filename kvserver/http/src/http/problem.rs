//! The HTTP error responses that are specific to the node.

use crate::http::request_id::RequestId;
use bytes::Bytes;
use http_routes::Problem;
use hyper::StatusCode;
use hyper::header::RETRY_AFTER;
use proto::{ControllerError, ProblemCode};

/// A change that the controller refused, and that therefore had no effect.
pub(crate) fn from_controller_error(error: &ControllerError) -> Problem {
    use ControllerError as Of;
    let (bad, missing, conflict) = (StatusCode::BAD_REQUEST, StatusCode::NOT_FOUND, StatusCode::CONFLICT);
    let (status, code) = match error {
        Of::EpochMismatch { .. } => (conflict, "epoch_mismatch"),
        Of::Stale { .. } => (conflict, "stale"),
        Of::Unborn => (StatusCode::SERVICE_UNAVAILABLE, "unborn"),
        Of::Born => (conflict, "born"),
        Of::Invalid { .. } => (bad, "invalid"),
        Of::UnknownNode { .. } => (missing, "unknown_node"),
        Of::UnknownGroup { .. } => (missing, "unknown_group"),
        Of::UnknownShard { .. } => (missing, "unknown_shard"),
        Of::GroupIdUsed { .. } => (conflict, "group_id_used"),
        Of::GroupLeaving { .. } => (conflict, "group_leaving"),
        Of::LastGroup { .. } => (conflict, "last_group"),
        Of::GroupInUse { .. } => (conflict, "group_in_use"),
        Of::NoPlace { .. } => (conflict, "no_place"),
        Of::NoQuorum { .. } => (conflict, "no_quorum"),
        Of::NodeInUse { .. } => (conflict, "node_in_use"),
        Of::ShardMoving { .. } => (conflict, "shard_moving"),
        Of::ShardThere { .. } => (conflict, "shard_there"),
        Of::ShardNotMoving { .. } => (conflict, "shard_not_moving"),
        Of::EpochAhead { .. } => (missing, ProblemCode::EpochAhead.name()),
        Of::EpochForgotten { .. } => (missing, "epoch_forgotten"),
        Of::UnknownSpace { .. } => (missing, "unknown_space"),
        Of::SpaceNameUsed { .. } => (conflict, "space_name_used"),
        Of::LevelTooLow { .. } => (conflict, ProblemCode::LevelTooLow.name()),
        Of::EarlierBuild { .. } => (conflict, "earlier_build"),
    };
    let mut problem = Problem::new_with_code(status, code, error.to_string());
    problem.retryable = matches!(error, Of::Unborn | Of::GroupInUse { .. } | Of::ShardMoving { .. });
    problem
}

/// The whole response as bytes, for a connection that hyper does not serve or no longer serves. The connection closes after it.
pub(crate) fn closing_response_bytes(problem: &Problem) -> Vec<u8> {
    let id = RequestId::generate();
    let response = problem.to_response::<Bytes>(id);
    let seconds = response.headers().get(RETRY_AFTER).and_then(|seconds| seconds.to_str().ok());
    let head = format!(
        "HTTP/1.1 {}\r\ncontent-type: {}\r\nflotilla-request-id: {id}\r\n{}connection: close\r\ncontent-length: {}\r\n\r\n",
        problem.status,
        Problem::MEDIA_TYPE,
        seconds.map(|seconds| format!("retry-after: {seconds}\r\n")).unwrap_or_default(),
        response.body().len()
    );
    [head.as_bytes(), response.body()].concat()
}
