//! At which level a cluster is while some of its nodes may run the first release.

use crate::cluster::{Cluster, Says};
use proto::{ControllerChange, FormatLevel, NodeId};
use std::collections::BTreeMap;
use std::time::Duration;
use test_support::eventually;
use tokio::time::sleep;

/// More than a cluster needs to be born.
const LONG: Duration = Duration::from_secs(20);

/// Two of three initial nodes report this build, so the leader, which knows its own, receives at least one such report.
fn two_say(says: Says) -> BTreeMap<u64, Says> {
    BTreeMap::from([(2, says), (3, says)])
}

/// A cluster is born once each of its first nodes has said which build it runs, and says meanwhile for which it waits. One of the
/// first release has it begin at the first level, whatever the disk of another speaks for.
#[tokio::test(start_paused = true)]
async fn a_birth_waits_for_all_first_nodes() {
    for (seed, says, level) in
        [(51, None, FormatLevel::LATEST), (52, Some(Says::FirstRelease), FormatLevel::FIRST)]
    {
        let cluster = Cluster::start_mixed(3, 1, two_say(Says::Nothing), seed).await;
        cluster.handle(1).set_implied_level(FormatLevel::SPACES);
        sleep(LONG).await;
        assert_eq!(cluster.known(1), None);
        let reason = (1..=3).find_map(|node| cluster.handle(node).refused()).unwrap();
        assert!(reason.ends_with(" has not said yet which build it runs"), "{reason}");
        for node in [2, 3] {
            cluster.say(node, says);
        }
        for node in cluster.up() {
            eventually("a node knows the map", async || cluster.known(node)).await;
            assert_eq!(cluster.handle(node).found_level().await, level, "n{node}");
        }
        cluster.end().await;
    }
}

/// A cluster rejects, with the reason, a first-release node that cannot read its formats, even if its map records no level. It
/// admits a later build.
#[tokio::test(start_paused = true)]
async fn who_cannot_read_a_cluster_does_not_join_it() {
    let cluster = Cluster::start_mixed(3, 1, two_say(Says::FirstRelease), 53).await;
    let names = |node| cluster.names(1, node);
    eventually("all nodes have joined", async || (names(4) && names(5)).then_some(())).await;
    for change in
        [ControllerChange::NodeDrain { node: NodeId(4) }, ControllerChange::NodeRemove { node: NodeId(4) }]
    {
        cluster.change(1, change).await.unwrap();
    }
    cluster.crash(4).await;
    // From a map that still names it, n4 would learn that it is a member, and then that it was removed.
    for node in cluster.up() {
        let lacks_it = || cluster.known(node).filter(|map| map.nodes.iter().all(|view| view.node.0 != 4));
        eventually("the removal is known", async || lacks_it()).await;
    }
    for node in [2, 3] {
        cluster.say(node, None);
    }
    for node in cluster.up() {
        cluster.handle(node).vouch(FormatLevel::SPACES);
    }
    cluster.say(4, Some(Says::FirstRelease));
    cluster.boot(4).await;
    let why = eventually("n4 hears why it cannot join", async || cluster.handle(4).refused()).await;
    assert!(why.contains("n4 runs a build that does not read what this cluster writes"), "{why}");
    assert!(!names(4));
    cluster.say(4, None);
    eventually("n4 has joined", async || names(4).then_some(())).await;
    cluster.end().await;
}
