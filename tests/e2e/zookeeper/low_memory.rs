//! Many watches, large directories and mass deletions on a small node.

use super::cluster::ZooKeeperCluster;
use crate::support::zookeeper::*;
use crate::support::{ClusterExt, ShapeExt, in_time, one_node, until};
use zookeeper_wire::create_mode::{EPHEMERAL, PERSISTENT, PERSISTENT_SEQUENTIAL};
use zookeeper_wire::{ErrorCode, Request, Response};

async fn start_small_node() -> ZooKeeperCluster {
    ZooKeeperCluster::start(one_node().with(&["memory_bytes_max=536870912"])).await
}

/// A watch beyond the node's limit is counted and closes only its own connection, and all others can still read.
#[tokio::test(flavor = "multi_thread")]
async fn watches_leave_room_for_reads() {
    let shape =
        one_node().with(&["memory_bytes_max=536870912", "services.zookeeper.watch_bytes_max=6500000"]);
    let (nodes, mut watchers) = (ZooKeeperCluster::start(shape).await, Vec::new());
    'filling: loop {
        let mut watcher = nodes.open(1).await;
        // 420 kB in all. Only the first path is shared.
        [0].into_iter().chain((1..100).map(|own| 100 * watchers.len() + own)).for_each(|number| {
            watcher.send(&Request::Exists { path: format!("/{number:04091}"), watch: true });
        });
        for _ in 0..100 {
            let Ok(reply) = in_time(watcher.receive()).await else { break 'filling };
            assert_eq!(reply.result, Err(ErrorCode::NO_NODE));
        }
        watchers.push(watcher);
    }
    assert_eq!(watchers.len(), 15);
    let metrics = nodes.cluster.api(1).get("/metrics").await.text();
    assert!(metrics.contains("memory for watches is used up"), "{metrics}");
    until("the log names the limit", async || {
        nodes.cluster.nodes()[0].log().contains("watch_bytes_max is 6500000")
    })
    .await;
    nodes.open(1).await.succeed(create(&format!("/{:04091}", 0), "", PERSISTENT)).await;
    for watcher in &mut watchers {
        watcher.succeed(children("/", false)).await;
        assert_eq!(watcher.take_events().await.len(), 1);
    }
}

/// A listing takes memory for its names, not for their znodes, which would exceed the 128 MiB of one request here.
#[tokio::test(flavor = "multi_thread")]
async fn a_listing_keeps_only_names() {
    let nodes = start_small_node().await;
    let mut client = nodes.open(1).await;
    client.succeed(create("/q", "", PERSISTENT)).await;
    for _ in 0..10 {
        client.succeed(multi(vec![create("/q/", "", PERSISTENT_SEQUENTIAL); 2_000])).await;
    }
    let listing = Request::GetChildren { path: "/q".into(), watch: false };
    let names = Response::Names((0..20_000).map(|number| format!("{number:010}")).collect());
    let expected = Response::Multi(vec![Ok((listing.opcode(), names)); 15]);
    assert!(client.succeed(multi_read(vec![listing; 15])).await == expected);
}

/// A node that znodes have filled stays within its limit while all are deleted, although each deletion first adds to the history.
/// Watches take 68 MB beside them, which only the kernel's figure shows.
#[tokio::test(flavor = "multi_thread")]
async fn a_full_node_has_room_to_delete_all_znodes() {
    const LIMIT_BYTES: u64 = 256 << 20;
    let limit = format!("memory_bytes_max={LIMIT_BYTES}");
    let shape = one_node().with(&[limit.as_str(), "services.zookeeper.watch_bytes_max=100000000"]);
    let mut nodes = ZooKeeperCluster::start(shape).await;
    let (mut client, parent) = (nodes.open(1).await, format!("/{:03000}", 0));
    let batch = |number: u64, request: fn(&str) -> Request| {
        multi((0..50).map(|child| request(&format!("{parent}/{number}-{child}"))).collect())
    };
    client.succeed(create(&parent, "", PERSISTENT)).await;
    for round in 0..160 {
        for number in 0..100 {
            client.send(&Request::Exists { path: format!("/{round:03}{number:04088}"), watch: true });
        }
        for _ in 0..100 {
            let Ok(reply) = in_time(client.receive()).await else { panic!("a watch was refused") };
            assert_eq!(reply.result, Err(ErrorCode::NO_NODE));
        }
    }
    let mut batches = 0;
    let refusal = loop {
        match client.result(batch(batches, |path| create(path, "", PERSISTENT))).await {
            Ok(Response::Multi(results)) if results.iter().all(Result::is_ok) => batches += 1,
            Ok(Response::Multi(mut results)) => break results.remove(0).err(),
            other => break other.err(),
        }
    };
    assert_eq!(refusal, Some(ErrorCode::QUOTA_EXCEEDED));
    assert!(batches > 20, "only {batches} batches fit");
    for number in 0..batches {
        client.succeed(batch(number, delete)).await;
    }
    client.succeed(delete(&parent)).await;
    let peak = nodes.cluster.node(1).peak_memory_bytes();
    println!("{batches} batches took at most {} MiB", peak >> 20);
    assert!(peak < LIMIT_BYTES);
}

/// A reply may be larger than the 64 MiB that this node gives to one request.
#[tokio::test(flavor = "multi_thread")]
async fn a_listing_may_exceed_the_memory_for_requests() {
    let nodes = ZooKeeperCluster::start(one_node().with(&["memory_bytes_max=268435456"])).await;
    let (mut client, names) =
        (nodes.open(1).await, Vec::from_iter((0..200).map(|number| format!("{number:04000}"))));
    client.succeed(create("/q", "", PERSISTENT)).await;
    client
        .succeed(multi(names.iter().map(|name| create(&format!("/q/{name}"), "", PERSISTENT)).collect()))
        .await;
    let listing = Request::GetChildren { path: "/q".into(), watch: false };
    let expected = Response::Multi(vec![Ok((listing.opcode(), Response::Names(names))); 100]);
    assert!(client.succeed(multi_read(vec![listing; 100])).await == expected);
}

/// A `multiRead` may have more data than the memory for requests, between results of other kinds. A long list of ephemerals has
/// only those of its session and prefix.
#[tokio::test(flavor = "multi_thread")]
async fn data_and_ephemerals_are_streamed() {
    let nodes = ZooKeeperCluster::start(one_node().with(&["memory_bytes_max=268435456"])).await;
    let (mut client, mut other) = (nodes.open(1).await, nodes.open(1).await);
    let data = "x".repeat(1_000_000);
    client.succeed(create("/large", &data, PERSISTENT)).await;
    client.succeed(create("/empty", "", EPHEMERAL)).await;
    let mut reads = Vec::from(
        ["/empty", "/absent", "/large"].map(|path| Request::GetData { path: path.into(), watch: false }),
    );
    reads.push(Request::GetChildren { path: "/".into(), watch: false });
    let Response::Multi(whole) = client.succeed(multi_read(reads.clone())).await else {
        panic!("it has results")
    };
    let streamed = client.succeed(multi_read(vec![reads; 60].concat())).await;
    assert!(streamed == Response::Multi(vec![whole; 60].concat()));

    let paths = Vec::from_iter((0..1_100).map(|number| format!("/large/{number:0200}")));
    client.succeed(multi(paths.iter().map(|path| create(path, "", EPHEMERAL)).collect())).await;
    other.succeed(create("/large/other", "", EPHEMERAL)).await;
    assert!(
        client.succeed(Request::GetEphemerals { prefix: "/large".into() }).await == Response::Names(paths)
    );
}
