//! Sessions while nodes are down or paused.

use super::cluster::ZooKeeperCluster;
use crate::support::zookeeper::*;
use crate::support::{ClusterExt, in_time, until, until_some};
use bytes::BytesMut;
use std::time::Duration;
use tests::Shape;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::sleep;
use zookeeper_wire::Request;
use zookeeper_wire::create_mode::{EPHEMERAL, PERSISTENT};

/// A session survives an outage of all nodes that is longer than its timeout. A write with an expected version that is sent
/// again afterwards, to another node, has no second effect.
#[tokio::test(flavor = "multi_thread")]
async fn an_outage_ends_no_session() {
    let mut nodes = ZooKeeperCluster::start(Shape::default().with_fast_elections()).await;
    let mut client = ZooKeeperConnection::connect(nodes.address(1), &new_session(8_000)).await;
    client.succeed(create("/e", "", EPHEMERAL)).await;
    client.succeed(create("/once", "", PERSISTENT)).await;
    client.succeed(set("/once", "v", 0)).await;
    nodes.cluster.kill_all().await;
    sleep(Duration::from_secs(11)).await;
    let (address, resumption) = (nodes.address(2).to_owned(), client.resumption(0));
    let ((), mut resumed) = tokio::join!(nodes.cluster.start_all(), async {
        let mut resumed = ZooKeeperConnection::connect(&address, &resumption).await;
        assert_eq!(resumed.stat("/e").await.map(|stat| stat.ephemeral_owner), Some(resumption.session));
        resumed
    });
    assert_eq!(resumed.session.timeout_ms, 8_000);
    resumed.send(&Request::CloseSession {});
    let resend = async || nodes.open(3).await.call(&set("/once", "v", 0)).await.ok();
    assert_eq!(until_some("the write is answered", resend).await.result.err(), Some(BAD_VERSION));
}

/// It also survives a loss of quorum during which all clocks run on.
#[tokio::test(flavor = "multi_thread")]
async fn a_loss_of_quorum_ends_no_session() {
    let mut nodes = ZooKeeperCluster::start(Shape::default().with_fast_elections()).await;
    let mut client = ZooKeeperConnection::connect(nodes.address(1), &new_session(10_000)).await;
    client.succeed(create("/e", "", EPHEMERAL)).await;
    (1..=2).for_each(|node| nodes.cluster.node(node).signal("STOP"));
    sleep(Duration::from_secs(13)).await;
    (1..=2).for_each(|node| nodes.cluster.node(node).signal("CONT"));
    // The end of another session shows that timers fire again.
    let witness = ZooKeeperConnection::connect(nodes.address(3), &new_session(100)).await.session.session;
    let tree = nodes.cluster.patient_client().await.tree("zookeeper").expect("a valid name");
    until("a session ends", async || tree.leases().await.is_ok_and(|all| !all.contains(&witness))).await;
    let resumed = ZooKeeperConnection::connect(nodes.address(3), &client.resumption(0)).await;
    assert_eq!(resumed.session.session, client.session.session);
}

/// A handshake that its client abandoned at a paused node does not take the session from its live connection.
#[tokio::test(flavor = "multi_thread")]
async fn an_abandoned_handshake_takes_no_session() {
    let (mut nodes, mut client) = ZooKeeperCluster::start_one().await;
    let (mut request, mut reply) = (BytesMut::new(), Vec::new());
    client.resumption(0).encode(&mut request);
    nodes.cluster.node(1).signal("STOP");
    let mut socket = TcpStream::connect(nodes.address(1)).await.expect("the kernel accepts it");
    socket.write_all(&request).await.expect("it is sent");
    socket.shutdown().await.expect("it is sent");
    nodes.cluster.node(1).signal("CONT");
    assert_eq!(in_time(socket.read_to_end(&mut reply)).await.expect("a gentle end"), 0);
    client.succeed(create("/e", "", EPHEMERAL)).await;
}
