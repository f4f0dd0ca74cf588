//! Three nodes as they are built for use, with the settings that they have by default, on a network and disks in
//! memory. Nothing goes wrong there: no link is lossy, no disk refuses.

use anyhow::{Context, Result, anyhow};
use client::{Client, Config};
use proto::{FormatLevel, SHARDS_DEFAULT};
use raftstore::{LinkConfig, Network, SimulatedClock, Stream};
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

fn endpoint_address(node: u64) -> String {
    format!("{}:6000", host(node))
}

/// What the clients speak.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum ClientProtocol {
    Native,
    Redis,
    Etcd,
}

impl ClientProtocol {
    /// The service that the endpoint needs, and the endpoint.
    fn services(self) -> Option<[Box<dyn Service>; 2]> {
        match self {
            Self::Native => None,
            Self::Redis => Some([Box::new(service_bus::service()), Box::new(service_redis::service())]),
            Self::Etcd => Some([Box::new(service_trees::service()), Box::new(service_etcd::service())]),
        }
    }
}

async fn start_with_endpoint(
    cluster: &SimulatedCluster,
    node: u64,
    [required, endpoint]: [Box<dyn Service>; 2],
) -> Result<Services, Failure> {
    let (mut required_settings, mut settings) = (required.settings(), endpoint.settings());
    (required_settings.is_enabled, settings.is_enabled) = (true, true);
    settings.doors.iter_mut().for_each(|listeners| listeners.listen = endpoint_address(node));
    let enabled = vec![(required, required_settings), (endpoint, settings)];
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
    pub async fn start(protocol: ClientProtocol) -> Result<Self> {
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
            if let Some(enabled) = protocol.services() {
                services.push(start_with_endpoint(&cluster, node, enabled).await.map_err(failure)?);
            } else {
                cluster.start_from(node, cluster.setup(node)).await.map_err(|error| failure(error.into()))?;
            }
        }
        for node in cluster.founders() {
            let missing = cluster.node(node).ready(FORMING_TIME_MAX).await;
            missing.map_err(|missing| anyhow!("n{node} is not ready: {missing}"))?;
            cluster.node(node).reaches(FormatLevel::LATEST).await;
        }
        for services in &services {
            services.start().await;
        }
        Ok(Self { cluster, _services: services })
    }

    /// Connects to the first node's endpoint.
    ///
    /// # Errors
    /// If it has none.
    pub async fn connect_to_endpoint(&self) -> Result<Box<dyn Stream>> {
        let network: Arc<dyn Network> = self.cluster.network.host(CLIENT);
        Ok(network.connect(&endpoint_address(1)).await?)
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
