//! The harness: it starts, partitions, crashes, stops and inspects nodes, also while other tasks use them.

use crate::http_client::NodeHttpClient;
use crate::settings::{Settings, host};
use common::btree::CollectBTree;
use futures_util::future::join_all;
use kvserver::moves::watch::TestReplicaInspector;
use kvserver::{Node, NodeConfig, StartError};
use raftstore::{LinkConfig, SimulatedDisk, SimulatedNetwork, SystemClock, WallClockSource};
use serde_json::Value;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use test_support::TEST_TIMEOUT;
use tokio::task::JoinHandle;

/// Waits for a condition, long enough for a busy machine and a lossy network.
pub(crate) async fn eventually<T, F>(what: &str, look: impl FnMut() -> F) -> T
where
    F: Future<Output = Option<T>>,
{
    test_support::eventually_within(2 * TEST_TIMEOUT, what, look).await
}

#[derive(Default)]
struct FleetState {
    disks: BTreeMap<u64, SimulatedDisk>,
    running: BTreeMap<u64, (Arc<Node>, NodeHttpClient)>,
    /// The tasks that dispose of crashed nodes.
    crashed: BTreeMap<u64, JoinHandle<()>>,
    crashes: u64,
    is_unreliable: bool,
}

/// See the module.
pub(crate) struct Fleet {
    pub(crate) settings: Settings,
    pub(crate) network: SimulatedNetwork,
    /// The wall clock of all nodes.
    pub(crate) clock: Arc<dyn WallClockSource>,
    state: Mutex<FleetState>,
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
        Self {
            settings,
            network: SimulatedNetwork::new(),
            clock: Arc::new(SystemClock),
            state: Mutex::default(),
        }
    }

    fn lock(&self) -> MutexGuard<'_, FleetState> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The founders, running or not.
    pub(crate) fn nodes(&self) -> RangeInclusive<u64> {
        1..=self.settings.nodes
    }

    pub(crate) fn config(&self, node: u64) -> NodeConfig {
        self.settings.node_config(node, self.nodes())
    }

    /// A node's disk, which is empty at first.
    pub(crate) fn disk(&self, node: u64) -> SimulatedDisk {
        self.lock().disks.entry(node).or_default().clone()
    }

    pub(crate) fn set_disk(&self, node: u64, disk: SimulatedDisk) {
        self.lock().disks.insert(node, disk);
    }

    // Starting and stopping.

    pub(crate) async fn try_start(&self, node: u64, config: NodeConfig) -> Result<(), StartError> {
        let crashed = self.lock().crashed.remove(&node);
        if let Some(crashed) = crashed {
            crashed.await.unwrap();
        }
        // It is on the host on which it listens.
        let network = self.network.host(config.peer_listen.split(':').next().unwrap());
        let started = Node::start_on(config, Arc::new(self.disk(node)), network, self.clock.clone());
        let started = tokio::time::timeout(TEST_TIMEOUT, started).await.expect("a start comes to an end")?;
        let http_client = NodeHttpClient::new(started.http_address());
        let before = self.lock().running.insert(node, (Arc::new(started), http_client));
        assert!(before.is_none(), "n{node} runs already");
        Ok(())
    }

    pub(crate) async fn start_node(&self, node: u64) {
        let started = self.try_start(node, self.config(node)).await;
        started.unwrap_or_else(|error| panic!("n{node}: {error}"));
    }

    /// Starts the founders that do not run, all at once.
    pub(crate) async fn boot_all(&self) {
        let up = self.up();
        join_all(self.nodes().filter(|node| !up.contains(node)).map(|node| self.start_node(node))).await;
    }

    /// The same, and waits until all nodes are ready.
    pub(crate) async fn start_all(&self) {
        self.boot_all().await;
        self.all_ready().await;
    }

    pub(crate) async fn all_ready(&self) {
        for node in self.up() {
            self.node(node).ready(TEST_TIMEOUT).await.unwrap();
        }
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

    /// Removes a node from the fleet, so that it can be stopped while others serve requests.
    pub(crate) fn take(&self, node: u64) -> Node {
        let (running, _) = self.lock().running.remove(&node).unwrap_or_else(|| panic!("n{node} runs"));
        Arc::into_inner(running).expect("the test no longer holds the node")
    }

    pub(crate) async fn stop(&self, node: u64) {
        self.take(node).shutdown(Duration::from_secs(5)).await.unwrap();
    }

    /// Stops all at once.
    pub(crate) async fn stop_all(&self) {
        let stops = self.up().into_iter().map(|node| self.take(node).shutdown(Duration::from_millis(200)));
        join_all(stops).await.into_iter().for_each(Result::unwrap);
    }

    /// Takes a node's power: what was not synced is lost or torn, and its peers see their connections break.
    pub(crate) fn crash(&self, node: u64) {
        let (dead, network) = (self.take(node), self.network.clone());
        network.power_off(&host(node));
        network.crash_process(&host(node));
        let mut state = self.lock();
        state.crashes += 1;
        let survived =
            state.disks[&node].crash((self.settings.seed ^ (state.crashes << 8)).wrapping_add(node));
        state.disks.insert(node, survived);
        let disposal = common::task::spawn(async move {
            // Its log cannot be closed any more.
            drop(dead.shutdown(Duration::ZERO).await);
            network.power_on(&host(node));
        });
        state.crashed.insert(node, disposal);
    }

    pub(crate) fn crash_all(&self, nodes: &[u64]) {
        nodes.iter().for_each(|node| self.crash(*node));
    }

    pub(crate) async fn restart(&self, node: u64) {
        self.crash(node);
        self.start_node(node).await;
    }

    // The peer network. Callers reach every node.

    /// Cuts `side` off from the other founders.
    pub(crate) fn partition(&self, side: &[u64]) {
        for other in self.nodes().filter(|other| !side.contains(other)) {
            side.iter().for_each(|node| self.network.partition(&[&host(*node)], &[&host(other)]));
        }
    }

    /// Drops all messages from its peers to a node; its own messages still arrive.
    pub(crate) fn deafen(&self, node: u64) {
        self.nodes()
            .filter(|other| *other != node)
            .for_each(|other| self.network.cut(&host(other), &host(node)));
    }

    pub(crate) fn heal(&self) {
        self.network.heal();
    }

    /// Makes every message late, and loses some, between nodes and on the way from and to clerks.
    ///
    /// Each message takes up to 26 ms, and one write in fifty resets its connection and loses what is in flight: an exchange
    /// between nodes takes several writes, and a lost connection loses more than one message.
    pub(crate) fn make_unreliable(&self) {
        self.lock().is_unreliable = true;
        let (delay_max, reset_probability) = (Duration::from_millis(26), 0.02);
        self.network.set_default_link(LinkConfig { delay_max, reset_probability, ..LinkConfig::default() });
    }

    pub(crate) fn make_reliable(&self) {
        self.lock().is_unreliable = false;
        self.network.set_default_link(LinkConfig::default());
    }

    pub(crate) fn is_unreliable(&self) -> bool {
        self.lock().is_unreliable
    }

    // The nodes that run.

    pub(crate) fn up(&self) -> Vec<u64> {
        self.lock().running.keys().copied().collect()
    }

    pub(crate) fn node(&self, node: u64) -> Arc<Node> {
        self.lock().running[&node].0.clone()
    }

    pub(crate) fn http_client(&self, node: u64) -> NodeHttpClient {
        self.lock().running[&node].1.clone()
    }

    pub(crate) fn http_clients(&self) -> BTreeMap<u64, NodeHttpClient> {
        self.lock().running.iter().map(|(id, (_, http_client))| (*id, http_client.clone())).collect_map()
    }

    pub(crate) fn watches(&self) -> BTreeMap<u64, TestReplicaInspector> {
        self.lock().running.iter().map(|(id, (node, _))| (*id, node.watch().clone())).collect_map()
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
