//! Backups whose packs are damaged or whose cluster has lost chunks, and restores that meet the remains of an earlier one.

use crate::operations::backup::{ask, within};
use crate::storage::file_operations::{MIB, assert_file, change, chunks_of, content, send};
use client::{Client, Range, Record};
use reqwest::Method;
use serde_json::Value;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use tests::{Cluster, Run, Shape, run};
use tokio::io::{AsyncBufReadExt, BufReader};
use tokio::process::Command;

async fn start(settings: &[&str]) -> Cluster {
    let settings = settings.iter().map(|setting| (*setting).to_owned()).collect();
    Cluster::start(Shape { nodes: 1, settings, ..Shape::default() }.with_fast_elections()).await
}

async fn chunk_space(cluster: &Cluster) -> Client {
    Client::connect(cluster.seeds()).await.expect("the cluster answers").space("flotilla-chunks")
}

async fn blob_records(cluster: &Cluster) -> Vec<Record> {
    chunk_space(cluster).await.scan(Range::prefix("blob/")).collect(usize::MAX).await.expect("a scan")
}

/// Takes a dated backup, and returns its folder.
async fn nightly(cluster: &Cluster, code: i32, keep: &str) -> (String, Run) {
    let folder = within(cluster, "backups");
    let words = ["backup", &folder, "--dated", "--since", "last", "--keep", keep, "--output", "json"];
    let done = ask(cluster, code, &words).await;
    let made: Value = serde_json::from_slice(&done.stdout).expect("JSON");
    (made["folder"].as_str().expect("a path").to_owned(), done)
}

async fn check(backup: &str, code: i32) -> String {
    let checked = run(["backup", "check", backup]).await;
    assert_eq!(checked.code(), Some(code), "{}", checked.stderr);
    checked.stderr
}

/// No backup builds on a damaged pack, and the keys beside one can be restored.
#[tokio::test(flavor = "multi_thread")]
async fn nothing_builds_on_a_damaged_pack() {
    let (source, target) = tokio::join!(start(&[]), start(&[]));
    change(&source.seeds()[0], Method::PUT, "a", &content(1, MIB)).await;
    ask(&source, 0, &["kv", "put", "greeting", "hello"]).await;
    let (first, _) = nightly(&source, 0, "2").await;
    let pack = Path::new(&first).join("chunks-00001");
    let mut bytes = std::fs::read(&pack).expect("a pack");
    bytes[MIB / 2] ^= 1;
    std::fs::write(&pack, bytes).expect("the test's own file");

    let refusal = ask(&source, 1, &["backup", &within(&source, "named"), "--since", &first]).await.stderr;
    assert!(refusal.contains("chunks-00001 is damaged"), "{refusal}");
    let (second, done) = nightly(&source, 0, "2").await;
    assert!(done.stderr.contains("a whole backup is made"), "{}", done.stderr);
    check(&second, 0).await;

    std::fs::remove_file(&pack).expect("the test's own file");
    let keys = within(&source, "keys");
    ask(&source, 0, &["backup", &keys, "--since", &first, "--without-files"]).await;
    check(&keys, 0).await;
    ask(&target, 0, &["restore", &first, "--without-files"]).await;
    assert!(ask(&target, 0, &["kv", "get", "greeting"]).await.stdout.starts_with(b"hello"));
}

/// A backup names the file whose chunk is lost, restores the rest, displaces no complete backup, and is mended by the next one if
/// the chunk returns.
#[tokio::test(flavor = "multi_thread")]
async fn a_lost_chunk_damages_only_its_file() {
    let (source, first, second) = tokio::join!(start(&[]), start(&[]), start(&[]));
    let (kept, large) = (content(1, MIB), content(2, 5 * MIB));
    change(&source.seeds()[0], Method::PUT, "kept", &kept).await;
    let (complete, _) = nightly(&source, 0, "1").await;
    change(&source.seeds()[0], Method::PUT, "large", &large).await;
    let is_whole = |path: &PathBuf| path.metadata().is_ok_and(|file| file.len() > 3 * MIB as u64);
    let chunk = chunks_of(&source, 1).into_iter().find(is_whole).expect("the file's first chunk");
    let aside = source.directory().join("aside");
    std::fs::rename(&chunk, &aside).expect("the test's own file");

    let (damaged, done) = nightly(&source, 3, "1").await;
    for said in [done.stderr, check(&damaged, 3).await, ask(&first, 0, &["restore", &damaged]).await.stderr] {
        assert!(said.contains("files: photos/large") && !said.contains("photos/kept"), "{said}");
    }
    assert_file(&first.seeds()[0], "kept", &kept).await;
    assert_eq!(send(&first.seeds()[0], Method::GET, "large", b"").await.0, 500);
    check(&complete, 0).await;
    let listed = run(["backup", "list", &within(&source, "backups"), "--output", "json"]).await.stdout;
    let listed: Value = serde_json::from_slice(&listed).expect("JSON");
    assert_eq!(listed["backups"][1]["damage"]["names"][0], "files: photos/large", "{listed}");

    std::fs::rename(&aside, &chunk).expect("the test's own file");
    let (mended, _) = nightly(&source, 0, "3").await;
    assert_eq!(Path::new(&mended).join("chunks-00001").metadata().expect("a pack").len() / MIB as u64, 4);
    ask(&second, 0, &["restore", &mended]).await;
    assert_file(&second.seeds()[0], "large", &large).await;
}

/// A backup is about the blobs that keys own: it notices a file without a record or chunks, and ignores a record without an owner.
#[tokio::test(flavor = "multi_thread")]
async fn owners_decide_what_is_copied() {
    let source = start(&[]).await;
    change(&source.seeds()[0], Method::PUT, "a", &content(1, MIB)).await;
    let (space, record) = (chunk_space(&source).await, blob_records(&source).await.remove(0));
    std::fs::remove_file(&chunks_of(&source, 1)[0]).expect("the test's own file");
    space.delete(&record.key).await.expect("deleted");
    space.put(format!("blob/{{0}}/{:032x}", 7), &record.value).await.expect("written");

    let backup = within(&source, "backup");
    let warning = ask(&source, 3, &["backup", &backup]).await.stderr;
    assert!(warning.contains("1 blobs in use have no record"), "{warning}");
    for said in [warning, check(&backup, 3).await] {
        assert!(said.contains("lacks 1 chunks") && said.contains("files: photos/a"), "{said}");
    }
}

/// A restore waits until the cluster has forgotten a blob that it has released, and resumes where it ran out of room.
#[tokio::test(flavor = "multi_thread")]
async fn a_restore_adopts_no_released_blob() {
    let (source, mut target) = tokio::join!(start(&[]), start(&["chunks.bytes_max=2000000"]));
    let (photo, backup) = (content(1, 5 * MIB), within(&source, "backup"));
    change(&source.seeds()[0], Method::PUT, "a", &photo).await;
    ask(&source, 0, &["backup", &backup]).await;
    let key = blob_records(&source).await.remove(0).key;
    let id = u128::from_str_radix(&String::from_utf8_lossy(&key[key.len() - 32..]), 16).expect("a blob's id");
    ask(&target, 0, &["space", "add", "flotilla-chunks"]).await;
    let (space, garbage) = (chunk_space(&target).await, "garbage/7fffffffffffffff/{0}/0");
    space.put(garbage, [&[1, 1][..], &id.to_be_bytes(), &[1]].concat()).await.expect("written");

    let mut restore = Command::new(tests::binary());
    restore
        .args(["restore", &backup, "--nodes", &target.seeds()[0]])
        .stderr(Stdio::piped())
        .kill_on_drop(true);
    let mut restore = restore.spawn().expect("the binary starts");
    let mut said = BufReader::new(restore.stderr.take().expect("it is piped")).lines();
    while !said.next_line().await.expect("text").expect("it waits").contains("go within seconds") {}
    assert!(blob_records(&target).await.is_empty());
    space.delete(garbage).await.expect("deleted");
    assert_eq!(restore.wait().await.expect("it ends").code(), Some(1), "the chunks do not fit");

    target.kill_all().await;
    target.node(1).set("chunks.bytes_max=0");
    target.start_all().await;
    ask(&target, 0, &["restore", &backup]).await;
    assert_file(&target.seeds()[0], "a", &photo).await;
}
