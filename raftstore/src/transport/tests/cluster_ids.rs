//! Tests of nodes that belong to different clusters of the same name.

use super::*;
use crate::transport::handshake::HelloMessage;
use crate::transport::{AdoptedCluster, ClusterClaim, LaneKind};
use proto::{ClusterId, FormatLevel, Incarnation};
use tokio::io::{AsyncReadExt, AsyncWriteExt};

const LISTED_DISK: Incarnation = Incarnation(5);

fn adopt(transport: &PeerTransport, id: u128) -> bool {
    transport.identity().adopt(AdoptedCluster::at_level(ClusterId(id), FormatLevel::LATEST), [LISTED_DISK])
}

/// A pair whose n1 is not where n2 knows it.
async fn pair_with_moved_node() -> TestNodePair {
    let pair = TestNodePair::simulated().await;
    pair.one.set_advertised_address("moved:1");
    pair.two.set_peer_address(NodeId(1), "known:1");
    pair
}

async fn can_call(pair: &TestNodePair) -> bool {
    pair.one.call_peer_service(NodeId(2), &pair.address.peer, 1, Bytes::new(), SECOND).await.is_ok()
}

/// A cluster talks to its own nodes and to new disks, whichever side connects. Any other node redirects nothing, and is reported
/// for a while.
#[tokio::test(start_paused = true)]
async fn only_own_nodes_and_new_disks_connect() {
    for (claim, is_admitted) in [
        (ClusterClaim::Unassigned, true),
        (ClusterClaim::Id(ClusterId(1)), true),
        (ClusterClaim::MemberDisk(LISTED_DISK), true),
        (ClusterClaim::Id(ClusterId(2)), false),
        (ClusterClaim::MemberDisk(Incarnation(6)), false),
    ] {
        let pair = pair_with_moved_node().await;
        pair.one.identity().set_initial_claim(claim);
        assert!(adopt(&pair.two, 1));
        assert_eq!(can_call(&pair).await, is_admitted, "{claim:?}");
        assert_eq!(pair.two.peer_address(NodeId(1)) == "moved:1", is_admitted, "{claim:?}");
        for side in [&pair.one, &pair.two] {
            assert_eq!(side.identity().foreign_nodes().is_empty(), is_admitted, "{claim:?}");
        }
        tokio::time::sleep(20 * SECOND).await;
        assert_eq!(pair.two.identity().foreign_nodes(), []);

        let pair = pair_with_moved_node().await;
        pair.two.identity().set_initial_claim(claim);
        assert!(adopt(&pair.one, 1));
        assert_eq!(can_call(&pair).await, is_admitted, "to {claim:?}");
    }
}

/// An old node cannot redirect a new disk, and loses its connection once that disk belongs to another cluster, which is for good.
#[tokio::test(start_paused = true)]
async fn adopting_a_cluster_disconnects_the_others() {
    let pair = pair_with_moved_node().await;
    assert!(adopt(&pair.one, 1) && can_call(&pair).await);
    assert_eq!(pair.two.peer_address(NodeId(1)), "known:1");
    assert!(adopt(&pair.two, 2) && !can_call(&pair).await);
    assert!(!adopt(&pair.two, 1) && !can_call(&pair).await);
}

/// An earlier release is welcome until the cluster's upgrade is finished. From then on it redirects nothing, and learns why.
#[tokio::test(start_paused = true)]
async fn earlier_releases_are_refused_after_the_upgrade() {
    for (level, address) in [(FormatLevel::CHUNKS, "moved:1"), (FormatLevel::CLUSTER_ID, "known:1")] {
        let pair = pair_with_moved_node().await;
        assert!(pair.two.identity().adopt(AdoptedCluster::at_level(ClusterId(1), level), []));
        let is_finished = level == FormatLevel::CLUSTER_ID;
        let hello = |from: &PeerTransport| HelloMessage::new(&from.local, LaneKind::Request, NodeId(2));
        assert_eq!(hello(&pair.two).claim.is_some(), is_finished);
        let mut stream = pair.world.networks[0].connect(&pair.address.peer).await.unwrap();
        stream.write_all(&hello(&pair.one).encode()).await.unwrap();
        let mut answer = Vec::new();
        stream.read_to_end(&mut answer).await.unwrap();
        assert_eq!(String::from_utf8_lossy(&answer).contains("keep its data directory"), is_finished);
        assert_eq!(pair.two.peer_address(NodeId(1)), address);
    }
}
