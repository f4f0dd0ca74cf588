//! When a session ends, and how it moves.

use super::cluster::ZooKeeperCluster;
use crate::support::zookeeper::*;
use crate::support::{ClusterExt, in_time, until};
use bytes::BytesMut;
use std::time::Duration;
use tests::Shape;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::{Instant, sleep};
use zookeeper_wire::create_mode::{EPHEMERAL, PERSISTENT};
use zookeeper_wire::{ConnectRequest, EventKind, Request};

/// A session outlasts its last request by its timeout, though that request renewed nothing. Then all its znodes go at one zxid.
#[tokio::test(flavor = "multi_thread")]
async fn a_silent_session_ends_whole_and_never_early() {
    let (nodes, mut observer) = ZooKeeperCluster::start_one().await;
    observer.succeed(multi(vec![create("/p", "", PERSISTENT), create("/q", "", PERSISTENT)])).await;
    let mut client = ZooKeeperConnection::connect(nodes.address(1), &new_session(4_000)).await;
    client.succeed(multi(vec![create("/p/e", "", EPHEMERAL), create("/q/e", "", EPHEMERAL)])).await;
    // Within the slack of 1 s.
    sleep(Duration::from_millis(700)).await;
    let last_request = Instant::now();
    client.succeed(get("/", false)).await;
    observer.succeed(get("/p/e", true)).await;
    assert_eq!(in_time(observer.receive_any()).await.expect("an event"), None);
    assert!(
        last_request.elapsed() >= Duration::from_secs(4) && observer.events[0].kind == EventKind::Deleted
    );
    let [p, q] = [observer.stat("/p").await, observer.stat("/q").await].map(|stat| stat.expect("it stays"));
    assert_eq!((p.pzxid, p.cversion, q.num_children), (q.pzxid, 2, 0));
    assert!(client.is_closed().await);
    assert_eq!(
        ZooKeeperConnection::connect(nodes.address(1), &client.resumption(0)).await.session.timeout_ms,
        0
    );
}

/// A session survives an outage of all nodes that is longer than its timeout.
#[tokio::test(flavor = "multi_thread")]
async fn an_outage_ends_no_session() {
    let mut nodes = ZooKeeperCluster::start(Shape::default().with_fast_elections()).await;
    let mut client = ZooKeeperConnection::connect(nodes.address(1), &new_session(8_000)).await;
    client.succeed(create("/e", "", EPHEMERAL)).await;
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

/// Only the password resumes a session. Its earlier connection can then neither write nor close it.
#[tokio::test(flavor = "multi_thread")]
async fn a_session_moves_by_its_password() {
    let (nodes, mut first) = ZooKeeperCluster::start_one().await;
    first.succeed(create("/e", "", EPHEMERAL)).await;
    for password in [vec![0; 16], Vec::new()] {
        let wrong = ConnectRequest { password: password.into(), ..first.resumption(0) };
        let mut refused = ZooKeeperConnection::connect(nodes.address(1), &wrong).await;
        assert!(refused.session.timeout_ms == 0 && refused.session.session == 0 && refused.is_closed().await);
    }
    first.succeed(set("/e", "kept", 0)).await;
    for late in [set("/e", "late", -1), Request::CloseSession {}] {
        let mut next = ZooKeeperConnection::connect(nodes.address(1), &first.resumption(0)).await;
        assert!(in_time(first.call(&late)).await.is_err());
        assert_eq!(next.stat("/e").await.map(|stat| stat.version), Some(1));
        first = next;
    }
    let from_the_future = ConnectRequest { last_zxid: 1 << 40, ..new_session(4_000) };
    assert!(in_time(ZooKeeperConnection::try_connect(nodes.address(1), &from_the_future)).await.is_err());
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
