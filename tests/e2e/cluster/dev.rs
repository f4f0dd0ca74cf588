//! The first thing that people run: a cluster in one process.

use std::fs::File;
use std::path::Path;
use std::process::Stdio;
use tests::{Ports, TEST_TIMEOUT, binary, eventually, http, run};
use tokio::io::{AsyncBufReadExt, BufReader};
use tokio::process::{Child, Command};

/// Where a cluster's log goes, in its directory.
const LOG: &str = "log";

/// Starts `flotilla dev` with its temporary files and its log in `scratch` and waits for its line.
pub(crate) async fn start(base: u16, scratch: &Path, more: &[&str]) -> (Child, String) {
    let mut child = Command::new(binary())
        .args(["dev", "--port", &base.to_string()])
        .args(more)
        .env("TMPDIR", scratch)
        .env("PATH", path())
        .stdin(Stdio::null())
        .stdout(Stdio::piped())
        .stderr(File::create(scratch.join(LOG)).expect("the test's directory can be written"))
        .kill_on_drop(true)
        .spawn()
        .expect("the binary can be started");
    let mut lines = BufReader::new(child.stdout.take().expect("stdout is a pipe")).lines();
    let line =
        tokio::time::timeout(TEST_TIMEOUT, lines.next_line()).await.expect("the cluster is ready in time");
    let Some(line) = line.expect("stdout can be read") else {
        panic!("the cluster exited before it was ready: {:?}", std::fs::read_to_string(scratch.join(LOG)));
    };
    (child, line)
}

/// Shows the log of the cluster that was started in this folder if the test fails.
pub(crate) struct LogOnPanic<'a>(pub(crate) &'a Path);

impl Drop for LogOnPanic<'_> {
    #[expect(clippy::print_stderr, reason = "the test runner shows it")]
    fn drop(&mut self) {
        if std::thread::panicking() {
            let log = std::fs::read_to_string(self.0.join(LOG));
            eprintln!("--- a cluster's log:\n{}", log.unwrap_or_else(|error| error.to_string()));
        }
    }
}

/// Where programs are found, the binary among them: pages call it by its name, as its users do.
pub(crate) fn path() -> String {
    let binaries = binary().parent().expect("the binary is in a folder");
    format!("{}:{}", binaries.display(), std::env::var("PATH").expect("there is a path"))
}

pub(crate) async fn signal(child: &Child, name: &str) {
    let id = child.id().expect("a running child has a number").to_string();
    let sent = Command::new("kill").args([name, &id]).status().await.expect("kill can be started");
    assert!(sent.success());
}

pub(crate) async fn exit_code(mut child: Child) -> Option<i32> {
    tokio::time::timeout(TEST_TIMEOUT, child.wait())
        .await
        .expect("it ends in time")
        .expect("it can be waited for")
        .code()
}

/// One line announces that all nodes are ready; a key put through one node is read through another; the status shows a
/// leader; and SIGINT, SIGTERM or a closed terminal ends it with 0 and leaves no file. Its log has no alarming lines.
#[tokio::test(flavor = "multi_thread")]
async fn a_cluster_in_one_process() {
    for name in ["-INT", "-TERM", "-HUP"] {
        let ports = Ports::take(Ports::DEV_CLUSTER);
        let scratch = tempfile::tempdir().expect("a directory");
        let (child, line) = start(ports.port(0), scratch.path(), &[]).await;
        let urls: Vec<String> = (1..=3).map(|node| format!("http://{}", ports.address(node))).collect();
        assert!(urls.iter().all(|url| line.contains(url)), "{line}");
        let put =
            http().put(format!("{}/v1/kv/greeting", urls[0])).body("hello").send().await.expect("answered");
        assert_eq!(put.status(), 201);
        let got = http().get(format!("{}/v1/kv/greeting", urls[2])).send().await.expect("answered");
        assert_eq!(got.bytes().await.expect("a body"), "hello");
        let status = run(["status", "--nodes", &ports.address(2)]).await;
        assert_eq!(status.code(), Some(0), "{}", status.stderr);
        let text = String::from_utf8_lossy(&status.stdout);
        assert!(
            (1..=3).all(|node| text.contains(&ports.address(node))) && !text.contains("NO LEADER"),
            "{text}"
        );
        signal(&child, name).await;
        assert_eq!(exit_code(child).await, Some(0));
        let log = std::fs::read_to_string(scratch.path().join(LOG)).expect("readable");
        assert!(log.contains("node is ready") && log.contains("nodes stop"), "{log}");
        // That its disk has become slow, a node says of the machine.
        let alarming = |line: &&str| {
            !line.contains("disk is slow")
                && ["WARN", "ERROR", "error"].iter().any(|word| line.contains(word))
        };
        assert_eq!(log.lines().find(alarming), None);
        let left = std::fs::read_dir(scratch.path()).expect("readable").map(|left| left.expect("readable"));
        let left: Vec<_> = left.map(|left| left.file_name()).filter(|name| name != LOG).collect();
        assert!(left.is_empty(), "{left:?}");
    }
}

/// Tokens can be tried: every node requires one, and the services work with it.
#[tokio::test(flavor = "multi_thread")]
async fn settings_turn_tokens_on() {
    let (ports, scratch) = (Ports::take(Ports::DEV_CLUSTER), tempfile::tempdir().expect("a directory"));
    let file = scratch.path().join("first-token").display().to_string();
    assert_eq!(run(["token", "first", "--to", &file]).await.code(), Some(0));
    let token = std::fs::read_to_string(&file).expect("it was written");
    let settings = ["--set", "access.tokens=required", "--set", &format!("access.first_token_file={file}")];
    let (child, _) = start(ports.port(0), scratch.path(), &settings).await;
    for node in 1..=3 {
        let post = || http().post(format!("http://{}/v1/sample", ports.address(node))).body("notice");
        post()
            .bearer_auth(token.trim())
            .send()
            .await
            .expect("answered")
            .error_for_status()
            .expect("accepted");
        assert_eq!(post().send().await.expect("answered").status(), 401);
    }
    signal(&child, "-TERM").await;
    assert_eq!(exit_code(child).await, Some(0));
}

/// Under `nohup` the cluster survives the terminal's closing; an empty TMPDIR counts as unset.
#[tokio::test(flavor = "multi_thread")]
async fn nohup_is_respected() {
    let ports = Ports::take(Ports::DEV_CLUSTER);
    let scratch = tempfile::tempdir().expect("a directory");
    let mut child = Command::new("nohup")
        .arg(binary())
        .args(["dev", "--nodes", "1", "--port", &ports.port(0).to_string()])
        .current_dir(scratch.path())
        .env("TMPDIR", "")
        .stdin(Stdio::null())
        .stdout(Stdio::piped())
        .stderr(Stdio::null())
        .kill_on_drop(true)
        .spawn()
        .expect("nohup can be started");
    let mut lines = BufReader::new(child.stdout.take().expect("stdout is a pipe")).lines();
    let line =
        tokio::time::timeout(TEST_TIMEOUT, lines.next_line()).await.expect("the cluster is ready in time");
    let line = line.expect("stdout can be read").expect("a line before the end");
    assert!(line.contains("data in /tmp/flotilla-dev-"), "{line}");
    signal(&child, "-HUP").await;
    let put = http().put(format!("http://{}/v1/kv/k", ports.address(1))).body("v").send().await;
    assert_eq!(put.expect("it goes on").status(), 201);
    signal(&child, "-TERM").await;
    assert_eq!(exit_code(child).await, Some(0));
}

/// A node that is a quorum by itself cannot transfer its leaderships, and shuts down without logging that.
#[tokio::test(flavor = "multi_thread")]
async fn a_node_alone_stops_in_silence() {
    let ports = Ports::take(Ports::DEV_CLUSTER);
    let scratch = tempfile::tempdir().expect("a directory");
    let (child, _) = start(ports.port(0), scratch.path(), &["--nodes", "1"]).await;
    signal(&child, "-TERM").await;
    assert_eq!(exit_code(child).await, Some(0));
    let log = std::fs::read_to_string(scratch.path().join(LOG)).expect("readable");
    assert!(log.contains("nodes stop") && !log.contains("not handed over"), "{log}");
}

/// A cluster restarted on a kept directory has its data.
#[tokio::test(flavor = "multi_thread")]
async fn a_kept_directory_survives_a_restart() {
    let ports = Ports::take(Ports::DEV_CLUSTER);
    let scratch = tempfile::tempdir().expect("a directory");
    let data = scratch.path().join("kept");
    let data = data.to_str().expect("an ASCII path");
    let url = format!("http://{}/v1/kv/greeting", ports.address(1));
    let (child, line) = start(ports.port(0), scratch.path(), &["--data", data]).await;
    assert!(line.contains(data) && line.contains("kept"), "{line}");
    assert_eq!(http().put(&url).body("hello").send().await.expect("answered").status(), 201);
    signal(&child, "-TERM").await;
    assert_eq!(exit_code(child).await, Some(0));
    let (child, _) = start(ports.port(0), scratch.path(), &["--data", data]).await;
    assert_eq!(http().get(&url).send().await.expect("answered").bytes().await.expect("a body"), "hello");
    signal(&child, "-TERM").await;
    assert_eq!(exit_code(child).await, Some(0));
    let other = run(["dev", "--data", data, "--port", &ports.port(0).to_string(), "--nodes", "1"]).await;
    assert_eq!(other.code(), Some(2), "{}", other.stderr);
}

/// A node whose data is replaced by an older copy starts afresh, and the cluster keeps serving.
#[tokio::test(flavor = "multi_thread")]
async fn an_older_copy_begins_anew() {
    let ports = Ports::take(Ports::DEV_CLUSTER);
    let scratch = tempfile::tempdir().expect("a directory");
    let path = |name: &str| scratch.path().join(name).to_str().expect("an ASCII path").to_owned();
    let (data, node, copy) = (path("kept"), path("kept/n3"), path("older"));
    let put = async |key: &str| {
        let url = format!("http://{}/v1/kv/{key}", ports.address(1));
        assert_eq!(http().put(url).body("kept").send().await.expect("answered").status(), 201);
    };
    for key in ["first", "second"] {
        let (child, _) = start(ports.port(0), scratch.path(), &["--data", &data]).await;
        put(key).await;
        signal(&child, "-TERM").await;
        assert_eq!(exit_code(child).await, Some(0));
        if key == "first" {
            copy_folder(&node, &copy).await;
        }
    }
    std::fs::remove_dir_all(&node).expect("the cluster is down");
    copy_folder(&copy, &node).await;
    let (child, _) = start(ports.port(0), scratch.path(), &["--data", &data]).await;
    put("third").await;
    // The node's place is free once its old disk counts as dead.
    let dead_after = run(["node", "dead-after", "5s", "--nodes", &ports.address(1)]).await;
    assert_eq!(dead_after.code(), Some(0), "{}", dead_after.stderr);
    let log = scratch.path().join(LOG);
    let log = || std::fs::read_to_string(&log).expect("readable");
    eventually("the node begins anew", || async { log().contains("joins anew").then_some(()) }).await;
    eventually("it is ready", || async {
        let answer = http().get(format!("http://{}/readyz", ports.address(3))).send().await.ok()?;
        answer.status().is_success().then_some(())
    })
    .await;
    let got = http().get(format!("http://{}/v1/kv/second", ports.address(3))).send().await.expect("answered");
    assert_eq!(got.bytes().await.expect("a body"), "kept");
    signal(&child, "-TERM").await;
    assert_eq!(exit_code(child).await, Some(0), "{}", log());
}

async fn copy_folder(from: &str, to: &str) {
    let copied = Command::new("cp").args(["-a", from, to]).status().await;
    assert!(copied.expect("cp can be started").success());
}
