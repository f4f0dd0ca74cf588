//! `flotilla group lead`, `flotilla node drain --wait`, and what the commands say of a node without work.

use crate::support::{Cli, NodeExt, RunExt, until};
use tests::{Cluster, Shape};

/// Each command of an operator who adds a node and retires another ends with the result, or with the reason why not.
#[tokio::test(flavor = "multi_thread")]
async fn a_node_takes_over_from_another() {
    let mut cluster = Cluster::start(Shape::default().with_fast_elections()).await;
    cluster.add(4, &[1]).set("spread_groups=false");
    cluster.node(4).start_and_wait().await;
    let cli = Cli::new(cluster.node(1).http());
    let prints = async |line: &str, code: i32, part: &str| {
        until(&format!("`{line}` exits with {code} and prints \"{part}\""), async || {
            let ended = cli.run(line).await;
            ended.code() == Some(code) && ended.all_text().contains(part)
        })
        .await;
    };
    prints("status", 0, "n4 holds no data and only forwards requests: `flotilla group add`").await;
    prints("doctor", 0, "n4 holds no data").await;
    until("n4 logs that it has no work", async || {
        cluster.nodes()[3].log().contains("because spread_groups is off")
    })
    .await;
    prints("group lead g1 n4", 1, "n4 is not a voter of g1").await;
    prints("group lead g1 n3", 0, "n3 leads g1 (term ").await;

    cluster.node(4).kill().await;
    prints("node drain n3 --wait --for 500ms", 1, "g1 waits for n4 to answer").await;
    prints("group lead g1 n3", 1, "n3 is draining").await;
    cluster.node(4).start();
    prints("node drain n3 --wait --for 1m", 0, "n3 is drained").await;
    cli.expect(0, "node remove n3").await;
}
