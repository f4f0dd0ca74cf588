//! What monitors learn of a cluster from its four-letter words.

use super::cluster::ZooKeeperCluster;
use crate::support::zookeeper::*;
use crate::support::{exchange, until, until_some};
use tests::Shape;

/// Every node names the connection that holds a session. The leader counts the followers that Solr finds, and not one that has died.
#[tokio::test(flavor = "multi_thread")]
async fn each_node_reports_the_ensemble() {
    let mut nodes = ZooKeeperCluster::start(Shape::default()).await;
    let earlier = nodes.open(3).await;
    let mut client = ZooKeeperConnection::connect(nodes.address(2), &earlier.resumption(0)).await;
    client.succeed(auth("digest", "ada:secret")).await;
    let addresses = nodes.addresses.clone();
    let reports = async |node: u64, word: &str, text: &str| {
        exchange(&addresses[node as usize - 1], word).await.is_ok_and(|answer| answer.contains(text))
    };
    for node in 1..=3 {
        until("it finds the client", async || reports(node, "dump", "\tnode 2\tdigest:ada\n").await).await;
    }
    let find_leader = async |running: u64| {
        let expected = format!("zk_followers\t{0}\nzk_synced_followers\t{0}\n", running - 1);
        for node in 1..=running {
            if reports(node, "mntr", &expected).await {
                return Some(node);
            }
        }
        None
    };
    let leader = until_some("the leader has two followers", async || find_leader(3).await).await;
    assert!(reports(leader, "conf", &format!("serverId={leader}\n")).await);
    nodes.cluster.node(3).signal("KILL");
    until_some("the leader has one follower", async || find_leader(2).await).await;
    until("a dump names its gap", async || reports(1, "dump", "node 3 are not included").await).await;
}
