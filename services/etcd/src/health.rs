//! A member's health, which the probes, `Status`, the alarms and the metrics all report; and the service `grpc.health.v1.Health`.

use crate::endpoint::{Call, EtcdEndpoint};
use crate::exchange::{Requests, Responses};
use crate::messages::{HealthCheckRequest, HealthCheckResponse};
use crate::status::{GrpcCode, Status};
use client::tree::TreeState;
use common::task::spawn_blocking;
use proto::{GroupId, NodeId};
use serde_json::Value;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, sleep, timeout};

/// A node without a replica asks another, and must report within etcdctl's 5 s that none answers.
const STATE_TIMEOUT: Duration = Duration::from_secs(3);

/// gRPC's health service needs no credentials, so all its callers share one check in this time.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

const NO_LEADER_REASON: &str = "RAFT NO LEADER";

const SERVING: i32 = 1;
const NOT_SERVING: i32 = 2;
const SERVICE_UNKNOWN: i32 = 3;

/// The tree's group as this node sees it. Reading it needs no quorum.
pub(crate) struct TreeGroupView {
    pub(crate) id: GroupId,
    pub(crate) term: u64,
    /// `None` also if the leader has lost its quorum.
    pub(crate) leader: Option<u64>,
    replicas: Vec<NodeId>,
    /// `None` at a node without a replica.
    full_nodes: Option<Vec<NodeId>>,
}

/// What a probe demands.
#[derive(Clone, Copy)]
pub(crate) struct HealthCriteria {
    pub(crate) needs_quorum: bool,
    pub(crate) needs_space: bool,
}

impl TreeGroupView {
    pub(crate) async fn read(endpoint: &EtcdEndpoint) -> Result<Self, Status> {
        let (client, inspector) = (endpoint.host.client(), endpoint.host.inspector());
        // A new view may have to wait for nodes that do not answer.
        let cluster = if endpoint.sends_clients_away() {
            client.cached_cluster()
        } else {
            Arc::new(client.cluster().await?)
        };
        let id = cluster.group_of(cluster.shard_of(endpoint.tree.routing_key()));
        let inspect = move || match inspector {
            Some(node) => (node.is_group_serving(id), node.full_nodes(id)),
            None => (true, Some(Vec::new())),
        };
        let (is_serving, full_nodes) = spawn_blocking(inspect).await.map_err(|_| Status::CANCELLED)?;
        let group = cluster.group(id).ok_or(Status::NO_LEADER)?;
        let leader = group.leader.filter(|_| is_serving && !endpoint.sends_clients_away()).map(|node| node.0);
        Ok(Self { id, term: group.term, leader, replicas: group.replicas.clone(), full_nodes })
    }

    pub(crate) fn has_local_replica(&self) -> bool {
        self.full_nodes.is_some()
    }

    /// The members with the alarm `NOSPACE`: those that are full, and the numbers of an operator's write blocks.
    pub(crate) async fn space_alarms(
        &self,
        endpoint: &EtcdEndpoint,
        mut blocks: Vec<u64>,
    ) -> Result<Vec<u64>, Status> {
        match &self.full_nodes {
            Some(nodes) => blocks.extend(nodes.iter().map(|node| node.0)),
            None if self.leader.is_some() => blocks.extend(self.survey_full_replicas(endpoint).await?),
            None => {}
        }
        blocks.sort_unstable();
        blocks.dedup();
        Ok(blocks)
    }

    /// The replicas that are full, if the others are no majority.
    async fn survey_full_replicas(&self, endpoint: &EtcdEndpoint) -> Result<Vec<u64>, Status> {
        let mut replies = endpoint.host.survey_nodes::<Value>("/v1/status").await?.replies;
        replies.retain(|(node, _)| self.replicas.contains(&node.id));
        let full = replies.iter().filter(|(_, status)| status["refuses_data"][0].is_string());
        let full = Vec::from_iter(full.map(|(node, _)| node.id.0));
        Ok(if replies.len() - full.len() > self.replicas.len() / 2 { Vec::new() } else { full })
    }
}

impl HealthCriteria {
    /// The error is the reason, in etcd's words.
    pub(crate) async fn check(self, endpoint: &EtcdEndpoint) -> Result<(), String> {
        if self.needs_quorum && endpoint.sends_clients_away() {
            return Err(NO_LEADER_REASON.into());
        }
        let read_error = |status: Status| format!("RANGE ERROR:{}", status.message);
        let group = TreeGroupView::read(endpoint).await.map_err(read_error)?;
        let state = match (self.needs_quorum, group.leader) {
            (true, None) => return Err(NO_LEADER_REASON.into()),
            (true, Some(_)) => endpoint.serving_state(false).await,
            (false, _) => local_state(endpoint).await,
        };
        let has_block = state.map_err(read_error)?.write_blocks > 0;
        if self.needs_space
            && (has_block || !group.space_alarms(endpoint, Vec::new()).await.map_err(read_error)?.is_empty())
        {
            return Err("ALARM NOSPACE".into());
        }
        Ok(())
    }
}

/// The tree's state in the nearest replica, however old, and also during an import.
pub(crate) async fn local_state(endpoint: &EtcdEndpoint) -> Result<TreeState, Status> {
    Ok(timeout(STATE_TIMEOUT, endpoint.reader(true).state()).await.map_err(|_| Status::TIMEOUT)??)
}

pub(crate) async fn check(
    call: &Call<'_>,
    request: HealthCheckRequest,
) -> Result<HealthCheckResponse, Status> {
    match serving_status(call, &request.service).await {
        SERVICE_UNKNOWN => Err(Status::fixed(GrpcCode::NotFound, "unknown service")),
        status => Ok(HealthCheckResponse { status }),
    }
}

/// Sends the status, and then each change.
pub(crate) async fn watch(
    call: &Call<'_>,
    requests: &mut Requests,
    responses: &Responses<'_>,
) -> Result<(), Status> {
    let request: HealthCheckRequest = responses.encoding.decode(requests.only_encoded().await?)?;
    let mut sent = None;
    loop {
        let status = serving_status(call, &request.service).await;
        if sent.replace(status) != Some(status) {
            responses.send(HealthCheckResponse { status }).await?;
        }
        sleep(CHECK_INTERVAL).await;
    }
}

/// Clients may avoid a node that does not serve the unnamed service. So a full node does: they must reach it to compact.
async fn serving_status(endpoint: &EtcdEndpoint, service: &str) -> i32 {
    let (shared, needs_space) = match service {
        "" | "readyz" => (&endpoint.monitoring.readiness, false),
        "health" => (&endpoint.monitoring.health, true),
        "livez" => return SERVING,
        _ => return SERVICE_UNKNOWN,
    };
    if endpoint.sends_clients_away() {
        return NOT_SERVING;
    }
    let mut last = shared.lock().await;
    if last.is_none_or(|(ended, _)| ended.elapsed() >= CHECK_INTERVAL) {
        let has_passed =
            Box::pin(HealthCriteria { needs_quorum: true, needs_space }.check(endpoint)).await.is_ok();
        *last = Some((Instant::now(), has_passed));
    }
    if matches!(*last, Some((_, true))) { SERVING } else { NOT_SERVING }
}
