//! Three nodes as they are built for use, with the settings that they have by default, on a network and disks in
//! memory. Nothing goes wrong there: no link is lossy, no disk refuses.

use crate::redis::RedisConnection;
use anyhow::{Context, Result, anyhow};
use client::{Client, Config};
use proto::{FormatLevel, SHARDS_DEFAULT};
use raftstore::{LinkConfig, Network, SimulatedClock};
use service_host::{Failure, Service, Services};
use simulated_cluster::{ClusterConfig, NodeSetup, SimulatedCluster, host, http_address};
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

/// The client's host.
const CLIENT: &str = "10.0.1.1";

fn redis_address(node: u64) -> String {
    format!("{}:6379", host(node))
}

/// Starts a node with the Redis service, and the bus that it needs.
async fn start_with_redis(cluster: &SimulatedCluster, node: u64) -> Result<Services, Failure> {
    let (bus, redis) = (service_bus::service(), service_redis::service());
    let (mut bus_settings, mut redis_settings) = (bus.settings(), redis.settings());
    (bus_settings.is_enabled, redis_settings.is_enabled) = (true, true);
    redis_settings.doors.iter_mut().for_each(|listeners| listeners.listen = redis_address(node));
    let enabled: Vec<(Box<dyn Service>, _)> =
        vec![(Box::new(bus), bus_settings), (Box::new(redis), redis_settings)];
    let setup = cluster.setup(node);
    let (hooks, services) = mount_services(
        &setup.config,
        enabled,
        setup.dependencies.clients.clone(),
        DatagramNetwork::default(),
        setup.dependencies.clock.clone(),
    )?;
    cluster.start_from(node, NodeSetup { hooks, ..setup }).await?;
    Ok(services.await?)
}

/// See the module; the nodes run for as long as it lives.
pub struct Fleet {
    cluster: SimulatedCluster,
    _services: Vec<Services>,
}

impl Fleet {
    /// Starts the nodes and waits until they are ready.
    ///
    /// # Errors
    /// What a node says that is not.
    pub async fn start(serves_redis: bool) -> Result<Self> {
        let mut cluster = SimulatedCluster::new(ClusterConfig {
            name: "guard",
            shards: SHARDS_DEFAULT,
            sync_delay: DELAY,
            ..ClusterConfig::default()
        });
        cluster.customize(|mut setup| {
            setup.dependencies.clock = Arc::new(SimulatedClock::starting_at(BEGIN_MS));
            setup
        });
        cluster.network.set_default_link(LinkConfig {
            delay_min: DELAY,
            delay_max: DELAY,
            ..LinkConfig::default()
        });
        let mut services = Vec::new();
        for node in cluster.founders() {
            let failure = |error: Failure| anyhow!("n{node} does not start: {error}");
            if serves_redis {
                services.push(start_with_redis(&cluster, node).await.map_err(failure)?);
            } else {
                cluster.start_from(node, cluster.setup(node)).await.map_err(|error| failure(error.into()))?;
            }
        }
        for node in cluster.founders() {
            let missing = cluster.node(node).ready(FORMING_TIME_MAX).await;
            missing.map_err(|missing| anyhow!("n{node} is not ready: {missing}"))?;
        }
        for (node, services) in cluster.founders().zip(&services) {
            cluster.node(node).reaches(FormatLevel::SPACES).await;
            services.start().await;
        }
        Ok(Self { cluster, _services: services })
    }

    /// Connects to the first node's Redis listener.
    ///
    /// # Errors
    /// If it has none.
    pub async fn connect_redis(&self) -> Result<RedisConnection> {
        let network: Arc<dyn Network> = self.cluster.network.host(CLIENT);
        Ok(RedisConnection::new(network.connect(&redis_address(1)).await?))
    }

    /// A client of theirs.
    ///
    /// # Errors
    /// The client's.
    pub async fn connect(&self, seed: u64) -> Result<Client> {
        let seeds = self.cluster.founders().map(http_address).collect();
        let config = Config { seeds, seed: Some(seed), ..Config::default() };
        let http = Http::new(self.cluster.network.host(CLIENT));
        let builder = Client::builder().config(config).transport(Arc::new(http));
        builder.connect().await.context("the client is not connected")
    }

    /// How often something was written to the network, and how many bytes that were.
    pub fn sent(&self) -> (u64, u64) {
        let hosts: Vec<String> = self.cluster.founders().map(host).chain([CLIENT.to_owned()]).collect();
        let links =
            hosts.iter().flat_map(|from| hosts.iter().map(move |to| self.cluster.network.counters(from, to)));
        links.fold((0, 0), |(writes, bytes), link| (writes + link.writes, bytes + link.bytes))
    }
}
