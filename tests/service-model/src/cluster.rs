//! What a driver provides: access to the nodes, and the faults.

use client::Client;
use futures_util::future::BoxFuture;
use serde_json::Value;
use std::{fmt, io};
use tokio::io::{AsyncRead, AsyncWrite};

/// A cluster that runs all services with their default settings and without tokens. Nodes are numbered from 0.
pub trait Cluster: Send + Sync + 'static {
    /// Opens a connection to a port of a node.
    fn connect(&self, node: usize, port: Port) -> BoxFuture<'_, io::Result<Box<dyn Stream>>>;

    /// Sends one datagram to a port of a node.
    fn send_datagram<'a>(&'a self, node: usize, port: Port, bytes: &'a [u8])
    -> BoxFuture<'a, io::Result<()>>;

    /// A client that starts at this node. It may fail over to others.
    fn client(&self, node: usize) -> Client;

    /// What a correct wall clock shows now, in ms since 1970.
    fn true_wall_ms(&self) -> u64;

    /// Injects a fault.
    ///
    /// # Errors
    /// If the driver cannot inject it. That ends the run.
    fn inject(&self, fault: Fault) -> io::Result<()>;

    /// Whether the driver can run this workload.
    fn supports(&self, _workload: Workload) -> bool {
        true
    }

    /// `host:port` of a server that the nodes reach, that no fault affects, and that answers `GET /healthz` with 200 within half
    /// a second. Without one, a run has no HTTP health checks and no balancer probe.
    fn backend_address(&self) -> Option<String> {
        None
    }

    /// The `kind` and `what` of an order that the driver's workers execute. Without one, a run submits no orders.
    fn work_order(&self, _task: &str) -> Option<Value> {
        None
    }

    /// The task's name for each time that a worker began a [`work_order`](Self::work_order).
    ///
    /// # Errors
    /// If the driver cannot read its record. That ends the run.
    fn executions(&self) -> io::Result<Vec<String>> {
        Ok(Vec::new())
    }

    /// The page at `/` of a site that the driver has published. Without one, a run has no web probe.
    fn published_page(&self) -> Option<String> {
        None
    }

    /// A folder in which the driver's workers may write. Without one, a run has no MapReduce probe.
    fn output_folder(&self) -> Option<String> {
        None
    }
}

/// A connection to a node.
pub trait Stream: AsyncRead + AsyncWrite + Send + Unpin {}

impl<T: AsyncRead + AsyncWrite + Send + Unpin> Stream for T {}

/// A port of a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Port {
    /// The node's own HTTP API.
    Http,
    /// The Redis protocol.
    Redis,
    /// Consul's HTTP API.
    Consul,
    /// The line protocol of topics.
    Pubsub,
    /// The line protocol of the chat.
    Chat,
    /// The web server.
    Web,
    /// The load balancer's HTTP port.
    Balancer,
    /// DNS over TCP.
    Dns,
    /// Heartbeats over UDP.
    Members,
}

impl Port {
    /// The ports that services open.
    pub const DOORS: [Self; 8] = [
        Self::Redis,
        Self::Consul,
        Self::Pubsub,
        Self::Chat,
        Self::Web,
        Self::Balancer,
        Self::Dns,
        Self::Members,
    ];

    /// The name of the service that opens the port, as in the settings.
    pub fn service(self) -> Option<&'static str> {
        match self {
            Self::Http => None,
            Self::Redis => Some("redis"),
            Self::Consul => Some("consul"),
            Self::Pubsub => Some("pubsub"),
            Self::Chat => Some("chat"),
            Self::Web => Some("web"),
            Self::Balancer => Some("balancer"),
            Self::Dns => Some("dns"),
            Self::Members => Some("members"),
        }
    }
}

/// One change to one node's machine.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fault {
    /// The wall clock jumps. The monotonic clock does not.
    SetClock {
        /// The node.
        node: usize,
        /// The new distance from the true time, within ten years.
        offset_ms: i64,
    },
    /// The node stops running. Its clocks continue, and its sockets stay open.
    Pause {
        /// The node.
        node: usize,
    },
    /// The node runs again.
    Resume {
        /// The node.
        node: usize,
    },
}

/// Names nodes from `n1`, as their logs do.
impl fmt::Display for Fault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match *self {
            Self::SetClock { node, offset_ms } => write!(f, "n{} clock offset {offset_ms:+} ms", node + 1),
            Self::Pause { node } => write!(f, "n{} pauses", node + 1),
            Self::Resume { node } => write!(f, "n{} resumes", node + 1),
        }
    }
}

/// The clients of one service.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Workload {
    /// Redis strings and collections with a TTL.
    RedisExpiry,
    /// A lock by `SET NX PX`.
    RedisLocks,
    /// Consul sessions with a TTL, and their locks.
    ConsulLocks,
    /// The lock of `service-recipes`.
    RecipeLocks,
    /// Instances with a TTL, and checks with `gone_after_ms`.
    Registry,
    /// Heartbeats by UDP.
    Members,
    /// Persistent topics: retention, a named subscriber and a consumer group.
    Topics,
    /// Names in the chat.
    Chat,
    /// A cron schedule.
    Schedules,
    /// Orders for workers.
    Work,
    /// A probe of the web server.
    Web,
    /// A probe of the load balancer.
    Balancer,
    /// A probe of DNS.
    Dns,
    /// A MapReduce job.
    MapReduce,
    /// A stream job.
    Streams,
    /// A Redis database that evicts.
    RedisCache,
}

impl Workload {
    /// All workloads.
    pub const ALL: [Self; 16] = [
        Self::RedisExpiry,
        Self::RedisLocks,
        Self::ConsulLocks,
        Self::RecipeLocks,
        Self::Registry,
        Self::Members,
        Self::Topics,
        Self::Chat,
        Self::Schedules,
        Self::Work,
        Self::Web,
        Self::Balancer,
        Self::Dns,
        Self::MapReduce,
        Self::Streams,
        Self::RedisCache,
    ];
}
