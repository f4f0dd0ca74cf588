//! What listeners and scans take of the node's budget.

use crate::network::Network;
use crate::rig::{Node, connect_and_send, context, listening};
use axum::Router;
use axum::routing::get;
use client::Range;
use service_host::{
    Host, Listener, MemoryClass, NodeAccessConfig, Parts, Problem, RequestMemory, Right, count_scans,
};
use std::sync::{Arc, OnceLock};
use test_support::eventually;

/// Sends `request` and stalls, until the node has taken the connection's memory back for another request of `class`.
async fn stall_until_evicted(listener: Listener, request: &[u8], class: MemoryClass) {
    let found = Arc::new(OnceLock::new());
    let shared = found.clone();
    let parts = move |host: &Host| {
        shared.get_or_init(|| host.memory().clone());
        Parts::new().listener(listener.clone())
    };
    let settings = listening("127.0.0.1:0", |bounds| bounds.message_bytes_max = 1 << 20);
    let node = Node::new(&Network::calm(), 1, settings, parts).await;
    node.services.start().await;
    let memory = found.get().expect("the service has its parts");
    let _stalled = connect_and_send(&node.address("port").await, request).await;
    eventually("the connection is counted", async || (memory.held_bytes() >= 64 << 10).then_some(())).await;
    let others = memory.account("others", class);
    drop(eventually("it gives way", async || others.reserve(others.bytes_max()).await.ok()).await);
    assert_eq!(memory.usage().iter().map(|account| account.evictions).sum::<u64>(), 1);
}

/// At the memory limit a port serves only its reserved connections.
#[tokio::test]
async fn connections_stop_at_the_memory_limit() {
    let parts = |host: &Host| {
        host.memory().set_refuses_clients(true);
        Parts::new().listener(Listener::tcp("port", Right::Read, async |_, mut connection| {
            Ok(connection.line().await.map(drop)?)
        }))
    };
    let node = Node::new(&Network::calm(), 1, listening("127.0.0.1:0", |_| {}), parts).await;
    node.services.start().await;
    let (address, mut clients) = (node.address("port").await, Vec::new());
    while clients.len() <= RequestMemory::RESERVED_CONNECTIONS {
        clients.push(connect_and_send(&address, b"").await);
    }
    let counts = || (node.part("port").connections, node.part("port").refused);
    eventually("the last is refused", async || (counts() == (64, 1)).then_some(())).await;
}

/// An unread response, an unfinished body and an unfinished line are counted, and their connections close when others need room.
#[tokio::test]
async fn stalled_clients_give_way() {
    let routes = get(async || vec![7_u8; 16 << 20]).put(async |body: String| body);
    let http = || Listener::http("port", Right::Read, Router::new().route("/", routes.clone()));
    let lines = Listener::tcp("port", Right::Read, async |_, mut connection| {
        Ok(connection.line().await.map(drop)?)
    });
    tokio::join!(
        stall_until_evicted(http(), b"GET / HTTP/1.1\r\nhost: a\r\n\r\n", MemoryClass::Read),
        stall_until_evicted(
            http(),
            b"PUT / HTTP/1.1\r\nhost: a\r\ncontent-length: 99999\r\n\r\n",
            MemoryClass::Write
        ),
        stall_until_evicted(lines, &[b'x'; 30_000], MemoryClass::Write),
    );
}

/// Collected records stay reserved and single pages do not; without room, a scan fails with an error that may be retried.
#[tokio::test(start_paused = true)]
async fn scans_reserve_what_they_keep() {
    let client = context(1, Arc::new(Network::calm()), NodeAccessConfig::default()).await.client;
    client.put("k", [7; 50]).await.expect("written");
    let account = RequestMemory::with_capacity(8 << 20).account("test", MemoryClass::Read);
    let scan = || client.scan(Range::prefix("k"));
    assert_eq!(count_scans(&account, scan().next_page()).await.1.units(), 0);
    assert!((50..1_000).contains(&count_scans(&account, scan().collect(9)).await.1.units()));
    let _others = account.try_reserve(account.bytes_max()).expect("all is free");
    let refused = Problem::from(count_scans(&account, scan().collect(9)).await.0.expect_err("no room"));
    assert_eq!((refused.status.as_u16(), refused.retryable), (429, true));
}

/// A crowd of scans that together need far more than the budget is served within it, also if each encloses another scan.
#[tokio::test(start_paused = true)]
async fn crowds_of_scans_take_turns() {
    let memory = RequestMemory::with_capacity(32 << 20);
    let account = memory.account("test", MemoryClass::Read);
    let list = async || {
        for _ in 0..10 {
            client::meter_kept_bytes(100_000).await?;
            tokio::task::yield_now().await;
        }
        count_scans(&account, client::meter_kept_bytes(100_000)).await.0
    };
    let lists = (0..100).map(|_| async { count_scans(&account, list()).await.0 });
    futures_util::future::try_join_all(lists).await.expect("none is refused");
    assert!(memory.take_peak_bytes() <= account.bytes_max());
}

/// A read that waits for memory at a service's port leaves the queue after its client has gone.
#[tokio::test]
async fn queued_reads_end_with_their_clients() {
    let memory = RequestMemory::with_capacity(8 << 20);
    let account = memory.account("test", MemoryClass::Read);
    let _others = account.try_reserve(account.bytes_max()).expect("all is free");
    let read = move || async move { drop(account.reserve_without_deadline(1..=1).await) };
    let listener = Listener::http("port", Right::Read, Router::new().route("/", get(read)));
    let settings = listening("127.0.0.1:0", |bounds| bounds.message_timeout_ms = 300);
    let parts = move |_: &Host| Parts::new().listener(listener.clone());
    let node = Node::new(&Network::calm(), 1, settings, parts).await;
    node.services.start().await;
    let client = connect_and_send(&node.address("port").await, b"GET / HTTP/1.1\r\nhost: a\r\n\r\n").await;
    eventually("it waits", async || (memory.usage()[0].waiting == 1).then_some(())).await;
    drop(client);
    eventually("it has left", async || (memory.usage()[0].waiting == 0).then_some(())).await;
}
