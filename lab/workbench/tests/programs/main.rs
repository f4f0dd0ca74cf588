//! Real programs on the workbench: correct ones pass under faults, and each broken one fails by the name of its fault.

mod maelstrom;
mod raft;
mod raft_rules;
mod stores;

use clap::{Args as _, FromArgMatches as _};
use futures_util::{StreamExt as _, stream};
use lab_workbench::TestArgs;
use serde_json::Value;
use service_cli::Failure;
use std::fs;
use std::path::Path;
use std::process::ExitCode;

const NODE: &str = "tests/programs/node.py";

/// How many runs share the machine.
const LANES: usize = 4;

/// How often a run is repeated with twice the time, if a busy machine starts nodes late or lets few requests through.
const DOUBLINGS_MAX: u32 = 5;

/// Runs `flotilla lab test` with `flags`, which start with the workload, and returns its JSON report.
async fn run_in(folder: &Path, flags: &str, program: &[&str]) -> Result<Value, Failure> {
    let rest = ["--json", "--output-folder", folder.to_str().expect("a UTF-8 path"), "--"];
    let words =
        ["test"].into_iter().chain(flags.split_whitespace()).chain(rest).chain(program.iter().copied());
    let matches = TestArgs::augment_args(clap::Command::new("test")).try_get_matches_from(words);
    let args = TestArgs::from_arg_matches(&matches.expect("valid flags")).expect("a workload");
    let code = lab_workbench::run(args).await?;
    let report = fs::read(folder.join("results.json")).expect("a report");
    let report: Value = serde_json::from_slice(&report).expect("JSON");
    let (_, expected) = [("pass", 0), ("fail", 1), ("undecided", 3)]
        .into_iter()
        .find(|(verdict, _)| report["verdict"] == *verdict)
        .expect("a known verdict");
    assert_eq!(code, ExitCode::from(expected));
    assert_eq!(folder.join("failure.html").exists(), expected == 1);
    Ok(report)
}

/// Runs our node with `fault` until there is a verdict.
async fn run_node(folder: &Path, flags: &str, fault: Option<&str>) -> Value {
    run_script(folder, flags, &test_support::in_package(NODE), fault).await
}

async fn run_script(folder: &Path, flags: &str, script: &str, fault: Option<&str>) -> Value {
    let workload = flags.split(' ').next().expect("a workload");
    let program: Vec<&str> = ["python3", script, workload].into_iter().chain(fault).collect();
    let outlasts_startup = matches!(fault, Some("unflushed" | "no-line-break"));
    for doublings in 0..=DOUBLINGS_MAX {
        let time = 1 << doublings;
        let startup = format!("--startup-timeout {}", if outlasts_startup { time } else { 60 });
        let flags = format!("{flags} {startup} --seed 1 --rate 100 --request-timeout 60 --time-limit {time}");
        let report = run_in(folder, &flags, &program).await.expect("the run starts");
        if report["verdict"] != "undecided" && report["fault"] != "no reply" {
            return report;
        }
    }
    panic!("{flags} stays undecided");
}

/// Correct nodes pass every simple workload, whatever the network does.
#[tokio::test]
async fn correct_nodes_pass() {
    let faults = "--loss 0.3 --duplication 0.2 --latency 10 --latency-dist exponential --partitions";
    let cases = [
        ("echo".to_owned(), Some("forward")),
        ("unique-ids".to_owned(), Some("slow-start")),
        (format!("broadcast --nodes 5 --topology line {faults}"), None),
        (format!("g-set {faults}"), None),
        (format!("pn-counter {faults}"), None),
        ("counter --partitions".to_owned(), Some("seq-kv")),
    ];
    let check = async |(flags, variant): (String, Option<&str>)| {
        let folder = tempfile::tempdir().unwrap();
        let report = run_node(folder.path(), &format!("{flags} --convergence-timeout 60"), variant).await;
        assert_eq!(report["verdict"], "pass", "{report:#}");
        assert_eq!(report["scores"]["points"], 100.0);
        assert_eq!(report["warnings"], serde_json::json!([]));
        for log in ["history.jsonl", "messages.jsonl"] {
            let lines = fs::read_to_string(folder.path().join(log)).unwrap();
            assert!(lines.lines().count() >= 20);
            assert!(lines.lines().all(|line| serde_json::from_str::<Value>(line).is_ok()));
        }
    };
    stream::iter(cases).for_each_concurrent(LANES, check).await;
}

/// Each fault is named, and its explanation says what to look at.
#[tokio::test]
async fn broken_nodes_fail_by_name() {
    let cases = [
        ("broadcast --topology line --convergence-timeout 0.2", "neighbours-only", "lost message", "lacks"),
        ("broadcast --loss 1 --convergence-timeout 0.2", "neighbours-only", "lost message", "  lost  {"),
        ("unique-ids", "same-ids", "duplicate id", "1267650600228229401496703205"),
        ("g-counter --convergence-timeout 0.2", "no-gossip", "stale read", "still reads"),
        ("echo", "crash", "crash", "RuntimeError: the disk is on fire"),
        ("echo", "garbage", "not JSON", "got a request"),
        ("echo", "endless-line", "line too long", "4 MiB"),
        ("echo --message-rate-max 100", "storm", "message storm", "--message-rate-max"),
        ("echo", "wrong-src", "wrong src", "node_id"),
        ("echo", "wrong-dest", "wrong dest", "client"),
        ("echo", "no-in-reply-to", "missing in_reply_to", "msg_id"),
        ("echo", "no-field", "malformed reply", r#""echo" is missing"#),
        ("echo", "refuse", "request refused", "not written yet"),
        ("echo --nodes 1", "unflushed", "unflushed stdout", "flush=True"),
        ("echo --nodes 1", "no-line-break", "missing line break", "init"),
        ("echo --messages-per-operation-max 0", "forward", "threshold missed", "messages_per_operation"),
    ];
    let check = async |(flags, fault, name, words): (&str, &str, &str, &str)| {
        let report = run_node(tempfile::tempdir().unwrap().path(), flags, Some(fault)).await;
        assert_eq!(report["fault"], name, "{report:#}");
        assert!(report["explanation"].as_str().unwrap().contains(words), "{report:#}");
    };
    stream::iter(cases).for_each_concurrent(LANES, check).await;
}

/// A node that forwards what it already knows is correct, but gets a warning.
#[tokio::test]
async fn endless_forwarding_gets_a_warning() {
    let flags = "broadcast --nodes 2 --latency 10 --convergence-timeout 60 --message-rate-max 1000000";
    let report = run_node(tempfile::tempdir().unwrap().path(), flags, Some("endless")).await;
    assert_eq!(report["verdict"], "pass", "{report:#}");
    assert!(report["warnings"][0].as_str().unwrap().contains("does not stop forwarding"), "{report:#}");
}

/// A program that cannot start is a mistake of the command line, with a remedy.
#[tokio::test]
async fn programs_that_cannot_start_are_explained() {
    let folder = tempfile::tempdir().unwrap();
    let script = folder.path().join("node.py");
    let refusal = async || match run_in(folder.path(), "echo", &[script.to_str().unwrap()]).await {
        Err(Failure::Usage(reason)) => reason,
        other => panic!("{other:?}"),
    };
    assert!(refusal().await.contains("cannot start"));
    fs::write(&script, "print(1)\n").unwrap();
    assert!(refusal().await.contains("chmod +x"));
    fs::set_permissions(&script, std::os::unix::fs::PermissionsExt::from_mode(0o755)).unwrap();
    assert!(refusal().await.contains("no shebang"));
}
