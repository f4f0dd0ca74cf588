//! Tokens, restores and imports, as the endpoint's clients see them. `operations::procedures` has the rest.

use super::cluster::ZooKeeperCluster;
use crate::support::zookeeper::*;
use crate::support::{ClusterExt, RunExt, SecuredCluster, exchange, in_time, one_node, output, until};
use serde_json::json;
use std::time::Duration;
use tokio::time::{Instant, sleep};
use zookeeper_wire::create_mode::{EPHEMERAL, PERSISTENT, PERSISTENT_SEQUENTIAL};
use zookeeper_wire::{ErrorCode, Request, Response};

/// A client stores nothing, not even its session, until it shows a token. A reader's token writes nothing, and a revoked one is closed.
#[tokio::test(flavor = "multi_thread")]
async fn a_token_admits_a_client() {
    let mut secured = SecuredCluster::prepare(&one_node()).await;
    let address = &secured.cluster.enable("zookeeper").address(0);
    secured.start_all().await;
    let token = async |role: &str| {
        secured.create_token(json!({"name": role, "role": role, "services": ["zookeeper"]})).await
    };
    let (reader, writer) = (token("read").await, token("write").await);
    let wrong = format!("any:fl_write_{}", "0".repeat(64));
    for (login, refusal) in [
        (auth("digest", "ada:one"), ErrorCode::AUTH_REQUIRED),
        (auth("digest", &wrong), ErrorCode::AUTH_FAILED),
    ] {
        let mut stranger = ZooKeeperConnection::open(address).await;
        let result = match stranger.result(login).await {
            Ok(_) => stranger.result(get("/", false)).await,
            refused => refused,
        };
        assert!(result == Err(refusal) && stranger.is_closed().await);
    }
    assert_eq!(secured.admin_json(1, "GET /v1/trees/zookeeper", "").await["leases"], 0);
    assert!(exchange(address, "mntr").await.expect("an answer").contains("needs a token"));
    assert!(
        exchange(address, format!("auth {reader}\nmntr\n"))
            .await
            .expect("an answer")
            .contains("zk_znode_count")
    );

    let (mut reading, mut writing) =
        (ZooKeeperConnection::open(address).await, ZooKeeperConnection::open(address).await);
    writing.send(&auth("digest", &format!("any:{writer}")));
    writing.send(&create("/a", vec![0; 100_000], EPHEMERAL));
    for _ in 0..2 {
        in_time(writing.receive()).await.expect("a reply").result.expect("it is admitted");
    }
    reading.succeed(auth("token", &reader)).await;
    assert_eq!(reading.result(delete("/a")).await, Err(ErrorCode::NO_AUTH));
    assert!(reading.stat("/a").await.is_some());
    secured.cli().text("token revoke read").await;
    assert!(in_time(reading.receive_any()).await.is_err());

    // A session's password alone does not take it from its connection.
    let mut claimant = ZooKeeperConnection::connect(address, &writing.resumption(0)).await;
    assert_eq!(claimant.result(Request::Ping {}).await, Err(ErrorCode::AUTH_REQUIRED));
    writing.succeed(set("/a", "first", 0)).await;

    // A connection whose token is delayed until the session has moved on does not take it back.
    let mut delayed = ZooKeeperConnection::connect(address, &writing.resumption(0)).await;
    let mut latest = ZooKeeperConnection::connect(address, &writing.resumption(0)).await;
    latest.succeed(auth("token", &writer)).await;
    assert!(in_time(delayed.call(&auth("token", &writer))).await.is_err());
    latest.succeed(set("/a", "second", 1)).await;

    // A session lasts for its timeout after the handshake that confirmed it, even if no token follows.
    let mut holder = ZooKeeperConnection::connect(address, &new_session(8_000)).await;
    holder.succeed(auth("token", &writer)).await;
    holder.succeed(create("/lock", "", EPHEMERAL)).await;
    // More than the slack.
    sleep(Duration::from_secs(3)).await;
    let confirmed = Instant::now();
    assert_eq!(ZooKeeperConnection::connect(address, &holder.resumption(0)).await.session.timeout_ms, 8_000);
    latest.succeed(get("/lock", true)).await;
    assert_eq!(in_time(latest.receive_any()).await.expect("an event"), None);
    assert!(confirmed.elapsed() >= Duration::from_secs(8));
}

/// A client whose token is revoked loses its session and its lock, however often it reconnects.
#[tokio::test(flavor = "multi_thread")]
async fn a_revoked_client_loses_its_locks() {
    let mut secured = SecuredCluster::prepare(&one_node()).await;
    let address = &secured.cluster.enable("zookeeper").address(0);
    secured.start_all().await;
    let token = async |role: &str| {
        secured.create_token(json!({"name": role, "role": role, "services": ["zookeeper"]})).await
    };
    let (reader, writer) = (token("read").await, token("write").await);
    let mut holder = ZooKeeperConnection::connect(address, &new_session(4_000)).await;
    holder.succeed(auth("token", &writer)).await;
    holder.succeed(create("/lock", "", EPHEMERAL)).await;
    secured.cli().text("token revoke write").await;
    let resumption = holder.resumption(0);
    until("the session has expired", async || {
        ZooKeeperConnection::try_connect(address, &resumption)
            .await
            .is_ok_and(|it| it.session.timeout_ms == 0)
    })
    .await;
    let mut other = ZooKeeperConnection::open(address).await;
    other.succeed(auth("token", &reader)).await;
    assert!(other.stat("/lock").await.is_none());
}

/// A deleted and restored tree has no session of its predecessor. Zxids go on above all earlier ones.
#[tokio::test(flavor = "multi_thread")]
async fn a_restore_ends_the_sessions() {
    let (nodes, mut client) = ZooKeeperCluster::start_one().await;
    let (cli, backup) = (nodes.cluster.cli(), nodes.cluster.path("backup"));
    client.succeed(create("/a", "saved", PERSISTENT)).await;
    let saved = client.succeed(get("/a", false)).await;
    cli.text(&format!("backup {backup}")).await;
    let lost = client.succeed(set("/a", "lost", 0)).await.stat().expect("a stat").mzxid;
    cli.text("tree delete zookeeper --yes").await;
    cli.text(&format!("restore {backup} --tree zookeeper")).await;
    assert!(in_time(client.call(&get("/a", false))).await.is_err());
    assert_eq!(
        ZooKeeperConnection::connect(nodes.address(1), &client.resumption(lost)).await.session.timeout_ms,
        0
    );
    let reply = in_time(nodes.open(1).await.call(&get("/a", false))).await.expect("a reply");
    assert!(reply.zxid > lost && reply.result == Ok(saved));
}

/// An import needs to read every ACL, refuses itself as its source and a tree with znodes, and keeps the sequence counters.
/// Locks at the source do not disturb it.
#[tokio::test(flavor = "multi_thread")]
async fn an_import_copies_the_persistent_znodes() {
    let ((source, mut old), (target, mut new)) =
        tokio::join!(ZooKeeperCluster::start_one(), ZooKeeperCluster::start_one());
    old.succeed(auth("digest", "ada:one")).await;
    old.succeed(Request::Create { path: "/a".into(), data: None, acl: creator_only(), flags: PERSISTENT })
        .await;
    old.succeed(multi(vec![create("/a/e", "", EPHEMERAL), create("/a/", "kept", PERSISTENT_SEQUENTIAL)]))
        .await;
    new.succeed(create("/b", "", PERSISTENT)).await;
    let cli = target.cluster.cli();
    for (words, refusal) in [
        (format!("{} --replace", target.address(1)), "own endpoint"),
        (source.address(1).to_owned(), "--replace deletes them"),
        (format!("{} --replace", source.address(1)), "ACL hides /a"),
    ] {
        let refused = cli.expect(1, &format!("zookeeper import {words}")).await.stderr;
        assert!(refused.contains(refusal), "{refused}");
    }
    assert!(new.stat("/b").await.is_some(), "a refused import changes nothing");
    let mut import =
        cli.command(&format!("zookeeper import {} --replace --source-user ada", source.address(1)));
    let locking = async {
        loop {
            old.succeed(multi(vec![create("/lock", "", EPHEMERAL), delete("/lock")])).await;
        }
    };
    let printed = tokio::select! {
        run = output(import.env("ZOOKEEPER_PASSWORD", "one")) => run.text(),
        () = locking => unreachable!("it never ends"),
    };
    let mut old = source.open(1).await;
    old.succeed(auth("digest", "ada:one")).await;
    assert!(printed.contains("2 znodes are imported"), "{printed}");

    let mut new = target.open(1).await;
    assert_eq!(new.result(get("/a", false)).await, Err(ErrorCode::NO_AUTH));
    new.succeed(auth("digest", "ada:one")).await;
    assert_eq!(
        new.succeed(get("/a/0000000001", false)).await,
        old.succeed(get("/a/0000000001", false)).await
    );
    assert_eq!(
        new.succeed(create("/a/", "", PERSISTENT_SEQUENTIAL)).await,
        Response::Path("/a/0000000002".into())
    );
    assert_eq!((new.stat("/a").await.map(|stat| stat.num_children), new.stat("/b").await), (Some(2), None));
}
