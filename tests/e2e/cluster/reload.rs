//! How a server handles signals that do not stop it.

use crate::support::{NodeExt, until};
use std::path::Path;
use tests::{Node, Ports};

/// Waits until the node's log says `what`.
async fn said(node: &Node, what: &str) {
    until(&format!("the log says \"{what}\""), async || node.log().contains(what)).await;
}

fn write(file: &Path, ports: Ports, rest: &str) {
    let (peer, http) = (ports.address(0), ports.address(1));
    let text = format!("data = 'data'\npeer_listen = '{peer}'\nhttp_listen = '{http}'\n{rest}\n");
    std::fs::write(file, text).expect("the test's directory can be written");
}

/// SIGHUP reloads the configuration file: log settings apply at once, settings that need a restart are named, and an invalid
/// file changes nothing. The node keeps serving, survives other programs' signals, and still stops on request.
#[tokio::test(flavor = "multi_thread")]
async fn sighup_reads_the_configuration_again() {
    let directory = tempfile::tempdir().expect("a directory");
    let (ports, file) = (Ports::take(2), directory.path().join("node.toml"));
    let data = directory.path().join("data").display().to_string();
    write(&file, ports, "log = 'Warning'");
    let args = ["--config".into(), file.display().to_string(), "--data".into(), data];
    let mut node = Node::new(1, args.into(), ports.address(1), directory.path().join("log"));
    node.start_and_wait().await;
    assert!(!node.log().contains("INFO"), "{}", node.log());
    write(&file, ports, "log = 'notice'\nraft.heartbeat_interval_ms = 100");
    node.signal("HUP");
    said(&node, "the log has changed log=\"notice\" before=\"Warning\"").await;
    said(&node, "need a restart: raft.heartbeat_interval_ms").await;
    write(&file, ports, "log = 'loudest'");
    node.signal("HUP");
    said(&node, "node.toml:4: log must be a level").await;
    node.signal("USR1");
    said(&node, "signal ignored").await;
    write(&file, ports, "log = 'off'");
    node.signal("HUP");
    said(&node, "the log has changed log=\"off\" before=\"notice\"").await;
    node.api().send("PUT /v1/kv/k", "v").await.expect(201);
    assert_eq!(node.stop().await.code(), Some(0));
    assert!(!node.log().contains("node stops"), "it is silent since: {}", node.log_end());
}

/// A pipe is read once: neither a memory limit, which otherwise restarts the process, nor SIGHUP resets its settings.
#[tokio::test(flavor = "multi_thread")]
async fn a_configuration_from_a_pipe_stays() {
    let directory = tempfile::tempdir().expect("a directory");
    let (ports, pipe) = (Ports::take(2), directory.path().join("node.toml"));
    assert!(std::process::Command::new("mkfifo").arg(&pipe).status().expect("mkfifo runs").success());
    let data = directory.path().join("data").display().to_string();
    let args = ["--config".into(), pipe.display().to_string(), "--data".into(), data];
    let mut node = Node::new(1, args.into(), ports.address(1), directory.path().join("log"));
    node.start();
    write(&pipe, ports, "memory_bytes_max = 1073741824");
    node.ready().await;
    node.signal("HUP");
    said(&node, "a pipe, nothing changes").await;
}
