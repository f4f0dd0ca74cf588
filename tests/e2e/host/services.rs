//! Services on real nodes: the sample, as its page explains it, and what becomes of it when nodes die.

use crate::support::{
    ClusterExt, DevCluster, RunExt, Shell, code_blocks, exchange, in_time, one_node, until_some,
};
use serde_json::Value;
use tests::{Cluster, Shape};

const PAGE: &str = "../docs/internals/writing-a-service.md";
const SAMPLE: &str = include_str!("../../../services/sample/src/lib.rs");

/// The sample has fewer than 150 lines and behaves as its page says: `flotilla dev` prints its listener's address, and a
/// notice posted to one node is visible on all others, by HTTP, as an event and at the listener.
#[tokio::test(flavor = "multi_thread")]
async fn the_page_shows_what_runs() {
    assert!(SAMPLE.lines().count() < 150);
    let mut dev = DevCluster::start(&[]).await;
    let (ports, listeners_line) = (dev.ports, dev.output.line_with("sample").await);
    assert!((11..14).all(|port| listeners_line.contains(&ports.address(port))), "{listeners_line}");

    let block = code_blocks(PAGE, &["sh"])[0];
    let commands = (1..=3).fold(block.to_owned(), |commands, node| {
        commands.replace(&format!("127.0.0.1:710{node}"), &ports.address(node))
    });
    let script = format!("curl() {{ command curl --silent --fail --noproxy '*' \"$@\"; }}\n{commands}");
    assert_eq!(Shell::new(dev.folder.root(), &ports.address(1)).text(&script).await, "the first notice\n");

    assert_eq!(
        exchange(&ports.address(12), "by telephone\n").await.expect("a gentle end"),
        "the first notice\nok\n"
    );
    let mut events = dev.api(2).request("GET /v1/sample/events").send().await.expect("answered");
    let first = in_time(events.chunk()).await.expect("readable").expect("an event");
    assert_eq!(first, "data: the first notice\ndata: by telephone\n\n");
}

/// Publishing or subscribing while topics are disabled fails with the name of the setting that enables them.
#[tokio::test(flavor = "multi_thread")]
async fn a_service_that_is_off_says_so() {
    let cluster = Cluster::start(one_node()).await;
    for words in ["pub t x", "sub t"] {
        cluster.cli().run(words).await.expect(1, &["services.pubsub.enabled"]);
    }
}

/// A service that opens a port is off in `flotilla server` until it is enabled. Its task runs on one node at a time, and moves to
/// another once that node is killed.
#[tokio::test(flavor = "multi_thread")]
async fn a_task_outlives_its_node() {
    let mut cluster = Cluster::start(Shape::default()).await;
    let listed = cluster.nodes()[0].get_json("/v1/services").await.expect("answered");
    assert!(!listed.to_string().contains("sample"), "{listed}");
    cluster.kill_all().await;
    let ports = cluster.enable("sample");
    cluster.start_all().await;
    let holder = until_some("the task runs", || runner(&cluster)).await;
    cluster.node(holder).kill().await;
    let next = until_some("another node runs the task", || async {
        runner(&cluster).await.filter(|node| *node != holder)
    });
    let address = ports.address(u16::try_from(next.await - 1).expect("a small id"));
    assert_eq!(exchange(&address, "still here\n").await.expect("a gentle end"), "ok\n");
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
