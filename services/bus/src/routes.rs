//! `/v1/bus/feeds`: how another node listens to this one.

use crate::bus::Bus;
use crate::feed::{Feed, Wanted};
use crate::interest::Interest;
use crate::message::Cursor;
use axum::body::Body;
use axum::extract::{Path, Query, State};
use axum::response::Response;
use bytes::Bytes;
use client::NodeId;
use futures_util::stream;
use service_host::{Host, Problem};
use std::io;
use std::sync::Arc;

/// Takes the feed away that another node does not listen to any more.
struct Open(Arc<Bus>, u64);

impl Drop for Open {
    fn drop(&mut self) {
        self.0.close_feed(self.1);
    }
}

/// `GET /v1/bus/feeds/{feed}?node=2`: what another node wants to hear, for as long as it listens.
pub(crate) async fn listen(
    State(host): State<Host>,
    Path(id): Path<u64>,
    Query(parameters): Query<Vec<(String, u64)>>,
) -> Result<Response, Problem> {
    if let Some((name, _)) = parameters.iter().find(|(name, _)| name != "node") {
        return Err(Problem::bad_request(format!("unknown query parameter {name}: this route takes node")));
    }
    let listener = parameters.first().map(|(_, node)| NodeId(*node));
    let (bus, feed) = (Bus::of(&host), Arc::new(Feed::new(listener)));
    bus.open_feed(id, feed.clone());
    let frames = stream::unfold((feed, Open(bus, id)), async |(feed, open)| {
        Some((Ok::<_, io::Error>(feed.next().await), (feed, open)))
    });
    // It ends with the node, and not only when the other one leaves.
    let frames = futures_util::StreamExt::take_until(frames, host.stopping());
    Ok(Response::new(Body::from_stream(frames)))
}

/// `POST /v1/bus/feeds/{feed}`: all that another node wants to hear from now on.
pub(crate) async fn want(State(host): State<Host>, Path(id): Path<u64>, body: Bytes) -> Result<(), Problem> {
    let feed = Bus::of(&host).feed(id).ok_or_else(Problem::unknown_path)?;
    let (mut bytes, mut all) = (Cursor(body), Vec::new());
    while let Some(interest) = Interest::read(&mut bytes) {
        let (Some((has_group, group)), Some((_, ears))) = (bytes.take(), bytes.take()) else { break };
        let ears = ears.first_chunk::<4>().map_or(1, |ears| u32::from_be_bytes(*ears));
        all.push(Wanted { interest, group: (has_group == 1).then_some(group), ears });
    }
    Bus::of(&host).report(id, &feed, all);
    Ok(())
}
