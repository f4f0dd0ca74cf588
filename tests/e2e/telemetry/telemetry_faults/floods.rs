//! Senders that exceed their limits, beside one that does not. They differ in their loopback address, which is their name.

use super::lines::export_lines;
use super::samples::query;
use super::workload::try_request;
use crate::support::{Api, NodeExt, ShapeExt, one_node, start_with_service};
use reqwest::StatusCode;
use serde_json::Value;
use std::net::Ipv4Addr;
use std::time::Duration;
use tests::{Node, eventually, http};
use tokio::io::AsyncWriteExt;
use tokio::net::TcpSocket;
use tokio::sync::watch;
use tokio::time::{sleep, timeout};

const FLOODER: Ipv4Addr = Ipv4Addr::new(127, 0, 0, 3);
const LINES_PER_SECOND_MAX: usize = 1_000;
const SERIES_MAX: usize = 5_000;
const BUGGY_SERIES: usize = 1_000_000;
const SERIES_PER_REQUEST: usize = 20_000;

/// Far more than the kernel's buffers hold.
const STREAM_BYTES_MAX: usize = 256 << 20;

/// Less than the names of the buggy series would take in an index.
const MEMORY_GROWTH_BYTES_MAX: u64 = 96 << 20;

/// A flood of lines, a line of 10 MiB and a million series are refused with the sender's name. Meanwhile another sender loses
/// nothing, and the node's memory stays bounded.
#[tokio::test(flavor = "multi_thread")]
async fn floods_are_refused_and_other_senders_continue() {
    let lines_max = format!("services.logs.sender_lines_per_second_max={LINES_PER_SECOND_MAX}");
    let series_max = format!("services.metrics.sender_series_max={SERIES_MAX}");
    let (cluster, ports) = start_with_service(one_node().with(&[&lines_max, &series_max]), "syslog").await;
    let (node, syslog) = (&cluster.nodes()[0], ports.address(0));
    let flooder = Flooder(node.api().with_source(FLOODER));

    let (memory_before, rounds) = (resident_bytes(node).await, watch::Sender::new(0));
    let floods = async {
        flooder.flood_http().await;
        flooder.send_long_line().await;
        let stalled = flooder.flood_tcp(&syslog).await;
        flooder.flood_series().await;
        // A whole round runs while the stream is still stalled and the flooder is at its limit of series.
        let goal = *rounds.borrow() + 2;
        rounds.subscribe().wait_for(|done| *done >= goal).await.expect("the sender exists");
        drop(stalled);
    };
    let mut memory_max = 0;
    let other_sender = async {
        loop {
            let round = *rounds.borrow();
            send_round(node, round).await;
            memory_max = memory_max.max(resident_bytes(node).await);
            rounds.send_modify(|done| *done += 1);
            sleep(Duration::from_millis(100)).await;
        }
    };
    tokio::select! {
        () = floods => {}
        () = other_sender => {}
    }

    let (rounds, growth) = (*rounds.borrow(), memory_max.saturating_sub(memory_before));
    println!("{rounds} rounds of the other sender; the node's memory grew by {} MiB", growth >> 20);
    assert!(growth < MEMORY_GROWTH_BYTES_MAX, "the node's memory grew by {growth} bytes");
    let lines = export_lines(node).await;
    assert!(lines.iter().filter(|line| line.contains(" shop info: round ")).count() >= rounds);
    assert!(count_series(node, "shop_round").await >= rounds);
    assert_eq!(count_series(node, "buggy_requests").await, SERIES_MAX);
    let drops = drops_of_flooder(node, "logs").await;
    assert!(drops["rate_limit"].as_u64() > Some(0) && drops["too_long"] == 1, "{drops}");
    assert_eq!(drops_of_flooder(node, "metrics").await["series_limit"], BUGGY_SERIES - SERIES_MAX);
    assert!(
        node.log().lines().any(|line| line.contains("series_limit") && line.contains(&FLOODER.to_string()))
    );
}

struct Flooder(Api);

impl Flooder {
    /// Returns the status and the body, which names the sender if it is a refusal.
    async fn post(&self, path: &str, body: String) -> (u16, String) {
        let (status, body) = self.0.send(&format!("POST {path}"), body).await.status_and_text();
        assert!(status < 300 || body.contains(&FLOODER.to_string()), "{status} names no sender: {body}");
        (status, body)
    }

    async fn flood_http(&self) {
        let refusal = eventually("the flood is refused", async || {
            let (status, body) =
                self.post("/v1/logs?program=noisy", "again\n".repeat(3 * LINES_PER_SECOND_MAX)).await;
            (status == StatusCode::TOO_MANY_REQUESTS).then_some(body)
        });
        assert!(refusal.await.contains("noisy"));
    }

    async fn send_long_line(&self) {
        let status = eventually("the sender may send again", async || {
            Some(self.post("/v1/logs", "x".repeat(10 << 20)).await.0)
                .filter(|status| *status != StatusCode::TOO_MANY_REQUESTS)
        });
        assert_eq!(status.await, StatusCode::PAYLOAD_TOO_LARGE);
    }

    /// Plain TCP has no refusals, so the node must stop reading. Returns the connection once it has.
    async fn flood_tcp(&self, address: &str) -> impl Sized {
        let socket = TcpSocket::new_v4().expect("a socket");
        socket.bind((FLOODER, 0).into()).expect("a loopback address");
        let mut stream =
            socket.connect(address.parse().expect("an address")).await.expect("the node listens");
        let block = format!("<14>1 - web1 noisy - - - {}\n", "again ".repeat(30)).repeat(5_000);
        for _ in 0..STREAM_BYTES_MAX / block.len() {
            match timeout(Duration::from_secs(1), stream.write_all(block.as_bytes())).await {
                Ok(written) => written.expect("the connection stays open"),
                Err(_) => return stream,
            }
        }
        panic!("the node read {STREAM_BYTES_MAX} bytes of a flood without a pause");
    }

    async fn flood_series(&self) {
        for first in (0..BUGGY_SERIES).step_by(SERIES_PER_REQUEST) {
            let samples =
                (first..first + SERIES_PER_REQUEST).map(|id| format!("buggy_requests{{id=\"{id}\"}} 1\n"));
            let (status, body) = self.post("/v1/metrics/import", samples.collect()).await;
            assert!((400..500).contains(&status) && body.contains("sender_series_max"), "{status}: {body}");
        }
    }
}

/// Stores a line and a new series. The first attempt must succeed.
async fn send_round(node: &Node, round: usize) {
    let requests = [
        ("logs?program=shop", format!("round {round}")),
        ("metrics/import", format!("shop_round{{number=\"{round}\"}} 1\n")),
    ];
    for (path, body) in requests {
        let stored = try_request(http().post(format!("http://{}/v1/{path}", node.http())).body(body)).await;
        assert!(stored.is_some(), "another sender's {path} fails in round {round}");
    }
}

async fn resident_bytes(node: &Node) -> u64 {
    node.api().get("/metrics").await.sample("process_resident_memory_bytes ")
}

async fn count_series(node: &Node, name: &str) -> usize {
    let result = query(node, &format!("count(last_over_time({name}[1h]))")).await;
    result[0]["value"][1].as_str().and_then(|count| count.parse().ok()).unwrap_or(0)
}

/// The flooder's drops by reason. No other sender has any.
async fn drops_of_flooder(node: &Node, service: &str) -> Value {
    let report = node.get_json(&format!("/v1/{service}/senders")).await.expect("the node lists its senders");
    let senders = report["senders"].as_array().expect("a list").iter();
    let dropping = Vec::from_iter(
        senders.filter(|sender| sender["dropped"].as_object().is_some_and(|drops| !drops.is_empty())),
    );
    let is_flooder =
        |sender: &Value| sender["sender"].as_str().is_some_and(|name| name.contains(&FLOODER.to_string()));
    assert!(matches!(dropping[..], [only] if is_flooder(only)), "{report}");
    dropping[0]["dropped"].clone()
}
