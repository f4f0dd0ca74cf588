//! Three nodes as they are built for use, with the settings that they have by default, on a network and disks in
//! memory. Nothing goes wrong there: no link is lossy, no disk refuses.

use crate::redis::RedisConnection;
use anyhow::{Context, Result, anyhow};
use client::{Client, Config};
use kvserver::{Node, NodeConfig, NodeDependencies};
use proto::{FormatLevel, NodeId};
use raftstore::{LinkConfig, Network, RaftMemberAddresses, SimulatedClock, SimulatedDisk, SimulatedNetwork};
use service_host::{Failure, Service, Services};
use simulated_http::Http;
use simulated_services::{DatagramNetwork, mount_services};
use std::sync::Arc;
use std::time::Duration;

/// How long bytes are on their way from host to host, and how long a sync takes: tokio's timers know nothing shorter.
const DELAY: Duration = Duration::from_millis(1);

/// What the nodes' clocks show at first.
const BEGIN_MS: u64 = 1_700_000_000_000;

/// Within which the cluster is formed, by the simulated clock.
const FORMING_TIME_MAX: Duration = Duration::from_secs(60);

const NODES: std::ops::RangeInclusive<u64> = 1..=3;

/// The client's host.
const CLIENT: &str = "10.0.1.1";

fn host(node: u64) -> String {
    format!("10.0.0.{node}")
}

fn address(node: u64) -> RaftMemberAddresses {
    RaftMemberAddresses { peer: format!("{}:7201", host(node)), http: format!("{}:7101", host(node)) }
}

fn config(node: u64) -> NodeConfig {
    let members = NODES.map(|node| (NodeId(node), address(node))).collect();
    NodeConfig::founder("guard", NodeId(node), members)
}

fn redis_address(node: u64) -> String {
    format!("{}:6379", host(node))
}

/// Starts a node with the Redis service, and the bus that it needs.
async fn start_with_redis(config: NodeConfig, parts: NodeDependencies) -> Result<(Node, Services), Failure> {
    let (bus, redis) = (service_bus::service(), service_redis::service());
    let (mut bus_settings, mut redis_settings) = (bus.settings(), redis.settings());
    (bus_settings.is_enabled, redis_settings.is_enabled) = (true, true);
    redis_settings.doors.iter_mut().for_each(|listeners| listeners.listen = redis_address(config.node.0));
    let enabled: Vec<(Box<dyn Service>, _)> =
        vec![(Box::new(bus), bus_settings), (Box::new(redis), redis_settings)];
    let (hooks, services) = mount_services(
        &config,
        enabled,
        parts.clients.clone(),
        DatagramNetwork::default(),
        parts.clock.clone(),
    )?;
    Ok((Node::start_with_services(config, parts, hooks).await?, services.await?))
}

/// See the module; the nodes run for as long as it lives.
pub struct Fleet {
    network: SimulatedNetwork,
    nodes: Vec<Node>,
    _services: Vec<Services>,
}

impl Fleet {
    /// Starts the nodes and waits until they are ready.
    ///
    /// # Errors
    /// What a node says that is not.
    pub async fn start(serves_redis: bool) -> Result<Self> {
        let network = SimulatedNetwork::new();
        network.set_default_link(LinkConfig { delay_min: DELAY, delay_max: DELAY, ..LinkConfig::default() });
        let (mut nodes, mut services) = (Vec::new(), Vec::new());
        for node in NODES {
            let disk = SimulatedDisk::new();
            disk.set_sync_delay(DELAY);
            let (host, clock) = (network.host(&host(node)), SimulatedClock::starting_at(BEGIN_MS));
            let (disk, clock) = (Arc::new(disk), Arc::new(clock));
            let failure = |error: Failure| anyhow!("n{node} does not start: {error}");
            if serves_redis {
                let parts = NodeDependencies {
                    disk: Some(disk),
                    network: host.clone(),
                    clients: host,
                    clock,
                    ..NodeDependencies::default()
                };
                let (started, its_services) = start_with_redis(config(node), parts).await.map_err(failure)?;
                nodes.push(started);
                services.push(its_services);
            } else {
                let started = Node::start_within(config(node), disk, host.clone(), host, clock).await;
                nodes.push(started.map_err(|error| failure(error.into()))?);
            }
        }
        for node in &nodes {
            let missing = node.ready(FORMING_TIME_MAX).await;
            missing.map_err(|missing| anyhow!("{} is not ready: {missing}", node.node()))?;
        }
        for (node, services) in nodes.iter().zip(&services) {
            node.reaches(FormatLevel::SPACES).await;
            services.start().await;
        }
        Ok(Self { network, nodes, _services: services })
    }

    /// Connects to the first node's Redis listener.
    ///
    /// # Errors
    /// If it has none.
    pub async fn connect_redis(&self) -> Result<RedisConnection> {
        let network: Arc<dyn Network> = self.network.host(CLIENT);
        Ok(RedisConnection::new(network.connect(&redis_address(1)).await?))
    }

    /// A client of theirs.
    ///
    /// # Errors
    /// The client's.
    pub async fn connect(&self, seed: u64) -> Result<Client> {
        let seeds = self.nodes.iter().map(|node| address(node.node().0).http).collect();
        let config = Config { seeds, seed: Some(seed), ..Config::default() };
        let http = Http::new(self.network.host(CLIENT));
        let builder = Client::builder().config(config).transport(Arc::new(http));
        builder.connect().await.context("the client is not connected")
    }

    /// How often something was written to the network, and how many bytes that were.
    pub fn sent(&self) -> (u64, u64) {
        let hosts: Vec<String> = NODES.map(host).chain([CLIENT.to_owned()]).collect();
        let links = hosts.iter().flat_map(|from| hosts.iter().map(move |to| self.network.counters(from, to)));
        links.fold((0, 0), |(writes, bytes), link| (writes + link.writes, bytes + link.bytes))
    }
}
