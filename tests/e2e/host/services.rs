//! Services on real nodes: the sample, as its page explains it, and what becomes of it when nodes die.

use serde_json::Value;
use std::process::Stdio;
use tests::{Cluster, Ports, Shape, TEST_TIMEOUT, binary, eventually, http, run};
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::TcpStream;
use tokio::process::Command;
use tokio::time::timeout;

const PAGE: &str = include_str!("../../../docs/services.md");
const SAMPLE: &str = include_str!("../../../services/sample/src/lib.rs");

/// Sends `words` to a listener and reads until the connection closes.
async fn talk(address: &str, words: &str) -> String {
    let mut stream = TcpStream::connect(address).await.expect("the door is open");
    stream.write_all(words.as_bytes()).await.expect("taken");
    stream.shutdown().await.expect("half closed");
    let mut received = String::new();
    let read = timeout(TEST_TIMEOUT, stream.read_to_string(&mut received)).await.expect("answered in time");
    read.expect("a gentle end");
    received
}

/// The sample has fewer than 150 lines and behaves as its page says: `flotilla dev` prints its listener's address, and a
/// notice posted to one node is visible on all others, by HTTP, as an event and at the listener.
#[tokio::test(flavor = "multi_thread")]
async fn the_page_shows_what_runs() {
    assert!(SAMPLE.lines().count() < 150);
    let ports = Ports::take(Ports::DEV_CLUSTER);
    // The cluster is killed at the end, and its data goes with this.
    let scratch = tempfile::tempdir().expect("a directory");
    let mut child = Command::new(binary())
        .args(["dev", "--port", &ports.port(0).to_string()])
        .env("TMPDIR", scratch.path())
        .stdin(Stdio::null())
        .stdout(Stdio::piped())
        .stderr(Stdio::null())
        .kill_on_drop(true)
        .spawn()
        .expect("the binary can be started");
    let mut lines = BufReader::new(child.stdout.take().expect("stdout is a pipe")).lines();
    let listeners_line = async {
        loop {
            let line = lines.next_line().await.expect("readable").expect("a line for the sample");
            if line.contains("sample") {
                return line;
            }
        }
    };
    let listeners_line = timeout(TEST_TIMEOUT, listeners_line).await.expect("the cluster is ready in time");
    assert!((11..14).all(|port| listeners_line.contains(&ports.address(port))), "{listeners_line}");

    let block = PAGE.split("```sh\n").nth(1).and_then(|rest| rest.split("```").next()).expect("commands");
    let commands = (1..=3).fold(block.to_owned(), |commands, node| {
        commands.replace(&format!("127.0.0.1:710{node}"), &ports.address(node))
    });
    let script = format!("curl() {{ command curl --silent --fail --noproxy '*' \"$@\"; }}\n{commands}");
    let ran =
        timeout(TEST_TIMEOUT, Command::new("bash").args(["-c", &script]).kill_on_drop(true).output()).await;
    let ran = ran.expect("it ends in time").expect("bash can be started");
    assert_eq!(String::from_utf8_lossy(&ran.stdout), "the first notice\n");

    assert_eq!(talk(&ports.address(12), "by telephone\n").await, "the first notice\nok\n");
    let events = format!("http://{}/v1/sample/events", ports.address(2));
    let mut events = http().get(events).send().await.expect("answered");
    let first =
        timeout(TEST_TIMEOUT, events.chunk()).await.expect("at once").expect("readable").expect("an event");
    assert_eq!(first, "data: the first notice\ndata: by telephone\n\n");
}

/// Publishing or subscribing while topics are disabled fails with the name of the setting that enables them.
#[tokio::test(flavor = "multi_thread")]
async fn a_service_that_is_off_says_so() {
    let cluster = Cluster::start(Shape { nodes: 1, ..Shape::default() }).await;
    let nodes = cluster.seeds().join(",");
    for words in [&["pub", "t", "x", "--nodes", &nodes][..], &["sub", "t", "--nodes", &nodes]] {
        let refused = run(words).await;
        assert!(
            refused.code() == Some(1) && refused.stderr.contains("services.pubsub.enabled"),
            "{}",
            refused.stderr
        );
    }
}

/// A service that opens a port is off in `flotilla server` until it is enabled. Its task runs on one node at a time, and moves to
/// another once that node is killed.
#[tokio::test(flavor = "multi_thread")]
async fn a_task_outlives_its_node() {
    let ports = Ports::take(4);
    let mut cluster = Cluster::start(Shape::default()).await;
    let listed = cluster.nodes()[0].get_json("/v1/services").await.expect("answered");
    assert!(!listed.to_string().contains("sample"), "{listed}");
    cluster.kill_all().await;
    for id in 1..=3 {
        cluster.node(id.into()).set("services.sample.enabled=true");
        cluster.node(id.into()).set(&format!("services.sample.listen={}", ports.address(id)));
    }
    cluster.start_all().await;
    let holder = eventually("the task runs", || runner(&cluster)).await;
    cluster.node(holder).kill().await;
    let next = eventually("another node runs the task", || async {
        runner(&cluster).await.filter(|node| *node != holder)
    });
    let address = ports.address(u16::try_from(next.await).expect("a small id"));
    assert_eq!(talk(&address, "still here\n").await, "ok\n");
}

/// The node that says that it runs the sample's task; there is at most one.
async fn runner(cluster: &Cluster) -> Option<u64> {
    let mut runners = Vec::new();
    for node in cluster.nodes().iter().filter(|node| node.is_running()) {
        let services = node.get_json("/v1/services").await?;
        let runs = |part: &Value| part["name"] == "trim" && part["state"] == "running";
        runners.extend(services["parts"].as_array()?.iter().any(runs).then_some(node.id()));
    }
    assert!(runners.len() <= 1, "the task runs on {runners:?} at once");
    runners.first().copied()
}
