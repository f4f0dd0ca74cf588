//! Starts the nodes, takes all clients through each step together, and checks the nodes' memory.

use super::connector::Connector;
use crate::support::{Api, ClusterExt, SecuredCluster, ShapeExt, certify, configure_tls, require_tokens};
use futures_util::FutureExt;
use futures_util::future::{LocalBoxFuture, join_all};
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use serde_json::json;
use std::cell::Cell;
use std::time::Duration;
use tempfile::TempDir;
use tests::{Cluster, Shape};
use tokio::sync::{Mutex, MutexGuard};
use tokio::task::coop::unconstrained;
use tokio::time::timeout;

const CLIENTS: usize = 1_000;
const LIMIT_BYTES: u64 = 512 << 20;

/// Enough for the old and the new connections, and for a node's reserves.
const DESCRIPTORS_MIN: u64 = 8_192;

/// So many idle clients fit into the memory limit of the shipped manifests, with the default settings.
const IDLE_CLIENTS: usize = 3_000;
pub const SHIPPED_LIMIT_BYTES: u64 = 1 << 30;

/// Ends a step that hangs. All clients share the CPUs with unoptimised nodes.
const STEP_TIMEOUT: Duration = Duration::from_secs(300);

/// `cargo test` runs all tests in one process, whose descriptors may suffice for only one crowd.
static CROWD_LOCK: Mutex<()> = Mutex::const_new(());

/// The node to which the clients connect.
#[derive(Clone, Copy)]
pub enum TargetNode {
    Single,
    /// A single node, whose clients use TLS and a token.
    Secure,
    /// Of the only data group, on three nodes.
    Follower,
}

pub struct CrowdCluster {
    pub cluster: Cluster,
    /// The target node's HTTP API.
    pub api: Api,
    pub api_address: String,
    /// The target node's port for the service, or else that of its HTTP API.
    pub address: String,
    pub connector: Connector,
    limit_bytes: u64,
    _certificates: TempDir,
    _lock: MutexGuard<'static, ()>,
}

impl CrowdCluster {
    /// `service` names a service with a port of its own.
    pub async fn start(target: TargetNode, service: Option<&str>) -> Self {
        Self::start_with_limit(target, service, LIMIT_BYTES).await
    }

    pub async fn start_with_limit(target: TargetNode, service: Option<&str>, limit_bytes: u64) -> Self {
        let lock = reserve_descriptors().await;
        let nodes = match target {
            TargetNode::Single | TargetNode::Secure => 1,
            TargetNode::Follower => 3,
        };
        let mut shape =
            Shape { nodes, ..Shape::default() }.with(&[&format!("memory_bytes_max={limit_bytes}")]);
        let (is_secure, certificates) =
            (matches!(target, TargetNode::Secure), TempDir::new().expect("a directory"));
        if is_secure {
            certify(certificates.path()).await;
            // The harness itself connects without TLS.
            shape.file = Some(configure_tls(certificates.path(), "prefer"));
        }
        let mut cluster = Cluster::prepare(&shape);
        let ports = service.map(|service| cluster.enable(service));
        let (id, api, connector, mut cluster) = if is_secure {
            let mut secured = SecuredCluster { admin: require_tokens(&mut cluster).await, cluster };
            secured.start_all().await;
            let token = secured.create_token(json!({"name": "crowd", "role": "write"})).await;
            (
                1,
                secured.api(1),
                Connector::secure(&certificates.path().join("authority.pem"), token),
                secured.cluster,
            )
        } else {
            cluster.start_all().await;
            let id = cluster.leader(1).await % u64::from(nodes) + 1;
            (id, cluster.api(id), Connector::default(), cluster)
        };
        let api_address = cluster.node(id).http().to_owned();
        let address = ports.map_or_else(|| api_address.clone(), |ports| ports.address(id as u16 - 1));
        Self {
            cluster,
            api,
            api_address,
            address,
            connector,
            limit_bytes,
            _certificates: certificates,
            _lock: lock,
        }
    }

    /// Runs `read` on all connections at once. Panics if a node has ever exceeded its limit.
    #[allow(clippy::print_stderr, reason = "the peak is part of the test's output")]
    pub async fn serve<C>(&self, step: &str, connections: Vec<C>, read: impl AsyncFn(C)) {
        run_step(step, connections.into_iter().map(|connection| read(connection).boxed_local()).collect())
            .await;
        for node in self.cluster.nodes() {
            let peak = node.peak_memory_bytes();
            eprintln!("{step:.60}: n{} has a peak of {} MiB", node.id(), peak >> 20);
            assert!(peak <= self.limit_bytes, "n{} took {} MiB", node.id(), peak >> 20);
        }
    }
}

/// Opens all clients' connections at once. `open` gets the client's number.
pub async fn connect_all<C>(open: impl AsyncFn(usize) -> C) -> Vec<C> {
    run_step("connect", (0..CLIENTS).map(|client| open(client).boxed_local()).collect()).await
}

/// Opens the connections of [`IDLE_CLIENTS`], a crowd at a time.
pub async fn connect_idle_clients<C>(open: impl AsyncFn(usize) -> C) -> Vec<C> {
    let mut connections = Vec::new();
    while connections.len() < IDLE_CLIENTS {
        connections.extend(connect_all(&open).await);
    }
    connections
}

/// Opens all connections, drops them, and opens them again.
pub async fn reconnect_all<C>(open: impl AsyncFn(usize) -> C) -> Vec<C> {
    drop(connect_all(&open).await);
    connect_all(&open).await
}

async fn run_step<T>(step: &str, clients: Vec<LocalBoxFuture<'_, T>>) -> Vec<T> {
    let (finished, count) = (Cell::new(0), clients.len());
    let clients = clients.into_iter().map(|client| client.inspect(|_| finished.set(finished.get() + 1)));
    // The clients share one task. With tokio's budget for a task, most of their polls would do nothing.
    let outputs = timeout(STEP_TIMEOUT, unconstrained(join_all(clients))).await;
    outputs.unwrap_or_else(|_| panic!("{step}: only {} of {count} clients finished", finished.get()))
}

/// Raises the limit of descriptors, and waits until no other crowd uses them.
pub async fn reserve_descriptors() -> MutexGuard<'static, ()> {
    let maximum = getrlimit(Resource::Nofile).maximum;
    assert!(maximum.is_none_or(|limit| limit >= DESCRIPTORS_MIN), "raise `ulimit -Hn` to {DESCRIPTORS_MIN}");
    setrlimit(Resource::Nofile, Rlimit { current: maximum, maximum }).expect("the hard limit allows it");
    CROWD_LOCK.lock().await
}
