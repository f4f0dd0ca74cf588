//! `flotilla lab cap` and `flotilla check`, on one cluster of `flotilla dev`.

use crate::cluster::dev;
use serde_json::Value;
use std::process::Stdio;
use tests::{Ports, binary, http, run};
use tokio::io::{AsyncBufReadExt, BufReader};

/// The minority gives up availability or consistency, as asked, and `check` agrees. Every run, also one that is interrupted or started
/// in the console, leaves the cluster healed and without its key: the next run refuses a cluster that is not whole.
#[tokio::test(flavor = "multi_thread")]
async fn a_partition_costs_availability_or_consistency() {
    let (ports, scratch) = (Ports::take(170), tempfile::tempdir().expect("a directory"));
    let (_cluster, _) = dev::start(ports.port(0), scratch.path(), &["--only", "console,lab"]).await;
    let (node, out) = (ports.address(1), scratch.path().display().to_string());
    let cap = ["lab", "cap", "--nodes", &node, "--out", &out];

    let mut command = tokio::process::Command::new(binary());
    let mut child = command.args(cap).stdout(Stdio::piped()).kill_on_drop(true).spawn().expect("it starts");
    let mut lines = BufReader::new(child.stdout.take().expect("a pipe")).lines();
    while !lines.next_line().await.expect("text").expect("a partition").contains("A partition cuts") {}
    dev::signal(&child, "-INT").await;
    // On a busy machine the run may end before the signal arrives.
    assert!(matches!(dev::exit_code(child).await, Some(130 | 0)));

    for (reads, is_stale) in [("linearizable", false), ("stale", true)] {
        let ran = run([&cap[..], &["--json", "--reads", reads]].concat()).await;
        assert_eq!(ran.code(), Some(0), "{}", ran.stderr);
        let report: Value = serde_json::from_slice(&ran.stdout).expect("JSON");
        let facts = ["majority_wrote", "minority_wrote", "minority_read", "linearizable"]
            .map(|name| report[name].as_bool());
        assert_eq!(facts, [true, false, is_stale, !is_stale].map(Some), "{report}");
        let checked = run(["check", &format!("{out}/cap.jsonl")]).await;
        assert_eq!(checked.code(), Some(is_stale.into()), "{}", checked.stderr);
        let diagram = std::fs::read_to_string(format!("{out}/cap.html")).expect("a diagram");
        assert_eq!(diagram.contains("class=\"bar stuck\""), is_stale);
    }
    assert_eq!(run(["check", &format!("{out}/cap.html")]).await.code(), Some(2));

    let posted = http().post(format!("http://{node}/v1/lab/cap?reads=stale")).send().await.expect("answered");
    assert_eq!(posted.status(), 200);
    let get = async |path: &str| {
        let response = http().get(format!("http://{node}{path}")).send().await.expect("answered");
        response.error_for_status().expect("a success").text().await.expect("text")
    };
    assert!(get("/lab/cap").await.contains("no order explains this"));
    assert!(!get("/v1/kv?prefix=lab/").await.contains("lab/cap"));
}
