//! When a session ends, and how it moves.

use super::start;
use embedded_node::zookeeper::*;
use std::time::Duration;
use test_support::in_time;
use tokio::time::{Instant, sleep};
use zookeeper_wire::create_mode::{EPHEMERAL, PERSISTENT};
use zookeeper_wire::{ConnectRequest, EventKind, Request};

/// A session outlasts its last request by its timeout, though that request renewed nothing. Then all its znodes go at one zxid.
#[tokio::test(flavor = "multi_thread")]
async fn a_silent_session_ends_whole_and_never_early() {
    let (node, mut observer) = start(&[]).await;
    observer.succeed(multi(vec![create("/p", "", PERSISTENT), create("/q", "", PERSISTENT)])).await;
    let mut client = ZooKeeperConnection::connect(&node.address, &new_session(4_000)).await;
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
        ZooKeeperConnection::connect(&node.address, &client.resumption(0)).await.session.timeout_ms,
        0
    );
}

/// Only the password resumes a session. Its earlier connection can then neither write nor close it.
#[tokio::test(flavor = "multi_thread")]
async fn a_session_moves_by_its_password() {
    let (node, mut first) = start(&[]).await;
    first.succeed(create("/e", "", EPHEMERAL)).await;
    for password in [vec![0; 16], Vec::new()] {
        let wrong = ConnectRequest { password: password.into(), ..first.resumption(0) };
        let mut refused = ZooKeeperConnection::connect(&node.address, &wrong).await;
        assert!(refused.session.timeout_ms == 0 && refused.session.session == 0 && refused.is_closed().await);
    }
    first.succeed(set("/e", "kept", 0)).await;
    for late in [set("/e", "late", -1), Request::CloseSession {}] {
        let mut next = ZooKeeperConnection::connect(&node.address, &first.resumption(0)).await;
        assert!(in_time(first.call(&late)).await.is_err());
        assert_eq!(next.stat("/e").await.map(|stat| stat.version), Some(1));
        first = next;
    }
    let from_the_future = ConnectRequest { last_zxid: 1 << 40, ..new_session(4_000) };
    assert!(in_time(ZooKeeperConnection::try_connect(&node.address, &from_the_future)).await.is_err());
}
