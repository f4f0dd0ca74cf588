//! A node that is given a replica of a group again while it still drops the one that it had.

use super::cluster::{Cluster, ClusterShape};
use hyper::Method;
use simulation::operator::GroupMembers;
use std::collections::BTreeSet;
use std::time::Duration;
use test_support::{TEST_TIMEOUT, rounds};
use tokio::time::sleep;

const NODES: [u64; 4] = [1, 2, 3, 4];

/// The cell of a disk that says which replicas were dropped.
const DROPS: &str = "lives";

/// Three nodes and a spare one.
async fn cluster(shape: ClusterShape) -> Cluster {
    let cluster = Cluster::start(shape).await;
    cluster.start_ready(4).await;
    assert_eq!(cluster.lacking(TEST_TIMEOUT, GroupMembers::is_whole).await, []);
    cluster
}

/// A node is drained, and taken back soon after another has its vote, while it forgets the replica that it had on a disk that takes
/// half a second for a sync: it becomes a voter again with its next one.
#[tokio::test(start_paused = true)]
async fn a_node_that_comes_back_at_once_votes_again() {
    let cluster = cluster(ClusterShape { shards: 4, ..ClusterShape::default() }).await;
    // That of the node that leaves and comes back.
    cluster.disk(3).set_sync_delay(Duration::from_millis(500));
    for round in (1..=20).step_by(rounds(1, 3)) {
        let replicas = cluster.groups().await[0].replicas.clone();
        let leaver = *replicas.iter().max().unwrap();
        let spare = NODES.into_iter().find(|node| !replicas.contains(node)).unwrap();
        cluster.tell(leaver, "drain").await;
        assert_eq!(
            cluster.lacking(TEST_TIMEOUT, |group| group.id != 1 || !group.voters.contains(&leaver)).await,
            []
        );
        sleep(Duration::from_millis(round * 20)).await;
        cluster.tell(leaver, "undrain").await;
        cluster.tell(spare, "drain").await;
        let lacking = cluster.lacking(5 * TEST_TIMEOUT, GroupMembers::is_whole).await;
        assert_eq!(lacking, [], "round {round}, after n{leaver} came back");
        cluster.tell(spare, "undrain").await;
        assert_eq!(cluster.lacking(TEST_TIMEOUT, GroupMembers::is_whole).await, []);
    }
}

/// A node is drained and taken back while its disk stalls at the drop of its replica. The group of three in which it then votes goes
/// on without one of the other two.
#[tokio::test(start_paused = true)]
async fn a_voter_is_there() {
    let cluster = cluster(ClusterShape { shards: 4, ..ClusterShape::default() }).await;
    cluster.disk(3).delay_cell_writes(DROPS, Duration::from_secs(3));
    let votes = async |cluster: &Cluster, voters: [u64; 3]| {
        let voters = BTreeSet::from(voters);
        let lacking = cluster.lacking(TEST_TIMEOUT, |group| group.id != 0 || group.voters == voters).await;
        assert_eq!(lacking, [], "of the controller {voters:?} should vote");
    };
    votes(&cluster, [1, 2, 3]).await;
    cluster.tell(3, "drain").await;
    votes(&cluster, [1, 2, 4]).await;
    // By then it has learned of its removal, and drops its replica.
    sleep(Duration::from_millis(3_400)).await;
    cluster.tell(3, "undrain").await;
    cluster.tell(4, "drain").await;
    votes(&cluster, [1, 2, 3]).await;
    sleep(TEST_TIMEOUT).await;
    cluster.stop_node(2).await;
    sleep(TEST_TIMEOUT).await;
    let (status, answer) = cluster.ask(Method::PUT, "/v1/cluster/nodes", r#"{"dead_after_ms":70000}"#).await;
    assert_eq!(status, 200, "of three voters two are up, and the controller changes nothing: {answer}");
}

/// However often a node comes back after it has counted as dead, all groups get the voters that they should have.
#[tokio::test(start_paused = true)]
async fn all_groups_are_whole_again() {
    const SYNC_TIME: Duration = Duration::from_millis(50);
    let cluster = cluster(ClusterShape { groups: 8, ..ClusterShape::default() }).await;
    cluster.ask(Method::PUT, "/v1/cluster/nodes", r#"{"dead_after_ms":5000}"#).await;
    cluster.disk(3).set_sync_delay(SYNC_TIME);
    cluster.disk(3).delay_cell_writes(DROPS, 2 * SYNC_TIME);
    for round in (1..=12).step_by(rounds(1, 4)) {
        cluster.stop_node(3).await;
        let has_left = |group: &GroupMembers| !group.replicas.contains(&3) && !group.voters.contains(&3);
        assert_eq!(cluster.lacking(10 * TEST_TIMEOUT, has_left).await, []);
        sleep(Duration::from_millis(round * 37)).await;
        cluster.start_node(3).await;
        sleep(Duration::from_secs(10)).await;
        let lacking = cluster.lacking(10 * TEST_TIMEOUT, GroupMembers::is_whole).await;
        assert_eq!(lacking, [], "round {round}, after n3 came back");
    }
}

/// After a change to five replicas, the controller and the data group serve without any two nodes.
#[tokio::test(start_paused = true)]
async fn five_replicas_serve_without_any_two_nodes() {
    let cluster = cluster(ClusterShape { shards: 4, ..ClusterShape::default() }).await;
    cluster.start_ready(5).await;
    let set_five = async |cluster: &Cluster, through| {
        cluster.ask_node(through, Method::PUT, "/v1/cluster/replicas", r#"{"replicas":5}"#).await
    };
    assert_eq!(set_five(&cluster, 1).await.0, 200);
    assert_eq!(cluster.lacking(TEST_TIMEOUT, |group| group.voters.len() == 5).await, []);
    for down in (1..=5).flat_map(|one| (1..one).map(move |other| [one, other])) {
        for node in down {
            cluster.stop_node(node).await;
        }
        let through = (1..=5).find(|node| !down.contains(node)).unwrap();
        let written = cluster.exchange(through, Method::PUT, "/v1/kv/key", "value").await;
        assert!(written.status.is_success(), "without {down:?}: {:?}", written.body);
        let (status, answer) = set_five(&cluster, through).await;
        assert_eq!(status, 200, "without {down:?}: {answer}");
        for node in down {
            cluster.start_ready(node).await;
        }
    }
}
