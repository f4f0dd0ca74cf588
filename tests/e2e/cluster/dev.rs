//! The first thing that people run: a cluster in one process.

use crate::support::{Api, ChildExt, DevCluster, Reply, RunExt, ScratchDir, until};
use std::process::Stdio;
use tests::{Ports, binary, eventually, run};
use tokio::process::Command;

/// One line announces that all nodes are ready; a key put through one node is read through another; the status shows a
/// leader; and SIGINT, SIGTERM or a closed terminal ends it with 0 and leaves no file. Its log has no alarming lines.
#[tokio::test(flavor = "multi_thread")]
async fn a_cluster_in_one_process() {
    for signal in ["INT", "TERM", "HUP"] {
        let mut dev = DevCluster::start(&[]).await;
        assert!((1..=3).all(|node| dev.first_line.contains(&dev.api(node).url(""))), "{}", dev.first_line);

        dev.api(1).send("PUT /v1/kv/greeting", "hello").await.expect(201);
        assert_eq!(dev.api(3).get("/v1/kv/greeting").await.body, "hello");
        let (text, ports) = (dev.cli(2).text("status").await, dev.ports);
        assert!(
            (1..=3).all(|node| text.contains(&ports.address(node))) && !text.contains("NO LEADER"),
            "{text}"
        );
        dev.stop(signal).await;
        let log = dev.log();
        assert!(log.contains("node is ready") && log.contains("nodes stop"), "{log}");
        // A slow disk, and the requests that waited for it, are facts about the machine.
        let alarming = |line: &&str| {
            !line.contains("disk is slow")
                && !line.contains(" was slow ")
                && ["WARN", "ERROR", "error"].iter().any(|word| line.contains(word))
        };
        assert_eq!(log.lines().find(alarming), None);
        assert_eq!(dev.folder.names_in(""), ["log"]);
    }
}

/// Tokens can be tried: every node requires one, and the services work with it. Ports that cannot ask for one are named
/// once as closed.
#[tokio::test(flavor = "multi_thread")]
async fn settings_turn_tokens_on() {
    let folder = ScratchDir::new();
    let file = folder.path("first-token");
    run(["token", "first", "--to", &file]).await.expect(0, &[]);
    let settings = ["--set", "access.tokens=required", "--set", &format!("access.first_token_file={file}")];
    let mut dev = DevCluster::start(&settings).await;
    for node in 1..=3 {
        dev.api(node).with_token(folder.read("first-token").trim()).call("POST /v1/sample", "notice").await;
        dev.api(node).send("POST /v1/sample", "notice").await.expect(401);
    }
    dev.stop("TERM").await;
    let mut greeting = String::new();
    while let Some(line) = dev.output.next().await {
        greeting.extend([&line, "\n"]);
    }
    assert!(greeting.contains("redis: ") && !greeting.contains("dns: "), "{greeting}");
    assert!(greeting.contains("access.public=balancer,dns,"), "{greeting}");
    assert!(!dev.log().contains("access.public"), "{}", dev.log());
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
    let line = child.stdout_lines().next().await.expect("a line before the end");
    assert!(line.contains("data in /tmp/flotilla-dev-"), "{line}");
    child.signal("HUP");
    Api::new(&ports.address(1)).send("PUT /v1/kv/k", "v").await.expect(201);
    child.signal("TERM");
    assert_eq!(child.exit_code().await, Some(0));
}

/// A node that is a quorum by itself cannot transfer its leaderships, and shuts down without logging that.
#[tokio::test(flavor = "multi_thread")]
async fn a_node_alone_stops_in_silence() {
    let mut dev = DevCluster::start(&["--nodes", "1"]).await;
    dev.stop("TERM").await;
    let log = dev.log();
    assert!(log.contains("nodes stop") && !log.contains("not handed over"), "{log}");
}

/// A cluster restarted on a kept directory has its data.
#[tokio::test(flavor = "multi_thread")]
async fn a_kept_directory_survives_a_restart() {
    let folder = ScratchDir::new();
    let data = &folder.path("kept");
    let mut dev = DevCluster::start(&["--data", data]).await;
    assert!(dev.first_line.contains(data) && dev.first_line.contains("kept"), "{}", dev.first_line);
    dev.api(1).send("PUT /v1/kv/greeting", "hello").await.expect(201);
    dev.stop("TERM").await;

    let mut dev = DevCluster::start_at(dev.ports, &["--data", data]).await;
    assert_eq!(dev.api(1).get("/v1/kv/greeting").await.body, "hello");
    dev.stop("TERM").await;

    run(["dev", "--data", data, "--port", &dev.ports.port(0).to_string(), "--nodes", "1"])
        .await
        .expect(2, &[]);
}

/// A node whose data is replaced by an older copy starts afresh, and the cluster keeps serving.
#[tokio::test(flavor = "multi_thread")]
async fn an_older_copy_begins_anew() {
    let (ports, folder) = (Ports::take(Ports::DEV_CLUSTER), ScratchDir::new());
    let [data, node, copy] = ["kept", "kept/n3", "older"].map(|name| folder.path(name));
    let start_and_put = async |key: &str| {
        let dev = DevCluster::start_at(ports, &["--data", &data]).await;
        dev.api(1).send(&format!("PUT /v1/kv/{key}"), "kept").await.expect(201);
        dev
    };
    start_and_put("first").await.stop("TERM").await;
    copy_folder(&node, &copy).await;
    start_and_put("second").await.stop("TERM").await;
    std::fs::remove_dir_all(&node).expect("the cluster is down");
    copy_folder(&copy, &node).await;

    let mut dev = start_and_put("third").await;
    // The node's place is free once its old disk counts as dead.
    dev.cli(1).expect(0, "node dead-after 5s").await;
    until("the node begins anew", async || dev.log().contains("joins anew")).await;
    eventually("it is ready", async || {
        dev.api(3).try_send("GET /readyz", "").await.filter(Reply::is_success)
    })
    .await;
    assert_eq!(dev.api(3).get("/v1/kv/second").await.body, "kept");
    dev.stop("TERM").await;
}

async fn copy_folder(from: &str, to: &str) {
    let copied = Command::new("cp").args(["-a", from, to]).status().await;
    assert!(copied.expect("cp can be started").success());
}
