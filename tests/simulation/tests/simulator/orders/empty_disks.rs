//! An empty, older or silent disk never takes the place of one that knows more.

use kvserver::{Node, NodeStopReason, ServiceHttpHooks};
use proto::{GroupId, GroupView, NodeId};
use raftstore::{SimulatedClock, SimulatedDisk, SimulatedNetwork};
use shardctrler::ClusterChange;
use simulation::node::{self, host};
use std::collections::BTreeMap;
use std::time::Duration;
use test_support::eventually_within;
use tokio::time::{Instant, sleep, timeout};

/// Long enough for groups to change their members, and too short for a node to count as dead.
const SETTLING_TIME: Duration = Duration::from_secs(20);

/// Long enough for both.
const TIMEOUT: Duration = Duration::from_secs(180);

/// A cluster with as many groups as founders, whose nodes keep their settings when they get other disks.
struct Machines {
    founders: u64,
    replicas: u32,
    network: SimulatedNetwork,
    clock: SimulatedClock,
    running: BTreeMap<u64, (Node, SimulatedDisk)>,
}

impl Machines {
    async fn settled(founders: u64, nodes: u64, replicas: u32) -> Self {
        raftstore::seed(7);
        let (network, clock) = (SimulatedNetwork::new(), SimulatedClock::starting_at(1_000_000));
        let mut machines = Self { founders, replicas, network, clock, running: BTreeMap::new() };
        for id in 1..=nodes {
            machines.start(id, SimulatedDisk::new()).await;
        }
        for id in 1..=nodes {
            machines.node(id).ready(TIMEOUT).await.unwrap();
        }
        sleep(SETTLING_TIME).await;
        machines
    }

    async fn start(&mut self, id: u64, disk: SimulatedDisk) {
        let (config, network) =
            (node::config(id, self.founders, self.founders as u32), self.network.host(&host(id)));
        let parts = node::dependencies(disk.clone(), network.clone(), network, self.clock);
        let hooks = ServiceHttpHooks::new(|_| Vec::new())
            .with_founding_replicas(self.replicas)
            .with_founding_wait(Duration::from_millis(1_200));
        self.running.insert(id, (Node::start_with_services(config, parts, hooks).await.unwrap(), disk));
    }

    async fn stop(&mut self, id: u64) -> SimulatedDisk {
        let (node, disk) = self.running.remove(&id).unwrap();
        node.shutdown(Duration::from_secs(5)).await.unwrap();
        disk
    }

    /// Restarts a node on `disk`, and returns the one that it had.
    async fn swap_disk(&mut self, id: u64, disk: SimulatedDisk) -> SimulatedDisk {
        let before = self.stop(id).await;
        self.start(id, disk).await;
        before
    }

    fn node(&self, id: u64) -> &Node {
        &self.running[&id].0
    }

    fn groups(&self, known_by: u64) -> Vec<GroupView> {
        self.node(known_by).api().cluster_map().unwrap().groups
    }

    async fn wait_until_unready(&self, id: u64, reason: &str) {
        eventually_within(TIMEOUT, reason, async || {
            self.node(id).replica_readiness().err().filter(|why| why.contains(reason))
        })
        .await;
    }
}

/// A node that began alone, and gets a new disk, joins the cluster that has grown from it.
#[tokio::test(start_paused = true)]
async fn a_sole_founder_rejoins_on_a_new_disk() {
    let mut machines = Machines::settled(1, 3, 3).await;
    let identity = machines.node(1).api().cluster_identity();
    assert!(identity.lacks_seeds && !machines.node(2).api().cluster_identity().lacks_seeds);
    machines.swap_disk(1, SimulatedDisk::new()).await;
    machines.node(1).ready(TIMEOUT).await.unwrap();
    assert_eq!(machines.node(1).api().cluster_identity(), identity);
}

/// So does one that was down until the others had taken over all its replicas, although no group calls it.
#[tokio::test(start_paused = true)]
async fn a_founder_without_replicas_rejoins_on_a_new_disk() {
    let mut machines = Machines::settled(1, 4, 3).await;
    let cluster_id = machines.node(1).api().cluster_identity().cluster_id;
    machines.stop(1).await;
    eventually_within(TIMEOUT, "n1 has no vote", async || {
        machines.groups(2).iter().all(|view| !view.voters.contains_key(&NodeId(1))).then_some(())
    })
    .await;
    sleep(SETTLING_TIME).await;
    machines.start(1, SimulatedDisk::new()).await;
    machines.node(1).ready(TIMEOUT).await.unwrap();
    assert_eq!(machines.node(1).api().cluster_identity().cluster_id, cluster_id);
}

/// Founders that all lose their disks at once found no second cluster beside the nodes that joined them.
#[tokio::test(start_paused = true)]
async fn empty_founders_do_not_outvote_a_later_node() {
    let mut machines = Machines::settled(2, 3, 3).await;
    for id in [1, 2] {
        machines.swap_disk(id, SimulatedDisk::new()).await;
    }
    sleep(SETTLING_TIME).await;
    let [one, two, three] = [1, 2, 3].map(|id| machines.node(id).api().cluster_identity().cluster_id);
    assert_eq!((&one, &two), (&three, &three));
    assert!(machines.node(1).replica_readiness().is_err());
}

/// A founder that its cluster reaches too late turns unready, and admits no other node.
#[tokio::test(start_paused = true)]
async fn a_second_cluster_does_not_grow() {
    let mut machines = Machines::settled(1, 3, 3).await;
    machines.stop(1).await;
    machines.network.partition(&[&host(1)], &[&host(2), &host(3)]);
    machines.start(1, SimulatedDisk::new()).await;
    machines.node(1).ready(TIMEOUT).await.unwrap();
    machines.network.heal();
    machines.wait_until_unready(1, "calls it as a member of another").await;
    machines.swap_disk(2, SimulatedDisk::new()).await;
    machines.wait_until_unready(2, "n1 admits no node").await;
}

/// A start without the volume retires no disk that a group needs, so the node serves again once that is mounted.
#[tokio::test(start_paused = true)]
async fn a_needed_disk_is_not_retired() {
    let mut machines = Machines::settled(3, 3, 1).await;
    let controller = machines.groups(1).into_iter().find(|view| view.group == GroupId::CONTROLLER).unwrap();
    let id = (1..=3).find(|id| !controller.voters.contains_key(&NodeId(*id))).unwrap();
    let volume = machines.swap_disk(id, SimulatedDisk::new()).await;
    machines.wait_until_unready(id, "without the previous disk").await;
    assert!(machines.node(id).api().cluster_identity().disk_conflict.is_some());
    machines.swap_disk(id, volume).await;
    machines.node(id).ready(TIMEOUT).await.unwrap();
}

/// A disk that no group needed, and that was retired, rejoins when it is mounted again.
#[tokio::test(start_paused = true)]
async fn a_retired_disk_rejoins() {
    let mut machines = Machines::settled(3, 3, 3).await;
    let volume = machines.swap_disk(3, SimulatedDisk::new()).await;
    machines.node(3).ready(TIMEOUT).await.unwrap();
    machines.swap_disk(3, volume.clone()).await;
    let failure = timeout(TIMEOUT, machines.node(3).failure()).await.unwrap();
    assert!(matches!(&failure, NodeStopReason::Outdated(why) if why.contains("was retired")), "{failure:?}");
    machines.swap_disk(3, volume).await;
    machines.node(3).ready(TIMEOUT).await.unwrap();
}

/// A rolled-back disk does not rebuild the controller.
#[tokio::test(start_paused = true)]
async fn an_older_copy_rebuilds_no_controller() {
    let mut machines = Machines::settled(2, 2, 3).await;
    let disk = machines.stop(1).await;
    let older = disk.duplicate();
    machines.start(1, disk).await;
    machines.node(1).ready(TIMEOUT).await.unwrap();
    machines.swap_disk(1, older).await;
    machines.wait_until_unready(1, "older copy").await;
    let refusal = machines.node(1).api().rebuild_controller(None, true).await.unwrap_err();
    assert!(refusal.to_string().contains("older copy"), "{refusal}");
}

/// Groups that shrink from five voters to three while two nodes are stopped keep the three that run.
#[tokio::test(start_paused = true)]
async fn fewer_replicas_keep_the_live_voters() {
    let mut machines = Machines::settled(5, 5, 5).await;
    for id in [1, 2] {
        machines.stop(id).await;
    }
    sleep(Duration::from_secs(5)).await;
    let change = ClusterChange::SetReplicas { replicas: 3 };
    machines.node(3).api().change_cluster(None, change, Instant::now() + SETTLING_TIME).await.unwrap();
    eventually_within(TIMEOUT, "the groups have shrunk", async || {
        let groups = machines.groups(3);
        for view in &groups {
            assert!((3..=5).all(|id| view.voters.contains_key(&NodeId(id))), "{view:?}");
        }
        groups.iter().all(|view| view.voters.len() == 3).then_some(())
    })
    .await;
}
