//! An empty, older or silent disk never takes the place of one that knows more.

use hyper::Method;
use kvserver::NodeStopReason;
use proto::{GroupId, GroupView, NodeId, Revision};
use raftstore::SimulatedDisk;
use shardctrler::ClusterChange;
use simulated_cluster::{ClusterConfig, SimulatedCluster, http_address};
use simulated_http::{Http, Message};
use std::collections::BTreeMap;
use std::ops::Deref;
use std::time::Duration;
use test_support::eventually_within;
use tokio::time::{Instant, sleep, timeout};

/// Long enough for groups to change their members, and too short for a node to count as dead.
const SETTLING_TIME: Duration = Duration::from_secs(20);

/// Long enough for both.
const TIMEOUT: Duration = Duration::from_secs(180);

const FOUNDING_WAIT: Duration = Duration::from_millis(1_200);

const CONTESTED: &str = "has called its founder as a member of another";

/// A cluster with as many groups as founders, whose nodes keep their settings when they get other disks.
struct SimulatedHosts {
    cluster: SimulatedCluster,
    replicas: u32,
}

impl Deref for SimulatedHosts {
    type Target = SimulatedCluster;

    fn deref(&self) -> &SimulatedCluster {
        &self.cluster
    }
}

impl SimulatedHosts {
    async fn settled(founders: u64, nodes: u64, replicas: u32) -> Self {
        raftstore::seed(7);
        let config = ClusterConfig { founders, groups: founders as u32, ..ClusterConfig::default() };
        let mut hosts = Self { cluster: SimulatedCluster::new(config), replicas };
        hosts.set_founding_wait(FOUNDING_WAIT);
        for id in 1..=nodes {
            hosts.start(id, SimulatedDisk::new()).await;
        }
        for id in 1..=nodes {
            hosts.node(id).ready(TIMEOUT).await.unwrap();
        }
        sleep(SETTLING_TIME).await;
        hosts
    }

    fn set_founding_wait(&mut self, wait: Duration) {
        let replicas = self.replicas;
        self.cluster.customize(move |mut setup| {
            setup.hooks = setup.hooks.with_founding_replicas(replicas).with_founding_wait(wait);
            setup
        });
    }

    async fn start(&self, id: u64, disk: SimulatedDisk) {
        self.set_disk(id, disk);
        self.start_node(id).await;
    }

    async fn stop(&self, id: u64) -> SimulatedDisk {
        self.stop_node(id).await;
        self.disk(id)
    }

    /// Stops all nodes, and lets the founders found another cluster on empty disks. Returns the disks of the first.
    async fn found_again(&self) -> BTreeMap<u64, SimulatedDisk> {
        let mut disks = BTreeMap::new();
        for id in self.up() {
            disks.insert(id, self.stop(id).await);
        }
        for id in self.founders() {
            self.start(id, SimulatedDisk::new()).await;
        }
        self.node(1).ready(TIMEOUT).await.unwrap();
        disks
    }

    async fn takes_writes(&self, id: u64) -> bool {
        let put = Message {
            address: http_address(id),
            method: Method::PUT,
            path: "/v1/kv/key".to_owned(),
            headers: Vec::new(),
            body: "value".into(),
        };
        Http::new(self.network.host("10.0.1.1")).exchange(&put).await.unwrap().status.is_success()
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
    let hosts = SimulatedHosts::settled(1, 3, 3).await;
    let identity = hosts.node(1).api().cluster_identity();
    assert!(identity.lacks_seeds && !hosts.node(2).api().cluster_identity().lacks_seeds);
    hosts.swap_disk(1, SimulatedDisk::new()).await;
    hosts.node(1).ready(TIMEOUT).await.unwrap();
    assert_eq!(hosts.node(1).api().cluster_identity(), identity);
}

/// So does one that was down until the others had taken over all its replicas, although no group calls it.
#[tokio::test(start_paused = true)]
async fn a_founder_without_replicas_rejoins_on_a_new_disk() {
    let hosts = SimulatedHosts::settled(1, 4, 3).await;
    let cluster_id = hosts.node(1).api().cluster_identity().cluster_id;
    hosts.stop(1).await;
    eventually_within(TIMEOUT, "n1 has no vote", async || {
        hosts.groups(2).iter().all(|view| !view.voters.contains_key(&NodeId(1))).then_some(())
    })
    .await;
    sleep(SETTLING_TIME).await;
    hosts.start(1, SimulatedDisk::new()).await;
    hosts.node(1).ready(TIMEOUT).await.unwrap();
    assert_eq!(hosts.node(1).api().cluster_identity().cluster_id, cluster_id);
}

/// Founders that all lose their disks at once found no second cluster beside the nodes that joined them.
#[tokio::test(start_paused = true)]
async fn empty_founders_do_not_outvote_a_later_node() {
    let hosts = SimulatedHosts::settled(2, 3, 3).await;
    for id in [1, 2] {
        hosts.swap_disk(id, SimulatedDisk::new()).await;
    }
    sleep(SETTLING_TIME).await;
    let [one, two, three] = [1, 2, 3].map(|id| hosts.node(id).api().cluster_identity().cluster_id);
    assert_eq!((&one, &two), (&three, &three));
    assert!(hosts.node(1).replica_readiness().is_err());
}

/// A founder that its cluster reaches too late takes no writes, admits no node, and stops none whose seed it is. That outlasts
/// the calls and a restart, until the operator confirms the new cluster.
#[tokio::test(start_paused = true)]
async fn a_second_cluster_takes_no_writes() {
    let mut hosts = SimulatedHosts::settled(1, 3, 3).await;
    let disks = hosts.found_again().await;
    for id in [2, 3] {
        hosts.start(id, disks[&id].clone()).await;
    }
    hosts.wait_until_unready(1, CONTESTED).await;
    assert!(!hosts.takes_writes(1).await);
    assert!(timeout(SETTLING_TIME, hosts.node(2).failure()).await.is_err());
    hosts.swap_disk(2, SimulatedDisk::new()).await;
    hosts.wait_until_unready(2, "n1 admits no node").await;
    for id in [2, 3] {
        hosts.stop(id).await;
    }
    for founding_wait in [FOUNDING_WAIT, Duration::ZERO] {
        hosts.set_founding_wait(founding_wait);
        let disk = hosts.stop(1).await;
        hosts.start(1, disk).await;
        sleep(SETTLING_TIME).await;
        assert_eq!(hosts.takes_writes(1).await, founding_wait.is_zero());
    }
}

/// A call to one founder stops them all. The second cluster's calls do not stop the first, although that is new too.
#[tokio::test(start_paused = true)]
async fn only_the_second_cluster_is_contested() {
    let hosts = SimulatedHosts::settled(2, 3, 3).await;
    let disks = hosts.found_again().await;
    hosts.separate(&[2], &[3]);
    hosts.start(3, disks[&3].clone()).await;
    hosts.wait_until_unready(2, CONTESTED).await;
    assert!(!hosts.takes_writes(2).await);
    hosts.swap_disk(1, disks[&1].clone()).await;
    sleep(SETTLING_TIME).await;
    assert!(hosts.takes_writes(1).await);
}

/// An old node stops neither a cluster that was restored nor one that has run for an hour.
#[tokio::test(start_paused = true)]
async fn an_old_node_stops_no_successor() {
    for is_restored in [true, false] {
        let hosts = SimulatedHosts::settled(1, 2, 3).await;
        let disks = hosts.found_again().await;
        if is_restored {
            let deadline = Instant::now() + SETTLING_TIME;
            hosts.node(1).api().raise_revisions(Revision(1 << 46), deadline).await.unwrap();
        } else {
            sleep(Duration::from_secs(3_601)).await;
        }
        let disk = hosts.stop(1).await;
        hosts.start(1, disk).await;
        hosts.start(2, disks[&2].clone()).await;
        sleep(SETTLING_TIME).await;
        assert!(!hosts.node(1).api().cluster_identity().foreign_nodes.is_empty());
        assert!(hosts.node(1).replica_readiness().is_ok() && hosts.takes_writes(1).await);
    }
}

/// A start without the volume retires no disk that a group needs, so the node serves again once that is mounted.
#[tokio::test(start_paused = true)]
async fn a_needed_disk_is_not_retired() {
    let hosts = SimulatedHosts::settled(3, 3, 1).await;
    let controller = hosts.groups(1).into_iter().find(|view| view.group == GroupId::CONTROLLER).unwrap();
    let id = (1..=3).find(|id| !controller.voters.contains_key(&NodeId(*id))).unwrap();
    let volume = hosts.swap_disk(id, SimulatedDisk::new()).await;
    hosts.wait_until_unready(id, "without the previous disk").await;
    assert!(hosts.node(id).api().cluster_identity().disk_conflict.is_some());
    hosts.swap_disk(id, volume).await;
    hosts.node(id).ready(TIMEOUT).await.unwrap();
}

/// A disk that no group needed, and that was retired, rejoins when it is mounted again.
#[tokio::test(start_paused = true)]
async fn a_retired_disk_rejoins() {
    let hosts = SimulatedHosts::settled(3, 3, 3).await;
    let volume = hosts.swap_disk(3, SimulatedDisk::new()).await;
    hosts.node(3).ready(TIMEOUT).await.unwrap();
    hosts.swap_disk(3, volume.clone()).await;
    let failure = timeout(TIMEOUT, hosts.node(3).failure()).await.unwrap();
    assert!(matches!(&failure, NodeStopReason::Outdated(why) if why.contains("was retired")), "{failure:?}");
    hosts.swap_disk(3, volume).await;
    hosts.node(3).ready(TIMEOUT).await.unwrap();
}

/// A rolled-back disk does not rebuild the controller.
#[tokio::test(start_paused = true)]
async fn an_older_copy_rebuilds_no_controller() {
    let hosts = SimulatedHosts::settled(2, 2, 3).await;
    let disk = hosts.stop(1).await;
    let older = disk.duplicate();
    hosts.start(1, disk).await;
    hosts.node(1).ready(TIMEOUT).await.unwrap();
    hosts.swap_disk(1, older).await;
    hosts.wait_until_unready(1, "older copy").await;
    let refusal = hosts.node(1).api().rebuild_controller(None, true).await.unwrap_err();
    assert!(refusal.to_string().contains("older copy"), "{refusal}");
}

/// Groups that shrink from five voters to three while two nodes are stopped keep the three that run.
#[tokio::test(start_paused = true)]
async fn fewer_replicas_keep_the_live_voters() {
    let hosts = SimulatedHosts::settled(5, 5, 5).await;
    for id in [1, 2] {
        hosts.stop(id).await;
    }
    sleep(Duration::from_secs(5)).await;
    let change = ClusterChange::SetReplicas { replicas: 3 };
    hosts.node(3).api().change_cluster(None, change, Instant::now() + SETTLING_TIME).await.unwrap();
    eventually_within(TIMEOUT, "the groups have shrunk", async || {
        let groups = hosts.groups(3);
        for view in &groups {
            assert!((3..=5).all(|id| view.voters.contains_key(&NodeId(id))), "{view:?}");
        }
        groups.iter().all(|view| view.voters.len() == 3).then_some(())
    })
    .await;
}
