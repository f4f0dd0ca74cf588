//! The figures of `srvr`, `stat` and `mntr`, and the settings of `conf`.

use super::ensemble::{leader_metrics, server_mode};
use crate::endpoint::ZooKeeperEndpoint;
use crate::statistics::{LatencySummary, TrafficCounts};
use client::TopologyGroup;
use client::tree::TreeState;
use rustix::process::{Resource, getrlimit};
use service_host::Failure;
use std::net::SocketAddr;

/// It begins with the release whose protocol this is. Clients choose their requests by that.
pub(super) const VERSION: &str = concat!("3.8.0-flotilla-", env!("CARGO_PKG_VERSION"));

pub(super) struct ZooKeeperServerReport {
    state: TreeState,
    group: TopologyGroup,
    mode: &'static str,
    znodes: u64,
    latency: LatencySummary,
    total: TrafficCounts,
    connections: usize,
}

pub(super) fn version_line() -> String {
    format!("Zookeeper version: {VERSION}, built on flotilla\n")
}

/// Solr takes a line without a value for an error. `maxClientCnxns` is a limit for each address, and 0 means none.
pub(super) fn format_configuration(
    endpoint: &ZooKeeperEndpoint,
    local: SocketAddr,
    is_secure: bool,
) -> String {
    format!(
        "{}={}\nmaxClientCnxns=0\nminSessionTimeout={}\nmaxSessionTimeout={}\nserverId={}\n",
        if is_secure { "secureClientPort" } else { "clientPort" },
        local.port(),
        endpoint.negotiate_timeout_ms(0),
        endpoint.negotiate_timeout_ms(i32::MAX),
        endpoint.host.node().0,
    )
}

impl ZooKeeperServerReport {
    pub(super) async fn gather(endpoint: &ZooKeeperEndpoint) -> Result<Self, Failure> {
        let (state, cluster) = (endpoint.open_tree().await?, endpoint.host.client().cluster().await?);
        let group = cluster.group(cluster.group_of(cluster.shard_of(endpoint.tree.routing_key())));
        let group = group.ok_or("the tree's group is unknown")?.clone();
        let znodes = endpoint.census.znodes(&endpoint.stale_tree, &state).await?;
        let (total, connections) = endpoint.statistics.connections.traffic();
        let mode = server_mode(&group, endpoint.host.node());
        Ok(Self { state, group, mode, znodes, latency: endpoint.statistics.latency(), total, connections })
    }

    pub(super) fn format_summary(&self) -> String {
        let Self {
            mode,
            znodes,
            latency,
            connections,
            total: TrafficCounts { received, sent, queued, .. },
            ..
        } = self;
        format!(
            "Latency min/avg/max: {}/{:.4}/{}\nReceived: {received}\nSent: {sent}\nConnections: {connections}\n\
             Outstanding: {queued}\nZxid: {:#x}\nMode: {mode}\nNode count: {znodes}\n",
            latency.min.unwrap_or_default().as_millis(),
            latency.mean_ms(),
            latency.max.as_millis(),
            self.state.revision,
        )
    }

    pub(super) async fn format_metrics(&self, endpoint: &ZooKeeperEndpoint) -> Result<String, Failure> {
        let ephemerals = endpoint.census.ephemerals(&endpoint.stale_tree, &self.state).await?;
        let mut numbers = vec![
            ("max_latency", self.latency.max.as_millis() as u64),
            ("min_latency", self.latency.min.unwrap_or_default().as_millis() as u64),
            ("packets_received", self.total.received),
            ("packets_sent", self.total.sent),
            ("num_alive_connections", self.connections as u64),
            ("outstanding_requests", self.total.queued),
            ("znode_count", self.znodes),
            ("watch_count", self.total.watched_paths),
            ("global_sessions", self.state.leases),
            ("approximate_data_size", self.state.bytes),
            ("ephemerals_count", ephemerals.znodes),
            ("uptime", endpoint.statistics.started.elapsed().as_millis() as u64),
            ("quorum_size", self.group.replicas.len() as u64),
        ];
        numbers.extend(count_open_descriptors().map(|open| ("open_file_descriptor_count", open)));
        numbers.extend(getrlimit(Resource::Nofile).current.map(|limit| ("max_file_descriptor_count", limit)));
        if self.mode == "leader" {
            numbers.extend(leader_metrics(&endpoint.host, &self.group).await?);
        }
        let mut text = format!(
            "zk_version\t{VERSION}, built on flotilla\nzk_server_state\t{}\nzk_avg_latency\t{:.4}\n",
            self.mode,
            self.latency.mean_ms()
        );
        text.extend(numbers.iter().map(|(name, number)| format!("zk_{name}\t{number}\n")));
        Ok(text)
    }
}

/// Without the one that lists them.
fn count_open_descriptors() -> Option<u64> {
    Some(std::fs::read_dir("/proc/self/fd").ok()?.count().saturating_sub(1) as u64)
}
