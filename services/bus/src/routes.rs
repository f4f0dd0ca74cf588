//! `/v1/bus/feeds`: the routes by which other nodes subscribe to this node's messages.

use axum::body::Body;
use axum::extract::{Extension, Path, Query, State};
use axum::response::Response;
use bytes::Bytes;
use client::NodeId;
use schemars::JsonSchema;
use serde::Deserialize;
use service_bus_engine::{INTEREST_BYTES_MAX, open_feed, replace_feed_subscriptions};
use service_host::Right::Write;
use service_host::{Caller, Host, Problem, Routes};

/// Only nodes call these. A feed can join consumer groups, so a token that only reads may not open one.
pub(crate) fn routes() -> Routes {
    Routes::new()
        .route(
            "GET /feeds/{feed}",
            Write,
            stream_messages,
            "openFeed",
            "Between nodes: stream this node's messages",
        )
        .route(
            "POST /feeds/{feed}",
            Write,
            replace_subscriptions,
            "setInterests",
            "Between nodes: replace a feed's interests",
        )
        .body_bytes_max(INTEREST_BYTES_MAX)
}

#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
struct FeedQueryParams {
    /// The id of the node that listens.
    node: Option<u64>,
}

async fn stream_messages(
    State(host): State<Host>,
    Extension(caller): Extension<Caller>,
    Path(id): Path<u64>,
    Query(FeedQueryParams { node }): Query<FeedQueryParams>,
) -> Result<Response, Problem> {
    refuse_topic_scope(&caller)?;
    let frames = open_feed(host, id, node.map(NodeId));
    Ok(Response::new(Body::from_stream(frames)))
}

async fn replace_subscriptions(
    State(host): State<Host>,
    Extension(caller): Extension<Caller>,
    Path(id): Path<u64>,
    body: Bytes,
) -> Result<(), Problem> {
    refuse_topic_scope(&caller)?;
    replace_feed_subscriptions(&host, id, body).then_some(()).ok_or_else(Problem::unknown_path)
}

/// A feed carries all topics.
fn refuse_topic_scope(caller: &Caller) -> Result<(), Problem> {
    if caller.topic_scope().is_limited() {
        let why = format!("the token {} may not use a feed: it is limited to some topics", caller.name());
        return Err(proto::Error::new(proto::Code::Forbidden, why).into());
    }
    Ok(())
}
