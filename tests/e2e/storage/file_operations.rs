//! Files as an operator meets them: damaged disks, nodes that come and go, a full disk, backups.

use crate::support::{
    ClusterExt, MIB, ShapeExt, assert_file, chunks_of, content, put_file, until, until_some,
};
use client::Client;
use client::log::{Record, Topic};
use serde_json::Value;
use std::path::Path;
use std::time::Duration;
use tests::{Cluster, Shape, eventually, run};

/// A cluster that collects deleted files within a second.
async fn start(nodes: u16, setting: &str) -> Cluster {
    let settings = ["services.files.enabled=true", "chunks.grace_ms=300", setting];
    Cluster::start(
        Shape { nodes, ..Shape::default() }.with(&settings).with_fast_elections().with_few_shards(),
    )
    .await
}

/// Waits until each of `nodes` reports `count` chunks and has as many on its disk.
async fn await_chunks(cluster: &Cluster, nodes: &[u64], count: usize) {
    for node in cluster.nodes().iter().filter(|node| nodes.contains(&node.id())) {
        until_some(&format!("n{} has {count} chunks", node.id()), async || {
            let status = node.get_json("/v1/services/chunks/local").await?;
            (status["chunks"] == count && chunks_of(cluster, node.id()).len() == count).then_some(())
        })
        .await;
    }
}

/// A damaged or lost copy is never served and is repaired; a replaced node's chunks get three copies elsewhere before it can be
/// removed; a deleted file's chunks leave every disk.
#[tokio::test(flavor = "multi_thread")]
async fn files_survive_damage_and_a_replaced_node() {
    let mut cluster = start(3, "spread_groups=false").await;
    let (first, photo) = (cluster.api(1), content(1, 5 * MIB));
    assert!(!cluster.cli().text("status").await.contains("FILES ON"));
    put_file(&first, "a", &photo).await;
    await_chunks(&cluster, &[1, 2, 3], 2).await;

    let paths = chunks_of(&cluster, 1);
    let good: Vec<Vec<u8>> = paths.iter().map(|path| std::fs::read(path).expect("a chunk")).collect();
    let mut flipped = good[0].clone();
    flipped[good[0].len() / 2] ^= 1;
    std::fs::write(&paths[0], flipped).expect("the test's own file");
    std::fs::remove_file(&paths[1]).expect("the test's own file");
    until("both copies are repaired", async || {
        assert_file(&first, "a", &photo).await;
        paths.iter().zip(&good).all(|(path, good)| std::fs::read(path).is_ok_and(|now| now == *good))
    })
    .await;
    let status = cluster.cli().text("status").await;
    assert!(status.contains("FILES ON") && status.contains("n1 has found corrupt chunks"), "{status}");
    let status = cluster.cli().json("status").await;
    assert_eq!(status["chunk_storage"]["2"]["chunks"], 2, "{status}");
    until("the console shows file storage", async || {
        let page = first.page("/").await;
        page.contains("left for files") && page.contains("corrupt chunk")
    })
    .await;

    cluster.join(4, &[1]).await;
    let refusal = cluster.flotilla(1, &["node", "remove", "n3"]).await.stderr;
    assert!(refusal.contains("files may still depend on n3"), "{refusal}");
    let refusal = cluster.flotilla(1, &["node", "remove", "n3", "--discard-chunks"]).await.stderr;
    assert!(refusal.contains("still holds"), "{refusal}");
    cluster.flotilla(0, &["node", "drain", "n3", "--wait"]).await;
    for node in [1, 2, 4] {
        assert_eq!(chunks_of(&cluster, node).len(), 2, "the drain ended before n{node} had its copies");
    }
    cluster.flotilla(0, &["node", "remove", "n3"]).await;
    drop(cluster.take(3));
    assert_file(&cluster.api(4), "a", &photo).await;

    first.call("DELETE /v1/files/photos/a", "").await;
    await_chunks(&cluster, &[1, 2, 4], 0).await;
}

/// Fills a topic with a large record, which is in a chunk, and a small one. A transaction adds a third and commits an offset.
async fn fill_topic(client: &Client) -> Topic {
    let topic = client.create_topic("orders", 1, &[]).await.expect("created");
    for value in [content(5, MIB / 2), b"small".to_vec()] {
        client.produce(&topic, [Record::new(value)]).await.expect("produced");
    }
    let commit = client.transact(async |draft| {
        draft.produce(&topic, Record::new("from the inbox"))?;
        draft.commit_offset(&topic, "billing", 0, 2).await
    });
    commit.await.expect("committed");
    topic
}

/// The topic has its id, its offset and the records of [`fill_topic`], and it continues after them.
async fn assert_topic(client: &Client, topic: &Topic) {
    let (mut reader, mut values) = (client.read_topic(topic), Vec::new());
    while values.len() < 3 {
        let page = reader.next_page(Duration::from_secs(20)).await.expect("read");
        assert!(!page.records.is_empty(), "only {} records are restored", values.len());
        values.extend(page.records.into_iter().filter_map(|found| found.record.value));
    }
    assert!(values == [&content(5, MIB / 2)[..], b"small", b"from the inbox"], "the topic has other records");
    let committed = client.transact(async |draft| draft.committed_offset(topic, "billing", 0).await).await;
    assert_eq!(committed.expect("read"), Some(2));
    assert_eq!(client.produce(topic, [Record::new("later")]).await.expect("produced")[0].offset, 3);
}

/// A chain of backups restores exactly the files and topics of its moment, also a file that is deleted while it is copied. A restore
/// never mixes files into a cluster that has some, and a full disk refuses a file without keeping any of it.
#[tokio::test(flavor = "multi_thread")]
async fn files_are_backed_up_and_restored() {
    let (source, target) =
        tokio::join!(start(1, "spread_groups=false"), start(1, "chunks.bytes_max=25165824"));
    let (from, to) = (source.api(1), target.api(1));
    let [plain, monday, tuesday] = ["plain", "monday", "tuesday"].map(|name| source.path(name));
    let format = |folder: &str| {
        let manifest = std::fs::read(Path::new(folder).join("manifest.json")).expect("a manifest");
        serde_json::from_slice::<Value>(&manifest).expect("JSON")["format"].clone()
    };
    source.flotilla(0, &["backup", &plain]).await;
    let (kept, old, large) = (content(1, MIB), content(2, MIB), content(3, 17 * MIB));
    for (name, bytes) in [("kept", &kept[..]), ("old", &old[..]), ("inline", &b"small"[..])] {
        put_file(&from, name, bytes).await;
    }
    let topic = fill_topic(&source.client().await).await;
    source.flotilla(0, &["backup", &monday, "--since", &plain]).await;
    assert_eq!([format(&plain), format(&monday)], [1, 2]);

    put_file(&from, "large", &large).await;
    from.call("DELETE /v1/files/photos/old", "").await;
    let delete_while_copied = async {
        eventually("the backup copies chunks", async || {
            let folders = std::fs::read_dir(source.directory()).ok()?.flatten();
            let mut own = folders.filter(|folder| folder.file_name().to_string_lossy().contains("tuesday"));
            own.any(|folder| folder.path().join("chunks-00001").exists()).then_some(())
        })
        .await;
        from.call("DELETE /v1/files/photos/large", "").await;
    };
    let slow_backup = ["backup", &tuesday, "--since", &monday, "--rate", "8MiB"];
    tokio::join!(source.flotilla(0, &slow_backup), delete_while_copied);
    await_chunks(&source, &[1], 2).await;
    let pack = Path::new(&tuesday).join("chunks-00001");
    let packed = std::fs::read(&pack).expect("a pack");
    assert_eq!(packed.len() / MIB, 17, "only the new file is copied");
    let checked = run(["backup", "check", &tuesday]).await;
    assert!(String::from_utf8_lossy(&checked.stdout).contains("18.5 MiB of files"), "{}", checked.stderr);
    std::fs::write(&pack, &packed[1..]).expect("the test's own file");
    assert!(target.flotilla(1, &["restore", &tuesday]).await.stderr.contains("chunks-00001 is damaged"));
    std::fs::write(&pack, packed).expect("the test's own file");

    target.flotilla(2, &["restore", &tuesday, "--space", "flotilla-files", "--as", "copy"]).await;
    target.flotilla(2, &["restore", &tuesday, "--space", "flotilla-topics"]).await;
    target.flotilla(0, &["restore", &tuesday]).await;
    let restored = target.client().await;
    assert_topic(&restored, &topic).await;
    for (name, bytes) in [("kept", &kept[..]), ("large", &large[..]), ("inline", &b"small"[..])] {
        assert_file(&to, name, bytes).await;
    }
    to.get("/v1/files/photos/old").await.expect(404);
    await_chunks(&target, &[1], 7).await;
    let preview = target.cli().text(&["restore", &monday, "--into-existing", "--dry-run"]).await;
    assert!(preview.contains("create\tbucket photos\told"), "{preview}");
    target.flotilla(0, &["restore", &monday, "--into-existing", "--without-files"]).await;
    assert_eq!(restored.describe_topic("orders").await.expect("described").partitions[0].end_offset, 4);
    to.get("/v1/files/photos/old").await.expect(404);

    to.send("PUT /v1/files/photos/more", &content(4, 7 * MIB)).await.expect(507);
    to.get("/v1/files/photos/more").await.expect(404);
    await_chunks(&target, &[1], 7).await;
    assert!(target.cli().text("status").await.contains("left for files"));
    to.call("DELETE /v1/files/photos/large", "").await;
    await_chunks(&target, &[1], 2).await;
}
