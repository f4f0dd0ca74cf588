//! The nodes and their disks: starts, stops and crashes.

use crate::config::{ClusterConfig, host_of};
use crate::setup::{NodeSetup, empty_disk};
use common::btree::CollectBTree;
use futures_util::future::join_all;
use kvserver::moves::watch::TestReplicaInspector;
use kvserver::{Node, NodeConfig, StartError};
use raftstore::{SimulatedClock, SimulatedDisk, SimulatedNetwork};
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::ops::RangeInclusive;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use tokio::task::JoinHandle;
use tokio::time::timeout;

const READY_TIMEOUT: Duration = Duration::from_secs(60);
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(5);

/// Nodes that stop together have no peer to hand their groups to.
const SHUTDOWN_ALL_TIMEOUT: Duration = Duration::from_millis(200);

/// How long the tasks of a killed node get to end.
const REAP_TIMEOUT: Duration = Duration::from_millis(10);

/// How a crash looks to other hosts. The disk loses or tears unsynced writes either way.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CrashKind {
    /// Connections are reset, and new ones are refused.
    Reset,
    /// All packets vanish until the node starts again.
    Silent,
}

/// A cluster that tasks can share. Its methods panic if a node is not in the state that they need.
pub struct SimulatedCluster {
    /// The network between all hosts.
    pub network: SimulatedNetwork,
    pub(crate) config: ClusterConfig,
    clock: SimulatedClock,
    customize: Box<dyn Fn(NodeSetup) -> NodeSetup + Send + Sync>,
    state: Mutex<ClusterState>,
}

#[derive(Default)]
pub(crate) struct ClusterState {
    disks: BTreeMap<u64, SimulatedDisk>,
    running: BTreeMap<u64, Arc<Node>>,
    /// The tasks that dispose of crashed nodes.
    disposals: BTreeMap<u64, JoinHandle<()>>,
    crashes: u64,
    /// How many faults cut each link; never zero.
    pub(crate) cuts: BTreeMap<(String, String), u32>,
}

impl SimulatedCluster {
    /// A cluster in which no node runs yet. Its links have no delay, and its wall clock follows tokio's clock.
    pub fn new(config: ClusterConfig) -> Self {
        Self {
            network: SimulatedNetwork::new(),
            config,
            clock: SimulatedClock::starting_at(1_000_000),
            customize: Box::new(|setup| setup),
            state: Mutex::default(),
        }
    }

    /// Passes every later setup through `change`, in place of any earlier function.
    pub fn customize(&mut self, change: impl Fn(NodeSetup) -> NodeSetup + Send + Sync + 'static) {
        self.customize = Box::new(change);
    }

    /// The founders, running or not.
    pub fn founders(&self) -> RangeInclusive<u64> {
        1..=self.config.founders
    }

    /// The nodes that run.
    pub fn up(&self) -> Vec<u64> {
        self.lock().running.keys().copied().collect()
    }

    /// A running node. The caller must drop it before the node stops or crashes.
    pub fn node(&self, node: u64) -> Arc<Node> {
        self.lock().running.get(&node).unwrap_or_else(|| panic!("n{node} does not run")).clone()
    }

    /// The replicas of the running nodes.
    pub fn watches(&self) -> BTreeMap<u64, TestReplicaInspector> {
        self.lock().running.iter().map(|(id, node)| (*id, node.watch())).collect_map()
    }

    /// Where the running nodes serve clients.
    pub fn http_addresses(&self) -> BTreeMap<u64, SocketAddr> {
        self.lock().running.iter().map(|(id, node)| (*id, node.http_address())).collect_map()
    }

    /// A node's disk, which is empty at first. A crash replaces it by what has survived.
    pub fn disk(&self, node: u64) -> SimulatedDisk {
        self.lock().disks.entry(node).or_insert_with(|| empty_disk(self.config.sync_delay)).clone()
    }

    /// Gives a node another disk for its next start.
    pub fn set_disk(&self, node: u64, disk: SimulatedDisk) {
        self.lock().disks.insert(node, disk);
    }

    /// What a node would start with.
    pub fn setup(&self, node: u64) -> NodeSetup {
        let (config, network) = (self.config.node_config(node), self.network.host(&self.config.host(node)));
        (self.customize)(NodeSetup::new(config, self.disk(node), network, Arc::new(self.clock)))
    }

    /// The same with other settings. Peers reach the node on the host on which it listens for them.
    pub fn setup_with(&self, node: u64, config: NodeConfig) -> NodeSetup {
        let mut setup = self.setup(node);
        setup.dependencies.network = self.network.host(host_of(&config.peer_listen));
        NodeSetup { config, ..setup }
    }

    /// Starts a node, once nothing is left of its last crash.
    ///
    /// # Errors
    /// The node's reason.
    pub async fn start_from(&self, node: u64, setup: NodeSetup) -> Result<(), StartError> {
        let disposal = self.lock().disposals.remove(&node);
        if let Some(disposal) = disposal {
            disposal.await.expect("a crashed node ends without a panic");
        }
        self.network.power_on(&self.config.host(node));
        let started = match self.config.start_timeout {
            Some(limit) => timeout(limit, setup.start()).await.expect("a start ends in time"),
            None => setup.start().await,
        };
        self.adopt(node, started?);
        Ok(())
    }

    /// Starts a node on its disk. A new node that is no founder joins.
    pub async fn start_node(&self, node: u64) {
        let started = self.start_from(node, self.setup(node)).await;
        started.unwrap_or_else(|error| panic!("n{node} does not start: {error}"));
    }

    /// The same, and waits until it is ready.
    pub async fn start_ready(&self, node: u64) {
        self.start_node(node).await;
        self.wait_until_ready(node).await;
    }

    /// Starts the founders that do not run, all at once.
    pub async fn boot_all(&self) {
        let up = self.up();
        join_all(self.founders().filter(|node| !up.contains(node)).map(|node| self.start_node(node))).await;
    }

    /// Waits until all replicas of the running nodes are open and know their leaders.
    pub async fn wait_until_all_ready(&self) {
        for node in self.up() {
            self.wait_until_ready(node).await;
        }
    }

    /// Takes over a node that the caller has [started](NodeSetup::start).
    pub fn adopt(&self, node: u64, started: Node) {
        let before = self.lock().running.insert(node, Arc::new(started));
        assert!(before.is_none(), "n{node} runs already");
    }

    /// Hands a running node to the caller.
    pub fn take(&self, node: u64) -> Node {
        self.try_take(node).unwrap_or_else(|| panic!("n{node} does not run"))
    }

    /// The same; `None` if it does not run.
    pub fn try_take(&self, node: u64) -> Option<Node> {
        let running = self.lock().running.remove(&node)?;
        Some(Arc::into_inner(running).expect("the test has dropped its handles of the node"))
    }

    /// Shuts a node down gracefully.
    pub async fn stop_node(&self, node: u64) {
        self.take(node).shutdown(SHUTDOWN_TIMEOUT).await.expect("the node stops cleanly");
    }

    /// Shuts all nodes down at once.
    pub async fn stop_all(&self) {
        let stops = self.up().into_iter().map(|node| self.take(node).shutdown(SHUTDOWN_ALL_TIMEOUT));
        for stopped in join_all(stops).await {
            stopped.expect("the node stops cleanly");
        }
    }

    /// Ends a test: shuts the nodes down in turn, and waits for no request or leadership transfer.
    pub async fn tear_down(&self) {
        for node in self.up() {
            self.take(node).shutdown(Duration::ZERO).await.expect("the node stops cleanly");
        }
    }

    /// Restarts a node gracefully, and waits until it is ready.
    pub async fn restart_node(&self, node: u64) {
        self.stop_node(node).await;
        self.start_ready(node).await;
    }

    /// Restarts a node on `disk`, and returns the one that it had.
    pub async fn swap_disk(&self, node: u64, disk: SimulatedDisk) -> SimulatedDisk {
        self.stop_node(node).await;
        let before = self.disk(node);
        self.set_disk(node, disk);
        self.start_node(node).await;
        before
    }

    /// Restarts a node on an empty disk.
    pub async fn replace_disk(&self, node: u64) {
        self.swap_disk(node, empty_disk(self.config.sync_delay)).await;
    }

    /// Crashes a node at once, resets its connections, and ends its tasks in the background.
    pub fn crash(&self, node: u64) {
        let (dead, network, host) = (self.take(node), self.network.clone(), self.config.host(node));
        let crashes = {
            let mut state = self.lock();
            state.crashes += 1;
            state.crashes
        };
        // Its tasks must reach no peer while they end.
        network.power_off(&host);
        self.kill(node, (self.config.crash_seed ^ (crashes << 8)).wrapping_add(node), CrashKind::Reset);
        let disposal = common::task::spawn(async move {
            // Its log cannot be closed any more.
            drop(dead.shutdown(Duration::ZERO).await);
            network.power_on(&host);
        });
        self.lock().disposals.insert(node, disposal);
    }

    /// Crashes several nodes at once.
    pub fn crash_all(&self, nodes: &[u64]) {
        nodes.iter().for_each(|node| self.crash(*node));
    }

    /// Crashes a node, and starts it on what its disk has kept.
    pub async fn crash_and_restart(&self, node: u64) {
        self.crash(node);
        self.start_node(node).await;
    }

    /// The first half of a crash: takes the disk and the connections from whatever runs on a node's host. `seed` decides what
    /// the disk keeps. After a reset, the caller must keep the node's tasks from opening new connections.
    pub fn kill(&self, node: u64, seed: u64, kind: CrashKind) {
        match kind {
            CrashKind::Reset => self.network.crash_process(&self.config.host(node)),
            CrashKind::Silent => self.network.power_off(&self.config.host(node)),
        }
        self.set_disk(node, self.disk(node).crash(seed));
    }

    /// The second half: ends the tasks of a [killed](Self::kill) node, if it ran.
    pub async fn reap(&self, node: u64) {
        if let Some(dead) = self.try_take(node) {
            // Its log cannot be closed any more.
            drop(dead.shutdown(REAP_TIMEOUT).await);
        }
    }

    async fn wait_until_ready(&self, node: u64) {
        let ready = self.node(node).ready(READY_TIMEOUT).await;
        ready.unwrap_or_else(|missing| panic!("n{node} is not ready: {missing}"));
    }

    pub(crate) fn lock(&self) -> MutexGuard<'_, ClusterState> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
