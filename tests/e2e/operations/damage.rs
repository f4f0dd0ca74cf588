//! Lost chunks and removed spaces, as an operator meets them.

use crate::support::{
    ClusterExt, NodeExt, RunExt, ShapeExt, assert_file, chunks_of, content, one_node, put_file, until,
};
use tests::Cluster;

const FILE_BYTES: usize = 100_000;

async fn start() -> Cluster {
    Cluster::start(one_node().with(&["chunks.sweep_interval_ms=1000"]).with_fast_elections()).await
}

/// The exit code and the output of a command.
async fn try_command(cluster: &Cluster, words: &[&str]) -> (Option<i32>, String) {
    let ran = cluster.cli().run(words).await;
    (ran.code(), ran.text())
}

/// A lost chunk fails `status` and `doctor` and shows in the metrics and the console, also after a restart. One command names
/// its data, and another gives up exactly that.
#[tokio::test(flavor = "multi_thread")]
async fn lost_data_is_reported_named_and_given_up() {
    let mut cluster = start().await;
    let (node, photo) = (cluster.api(1), content(1, FILE_BYTES));
    cluster.flotilla(0, &["topic", "create", "orders"]).await;
    node.call("POST /v1/topics/orders/records", &content(2, 600_000)).await;
    put_file(&node, "lost", &photo).await;
    let doomed = chunks_of(&cluster, 1);
    put_file(&node, "kept", &photo).await;
    assert_eq!(cluster.cli().text("damage list").await, "no data is known to be damaged\n");
    assert_eq!(doomed.len(), 2);
    doomed.iter().for_each(|path| std::fs::remove_file(path).expect("the test's own file"));

    until("status reports the loss", async || {
        let (code, text) = try_command(&cluster, &["status"]).await;
        code == Some(1) && text.contains("2 chunks are lost") && text.contains("2 with no copy")
    })
    .await;
    assert!(cluster.node(1).stop().await.success());
    cluster.node(1).start_and_wait().await;
    let (code, text) = try_command(&cluster, &["doctor"]).await;
    assert!(code == Some(1) && text.contains("2 chunks are lost"), "{text}");
    for (path, expected) in [("metrics", "\nflotilla_chunks_lost 2\n"), ("", "has lost 2 chunks")] {
        until(&format!("/{path} shows the loss"), async || {
            node.page(&format!("/{path}")).await.contains(expected)
        })
        .await;
    }
    let (code, text) = try_command(&cluster, &["damage", "list"]).await;
    let lines = Vec::from_iter(text.lines().skip(1));
    assert!(code == Some(1) && lines.len() == 2, "{text}");
    assert!(lines[0].starts_with("files") && lines[0].ends_with("  photos/lost"), "{text}");
    assert!(lines[1].starts_with("topics") && lines[1].contains("orders, partition 0"), "{text}");

    cluster.flotilla(2, &["damage", "give-up"]).await;
    cluster.flotilla(2, &["damage", "give-up", "--kind", "file", "--yes"]).await;
    cluster.flotilla(1, &["damage", "give-up", "photos/kept", "--yes"]).await;
    cluster.flotilla(0, &["damage", "give-up", "photos/lost", "--yes"]).await;
    node.get("/v1/files/photos/lost").await.expect(404);
    cluster.flotilla(1, &["damage", "list", "--kind", "topics"]).await;
    assert!(cluster.cli().text("damage give-up --yes").await.ends_with("1 items are given up\n"));
    cluster.flotilla(0, &["status"]).await;
    cluster.flotilla(0, &["damage", "list"]).await;
    assert_file(&node, "kept", &photo).await;
}

/// A forced upload mends a damaged file of one part or of several, which then is not given up.
#[tokio::test(flavor = "multi_thread")]
async fn a_forced_upload_mends_a_file() {
    let cluster = start().await;
    let (node, folder) = (cluster.api(1), cluster.directory().join("photos"));
    let files = [("small", content(1, FILE_BYTES)), ("large", content(2, (8 << 20) + FILE_BYTES))];
    std::fs::create_dir(&folder).expect("the test's own folder");
    let paths = files.each_ref().map(|(name, bytes)| {
        std::fs::write(folder.join(name), bytes).expect("the test's own file");
        folder.join(name).display().to_string()
    });
    cluster.flotilla(0, &["file", "put", &paths[0], &paths[1], "photos"]).await;
    chunks_of(&cluster, 1).iter().for_each(|path| std::fs::remove_file(path).expect("the test's own file"));
    until("both are listed", async || {
        try_command(&cluster, &["damage", "list"]).await.1.matches("photos/").count() == 2
    })
    .await;
    cluster.flotilla(0, &["file", "put", "--force", &paths[0], &paths[1], "photos"]).await;
    assert_eq!(cluster.cli().text("damage give-up --yes").await, "0 items are given up\n");
    for (name, bytes) in &files {
        assert_file(&node, name, bytes).await;
    }
}

/// The spaces that the cluster needs cannot be removed. Removing that of the files frees their chunks, and no others.
#[tokio::test(flavor = "multi_thread")]
async fn a_removed_space_leaves_no_chunks() {
    let cluster = start().await;
    let (node, photo) = (cluster.api(1), content(1, FILE_BYTES));
    cluster.flotilla(0, &["topic", "create", "orders"]).await;
    node.call("POST /v1/topics/orders/records", &content(2, 600_000)).await;
    let of_topic = chunks_of(&cluster, 1);
    put_file(&node, "a", &photo).await;
    assert_eq!((of_topic.len(), chunks_of(&cluster, 1).len()), (1, 2));
    for space in ["flotilla-chunks", "flotilla-clock"] {
        let refusal = format!("the space {space} cannot be removed: it ");
        cluster.cli().run(&["space", "remove", space, "--yes"]).await.expect(2, &[&refusal]);
    }
    cluster.flotilla(0, &["space", "add", "flotilla-restore"]).await;
    assert!(cluster.cli().text("status").await.contains("a restore is unfinished"));
    cluster.flotilla(0, &["space", "remove", "flotilla-files", "--yes"]).await;
    cluster.flotilla(0, &["space", "remove", "flotilla-restore", "--yes"]).await;
    until("only the topic's chunk is left", async || chunks_of(&cluster, 1) == of_topic).await;
    put_file(&node, "a", &photo).await;
    assert_file(&node, "a", &photo).await;
}
