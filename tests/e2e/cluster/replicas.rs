//! The number of replicas, as an operator sets it.

use crate::support::{ClusterExt, NodeExt, ShapeExt, assert_file, chunks_of, content, put_file, until};
use tests::{Cluster, Shape};

const FILE_BYTES: usize = 100_000;

async fn start(nodes: u16) -> Cluster {
    let settings = ["services.files.enabled=true", "spread_groups=false", &format!("replicas={nodes}")];
    Cluster::start(Shape { nodes, ..Shape::default() }.with(&settings).with_few_shards()).await
}

async fn await_status(cluster: &Cluster, line: &str) {
    until(line, async || String::from_utf8_lossy(&cluster.cli().run("status").await.stdout).contains(line))
        .await;
}

/// A cluster that is founded with five replicas reads and writes files without two nodes, and `status` says what may fail.
#[tokio::test(flavor = "multi_thread")]
async fn five_replicas_serve_files_without_two_nodes() {
    let (mut cluster, photo) = (start(5).await, content(1, FILE_BYTES));
    put_file(&cluster.api(1), "before", &photo).await;
    await_status(&cluster, "replicas: 5; any 2 nodes may fail\n").await;
    for node in [1, 2] {
        cluster.node(node).kill().await;
    }
    await_status(&cluster, "replicas: 5; no node may fail (g0 has 3 of 5 voters running)").await;
    until("all groups serve", async || cluster.api(5).get("/v1/files/photos/before").await.body == photo)
        .await;
    put_file(&cluster.api(5), "after", &photo).await;
    assert_file(&cluster.api(3), "after", &photo).await;
}

/// Three nodes shrink to one, which restarts alone, and grow again, with their files.
#[tokio::test(flavor = "multi_thread")]
async fn three_nodes_shrink_to_one_and_grow_again() {
    let (mut cluster, photo) = (start(3).await, content(2, FILE_BYTES));
    put_file(&cluster.api(1), "a", &photo).await;
    let refusal = cluster.flotilla(1, "node drain n1").await.stderr;
    assert!(refusal.contains("`flotilla replicas set 2`"), "{refusal}");
    cluster.flotilla(0, "replicas set 1").await;
    for node in [1, 2] {
        cluster.flotilla(0, &["node", "drain", &node.to_string(), "--wait"]).await;
        let leaver = cluster.take(node);
        cluster.flotilla(0, &["node", "remove", &node.to_string()]).await;
        drop(leaver);
    }
    cluster.node(3).kill().await;
    cluster.node(3).start_and_wait().await;
    await_status(&cluster, "replicas: 1; no node may fail\n").await;
    assert_file(&cluster.api(3), "a", &photo).await;

    for node in [4, 5] {
        cluster.join(node, &[3]).await;
    }
    assert_eq!(cluster.cli().text("replicas set 3 --wait").await.trim_end(), "replicas: 3");
    assert_eq!([3, 4, 5].map(|node| chunks_of(&cluster, node).len()), [1; 3]);
    cluster.node(3).kill().await;
    until("the new nodes serve", async || cluster.api(4).get("/v1/files/photos/a").await.body == photo).await;
}
