//! More clients than a small node has memory for, once keys have filled it.

use super::connector::{Connector, open_socket};
use super::driver::reserve_descriptors;
use super::http_clients::HttpConnection;
use crate::operations::low_memory::fill_with_keys;
use crate::support::{ClusterExt, RunExt, ShapeExt, in_time, one_node, start_redis, until};
use http_body_util::BodyExt;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

const LIMIT_BYTES: u64 = 192 << 20;

/// `None` if the node refuses the connection.
async fn open_redis(address: &str) -> Option<TcpStream> {
    let mut socket = open_socket(address).await;
    socket.write_all(b"PING\r\n").await.ok()?;
    (in_time(socket.read_u8()).await.ok()? == b'+').then_some(socket)
}

/// A full node refuses watches and connections within its limit, `doctor` shows that, and reads, deletes and open watches go on.
#[tokio::test(flavor = "multi_thread")]
async fn a_full_node_refuses_clients_within_its_limit() {
    let _lock = reserve_descriptors().await;
    let (mut cluster, ports) =
        start_redis(one_node().with(&[&format!("memory_bytes_max={LIMIT_BYTES}")])).await;
    let (api, address) = (cluster.api(1), cluster.node(1).http().to_owned());
    api.retry("PUT /v1/kv/watched/sentinel", "1").await;
    fill_with_keys(&cluster, "full").await;

    let (mut watches, mut sockets) = (Vec::new(), Vec::new());
    loop {
        let watch = in_time(
            HttpConnection::open(&Connector::default(), &address)
                .await
                .get("/v1/watch?prefix=watched/")
                .response(),
        )
        .await;
        let socket = open_redis(&ports.address(0)).await;
        match watch.status().as_u16() {
            200 => watches.push(watch.into_body()),
            429 if socket.is_none() => break,
            status => assert_eq!(status, 429),
        }
        sockets.extend(socket);
    }
    assert!(
        watches.len() > 100 && sockets.len() > 100,
        "{} watches, {} sockets",
        watches.len(),
        sockets.len()
    );
    until("doctor shows both refusals", async || {
        let findings = cluster.cli().run("doctor").await.text();
        ["http streams", "redis"].into_iter().all(|source| {
            findings.lines().any(|it| it.contains(source) && it.contains("at its memory limit"))
        })
    })
    .await;

    api.call("GET /v1/kv?prefix=full/&limit=500&timeout=50000", "").await;
    api.call("DELETE /v1/kv/watched/sentinel?timeout=50000", "").await;
    for watch in &mut watches {
        let mut events = String::new();
        while !events.contains("sentinel") {
            let frame = in_time(watch.frame()).await.expect("the watch is open").expect("it is intact");
            events += &String::from_utf8_lossy(frame.data_ref().expect("a watch has no trailers"));
        }
    }
    while api.retry("DELETE /v1/kv?prefix=full/&limit=500", "").await.json()["complete"] != true {}
    until("it takes data again", async || api.send("PUT /v1/kv/new", "1").await.is_success()).await;
    until("it takes clients again", async || open_redis(&ports.address(0)).await.is_some()).await;
    let peak = cluster.node(1).peak_memory_bytes();
    assert!(peak <= LIMIT_BYTES, "it took {} MiB", peak >> 20);
}
