//! Backups whose packs are damaged or whose cluster has lost chunks, and restores that meet the remains of an earlier one.

use crate::support::{
    ChildExt, ClusterExt, MIB, RunExt, ShapeExt, assert_file, chunks_of, content, one_node, put_file,
};
use client::{Client, Range, Record};
use std::path::{Path, PathBuf};
use tests::{Cluster, Run, run};

async fn start(settings: &[&str]) -> Cluster {
    Cluster::start(one_node().with(settings).with_fast_elections()).await
}

async fn chunk_space(cluster: &Cluster) -> Client {
    cluster.client().await.space("flotilla-chunks")
}

async fn blob_records(cluster: &Cluster) -> Vec<Record> {
    chunk_space(cluster).await.scan(Range::prefix("blob/")).collect(usize::MAX).await.expect("a scan")
}

/// Takes a dated backup, and returns its folder.
async fn nightly(cluster: &Cluster, code: i32, keep: &str) -> (String, Run) {
    let folder = cluster.path("backups");
    let words = ["backup", &folder, "--dated", "--since", "last", "--keep", keep, "--output", "json"];
    let done = cluster.flotilla(code, &words).await;
    (done.json()["folder"].as_str().expect("a path").to_owned(), done)
}

async fn check(backup: &str, code: i32) -> String {
    run(["backup", "check", backup]).await.expect(code, &[]).stderr
}

/// No backup builds on a damaged pack, and the keys beside one can be restored.
#[tokio::test(flavor = "multi_thread")]
async fn nothing_builds_on_a_damaged_pack() {
    let (source, target) = tokio::join!(start(&[]), start(&[]));
    put_file(&source.api(1), "a", &content(1, MIB)).await;
    source.flotilla(0, &["kv", "put", "greeting", "hello"]).await;
    let (first, _) = nightly(&source, 0, "2").await;
    let pack = Path::new(&first).join("chunks-00001");
    let mut bytes = std::fs::read(&pack).expect("a pack");
    bytes[MIB / 2] ^= 1;
    std::fs::write(&pack, bytes).expect("the test's own file");

    let refusal =
        source.flotilla(1, &["backup", &source.path("backups/named"), "--since", &first]).await.stderr;
    assert!(refusal.contains("chunks-00001 is damaged"), "{refusal}");
    let (second, done) = nightly(&source, 3, "2").await;
    done.expect(3, &["a whole backup is made", "an earlier backup is damaged"]);
    check(&second, 0).await;

    std::fs::remove_file(&pack).expect("the test's own file");
    let keys = source.path("backups/keys");
    source.flotilla(0, &["backup", &keys, "--since", &first, "--without-files"]).await;
    check(&keys, 0).await;
    target.flotilla(0, &["restore", &first, "--without-files"]).await;
    assert!(target.flotilla(0, &["kv", "get", "greeting"]).await.stdout.starts_with(b"hello"));
}

/// A backup names the file whose chunk is lost, restores the rest, displaces no complete backup, and is mended by the next one if
/// the chunk returns.
#[tokio::test(flavor = "multi_thread")]
async fn a_lost_chunk_damages_only_its_file() {
    let (source, first, second) = tokio::join!(start(&[]), start(&[]), start(&[]));
    let (kept, large) = (content(1, MIB), content(2, 5 * MIB));
    put_file(&source.api(1), "kept", &kept).await;
    let (complete, _) = nightly(&source, 0, "1").await;
    put_file(&source.api(1), "large", &large).await;
    let is_whole = |path: &PathBuf| path.metadata().is_ok_and(|file| file.len() > 3 * MIB as u64);
    let chunk = chunks_of(&source, 1).into_iter().find(is_whole).expect("the file's first chunk");
    let aside = source.directory().join("aside");
    std::fs::rename(&chunk, &aside).expect("the test's own file");

    let (damaged, done) = nightly(&source, 3, "1").await;
    for said in
        [done.stderr, check(&damaged, 3).await, first.flotilla(0, &["restore", &damaged]).await.stderr]
    {
        assert!(said.contains("files: photos/large") && !said.contains("photos/kept"), "{said}");
    }
    assert_file(&first.api(1), "kept", &kept).await;
    first.api(1).get("/v1/files/photos/large").await.expect(500);
    check(&complete, 0).await;
    let listed = run(["backup", "list", &source.path("backups"), "--output", "json"]).await.json();
    assert_eq!(listed["backups"][1]["damage"]["names"][0], "files: photos/large", "{listed}");

    std::fs::rename(&aside, &chunk).expect("the test's own file");
    let (mended, _) = nightly(&source, 0, "3").await;
    assert_eq!(Path::new(&mended).join("chunks-00001").metadata().expect("a pack").len() / MIB as u64, 4);
    second.flotilla(0, &["restore", &mended]).await;
    assert_file(&second.api(1), "large", &large).await;
}

/// A backup is about the blobs that keys own: it notices a file without a record or chunks, and ignores a record without an owner.
#[tokio::test(flavor = "multi_thread")]
async fn owners_decide_what_is_copied() {
    let source = start(&[]).await;
    put_file(&source.api(1), "a", &content(1, MIB)).await;
    let (space, record) = (chunk_space(&source).await, blob_records(&source).await.remove(0));
    std::fs::remove_file(&chunks_of(&source, 1)[0]).expect("the test's own file");
    space.delete(&record.key).await.expect("deleted");
    space.put(format!("blob/{{0}}/{:032x}", 7), &record.value).await.expect("written");

    let backup = source.path("backup");
    let warning = source.flotilla(3, &["backup", &backup]).await.stderr;
    assert!(warning.contains("1 blobs in use have no record"), "{warning}");
    for said in [warning, check(&backup, 3).await] {
        assert!(said.contains("lacks 1 chunks") && said.contains("files: photos/a"), "{said}");
    }
}

/// A restore waits until the cluster has forgotten a blob that it has released, and resumes where it ran out of room. A file that
/// a client has deleted meanwhile stays below its marker.
#[tokio::test(flavor = "multi_thread")]
async fn a_restore_adopts_no_released_blob() {
    let (source, mut target) = tokio::join!(start(&[]), start(&["chunks.bytes_max=2000000"]));
    let (photo, backup) = (content(1, 5 * MIB), source.path("backup"));
    put_file(&source.api(1), "a", &photo).await;
    source.flotilla(0, &["file", "versioning", "photos", "enabled"]).await;
    for name in ["deleted", "untouched"] {
        put_file(&source.api(1), name, b"backed up").await;
    }
    source.flotilla(0, &["backup", &backup]).await;
    let key = blob_records(&source).await.remove(0).key;
    let id = u128::from_str_radix(&String::from_utf8_lossy(&key[key.len() - 32..]), 16).expect("a blob's id");
    target.flotilla(0, &["space", "add", "flotilla-chunks"]).await;
    let (space, garbage) = (chunk_space(&target).await, "garbage/7fffffffffffffff/{0}/0");
    space.put(garbage, [&[1, 1][..], &id.to_be_bytes(), &[1]].concat()).await.expect("written");

    let mut restore = target.cli().spawn(&["restore", &backup]);
    let mut said = restore.stderr_lines();
    said.line_with("go within seconds").await;
    assert!(blob_records(&target).await.is_empty());
    space.delete(garbage).await.expect("deleted");
    assert_eq!(restore.wait().await.expect("it ends").code(), Some(1), "the chunks do not fit");

    target.kill_all().await;
    target.node(1).set("chunks.bytes_max=0");
    target.node(1).start();
    // An operator has let clients in early.
    target.flotilla(0, "ready --allow-restore --timeout 1m").await;
    let pause = serde_json::json!({"name": "clients", "reason": "restore"});
    target.api(1).call("POST /v1/services/pauses", serde_json::json!({"remove": [pause]})).await;
    put_file(&target.api(1), "deleted", b"new").await;
    target.flotilla(0, &["file", "versioning", "photos", "enabled"]).await;
    target.flotilla(0, &["file", "delete", "photos/deleted"]).await;
    target.flotilla(0, &["restore", &backup]).await;
    assert_file(&target.api(1), "a", &photo).await;
    assert_file(&target.api(1), "untouched", b"backed up").await;
    target.api(1).get("/v1/files/photos/deleted").await.expect(404);
}
