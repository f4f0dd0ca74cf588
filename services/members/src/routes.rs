//! `/v1/members`: the member list, membership events and the node's gossip view.

use crate::events::SharedEvents;
use crate::gossip::Gossip;
use crate::swim::Members;
use crate::{Ear, Noted, noted};
use axum::Json;
use axum::extract::{Extension, Path, State};
use axum::http::StatusCode;
use axum::response::sse::{Event, KeepAlive, Sse};
use futures_util::{Stream, stream};
use service_host::Right::{Read, Write};
use service_host::{Host, Problem, Routes};
use std::collections::BTreeMap;
use std::convert::Infallible;
use std::sync::Arc;

pub(crate) fn routes(ear: &Arc<Ear>) -> Routes {
    Routes::new()
        .route("GET /", Read, list, "list", "List the members whose heartbeats arrive")
        .route("GET /events", Read, events, "watch", "Stream the members that join and leave")
        .route("GET /gossip", Read, peers, "listPeers", "List the gossip peers: address and state, by name")
        .route("POST /gossip/{name}", Write, broadcast, "broadcast", "Spread a text by gossip")
        .status(202)
        .extension(ear)
}

async fn peers(ear: Extension<Arc<Ear>>) -> Result<Json<Members>, Problem> {
    Ok(Json(gossip(&ear)?.members().borrow().clone()))
}

async fn broadcast(ear: Extension<Arc<Ear>>, Path(name): Path<String>, text: String) -> Result<(), Problem> {
    gossip(&ear)?.tell(&name, &text).await.map_err(Problem::bad_request)
}

fn gossip(ear: &Ear) -> Result<Gossip, Problem> {
    let closed = "this node takes no part in the gossip: set services.members.enabled";
    ear.gossip.lock().clone().ok_or_else(|| Problem::new(StatusCode::SERVICE_UNAVAILABLE, closed))
}

async fn list(State(host): State<Host>) -> Result<Json<BTreeMap<String, Noted>>, Problem> {
    Ok(Json(noted(&host.space()).await?.into_iter().collect()))
}

async fn events(
    State(host): State<Host>,
) -> Result<Sse<impl Stream<Item = Result<Event, Infallible>>>, Problem> {
    let receiver = host.shared::<SharedEvents>().subscribe(&host.space()).await?;
    let events =
        stream::unfold(receiver, async |mut receiver| Some((Ok(receiver.recv().await.ok()?), receiver)));
    Ok(Sse::new(events).keep_alive(KeepAlive::default()))
}

/// This node's gossip view of its peers, by name.
pub(crate) fn by_gossip(ear: &Ear) -> Members {
    ear.gossip.lock().as_ref().map(|gossip| gossip.members().borrow().clone()).unwrap_or_default()
}
