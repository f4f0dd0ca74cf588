//! Finds the clients of sessions. Only a connection's node knows its address, so each node serves its own at `/v1/zookeeper/clients`.

use crate::statistics::ConnectionRegistry;
use axum::Json;
use axum::extract::{Query, State};
use client::TopologyNode;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use service_host::{Host, Problem, Right, Routes};
use std::time::Duration;

/// Their ids fit a URL.
pub(crate) const SESSIONS_PER_SURVEY: usize = 200;

/// zk-shell gives up after 3 s.
const NODE_TIMEOUT: Duration = Duration::from_secs(2);

/// The connection that holds a ZooKeeper session.
#[derive(Clone, Deserialize, Serialize, JsonSchema)]
pub(crate) struct SessionClient {
    /// The client's address and port.
    pub(crate) address: String,
    /// The node that it is connected to.
    pub(crate) node: u64,
    /// The names of its token and its logins.
    pub(crate) identity: String,
    /// The zxid at which it opened or resumed the session. If two nodes report a session, the higher one counts.
    epoch: u64,
}

#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
struct SessionClientsQuery {
    /// Up to 200 ids in hexadecimal, with commas between them. The response has an item for each: `null` if it is not connected here.
    sessions: Option<String>,
}

/// Asks all nodes. One that fails is not asked again, so it delays a long listing once.
pub(crate) struct SessionClientLocator<'a> {
    host: &'a Host,
    nodes: Vec<TopologyNode>,
    /// A sentence for each node that has failed.
    pub(crate) warnings: Vec<String>,
}

pub(crate) fn routes() -> Routes {
    Routes::new().route(
        "GET /clients",
        Right::Read,
        get_clients,
        "getClients",
        "Find sessions among this node's connections",
    )
}

pub(crate) fn parse_session(hexadecimal: &str) -> Option<i64> {
    i64::from_str_radix(hexadecimal.trim().trim_start_matches("0x"), 16).ok().filter(|id| *id > 0)
}

impl<'a> SessionClientLocator<'a> {
    pub(crate) async fn new(host: &'a Host) -> Result<Self, client::Error> {
        Ok(Self { host, nodes: host.nodes().await?, warnings: Vec::new() })
    }

    /// The client of each session, if it is connected.
    pub(crate) async fn locate(&mut self, sessions: &[i64]) -> Vec<Option<SessionClient>> {
        let ids = Vec::from_iter(sessions.iter().map(|id| format!("{id:x}")));
        let (path, nodes) =
            (format!("/v1/zookeeper/clients?sessions={}", ids.join(",")), std::mem::take(&mut self.nodes));
        let survey =
            self.host.survey_given_nodes::<Vec<Option<SessionClient>>>(nodes, &path, NODE_TIMEOUT).await;
        let mut clients = vec![None; sessions.len()];
        for (node, reply) in survey.replies {
            clients.iter_mut().zip(reply).for_each(|(known, other)| keep_newer(known, other));
            self.nodes.push(node);
        }
        for (node, reason) in survey.failures {
            self.warnings.push(format!("The clients of node {} are not included: {reason}", node.id.0));
        }
        clients
    }
}

async fn get_clients(
    State(host): State<Host>,
    Query(query): Query<SessionClientsQuery>,
) -> Result<Json<Vec<Option<SessionClient>>>, Problem> {
    let ids: Option<Vec<i64>> =
        query.sessions.unwrap_or_default().split_terminator(',').map(parse_session).collect();
    let ids = ids.filter(|ids| ids.len() <= SESSIONS_PER_SURVEY).ok_or_else(|| {
        Problem::bad_request(format!("sessions must be up to {SESSIONS_PER_SURVEY} ids in hexadecimal"))
    })?;
    let (registry, mut clients, mut next) =
        (host.shared::<ConnectionRegistry>(), vec![None; ids.len()], Some(0));
    while let Some(first) = next {
        next = registry.visit_page(first, &mut |connection| {
            let activity = connection.activity.lock();
            for (_, known) in ids.iter().zip(&mut clients).filter(|(id, _)| **id == activity.session) {
                let (address, identity) = (connection.peer.to_string(), activity.identity.clone());
                keep_newer(
                    known,
                    Some(SessionClient { address, node: host.node().0, identity, epoch: activity.epoch }),
                );
            }
        });
    }
    Ok(Json(clients))
}

/// A resumed session's earlier connection may still be open.
fn keep_newer(known: &mut Option<SessionClient>, other: Option<SessionClient>) {
    if other.as_ref().map(|it| it.epoch) > known.as_ref().map(|it| it.epoch) {
        *known = other;
    }
}
