//! Pipelines that mix reads and writes, and those that end with `closeSession`.

use super::start;
use crate::event_hub::{EventHub, EventHubState};
use client::tree::ChangeCursor;
use embedded_node::zookeeper::*;
use futures_util::FutureExt;
use std::collections::BTreeSet;
use std::sync::Arc;
use test_support::{in_time, until};
use tree_watches::{FeedPosition, FeedSink, WatchMetrics};
use zookeeper_wire::create_mode::{EPHEMERAL, PERSISTENT, PERSISTENT_SEQUENTIAL};
use zookeeper_wire::{ErrorCode, EventKind, Request, Response, WatchEvent};

/// A burst of all kinds of requests is one command, whose writes share their time. Each read and event has its place among them.
#[tokio::test(flavor = "multi_thread")]
async fn a_mixed_pipeline_is_one_command() {
    let (_node, mut client) = start(&[]).await;
    client.succeed(create("/a", "", PERSISTENT)).await;
    let round = [
        get("/a", true),
        set("/a", "", -1),
        sync(),
        delete("/b"),
        Request::Ping {},
        set("/a", "", 999),
        children("/a", false),
        create("/a/", "", PERSISTENT_SEQUENTIAL),
    ];
    round.iter().cycle().take(50 * round.len()).for_each(|request| client.send(request));
    let mut times = BTreeSet::new();
    for number in 0..50 {
        let mut results = Vec::new();
        for index in 0..round.len() {
            results.push(in_time(client.receive()).await.unwrap().result);
            assert_eq!(client.events.len(), number + usize::from(index > 0));
        }
        let [read, written] = [0, 1].map(|index: usize| results[index].clone().unwrap().stat().unwrap());
        assert_eq!((read.version as usize, written.version as usize), (number, number + 1));
        assert_eq!(client.last_event_zxid, written.mzxid);
        assert_eq!(results[3..6], [Err(ErrorCode::NO_NODE), Ok(Response::Empty), Err(BAD_VERSION)]);
        assert!(matches!(&results[6], Ok(Response::Children(names, _)) if names.len() == number));
        times.insert(written.mtime);
    }
    assert_eq!(times.len(), 1);
}

/// A watch between the writes of one command sees only those behind it, while another session keeps the feed ahead of both.
#[tokio::test(flavor = "multi_thread")]
async fn a_pinned_watch_begins_and_ends_between_writes() {
    let (node, mut client) = start(&[]).await;
    let mut other = node.open_session().await;
    other.succeed(Request::AddWatch { path: "/".into(), mode: 1 }).await;
    let steps = [
        (create("/a", "", PERSISTENT), None),
        (Request::AddWatch { path: "/a".into(), mode: 0 }, None),
        (set("/a", "", -1), Some(EventKind::DataChanged)),
        (Request::RemoveWatches { path: "/a".into(), kind: 3 }, None),
        (delete("/a"), None),
        (Request::Exists { path: "/a".into(), watch: true }, None),
        (create("/a", "", PERSISTENT), Some(EventKind::Created)),
        (children("/a", true), None),
        (set("/a", "", -1), None),
        (delete("/a"), Some(EventKind::Deleted)),
    ];
    steps.iter().for_each(|(request, _)| client.send(request));
    for (request, event) in steps {
        in_time(client.receive()).await.unwrap();
        assert!(client.events.drain(..).map(|it| it.kind).eq(event), "{request:?}");
    }
    assert_eq!((client.take_events().await.len(), other.take_events().await.len()), (0, 6));
}

/// The requests that a client sent before it closed its socket take effect, although no reply reaches it.
#[tokio::test(flavor = "multi_thread")]
async fn a_session_closes_behind_unanswered_requests() {
    let (node, mut observer) = start(&["session_timeout_ms_max=600000"]).await;
    let mut client = ZooKeeperConnection::connect(&node.address, &new_session(600_000)).await;
    client.succeed(multi(vec![create("/a", "", PERSISTENT), create("/lock", "", EPHEMERAL)])).await;
    // `whoAmI` ends a batch, so the node writes to the closed socket several times.
    let round = [set("/a", "", -1), get("/a", true), Request::WhoAmI {}];
    round.iter().cycle().take(4 * round.len()).for_each(|request| client.send(request));
    client.send(&Request::CloseSession {});
    drop(client.receive().now_or_never());
    drop(client);
    in_time(async { while observer.stat("/lock").await.is_some() {} }).await;
    assert_eq!(observer.stat("/a").await.unwrap().version, 4);
}

/// A session that watches its own ephemeral znode gets the event before the reply to `closeSession`.
#[tokio::test(flavor = "multi_thread")]
async fn a_closing_session_gets_its_last_events() {
    let (_node, mut client) = start(&[]).await;
    client.succeed(create("/lock", "", EPHEMERAL)).await;
    client.succeed(get("/lock", true)).await;
    let reply = in_time(client.call(&Request::CloseSession {})).await.unwrap();
    assert_eq!(client.events, [WatchEvent { kind: EventKind::Deleted, path: "/lock".into() }]);
    assert_eq!(client.last_event_zxid, reply.zxid);
}

/// The feed reaches the revision that a reply waits for, although none of its reads that ask the leader runs.
#[tokio::test(flavor = "multi_thread")]
async fn a_reply_moves_the_feed_without_the_leader() {
    let (node, _client) = start(&[]).await;
    let (tree, mut state) = (node.tree().state().await.unwrap(), EventHubState::new(1 << 20, 1 << 20));
    let (slot, from) = (
        state.table.open_slot(1),
        FeedPosition { incarnation: tree.incarnation, next: ChangeCursor::start_of(tree.revision) },
    );
    state.subscribe(slot, &from, &Arc::default());
    let hub = EventHub::new(node.tree(), state, WatchMetrics::default());
    hub.request_revision(tree.revision);
    tokio::select! {
        () = hub.run_local_reads() => unreachable!("it runs for ever"),
        () = until("the feed moves", async || hub.position() > Some(from.clone())) => {}
    }
}
