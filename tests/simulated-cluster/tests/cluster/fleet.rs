//! A simulated cluster with this suite's settings, whose clients use real HTTP on loopback.

use crate::http_client::NodeHttpClient;
use crate::settings::{Settings, cluster_config};
use common::btree::CollectBTree;
use kvserver::{NodeConfig, StartError};
use raftstore::{LinkConfig, SystemClock, TcpNetwork, WallClockSource};
use serde_json::Value;
use simulated_cluster::{ClusterConfig, SimulatedCluster};
use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::ops::Deref;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;
use test_support::TEST_TIMEOUT;

/// Waits for a condition, long enough for a busy machine and a lossy network.
pub(crate) async fn eventually<T, F>(what: &str, look: impl FnMut() -> F) -> T
where
    F: Future<Output = Option<T>>,
{
    test_support::eventually_within(2 * TEST_TIMEOUT, what, look).await
}

/// See the module.
pub(crate) struct Fleet {
    pub(crate) settings: Settings,
    cluster: SimulatedCluster,
    /// Kept for their connection pools. A node takes a new port at each start.
    http_clients: Mutex<BTreeMap<SocketAddr, NodeHttpClient>>,
    is_unreliable: AtomicBool,
}

impl Deref for Fleet {
    type Target = SimulatedCluster;

    fn deref(&self) -> &SimulatedCluster {
        &self.cluster
    }
}

impl Fleet {
    /// Nodes that are ready.
    pub(crate) async fn start(settings: Settings) -> Self {
        let fleet = Self::prepare(settings);
        fleet.start_all().await;
        fleet
    }

    /// Nodes that are not started.
    pub(crate) fn prepare(settings: Settings) -> Self {
        let cluster = SimulatedCluster::new(ClusterConfig {
            crash_seed: settings.seed,
            start_timeout: Some(TEST_TIMEOUT),
            ..cluster_config(settings.nodes)
        });
        let mut fleet = Self {
            settings: settings.clone(),
            cluster,
            http_clients: Mutex::default(),
            is_unreliable: AtomicBool::new(false),
        };
        fleet.reconfigure(settings, Arc::new(SystemClock));
        fleet
    }

    /// Sets the node settings and the wall clock of later starts.
    pub(crate) fn reconfigure(&mut self, settings: Settings, clock: Arc<dyn WallClockSource>) {
        self.settings = settings.clone();
        self.cluster.customize(move |mut setup| {
            setup.config = settings.node_config(setup.config.node.0, 1..=settings.nodes);
            setup.dependencies.clients = Arc::new(TcpNetwork::default());
            setup.dependencies.clock = clock.clone();
            setup
        });
    }

    pub(crate) fn config(&self, node: u64) -> NodeConfig {
        self.settings.node_config(node, self.founders())
    }

    pub(crate) async fn try_start(&self, node: u64, config: NodeConfig) -> Result<(), StartError> {
        self.start_from(node, self.setup_with(node, config)).await
    }

    /// Starts the founders that do not run, and waits until all nodes are ready.
    pub(crate) async fn start_all(&self) {
        self.boot_all().await;
        self.all_ready().await;
    }

    pub(crate) async fn all_ready(&self) {
        self.wait_until_all_ready().await;
        for node in self.up() {
            self.ready(node).await;
        }
    }

    /// Waits until a node's front end says that it is ready.
    pub(crate) async fn ready(&self, node: u64) {
        eventually(&format!("n{node} is ready"), async || {
            (self.http_client(node).get("/readyz").await.status == 200).then_some(())
        })
        .await;
    }

    /// Makes every message late, and loses some, between nodes and on the way from and to clerks.
    ///
    /// Each message takes up to 26 ms, and one write in fifty resets its connection and loses what is in flight: an exchange
    /// between nodes takes several writes, and a lost connection loses more than one message.
    pub(crate) fn make_unreliable(&self) {
        self.is_unreliable.store(true, Ordering::Relaxed);
        let (delay_max, reset_probability) = (Duration::from_millis(26), 0.02);
        self.network.set_default_link(LinkConfig { delay_max, reset_probability, ..LinkConfig::default() });
    }

    pub(crate) fn make_reliable(&self) {
        self.is_unreliable.store(false, Ordering::Relaxed);
        self.network.set_default_link(LinkConfig::default());
    }

    pub(crate) fn is_unreliable(&self) -> bool {
        self.is_unreliable.load(Ordering::Relaxed)
    }

    pub(crate) fn http_client(&self, node: u64) -> NodeHttpClient {
        self.http_client_at(self.http_addresses()[&node])
    }

    pub(crate) fn http_clients(&self) -> BTreeMap<u64, NodeHttpClient> {
        self.http_addresses()
            .into_iter()
            .map(|(node, address)| (node, self.http_client_at(address)))
            .collect_map()
    }

    fn http_client_at(&self, address: SocketAddr) -> NodeHttpClient {
        self.http_clients
            .lock()
            .unwrap()
            .entry(address)
            .or_insert_with(|| NodeHttpClient::new(address))
            .clone()
    }

    /// One replica's status, as its node reports it.
    pub(crate) async fn replica(&self, node: u64, group: u64) -> Value {
        let status = self.http_client(node).get("/v1/status").await.json();
        let groups = status["groups"].as_array().unwrap();
        groups.iter().find(|of| of["id"] == group).unwrap().clone()
    }

    /// The leader of `group`, once all of `among` agree.
    pub(crate) async fn leader_among(&self, group: u64, among: &[u64]) -> u64 {
        eventually("a leader that all agree on", async || {
            let mut seen = BTreeSet::new();
            let mut leads = false;
            for &node in among {
                let replica = self.replica(node, group).await;
                leads |= replica["role"] == "leader" && replica["leader"] == node;
                seen.insert((replica["leader"].as_u64(), replica["term"].as_u64()));
            }
            let (leader, _) = *seen.first()?;
            (seen.len() == 1 && leads).then_some(leader?)
        })
        .await
    }

    pub(crate) async fn leader(&self, group: u64) -> u64 {
        self.leader_among(group, &self.up()).await
    }
}
