//! The commands that monitors send in place of a handshake. The line `auth TOKEN` may come first.

use crate::endpoint::ZooKeeperEndpoint;
use crate::statistics::{LatencySummary, TrafficCounts};
use crate::znode_reader::count_descendants;
use client::tree::{TreeError, TreeState};
use service_host::{Connection, Failure};
use std::net::SocketAddr;
use tokio::io::{AsyncReadExt, AsyncWriteExt};

/// It begins with the release whose protocol this is. Clients choose their requests by that.
const VERSION: &str = concat!("3.8.0-flotilla-", env!("CARGO_PKG_VERSION"));

/// Monitors look for this text.
const NOT_SERVING: &str = "This ZooKeeper instance is not currently serving requests\n";

struct ServerReport {
    state: TreeState,
    mode: &'static str,
    znodes: u64,
    latency: LatencySummary,
    total: TrafficCounts,
    connections: Vec<(SocketAddr, TrafficCounts)>,
}

pub(crate) async fn answer(
    endpoint: &ZooKeeperEndpoint,
    mut connection: Connection,
    mut word: Vec<u8>,
) -> Result<(), Failure> {
    let auth = connection.pass();
    if word == b"auth" {
        let token = connection.line().await?.unwrap_or_default();
        if let Err(error) = auth.show(token.trim()) {
            return Ok(connection.write_all(format!("{}\n", error.message).as_bytes()).await?);
        }
        connection.read_exact(&mut word).await?;
    }
    let word = String::from_utf8_lossy(&word);
    let text = match &word[..] {
        "ruok" => "imok".into(),
        "isro" => "rw".into(),
        "envi" => format!("Environment:\nzookeeper.version={VERSION}\n"),
        "srvr" | "stat" | "mntr" if !auth.is_good() => {
            format!("{word} is not executed because it needs a token: send the line `auth TOKEN` first.\n")
        }
        "srvr" | "stat" | "mntr" => match ServerReport::gather(endpoint).await {
            Ok(report) if word == "mntr" => report.to_metrics(),
            Ok(report) => report.to_summary(word == "stat"),
            Err(error) => {
                tracing::debug!(%error, "the ZooKeeper endpoint cannot read its tree");
                NOT_SERVING.into()
            }
        },
        _ => format!("{} is not executed because it is not in the whitelist.\n", word.escape_default()),
    };
    Ok(connection.write_all(text.as_bytes()).await?)
}

impl ServerReport {
    async fn gather(endpoint: &ZooKeeperEndpoint) -> Result<Self, TreeError> {
        let (state, cluster) = (endpoint.open_tree().await?, endpoint.host.client().cluster().await?);
        let group = cluster.group(cluster.group_of(cluster.shard_of(endpoint.tree.routing_key())));
        let is_leader = group.and_then(|group| group.leader) == Some(endpoint.host.node());
        let znodes = 1 + count_descendants(&endpoint.stale_tree, "/", state.revision).await?;
        let (total, connections) = endpoint.statistics.traffic();
        let mode = if is_leader { "leader" } else { "follower" };
        Ok(Self { state, mode, znodes, latency: endpoint.statistics.latency(), total, connections })
    }

    fn to_summary(&self, has_clients: bool) -> String {
        let Self { mode, znodes, latency, total: TrafficCounts { received, sent, queued, .. }, .. } = self;
        let clients = self.connections.iter().map(|(peer, TrafficCounts { received, sent, queued, .. })| {
            format!(" /{peer}[1](queued={queued},recved={received},sent={sent})\n")
        });
        let clients =
            if has_clients { format!("Clients:\n{}\n", String::from_iter(clients)) } else { String::new() };
        format!(
            "Zookeeper version: {VERSION}, built on flotilla\n{clients}Latency min/avg/max: {}/{:.4}/{}\nReceived: {received}\n\
             Sent: {sent}\nConnections: {}\nOutstanding: {queued}\nZxid: {:#x}\nMode: {mode}\nNode count: {znodes}\n",
            latency.min.unwrap_or_default().as_millis(),
            latency.mean_ms(),
            latency.max.as_millis(),
            self.connections.len(),
            self.state.revision,
        )
    }

    fn to_metrics(&self) -> String {
        let texts = [
            ("version", format!("{VERSION}, built on flotilla")),
            ("server_state", self.mode.into()),
            ("avg_latency", format!("{:.4}", self.latency.mean_ms())),
        ];
        let numbers = [
            ("max_latency", self.latency.max.as_millis() as u64),
            ("min_latency", self.latency.min.unwrap_or_default().as_millis() as u64),
            ("packets_received", self.total.received),
            ("packets_sent", self.total.sent),
            ("num_alive_connections", self.connections.len() as u64),
            ("outstanding_requests", self.total.queued),
            ("znode_count", self.znodes),
            ("watch_count", self.total.watched_paths),
            ("global_sessions", self.state.leases),
            ("approximate_data_size", self.state.bytes),
        ];
        let all = texts.into_iter().chain(numbers.map(|(name, number)| (name, number.to_string())));
        all.map(|(name, value)| format!("zk_{name}\t{value}\n")).collect()
    }
}
