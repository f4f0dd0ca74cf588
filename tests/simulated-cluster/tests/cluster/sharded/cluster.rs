//! A sharded cluster whose nodes are cut off and looked at, crash and start again, while clerks go on.

use super::map::Map;
use crate::clerk::{Clerk, read_all_and_check};
use crate::fleet::{Fleet, eventually};
use crate::history::History;
use crate::http_client::NodeHttpClient;
use crate::settings::{Settings, address, host, host_config};
use bytes::Bytes;
use proto::NodeId;
use raftstore::{Host, RaftConfig, SimulatedDisk, SystemClock};
use std::ops::Deref;
use std::sync::Arc;
use std::time::Duration;

/// The controller's peer service id, the encoded map request for its leader, and the reply's tag.
const CONTROLLER_SERVICE: u8 = 17;
const HISTORY_QUESTION: [u8; 3] = [1, 2, 0];
const HISTORY_ANSWER: u8 = 6;

/// How long the outside host waits for a node's reply.
const ASK_TIME: Duration = Duration::from_secs(2);

/// The id of a host outside the cluster that sends peer requests to nodes, bypassing their front ends.
const STRANGER: u64 = 99;

/// Three groups of three replicas share no node.
pub(crate) fn nine_nodes(groups: u32, seed: u64) -> Settings {
    Settings::examined(9, groups, seed)
}

/// Where no group is taken down alone: fewer nodes cost less, and one may be away without taking a quorum.
pub(crate) fn five_nodes(groups: u32, seed: u64) -> Settings {
    Settings::examined(5, groups, seed)
}

/// See the module.
pub(crate) struct Cluster {
    fleet: Arc<Fleet>,
    stranger: Arc<Host>,
    pub(crate) history: Arc<History>,
}

impl Deref for Cluster {
    type Target = Fleet;

    fn deref(&self) -> &Fleet {
        &self.fleet
    }
}

impl Cluster {
    /// Nodes that are ready.
    pub(crate) async fn start(settings: Settings) -> Arc<Self> {
        let fleet = Arc::new(Fleet::start(settings).await);
        let (disk, network) = (Arc::new(SimulatedDisk::new()), fleet.network.host(&host(STRANGER)));
        let config = host_config(STRANGER, RaftConfig::default());
        let stranger = Host::start(config, disk, network, Arc::new(SystemClock)).await.unwrap();
        Arc::new(Self { fleet, stranger, history: Arc::new(History::new()) })
    }

    fn is_connected(&self, node: u64) -> bool {
        self.reaches_majority(node, &Vec::from_iter(self.founders()))
    }

    /// The front ends of all nodes that run and are not cut off.
    pub(crate) fn connected(&self) -> Vec<NodeHttpClient> {
        self.http_clients()
            .into_iter()
            .filter(|(node, _)| self.is_connected(*node))
            .map(|(_, it)| it)
            .collect()
    }

    /// Asks a node as another node would.
    pub(crate) async fn ask_as_peer(&self, node: u64, service: u8, question: Vec<u8>) -> Option<Bytes> {
        let (to, address) = (NodeId(node), address(node).peer);
        self.stranger.call(to, &address, service, Bytes::from(question), ASK_TIME).await.ok()
    }

    pub(crate) fn clerk(&self) -> Clerk {
        Clerk::new(&self.fleet, &self.history)
    }

    fn connected_nodes(&self) -> Vec<u64> {
        self.up().into_iter().filter(|node| self.is_connected(*node)).collect()
    }

    /// The leader of `group`, as a running and connected node that holds a replica says of itself.
    pub(crate) async fn leader(&self, group: u64) -> u64 {
        eventually(&format!("a node leads g{group}"), async || self.leader_if_any(group).await).await
    }

    /// The same, of this moment.
    pub(crate) async fn leader_if_any(&self, group: u64) -> Option<u64> {
        let mut leader = None;
        for node in self.connected_nodes() {
            let status = self.http_clients().get(&node)?.get("/v1/status").await.json();
            let replicas = status["groups"].as_array()?;
            let replica = replicas.iter().find(|of| of["id"] == group && of["role"] == "leader");
            let term = replica.filter(|of| of["serving"] == true).and_then(|of| of["term"].as_u64());
            leader = leader.max(term.map(|term| (term, node)));
        }
        leader.map(|(_, node)| node)
    }

    /// The leader of the controller's group: the one connected node that answers what only its leader may,
    /// which a quorum has just confirmed.
    pub(crate) async fn controller(&self) -> u64 {
        eventually("a node leads the controller", async || {
            for node in self.connected_nodes() {
                let answer = self.ask_as_peer(node, CONTROLLER_SERVICE, HISTORY_QUESTION.to_vec()).await;
                if answer.is_some_and(|answer| answer.get(1) == Some(&HISTORY_ANSWER)) {
                    return Some(node);
                }
            }
            None
        })
        .await
    }

    /// The nodes that should hold a group's replicas.
    pub(crate) async fn servers(&self, group: u64) -> Vec<u64> {
        Map::newest(self).await.replicas(group)
    }

    /// Ends the test: restarts and reconnects every node, waits until no shard moves, and checks the history.
    pub(crate) async fn end(&self) {
        self.make_reliable();
        self.heal();
        self.boot_all().await;
        Map::settled(self).await;
        read_all_and_check(&self.fleet, &self.history).await;
        self.stop_all().await;
        self.stranger.shutdown().await.unwrap();
    }
}
