//! Persistent topics move from Redis streams to the log when an upgrade is finished.

use crate::support::{
    Api, Cli, ClusterExt, Connection, MessagingCluster, NodeExt, Reply, in_time, until, until_some,
};
use client::{Client, Range, Record, Subscription, WatchTarget};
use common::btree::CollectBTree;
use futures_util::future::join_all;
use futures_util::{StreamExt, stream};
use serde_json::json;
use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::time::Duration;
use tests::{Dice, Shape, rounds};
use tokio::time::sleep;

/// Three nodes at format level 2, as the release of commit 26b70b8 left them. The topic `held` has the messages `m1` to `m6`, the first
/// five with the replies `r1` to `r5`. The subscriber `clerk` has acknowledged 3. In the group `g`, `ann` holds 1, 3 and 5.
const NODES: &str = "golden/v2/pubsub.tar.gz";

/// How many messages of the busy topic precede the end of the upgrade at least, and as many follow the migration.
const BUSY_MESSAGES: usize = 15;

/// More messages than the migration reads at once.
const LONG_MESSAGES: usize = 300;

/// Publishes with a stamp until a node confirms it, and returns the message's number.
async fn publish_once(address: &str, topic: &str, text: &str) -> u64 {
    until_some("a message is published", async || {
        let line = format!("POST /v1/pubsub/topics/{topic}?stamp={text}");
        let published = Api::new(address).try_send(&line, text).await.filter(Reply::is_success)?.json();
        Some(published["number"].as_u64().expect("the topic is persistent"))
    })
    .await
}

/// Records and acknowledges what a subscription receives.
async fn consume(mut subscription: Subscription, received: &RefCell<Vec<(u64, String)>>) {
    loop {
        let message = subscription.next().await.expect("no node refuses the subscription");
        assert_eq!(message.lost, 0);
        let text = String::from_utf8_lossy(&message.payload).into_owned();
        received.borrow_mut().push((message.number.expect("a number"), text));
        while subscription.done(&message).await.is_err() {
            sleep(Duration::from_millis(50)).await;
        }
    }
}

async fn expect_lines(peer: &mut Connection, subscription: &str, lines: &[&str]) {
    assert_eq!(peer.ask(&format!("SUB {subscription}")).await, "OK");
    for line in lines {
        assert_eq!(peer.line().await, *line, "{subscription}");
    }
}

/// Finishes the upgrade, kills the migrating node in the middle of its work, and waits until all topics are in the log.
async fn upgrade_with_a_crash(nodes: &mut MessagingCluster, space: &Client) {
    let mut steps = space.watch(WatchTarget::prefix("streams/{busy}/")).await.expect("a watch");
    let claim = until_some("a node maintains topics", async || space.get("tasks/trim").await.ok()?).await;
    let victim =
        (1..=3).find(|id| claim.bytes.starts_with(format!("n{id}").as_bytes())).expect("a node's name");
    nodes.cluster.flotilla(0, "upgrade finish").await;
    // The kill follows either the first step of the copy or the freeze.
    let step = [&b"/progress"[..], b"/frozen"][Dice::roll("pubsub_migration").within(0..2) as usize];
    let reached = async {
        while !steps
            .next()
            .await
            .is_ok_and(|batch| batch.changes.iter().any(|change| change.key.ends_with(step)))
        {}
    };
    in_time(reached).await;
    nodes.cluster.node(victim).kill().await;
    nodes.cluster.node(victim).start_and_wait().await;
    for topic in ["busy", "long", "held", "trimmed", "emptied"] {
        let path = format!("/v1/topics/{topic}");
        until_some("the topic is in the log", async || {
            nodes.cluster.nodes()[0].get_json(&path).await?.get("partitions").cloned()
        })
        .await;
    }
}

/// Deletes the topic `held`, and writes the `keys` of its stream back as a restore does. The stream moves again, but only afterwards.
async fn restore_a_migrated_stream(nodes: &MessagingCluster, space: &Client, keys: &[Record]) {
    let (api, node) = (nodes.api(), &nodes.cluster.nodes()[0]);
    let cli = Cli::new(node.http());
    let head = keys.iter().find(|record| record.key.ends_with(b"log:{held}")).expect("the stream's head");
    let is_deleted = async || space.get(&head.key).await.ok()?.is_none().then_some(());
    until_some("the migrated stream is deleted", is_deleted).await;
    api.call("DELETE /v1/topics/held", "").await;
    cli.expect(0, "space add flotilla-restore").await;
    for part in keys.chunks(keys.len().div_ceil(2)) {
        for record in part {
            space.put(&record.key, &record.value).await.expect("a key is restored");
        }
        assert!(api.send("POST /v1/pubsub/topics/held", "x").await.status >= 500);
    }
    api.send("PUT /v1/pubsub/settings/new", json!({})).await.expect(503);
    cli.expect(0, "space remove flotilla-restore --yes").await;
    until_some("the topic is in the log again", async || {
        node.get_json("/v1/topics/held").await?.get("partitions").cloned()
    })
    .await;
    nodes.await_length("held", 6).await;
    expect_lines(&mut nodes.pubsub(1).await, "held AS clerk", &["MSG held #4 (r4) m4"]).await;
}

/// Messages keep their numbers, and subscribers, groups and stamps their state, although all nodes publish and subscribe throughout and
/// the migrating node dies.
#[tokio::test(flavor = "multi_thread")]
async fn streams_move_to_the_log() {
    let mut nodes = MessagingCluster::prepare(&Shape::default().with_fast_elections());
    nodes.cluster.unpack(NODES.as_ref());
    nodes.cluster.start_all().await;
    let addresses = nodes.cluster.seeds();
    let client = nodes.cluster.client().await;
    let space = client.space("pubsub");
    let mut held_keys = space.scan(Range::prefix("")).collect(usize::MAX).await.expect("a scan");
    // A Redis key begins with six digits and its tag.
    held_keys.retain(|record| record.key.get(6..).is_some_and(|rest| rest.starts_with(b"{held}")));
    nodes.keep("busy", json!({"ack_timeout_ms": 2_000})).await;
    nodes.keep("trimmed", json!({"count_max": 2})).await;
    nodes.keep("emptied", json!({"age_ms_max": 1})).await;
    for (topic, number) in
        ["trimmed", "emptied"].into_iter().flat_map(|topic| (1..=5).map(move |number| (topic, number)))
    {
        assert_eq!(publish_once(&addresses[1], topic, &format!("t{number}")).await, number);
    }

    nodes.keep("long", json!({})).await;
    let publish_long = async |index: usize| {
        let text = format!("l{index}");
        (publish_once(&addresses[0], "long", &text).await, text)
    };
    let long: BTreeMap<_, _> =
        stream::iter(0..LONG_MESSAGES).map(publish_long).buffer_unordered(100).collect().await;

    let (published, is_over) = (RefCell::new(BTreeMap::new()), Cell::new(false));
    let publish = async |index: usize| {
        for text in (0..).map(|count| format!("p{index}-{count}")).take_while(|_| !is_over.get()) {
            let number = publish_once(&addresses[index % 3], "busy", &text).await;
            published.borrow_mut().insert(text, number);
            sleep(Duration::from_millis(rounds(0, 200))).await;
        }
    };
    let until_published = async |count: usize| {
        until("publishers go on", async || published.borrow().len() >= count).await;
    };
    let upgrade = async {
        until_published(BUSY_MESSAGES).await;
        for (topic, count) in [("trimmed", 2), ("emptied", 0)] {
            nodes.await_length(topic, count).await;
        }
        nodes.keep("emptied", json!({})).await;
        assert!(space.scan(Range::prefix("streams/")).collect(1).await.expect("a scan").is_empty());
        upgrade_with_a_crash(&mut nodes, &space).await;
        let count = published.borrow().len();
        until_published(count + BUSY_MESSAGES).await;
        is_over.set(true);
    };
    let (in_order, shared) = (RefCell::default(), RefCell::default());
    let subscribe = || client.subscribe("busy").from(1);
    let consumers = join_all([
        consume(subscribe().named("reader"), &in_order),
        consume(subscribe().group("g").with_unacked_max(64), &shared),
        consume(subscribe().group("g").with_unacked_max(64).named("bob"), &shared),
    ]);
    let work = async {
        tokio::join!(join_all((0..3).map(publish)), upgrade);
        let count = published.borrow().len();
        let has_all =
            |received: &RefCell<Vec<(u64, String)>>| received.borrow().iter().collect_set().len() >= count;
        until("all is delivered", async || has_all(&in_order) && has_all(&shared)).await;
    };
    tokio::select! {
        () = work => {}
        _ = consumers => unreachable!("consumers run until they are dropped"),
    }

    let (published, in_order) = (published.into_inner(), in_order.into_inner());
    assert!(
        in_order.iter().map(|(number, _)| *number).eq(1..=published.len() as u64),
        "no gap, no duplicate"
    );
    // A retry gets the number 0 if its first attempt died between the stream's two writes.
    assert!(in_order.iter().all(|(number, text)| [*number, 0].contains(&published[text])));
    assert_eq!(shared.into_inner().collect_set(), in_order.clone().collect_set());
    for (topic, messages) in [("busy", in_order.collect_map()), ("long", long)] {
        let lines = nodes.api().get(&format!("/v1/topics/{topic}/lines")).await.text();
        assert!(lines.lines().eq(messages.values()), "{topic}");
    }

    assert_eq!(publish_once(&addresses[2], "trimmed", "t4").await, 4, "a stamp outlives the migration");
    assert_eq!(publish_once(&addresses[2], "emptied", "t6").await, 6);
    let held = ["MSG held #1 (r1) m1", "MSG held #3 (r3) m3", "MSG held #5 (r5) m5", "MSG held #6 m6"];
    for (subscription, lines) in [
        ("trimmed FROM 1", &["LOST trimmed 3", "MSG trimmed #4 t4", "MSG trimmed #5 t5"][..]),
        ("emptied FROM 1", &["LOST emptied 5", "MSG emptied #6 t6"]),
        ("held AS clerk", &["MSG held #4 (r4) m4"]),
        ("held GROUP g AS ann", &held),
    ] {
        expect_lines(&mut nodes.pubsub(2).await, subscription, lines).await;
    }
    restore_a_migrated_stream(&nodes, &space, &held_keys).await;
}

/// A restored stream whose topic has moved to the log waits behind that topic, which goes on. It moves once the topic is deleted.
#[tokio::test(flavor = "multi_thread")]
async fn a_restored_stream_waits_behind_its_topic() {
    let mut nodes = MessagingCluster::prepare(&Shape::default().with_fast_elections());
    nodes.cluster.unpack(NODES.as_ref());
    nodes.cluster.start_all().await;
    let (cluster, backup) = (&nodes.cluster, nodes.cluster.path("backup"));
    cluster.flotilla(0, &["backup", &backup]).await;
    cluster.flotilla(0, "upgrade finish").await;
    let space = cluster.client().await.space("pubsub");
    let has_stream = async || {
        let keys = space.scan(Range::prefix("")).collect(usize::MAX).await.expect("a scan");
        keys.iter().any(|record| record.key.ends_with(b"log:{held}"))
    };
    until("the stream has moved", async || !has_stream().await).await;

    let warning = cluster.flotilla(0, &["restore", &backup, "--into-existing", "--yes"]).await.stderr;
    assert!(warning.contains("already has the topic held"), "{warning}");
    until("the migration has met the stream", async || {
        assert!(has_stream().await, "the restored stream was dropped");
        cluster.nodes().iter().any(|node| node.log().contains("must be deleted first"))
    })
    .await;
    assert_eq!(publish_once(&cluster.seeds()[1], "held", "later").await, 7);

    nodes.api().call("DELETE /v1/topics/held", "").await;
    until("the stream has moved again", async || !has_stream().await).await;
    nodes.await_length("held", 6).await;
}
