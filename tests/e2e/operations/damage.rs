//! Lost chunks and removed spaces, as an operator meets them.

use crate::operations::backup::ask;
use crate::storage::file_operations::{assert_file, change, chunks_of, content, printed, send};
use reqwest::Method;
use tests::{Cluster, Shape, eventually, http, run};

const FILE_BYTES: usize = 100_000;

async fn start() -> Cluster {
    let settings = vec!["chunks.sweep_interval_ms=1000".to_owned()];
    Cluster::start(Shape { nodes: 1, settings, ..Shape::default() }.with_fast_elections()).await
}

/// The exit code and the output of a command.
async fn try_command(cluster: &Cluster, words: &[&str]) -> (Option<i32>, String) {
    let ran = run(words.iter().copied().chain(["--nodes", &cluster.seeds()[0]])).await;
    (ran.code(), String::from_utf8_lossy(&ran.stdout).into_owned())
}

/// A lost chunk fails `status` and `doctor` and shows in the metrics and the console, also after a restart. One command names
/// its data, and another gives up exactly that.
#[tokio::test(flavor = "multi_thread")]
async fn lost_data_is_reported_named_and_given_up() {
    let mut cluster = start().await;
    let (node, photo) = (cluster.seeds().swap_remove(0), content(1, FILE_BYTES));
    ask(&cluster, 0, &["topic", "create", "orders"]).await;
    let record = http().post(format!("http://{node}/v1/topics/orders/records")).body(content(2, 600_000));
    assert!(record.send().await.expect("answered").status().is_success());
    change(&node, Method::PUT, "lost", &photo).await;
    let doomed = chunks_of(&cluster, 1);
    change(&node, Method::PUT, "kept", &photo).await;
    assert_eq!(printed(&cluster, &["damage", "list"]).await, "no data is known to be damaged\n");
    assert_eq!(doomed.len(), 2);
    doomed.iter().for_each(|path| std::fs::remove_file(path).expect("the test's own file"));

    eventually("status reports the loss", async || {
        let (code, text) = try_command(&cluster, &["status"]).await;
        (code == Some(1) && text.contains("2 chunks are lost") && text.contains("2 with no copy"))
            .then_some(())
    })
    .await;
    assert!(cluster.node(1).stop().await.success());
    cluster.node(1).start();
    cluster.node(1).ready().await;
    let (code, text) = try_command(&cluster, &["doctor"]).await;
    assert!(code == Some(1) && text.contains("2 chunks are lost"), "{text}");
    for (path, expected) in [("metrics", "\nflotilla_chunks_lost 2\n"), ("", "has lost 2 chunks")] {
        eventually(&format!("/{path} shows the loss"), async || {
            let page = http().get(format!("http://{node}/{path}")).send().await.ok()?.text().await.ok()?;
            page.contains(expected).then_some(())
        })
        .await;
    }
    let (code, text) = try_command(&cluster, &["damage", "list"]).await;
    let lines = Vec::from_iter(text.lines().skip(1));
    assert!(code == Some(1) && lines.len() == 2, "{text}");
    assert!(lines[0].starts_with("files") && lines[0].ends_with("  photos/lost"), "{text}");
    assert!(lines[1].starts_with("topics") && lines[1].contains("orders, partition 0"), "{text}");

    ask(&cluster, 2, &["damage", "give-up"]).await;
    ask(&cluster, 2, &["damage", "give-up", "--kind", "file", "--yes"]).await;
    ask(&cluster, 1, &["damage", "give-up", "photos/kept", "--yes"]).await;
    ask(&cluster, 0, &["damage", "give-up", "photos/lost", "--yes"]).await;
    assert_eq!(send(&node, Method::GET, "lost", b"").await.0, 404);
    ask(&cluster, 1, &["damage", "list", "--kind", "topics"]).await;
    assert!(printed(&cluster, &["damage", "give-up", "--yes"]).await.ends_with("1 items are given up\n"));
    ask(&cluster, 0, &["status"]).await;
    ask(&cluster, 0, &["damage", "list"]).await;
    assert_file(&node, "kept", &photo).await;
}

/// A forced upload mends a damaged file of one part or of several, which then is not given up.
#[tokio::test(flavor = "multi_thread")]
async fn a_forced_upload_mends_a_file() {
    let cluster = start().await;
    let (node, folder) = (cluster.seeds().swap_remove(0), cluster.directory().join("photos"));
    let files = [("small", content(1, FILE_BYTES)), ("large", content(2, (8 << 20) + FILE_BYTES))];
    std::fs::create_dir(&folder).expect("the test's own folder");
    let paths = files.each_ref().map(|(name, bytes)| {
        std::fs::write(folder.join(name), bytes).expect("the test's own file");
        folder.join(name).display().to_string()
    });
    ask(&cluster, 0, &["file", "put", &paths[0], &paths[1], "photos"]).await;
    chunks_of(&cluster, 1).iter().for_each(|path| std::fs::remove_file(path).expect("the test's own file"));
    eventually("both are listed", async || {
        (try_command(&cluster, &["damage", "list"]).await.1.matches("photos/").count() == 2).then_some(())
    })
    .await;
    ask(&cluster, 0, &["file", "put", "--force", &paths[0], &paths[1], "photos"]).await;
    assert_eq!(printed(&cluster, &["damage", "give-up", "--yes"]).await, "0 items are given up\n");
    for (name, bytes) in &files {
        assert_file(&node, name, bytes).await;
    }
}

/// The spaces that the cluster needs cannot be removed. Removing that of the files frees their chunks, and no others.
#[tokio::test(flavor = "multi_thread")]
async fn a_removed_space_leaves_no_chunks() {
    let cluster = start().await;
    let (node, photo) = (cluster.seeds().swap_remove(0), content(1, FILE_BYTES));
    ask(&cluster, 0, &["topic", "create", "orders"]).await;
    let record = http().post(format!("http://{node}/v1/topics/orders/records")).body(content(2, 600_000));
    assert!(record.send().await.expect("answered").status().is_success());
    let of_topic = chunks_of(&cluster, 1);
    change(&node, Method::PUT, "a", &photo).await;
    assert_eq!((of_topic.len(), chunks_of(&cluster, 1).len()), (1, 2));
    for space in ["flotilla-chunks", "flotilla-clock"] {
        let refusal = try_remove(&cluster, space).await;
        assert!(refusal.contains(&format!("the space {space} cannot be removed: it ")), "{refusal}");
    }
    ask(&cluster, 0, &["space", "add", "flotilla-restore"]).await;
    assert!(printed(&cluster, &["status"]).await.contains("a restore is unfinished"));
    ask(&cluster, 0, &["space", "remove", "flotilla-files", "--yes"]).await;
    ask(&cluster, 0, &["space", "remove", "flotilla-restore", "--yes"]).await;
    eventually("only the topic's chunk is left", async || (chunks_of(&cluster, 1) == of_topic).then_some(()))
        .await;
    change(&node, Method::PUT, "a", &photo).await;
    assert_file(&node, "a", &photo).await;
}

async fn try_remove(cluster: &Cluster, space: &str) -> String {
    let ran = run(["space", "remove", space, "--yes", "--nodes", &cluster.seeds()[0]]).await;
    assert!(!ran.status.success(), "{space} was removed");
    ran.stderr
}
