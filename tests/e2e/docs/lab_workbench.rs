//! `flotilla lab test` as a command: what it prints, how it exits, and that no node outlives it. The workbench's own tests
//! cover the workloads and faults.

use crate::support::{ChildExt, RunExt, flotilla, is_running, until};
use serde_json::Value;
use std::path::Path;
use std::process::Stdio;
use tests::eventually;
use tokio::process::Command;

const NODE: &str = "../lab/workbench/tests/programs/node.py";

/// Tests the Python node with `fault` in `folder`. `flags` start with the workload.
fn workbench(folder: &Path, flags: &str, fault: &str) -> Command {
    let mut command = flotilla();
    command.args(["lab", "test"]).args(flags.split(' ')).args(["--startup-timeout", "60"]);
    command.args(["--", "python3", &test_support::in_package(NODE), "echo", fault]).current_dir(folder);
    command
}

/// A failure, an undecided run and a wrong flag each have their exit code and their report.
#[tokio::test]
async fn verdicts_are_printed() {
    let folder = tempfile::tempdir().unwrap();
    let run = async |flags, fault| {
        let mut command = workbench(folder.path(), flags, fault);
        let child = command.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
        let ran = child.finish_within(5 * tests::TEST_TIMEOUT).await;
        (ran.code().unwrap(), ran.text())
    };
    let (code, text) = run("echo --seed 7 --request-timeout 60", "crash").await;
    assert!(
        code == 1 && text.starts_with("FAIL echo: crash") && text.contains("--seed 7 -- python3"),
        "{text}"
    );
    assert!(folder.path().join("lab-results/echo/failure.html").exists());

    let (code, json) =
        run("echo --json --seed 7 --rate 1 --time-limit 0.1 --request-timeout 60", "none").await;
    assert!(code == 3 && serde_json::from_str::<Value>(&json).unwrap()["verdict"] == "undecided", "{json}");
    assert_eq!(run("echo --loss 20", "none").await.0, 2);
}

/// Ctrl-C ends each node and what it has started.
#[tokio::test]
async fn nodes_end_with_the_command() {
    let folder = tempfile::tempdir().unwrap();
    let mut command = workbench(folder.path(), "echo --nodes 1 --rate 1 --time-limit 10m", "child");
    let mut process = command.stderr(Stdio::null()).spawn().unwrap();
    let log = folder.path().join("lab-results/echo/n0.log");
    let read = async || std::fs::read_to_string(&log).ok().filter(|line| line.ends_with('\n'));
    let pids = eventually("the node has logged its own id and its child's", read).await;

    process.signal("INT");
    assert_eq!(process.wait().await.unwrap().code(), Some(130));
    for pid in pids.split_whitespace() {
        until("the process has ended", async || !is_running(pid)).await;
    }
}
