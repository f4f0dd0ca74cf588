//! What is too large or too many.

use crate::Stand;
use crate::wire::{Wire, patiently};
use access::{MemoryClass, Reservation};
use kvserver_http::http::Config as HttpConfig;
use std::sync::mpsc;
use std::time::Duration;
use tokio::io::AsyncWriteExt;
use tokio::time::advance;

const TOO_LARGE: usize = (1 << 20) + 1;

/// Stops the clock until the result is dropped, or the test has hung for a minute. It does not skip ahead while a thread blocks.
fn stop_clock() -> mpsc::Sender<()> {
    let (guard, dropped) = mpsc::channel();
    common::task::spawn_blocking(move || dropped.recv_timeout(Duration::from_secs(60)));
    tokio::time::pause();
    guard
}

/// A client that sends `Expect: 100-continue` gets 100 and is served, or is rejected before it sends the body.
#[tokio::test]
async fn expect_continue() {
    let stand = Stand::new().await;
    let head = |length: usize, key: &str| {
        format!(
            "PUT /v1/kv/{key} HTTP/1.1\r\nhost: test\r\nexpect: 100-continue\r\ncontent-length: {length}\r\n\r\n"
        )
    };
    let mut wire = Wire::connect(stand.address).await;
    wire.send(head(1 << 20, "k")).await;
    assert_eq!(wire.answer(false).await.status, 100);
    wire.send(vec![7; 1 << 20]).await;
    assert_eq!(wire.answer(false).await.status, 201);
    assert_eq!(stand.fake.value(b"k").unwrap().len(), 1 << 20);
    for (head, status, code) in
        [(head(TOO_LARGE, "k"), 413, "value_too_large"), (head(5, "%"), 400, "bad_request")]
    {
        let mut wire = Wire::connect(stand.address).await;
        wire.send(head).await;
        let refused = wire.answer(false).await;
        assert_eq!((refused.status, &refused.code()[..]), (status, code));
        assert_eq!(refused.header("connection"), Some("close"));
        wire.closed().await;
    }
    assert_eq!(stand.fake.calls(), 1);
}

/// A body that is too large is refused, and its sender, who goes on sending, still gets to read why.
#[tokio::test]
async fn too_large_and_sent_all_the_same() {
    let stand = Stand::new().await;
    let body = vec![7; 8 << 20];
    let mut wire = Wire::connect(stand.address).await;
    let answer = wire.ask("PUT /v1/kv/k", &[], &body).await;
    assert_eq!((answer.status, &answer.code()[..]), (413, "value_too_large"));
    wire.closed().await;
    let mut wire = Wire::connect(stand.address).await;
    wire.send("PUT /v1/kv/k HTTP/1.1\r\nhost: test\r\ntransfer-encoding: chunked\r\n\r\n800000\r\n").await;
    wire.send(&body).await;
    let answer = wire.answer(false).await;
    assert_eq!((answer.status, &answer.code()[..]), (413, "value_too_large"));
    wire.closed().await;
    assert_eq!(stand.fake.calls(), 0);
}

/// A small request that is refused before its body was looked at does not cost the connection.
#[tokio::test]
async fn refusals_keep_the_connection() {
    let stand = Stand::new().await;
    let mut wire = Wire::connect(stand.address).await;
    for _ in 0..3 {
        assert_eq!(wire.ask("PUT /v1/kv/k?x", &[], &[7; 10_000]).await.status, 400);
    }
    assert_eq!(wire.ask("PUT /v1/kv/k", &[], b"x").await.status, 201);
}

/// Beyond the limit of requests in flight the answer is 429, health and metrics excepted; then there is room again.
#[tokio::test]
async fn requests_in_flight() {
    let stand = Stand::with(HttpConfig { requests_in_flight_max: 1, ..HttpConfig::default() }).await;
    stand.fake.hold();
    let mut first = Wire::connect(stand.address).await;
    first.send(Wire::request("PUT /v1/kv/first", &[], b"x")).await;
    stand.fake.holds(1).await;
    for line in ["PUT /v1/kv/k", "GET /v1/kv/k", "GET /v1/kv"] {
        let answer = stand.ask(line, &[], b"").await;
        assert_eq!((answer.status, &answer.code()[..]), (429, "overloaded"), "{line}");
    }
    for line in ["GET /healthz", "GET /readyz", "GET /metrics", "GET /v1/status", "GET /v1/cluster"] {
        assert_eq!(stand.ask(line, &[], b"").await.status, 200, "{line}");
    }
    stand.fake.release();
    assert_eq!(first.answer(false).await.status, 201);
    assert_eq!(stand.ask("GET /v1/kv/first", &[], b"").await.body, b"x");
    assert_eq!(stand.fake.keys(), ["first"]);
}

/// Beyond the memory for bodies the answer is 429, and the memory is given back.
#[tokio::test]
async fn body_bytes_in_flight() {
    let bytes_max = (3 << 20) + (64 << 10);
    let stand =
        Stand::with(HttpConfig { body_bytes_in_flight_max: bytes_max, ..HttpConfig::default() }).await;
    stand.fake.hold();
    let megabyte = vec![7; 1 << 20];
    let mut senders = Vec::new();
    for place in 0..3 {
        let mut wire = Wire::connect(stand.address).await;
        wire.send(Wire::request(&format!("PUT /v1/kv/{place}"), &[], &megabyte)).await;
        senders.push(wire);
    }
    stand.fake.holds(3).await;
    let refused = stand.ask("PUT /v1/kv/more", &[], &megabyte).await;
    assert_eq!((refused.status, &refused.code()[..]), (429, "overloaded"));
    // One that waits is served as soon as there is room.
    senders.push(Wire::connect(stand.address).await);
    senders[3].send(Wire::request("PUT /v1/kv/waits", &[], &[7; 65 << 10])).await;
    let _clock = stop_clock();
    stand.fake.release();
    for wire in &mut senders {
        assert_eq!(wire.answer(false).await.status, 201);
    }
    assert_eq!(stand.ask("PUT /v1/kv/more", &[], &megabyte).await.status, 201);
}

/// At the memory limit only the reserved connections are added, and an idle one makes room for an operator.
#[tokio::test]
async fn connections_at_the_memory_limit() {
    let (stand, mut wires) = (Stand::new().await, Vec::new());
    stand.fake.memory.set_refuses_clients(true);
    let _clock = stop_clock();
    while wires.len() <= access::RequestMemory::RESERVED_CONNECTIONS {
        // The first connection has been idle for long enough when the last one arrives.
        advance(Duration::from_millis(10)).await;
        let mut wire = Wire::connect(stand.address).await;
        assert_eq!(wire.ask("GET /healthz", &[], b"").await.status, 200);
        wires.push(wire);
    }
    assert_eq!(stand.fake.memory.refusals().summaries()[0].reason, "the node is at its memory limit");
}

/// Beyond the limit of connections, while all are in use, the answer is 503, and one that ends makes room.
#[tokio::test]
async fn connections() {
    let stand = Stand::with(HttpConfig { connections_max: 2, ..HttpConfig::default() }).await;
    stand.fake.hold();
    let mut busy = Vec::new();
    for key in ["a", "b"] {
        let mut wire = Wire::connect(stand.address).await;
        wire.send(Wire::request(&format!("PUT /v1/kv/{key}"), &[], b"x")).await;
        busy.push(wire);
    }
    stand.fake.holds(2).await;
    let mut third = Wire::connect(stand.address).await;
    let refused = third.ask("PUT /v1/kv/k", &[], &[7; 100_000]).await;
    assert_eq!((refused.status, &refused.code()[..]), (503, "unavailable"));
    third.closed().await;
    stand.fake.release();
    for wire in &mut busy {
        assert_eq!(wire.answer(false).await.status, 201);
    }
    let page = busy[0].ask("GET /metrics", &[], b"").await;
    let page = String::from_utf8(page.body).unwrap();
    for line in [
        "flotilla_http_connections_refused_total 1\n",
        "flotilla_http_connections 2\n",
        "flotilla_http_connections_max 2\n",
    ] {
        assert!(page.contains(line), "{page}");
    }
    drop(busy);
    assert_eq!(stand.ask("PUT /v1/kv/k", &[], b"x").await.status, 201);
    assert_eq!(stand.fake.keys(), ["a", "b", "k"]);
}

/// Idle connections keep no client out: a new one is served, and the one that was idle longest is closed.
#[tokio::test]
async fn idle_connections_leave() {
    let stand = Stand::with(HttpConfig { connections_max: 4, ..HttpConfig::default() }).await;
    let mut idle = Vec::new();
    for _ in 0..40 {
        idle.push(Wire::connect(stand.address).await);
    }
    for number in 0..10 {
        assert_eq!(stand.ask(&format!("PUT /v1/kv/{number}"), &[], b"x").await.status, 201);
    }
    idle[0].closed().await;
    assert_eq!(stand.fake.keys().len(), 10);
}

/// Takes all that a class may still have.
fn exhaust(stand: &Stand, class: MemoryClass) -> Reservation {
    let mut taken = stand.fake.memory.account("others", class).empty();
    for shift in (0..32).rev() {
        while taken.try_grow(1 << shift).is_ok() {}
    }
    taken
}

/// Waits for `condition` while the clock is stopped.
async fn until(condition: impl AsyncFn() -> bool) {
    let polling = async {
        while !condition().await {
            tokio::task::yield_now().await;
        }
    };
    patiently(polling).await;
}

/// Without memory, a large read waits for its answer, and gets 429 if the queue stands still. Small reads and puts go on, and a
/// write whose large answer finds no room has an unknown outcome.
#[tokio::test]
async fn readers_wait_for_memory() {
    let router = axum::Router::new().route("/service", axum::routing::get(async || vec![7_u8; 100_000]));
    let (stand, _clock) = (Stand::mounting(HttpConfig::default(), router).await, stop_clock());
    stand.fake.store(b"medium", vec![b'x'; 100_000]);
    stand.fake.store(b"small", vec![7; 64 << 10]);
    let json: &[_] = &[("content-type", "application/json")];
    let begin_reads = async || {
        let mut wires = Vec::new();
        for (line, body) in [
            ("GET /v1/kv/medium", ""),
            ("GET /v1/kv?prefix=medium", ""),
            ("GET /service", ""),
            ("POST /v1/batch", r#"{"operations":[{"op":"get","key":"medium"}]}"#),
            ("POST /v1/txn", r#"{"then":[{"op":"get","key":"medium"},{"op":"get","key":"k"}]}"#),
        ] {
            let mut wire = Wire::connect(stand.address).await;
            wire.send(Wire::request(line, json, body.as_bytes())).await;
            wires.push((line, wire));
        }
        until(async || {
            stand.fake.memory.usage().iter().map(|account| account.waiting).sum::<usize>() == wires.len()
        })
        .await;
        wires
    };
    let readers = exhaust(&stand, MemoryClass::Read);
    let waiting = begin_reads().await;
    assert_eq!(stand.ask("GET /v1/kv/small", &[], b"").await.status, 200);
    advance(Duration::from_secs(31)).await;
    for (line, mut wire) in waiting {
        let refused = wire.answer(false).await;
        assert_eq!((refused.status, &refused.code()[..]), (429, "overloaded"), "{line}");
        assert_eq!(refused.json()["outcome"], "none", "{line}");
    }
    let _writers = exhaust(&stand, MemoryClass::Write);
    assert_eq!(stand.ask("PUT /v1/kv/put", &[], &[7; 100_000]).await.status, 201);
    let written = br#"{"operations":[{"op":"put","key":"k","value":""},{"op":"get","key":"medium"}]}"#;
    let refused = stand.ask("POST /v1/batch", json, written).await;
    assert_eq!((refused.status, &refused.json()["outcome"]), (429, &"unknown".into()));
    let waiting = begin_reads().await;
    advance(Duration::from_secs(20)).await;
    drop(readers);
    for (line, mut wire) in waiting {
        assert_eq!(wire.answer(false).await.status, 200, "{line}");
    }
}

/// A read leaves the queue at its own timeout, or with its client. Meanwhile it takes no place among the requests in flight.
#[tokio::test]
async fn readers_leave_the_queue() {
    let stand = Stand::with(HttpConfig { requests_in_flight_max: 1, ..HttpConfig::default() }).await;
    let (_clock, _readers, mut wires) = (stop_clock(), exhaust(&stand, MemoryClass::Read), Vec::new());
    let waiting = || stand.fake.memory.usage().iter().map(|account| account.waiting).sum::<usize>();
    for line in ["GET /v1/kv?timeout=5000", "GET /v1/kv"] {
        let mut wire = Wire::connect(stand.address).await;
        wire.send(Wire::request(line, &[], b"")).await;
        wires.push(wire);
        until(async || waiting() == wires.len()).await;
    }
    assert_eq!(stand.ask("PUT /v1/kv/k", &[], b"x").await.status, 201);
    advance(Duration::from_secs(6)).await;
    assert_eq!((wires[0].answer(false).await.status, waiting()), (429, 1));
    drop(wires);
    advance(Duration::from_secs(5)).await;
    until(async || waiting() == 0).await;
}

/// A client that half-closes after its request gets the answer to a read that has to wait.
#[tokio::test]
async fn half_closed_readers_are_answered() {
    let stand = Stand::new().await;
    let (_clock, readers) = (stop_clock(), exhaust(&stand, MemoryClass::Read));
    let mut wire = Wire::connect(stand.address).await;
    wire.send(Wire::request("GET /v1/kv", &[], b"")).await;
    wire.stream.shutdown().await.unwrap();
    until(async || stand.fake.memory.usage().iter().any(|account| account.waiting > 0)).await;
    advance(Duration::from_secs(5)).await;
    assert_eq!(stand.ask("PUT /v1/kv/k", &[], b"x").await.status, 201);
    drop(readers);
    assert_eq!(wire.answer(false).await.status, 200);
}

/// Small requests never ask the budget, not even JSON with the line ends of Windows.
#[tokio::test]
async fn small_requests_need_no_memory() {
    let stand = Stand::new().await;
    let _all = [MemoryClass::Read, MemoryClass::Write, MemoryClass::Keys].map(|class| exhaust(&stand, class));
    let before = stand.fake.memory.usage();
    assert_eq!(stand.ask("PUT /v1/kv/k", &[], &[7; 1_000]).await.status, 201);
    assert_eq!(stand.ask("GET /v1/kv/k", &[], b"").await.status, 200);
    let batch = [r#"{"operations":["#, r#"{"op":"delete","key":"k"}]}"#].join("\r\n");
    let json = [("content-type", "application/json")];
    assert_eq!(stand.ask("POST /v1/batch", &json, batch.as_bytes()).await.status, 200);
    assert_eq!(stand.fake.memory.usage(), before);
}

/// An unsent response is counted until its client reads or disconnects. One that has not read for 11 s gives way.
#[tokio::test]
async fn answer_bytes_in_flight() {
    let router = axum::Router::new().route("/service", axum::routing::get(async || vec![7_u8; 16 << 20]));
    let stand = Stand::mounting(HttpConfig::default(), router).await;
    stand.fake.store(b"large", vec![7; 16 << 20]);
    stand.fake.store(b"medium", vec![7; 1 << 20]);
    let holds = async |bytes: usize| {
        let line = format!("flotilla_http_answer_bytes_in_flight {bytes}\n");
        until(async || {
            String::from_utf8(stand.ask("GET /metrics", &[], b"").await.body).unwrap().contains(&line)
        })
        .await;
    };
    let (_clock, mut deaf) = (stop_clock(), Vec::new());
    for line in ["GET /service", "GET /v1/kv/large", "GET /v1/kv/large"] {
        let mut wire = Wire::connect(stand.address).await;
        wire.send(Wire::request(line, &[], b"")).await;
        deaf.push(wire);
    }
    holds(48 << 20).await;
    assert_eq!(deaf.pop().unwrap().answer(false).await.body.len(), 16 << 20);
    holds(32 << 20).await;
    let _others = exhaust(&stand, MemoryClass::Read);
    advance(Duration::from_secs(12)).await;
    assert_eq!(stand.ask("GET /v1/kv/medium", &[], b"").await.status, 200);
    holds(16 << 20).await;
    drop(deaf);
    holds(0).await;
}

/// A client whose body stalls keeps its place for a second, and is then disconnected for the next request.
#[tokio::test]
async fn stalled_senders_give_way() {
    let stand = Stand::with(HttpConfig { requests_in_flight_max: 1, ..HttpConfig::default() }).await;
    let (_clock, mut stalled) = (stop_clock(), Wire::connect(stand.address).await);
    stalled
        .send("PUT /v1/kv/a HTTP/1.1\r\nhost: test\r\nexpect: 100-continue\r\ncontent-length: 9\r\n\r\n")
        .await;
    assert_eq!(stalled.answer(false).await.status, 100);
    assert_eq!(stand.ask("PUT /v1/kv/k", &[], b"x").await.status, 429);
    advance(Duration::from_secs(2)).await;
    assert_eq!(stand.ask("PUT /v1/kv/k", &[], b"x").await.status, 201);
    stalled.closed().await;
}
