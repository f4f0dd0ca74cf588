//! `/v1/bus/feeds`: the routes by which other nodes subscribe to this node's messages.

use crate::bus::Bus;
use crate::feed::{OutboundPeerFeed, RemoteSubscription};
use crate::message::TaggedPartReader;
use crate::quota::INTEREST_BYTES_MAX;
use crate::topic_filter::TopicFilter;
use axum::body::Body;
use axum::extract::{Extension, Path, Query, State};
use axum::response::Response;
use bytes::Bytes;
use client::NodeId;
use futures_util::stream;
use proto::FormatLevel;
use schemars::JsonSchema;
use serde::Deserialize;
use service_host::Right::Write;
use service_host::{Caller, Host, Problem, Routes};
use std::io;
use std::sync::Arc;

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

/// Removes a feed when its response stream is dropped.
struct FeedGuard(Arc<Bus>, u64);

impl Drop for FeedGuard {
    fn drop(&mut self) {
        self.0.close_feed(self.1);
    }
}

async fn stream_messages(
    State(host): State<Host>,
    Extension(caller): Extension<Caller>,
    Path(id): Path<u64>,
    Query(FeedQueryParams { node }): Query<FeedQueryParams>,
) -> Result<Response, Problem> {
    refuse_topic_scope(&caller)?;
    let bus = Bus::of(&host);
    let feed = Arc::new(OutboundPeerFeed::new(node.map(NodeId), &bus.backlog));
    bus.open_feed(id, feed.clone());
    let frames = stream::try_unfold((host, feed, FeedGuard(bus, id)), async |(host, feed, open)| {
        Ok::<_, io::Error>(Some((feed.next_chunk(host.stopping()).await?, (host, feed, open))))
    });
    Ok(Response::new(Body::from_stream(frames)))
}

async fn replace_subscriptions(
    State(host): State<Host>,
    Extension(caller): Extension<Caller>,
    Path(id): Path<u64>,
    body: Bytes,
) -> Result<(), Problem> {
    refuse_topic_scope(&caller)?;
    let feed = Bus::of(&host).find_feed(id).ok_or_else(Problem::unknown_path)?;
    let (mut bytes, mut all) = (TaggedPartReader(body), Vec::new());
    while let Some(interest) = TopicFilter::decode(&mut bytes) {
        let (Some((has_group, group)), Some((_, ears))) = (bytes.next_part(), bytes.next_part()) else {
            break;
        };
        let ears = ears.first_chunk::<4>().map_or(1, |ears| u32::from_be_bytes(*ears));
        all.push(RemoteSubscription {
            interest,
            group: (has_group == 1).then_some(group),
            subscribers: ears,
        });
    }
    Bus::of(&host).set_feed_subscriptions(id, &feed, all);
    let level = host.chunks().ok().and_then(|chunks| chunks.format_level().ok());
    if level >= Some(FormatLevel::CLUSTER_SETTINGS) {
        feed.announce_position();
    }
    Ok(())
}

/// A feed carries all topics.
fn refuse_topic_scope(caller: &Caller) -> Result<(), Problem> {
    if caller.topic_scope().is_limited() {
        let why = format!("the token {} may not use a feed: it is limited to some topics", caller.name());
        return Err(proto::Error::new(proto::Code::Forbidden, why).into());
    }
    Ok(())
}
