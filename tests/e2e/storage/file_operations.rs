//! Files as an operator meets them: damaged disks, nodes that come and go, a full disk, backups.

use crate::operations::backup::{ask, within};
use client::Client;
use client::log::{Record, Topic};
use reqwest::Method;
use serde_json::Value;
use std::path::{Path, PathBuf};
use std::time::Duration;
use tests::{Cluster, Shape, eventually, http, run};

pub(crate) const MIB: usize = 1 << 20;

/// A cluster that collects deleted files within a second.
async fn start(nodes: u16, setting: &str) -> Cluster {
    let settings = ["services.files.enabled=true", "chunks.grace_ms=300", setting];
    let settings = settings.map(str::to_owned).into();
    Cluster::start(Shape { nodes, settings, ..Shape::default() }.with_fast_elections()).await
}

/// Bytes that differ by `seed` and from chunk to chunk.
pub(crate) fn content(seed: u8, length: usize) -> Vec<u8> {
    let mut bytes = (0..251).map(|byte: u8| byte ^ seed).collect::<Vec<_>>().repeat(length / 251 + 1);
    bytes.truncate(length);
    bytes
}

/// Sends a request for the file `name` to `address`, and returns the status and the body.
pub(crate) async fn send(address: &str, method: Method, name: &str, body: &[u8]) -> (u16, Vec<u8>) {
    let request = http().request(method, format!("http://{address}/v1/files/photos/{name}"));
    let response = request.body(body.to_vec()).send().await.expect("the node answers");
    (response.status().as_u16(), response.bytes().await.expect("a whole body").into())
}

pub(crate) async fn change(address: &str, method: Method, name: &str, body: &[u8]) {
    let (status, why) = send(address, method, name, body).await;
    assert!(status < 300, "{name}: {status} {}", String::from_utf8_lossy(&why));
}

pub(crate) async fn assert_file(address: &str, name: &str, expected: &[u8]) {
    let (status, body) = send(address, Method::GET, name, b"").await;
    assert_eq!(status, 200, "{name}: {}", String::from_utf8_lossy(&body));
    assert!(body == expected, "{name} has other bytes");
}

/// The files below `folder` that are large enough to be chunks of these tests, in order.
fn chunk_files(folder: &Path) -> Vec<PathBuf> {
    let mut found = Vec::new();
    for entry in std::fs::read_dir(folder).into_iter().flatten().flatten() {
        match entry.metadata() {
            Ok(metadata) if metadata.is_dir() => found.extend(chunk_files(&entry.path())),
            Ok(metadata) if metadata.len() > 64 << 10 => found.push(entry.path()),
            _ => {}
        }
    }
    found.sort();
    found
}

pub(crate) fn chunks_of(cluster: &Cluster, node: u64) -> Vec<PathBuf> {
    chunk_files(&cluster.directory().join(format!("n{node}/chunks")))
}

/// Waits until each of `nodes` reports `count` chunks and has as many on its disk.
async fn await_chunks(cluster: &Cluster, nodes: &[u64], count: usize) {
    for node in cluster.nodes().iter().filter(|node| nodes.contains(&node.id())) {
        eventually(&format!("n{} has {count} chunks", node.id()), async || {
            let status = node.get_json("/v1/services/chunks/local").await?;
            (status["chunks"] == count && chunks_of(cluster, node.id()).len() == count).then_some(())
        })
        .await;
    }
}

pub(crate) async fn printed(cluster: &Cluster, words: &[&str]) -> String {
    String::from_utf8(ask(cluster, 0, words).await.stdout).expect("text")
}

/// A damaged or lost copy is never served and is repaired; a replaced node's chunks get three copies elsewhere before it can be
/// removed; a deleted file's chunks leave every disk.
#[tokio::test(flavor = "multi_thread")]
async fn files_survive_damage_and_a_replaced_node() {
    let mut cluster = start(3, "spread_groups=false").await;
    let (first, photo) = (cluster.seeds().swap_remove(0), content(1, 5 * MIB));
    assert!(!printed(&cluster, &["status"]).await.contains("FILES ON"));
    change(&first, Method::PUT, "a", &photo).await;
    await_chunks(&cluster, &[1, 2, 3], 2).await;

    let paths = chunks_of(&cluster, 1);
    let good: Vec<Vec<u8>> = paths.iter().map(|path| std::fs::read(path).expect("a chunk")).collect();
    let mut flipped = good[0].clone();
    flipped[good[0].len() / 2] ^= 1;
    std::fs::write(&paths[0], flipped).expect("the test's own file");
    std::fs::remove_file(&paths[1]).expect("the test's own file");
    eventually("both copies are repaired", async || {
        assert_file(&first, "a", &photo).await;
        paths
            .iter()
            .zip(&good)
            .all(|(path, good)| std::fs::read(path).is_ok_and(|now| now == *good))
            .then_some(())
    })
    .await;
    let status = printed(&cluster, &["status"]).await;
    assert!(status.contains("FILES ON") && status.contains("n1 has found corrupt chunks"), "{status}");
    let status: Value =
        serde_json::from_str(&printed(&cluster, &["status", "--output", "json"]).await).expect("JSON");
    assert_eq!(status["chunk_storage"]["2"]["chunks"], 2, "{status}");
    eventually("the console shows file storage", async || {
        let page = http().get(format!("http://{first}/")).send().await.ok()?.text().await.ok()?;
        (page.contains("left for files") && page.contains("corrupt chunk")).then_some(())
    })
    .await;

    cluster.join(4, &[1]).await;
    let refusal = ask(&cluster, 1, &["node", "remove", "n3"]).await.stderr;
    assert!(refusal.contains("files may still depend on n3"), "{refusal}");
    let refusal = ask(&cluster, 1, &["node", "remove", "n3", "--discard-chunks"]).await.stderr;
    assert!(refusal.contains("still holds"), "{refusal}");
    ask(&cluster, 0, &["node", "drain", "n3", "--wait"]).await;
    for node in [1, 2, 4] {
        assert_eq!(chunks_of(&cluster, node).len(), 2, "the drain ended before n{node} had its copies");
    }
    ask(&cluster, 0, &["node", "remove", "n3"]).await;
    drop(cluster.take(3));
    assert_file(cluster.node(4).http(), "a", &photo).await;

    change(&first, Method::DELETE, "a", b"").await;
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
    let (from, to) = (source.seeds().swap_remove(0), target.seeds().swap_remove(0));
    let [plain, monday, tuesday] = ["plain", "monday", "tuesday"].map(|name| within(&source, name));
    let format = |folder: &str| {
        let manifest = std::fs::read(Path::new(folder).join("manifest.json")).expect("a manifest");
        serde_json::from_slice::<Value>(&manifest).expect("JSON")["format"].clone()
    };
    ask(&source, 0, &["backup", &plain]).await;
    let (kept, old, large) = (content(1, MIB), content(2, MIB), content(3, 17 * MIB));
    for (name, bytes) in [("kept", &kept[..]), ("old", &old[..]), ("inline", &b"small"[..])] {
        change(&from, Method::PUT, name, bytes).await;
    }
    let topic = fill_topic(&Client::connect(source.seeds()).await.expect("the cluster answers")).await;
    ask(&source, 0, &["backup", &monday, "--since", &plain]).await;
    assert_eq!([format(&plain), format(&monday)], [1, 2]);

    change(&from, Method::PUT, "large", &large).await;
    change(&from, Method::DELETE, "old", b"").await;
    let delete_while_copied = async {
        eventually("the backup copies chunks", async || {
            let folders = std::fs::read_dir(source.directory()).ok()?.flatten();
            let mut own = folders.filter(|folder| folder.file_name().to_string_lossy().contains("tuesday"));
            own.any(|folder| folder.path().join("chunks-00001").exists()).then_some(())
        })
        .await;
        change(&from, Method::DELETE, "large", b"").await;
    };
    let slow_backup = ["backup", &tuesday, "--since", &monday, "--rate", "8MiB"];
    tokio::join!(ask(&source, 0, &slow_backup), delete_while_copied);
    await_chunks(&source, &[1], 2).await;
    let pack = Path::new(&tuesday).join("chunks-00001");
    let packed = std::fs::read(&pack).expect("a pack");
    assert_eq!(packed.len() / MIB, 17, "only the new file is copied");
    let checked = run(["backup", "check", &tuesday]).await;
    assert!(String::from_utf8_lossy(&checked.stdout).contains("18.5 MiB of files"), "{}", checked.stderr);
    std::fs::write(&pack, &packed[1..]).expect("the test's own file");
    assert!(ask(&target, 1, &["restore", &tuesday]).await.stderr.contains("chunks-00001 is damaged"));
    std::fs::write(&pack, packed).expect("the test's own file");

    ask(&target, 2, &["restore", &tuesday, "--space", "flotilla-files", "--as", "copy"]).await;
    ask(&target, 2, &["restore", &tuesday, "--space", "flotilla-topics"]).await;
    ask(&target, 0, &["restore", &tuesday]).await;
    let restored = Client::connect(target.seeds()).await.expect("the cluster answers");
    assert_topic(&restored, &topic).await;
    for (name, bytes) in [("kept", &kept[..]), ("large", &large[..]), ("inline", &b"small"[..])] {
        assert_file(&to, name, bytes).await;
    }
    assert_eq!(send(&to, Method::GET, "old", b"").await.0, 404);
    await_chunks(&target, &[1], 7).await;
    let refusal = ask(&target, 1, &["restore", &monday, "--into-existing"]).await.stderr;
    assert!(refusal.contains("cannot be merged"), "{refusal}");
    ask(&target, 0, &["restore", &monday, "--into-existing", "--without-files"]).await;
    assert_eq!(restored.describe_topic("orders").await.expect("described").partitions[0].end_offset, 4);
    assert_eq!(send(&to, Method::GET, "old", b"").await.0, 404);

    assert_eq!(send(&to, Method::PUT, "more", &content(4, 7 * MIB)).await.0, 507);
    assert_eq!(send(&to, Method::GET, "more", b"").await.0, 404);
    await_chunks(&target, &[1], 7).await;
    assert!(printed(&target, &["status"]).await.contains("left for files"));
    change(&to, Method::DELETE, "large", b"").await;
    await_chunks(&target, &[1], 2).await;
}
