//! The order of events and replies, and watches across connections.

use super::start;
use embedded_node::zookeeper::*;
use test_support::{in_time, until};
use zookeeper_wire::EventKind::{ChildrenChanged, Created, DataChanged, Deleted};
use zookeeper_wire::create_mode::{EPHEMERAL, PERSISTENT};
use zookeeper_wire::{ErrorCode, EventKind, Request, WatchEvent};

fn event(kind: EventKind, path: &str) -> WatchEvent {
    WatchEvent { kind, path: path.into() }
}

fn paths(names: &[&str]) -> Vec<String> {
    names.iter().map(|name| (*name).into()).collect()
}

/// A new connection is told what its one-shot watches have missed, and keeps the others.
#[tokio::test(flavor = "multi_thread")]
async fn watches_survive_a_reconnect() {
    let (node, mut writer) = start(&[]).await;
    writer.succeed(multi(["/a", "/b", "/c", "/d"].map(|path| create(path, "", PERSISTENT)).into())).await;
    let mut old = node.open_session().await;
    let relative_zxid = in_time(old.call(&sync())).await.expect("a reply").zxid;
    writer.succeed(multi(vec![set("/a", "", -1), delete("/b"), create("/c/x", "", PERSISTENT)])).await;
    let mut client = ZooKeeperConnection::connect(&node.address, &old.resumption(relative_zxid)).await;
    let (data, exist, child) =
        (paths(&["/a", "/b", "/c"]), paths(&["/c/x", "/n"]), paths(&["/a", "/b", "/c"]));
    let (persistent, recursive) = (paths(&["/p"]), paths(&["/d"]));
    let restore = Request::SetWatches2 { relative_zxid, data, exist, child, persistent, recursive };
    assert_eq!(
        in_time(client.call(&restore)).await.expect("a reply").zxid,
        relative_zxid,
        "more watches may follow"
    );
    let missed =
        [(DataChanged, "/a"), (Deleted, "/b"), (Created, "/c/x"), (Deleted, "/b"), (ChildrenChanged, "/c")];
    for (kind, expected) in [(1, None), (2, Some(ErrorCode::NO_WATCHER)), (3, None)] {
        assert_eq!(client.result(Request::CheckWatches { path: "/a".into(), kind }).await.err(), expected);
    }
    assert_eq!(std::mem::take(&mut client.events), missed.map(|(kind, path)| event(kind, path)));

    writer.succeed(multi(["/a/x", "/n", "/p", "/d/x"].map(|path| create(path, "", PERSISTENT)).into())).await;
    writer.succeed(multi(["/a", "/c", "/c", "/n", "/p", "/d/x"].map(|path| set(path, "", -1)).into())).await;
    let created = [(ChildrenChanged, "/a"), (Created, "/n"), (Created, "/p"), (Created, "/d/x")];
    let expected = created.into_iter().chain(["/c", "/p", "/d/x"].map(|path| (DataChanged, path)));
    assert_eq!(client.take_events().await, Vec::from_iter(expected.map(|(kind, path)| event(kind, path))));
}

/// A client that reads nothing while 20,000 znodes change then gets each event once, in order, but none of a znode it may not read.
#[tokio::test(flavor = "multi_thread")]
async fn a_slow_client_gets_every_event_that_it_may_see() {
    let (node, mut writer) = start(&[]).await;
    let mut client = node.open_session().await;
    client.succeed(Request::AddWatch { path: "/".into(), mode: 1 }).await;
    writer.succeed(auth("digest", "ada:one")).await;
    let names = Vec::from_iter((0..20_000).rev().map(|number| format!("/{number:0300}")));
    for part in names.chunks(2_000) {
        writer.succeed(multi(part.iter().map(|path| create(path, "", PERSISTENT)).collect())).await;
        writer
            .succeed(Request::Create {
                path: "/secret".into(),
                data: None,
                acl: creator_only(),
                flags: PERSISTENT,
            })
            .await;
        writer.succeed(multi(vec![set("/secret", "", -1), delete("/secret")])).await;
    }
    assert!(client.take_events().await.into_iter().eq(names.iter().map(|path| event(Created, path))));
}

/// One revision of many pages fires 30,000 watches, without a read of the history.
#[tokio::test(flavor = "multi_thread")]
async fn a_large_revision_is_read_once_for_all_watches() {
    let (node, mut owner) = start(&[]).await;
    let (mut client, names) =
        (node.open_session().await, Vec::from_iter((0..30_000).map(|number| format!("/{number:0100}"))));
    for part in names.chunks(5_000) {
        owner.succeed(multi(part.iter().map(|path| create(path, "", EPHEMERAL)).collect())).await;
    }
    for data in names.chunks(5_000).map(<[String]>::to_vec) {
        client
            .succeed(Request::SetWatches {
                relative_zxid: i64::MAX,
                data,
                exist: Vec::new(),
                child: Vec::new(),
            })
            .await;
    }
    owner.succeed(Request::CloseSession {}).await;
    assert!(client.take_events().await.into_iter().eq(names.iter().map(|path| event(Deleted, path))));
    let metrics = node.service_metrics().await;
    assert!(metrics.contains("flotilla_zookeeper_history_reads_total 0\n"), "{metrics}");
}

/// A client that stops reading gets the rest of its events only while its session lasts.
#[tokio::test(flavor = "multi_thread")]
async fn a_backlog_of_events_outlasts_no_session() {
    let (node, mut writer) = start(&[]).await;
    let (path, events) = (format!("/{}", "x".repeat(4_000)), 8_000);
    writer.succeed(create(&path, "", PERSISTENT)).await;
    let [mut slow, mut stopped] =
        [node.open_session().await, ZooKeeperConnection::connect(&node.address, &new_session(4_000)).await];
    for (client, name) in [(&mut slow, "/slow"), (&mut stopped, "/stopped")] {
        client.succeed(Request::AddWatch { path: path.clone(), mode: 0 }).await;
        client.succeed(create(name, "", EPHEMERAL)).await;
    }
    for _ in 0..events / 200 {
        writer.succeed(multi(vec![set(&path, "", -1); 200])).await;
    }
    until("the session ends", async || node.open_session().await.stat("/stopped").await.is_none()).await;
    while in_time(stopped.receive_any()).await.is_ok() {}
    assert!(stopped.events.len() < events);
    assert_eq!(slow.take_events().await.len(), events);
}
