//! Waiting clients of real processes while one node is frozen (SIGSTOP). `tests/simulation` checks the exact bound.

use crate::support::{ClusterExt, NodeExt};
use client::WatchTarget;
use futures_util::future::join_all;
use service_recipes::Lock;
use std::time::Duration;
use tests::{Cluster, Shape};
use tokio::time::timeout;

/// Far above the 3 s that a wait may take, and far below the 30 s after which a long poll times out.
const DELAY_MAX: Duration = Duration::from_secs(15);

/// Watches, a lock's waiter and the registry's mirrors at the other nodes all go on while a node is frozen.
#[tokio::test(flavor = "multi_thread")]
async fn waiting_clients_leave_a_frozen_node() {
    let cluster = Cluster::start(Shape::default()).await;
    let frozen = cluster.leader(1).await % 3 + 1;
    let (frozen, healthy): (Vec<_>, Vec<_>) = cluster.nodes().iter().partition(|node| node.id() == frozen);
    let (holder, waiter) = (cluster.client().await, cluster.client().await);
    let watch =
        async |_| cluster.client().await.watch(WatchTarget::key("order")).await.expect("a node answers");
    let mut watches = join_all((0..8).map(watch)).await;
    let held = Lock::new(&holder, "a").ttl(Duration::from_secs(60)).acquire().await.expect("it is free");
    let mut lists = Vec::new();
    for node in &healthy {
        lists.push(
            node.api().request("GET /v1/registry/web?watch=true").send().await.expect("the node answers"),
        );
    }

    frozen[0].signal("STOP");
    let changes = async {
        holder.put("order", "paint").await.expect("a quorum is left");
        held.release().await.expect("a quorum is left");
        healthy[0]
            .api()
            .retry("PUT /v1/registry/web/1", r#"{"address":"127.0.0.1","port":4711,"ttl_ms":0}"#)
            .await;
    };
    let watching = join_all(watches.iter_mut().map(async |watch| {
        assert_eq!(watch.next().await.expect("a node answers").changes.len(), 1);
    }));
    let listing = join_all(lists.iter_mut().map(async |list| {
        let mut events = String::new();
        while !events.contains("4711") {
            let chunk = list.chunk().await.expect("the stream is intact").expect("the stream goes on");
            events.push_str(&String::from_utf8_lossy(&chunk));
        }
    }));
    let locking = async { Lock::new(&waiter, "a").acquire().await.expect("a quorum is left") };
    let ended = timeout(DELAY_MAX, async { tokio::join!(changes, watching, listing, locking) }).await;
    frozen[0].signal("CONT");
    assert!(ended.is_ok(), "a client still waits for the frozen node");
}
