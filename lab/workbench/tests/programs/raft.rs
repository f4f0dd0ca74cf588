//! The steps to a student's own Raft: a whole Raft passes each, and one that lacks a step's rule fails that step.

use super::{DOUBLINGS_MAX, LANES, run_in, run_script};
use futures_util::{StreamExt as _, stream};
use serde_json::Value;
use service_cli::Failure;

const RAFT: &str = "tests/programs/raft.py";

/// In seconds: a wait that only a hung node exceeds.
pub(super) const HANG_TIMEOUT: u32 = 60;

/// `options` are the node's arguments: flaws, and choices of design.
pub(super) async fn run_step(flags: &str, options: &str, timeout: u32) -> Value {
    let flags = format!(
        "{flags} --startup-timeout {HANG_TIMEOUT} --request-timeout {HANG_TIMEOUT} --convergence-timeout {timeout}"
    );
    let folder = tempfile::tempdir().expect("a directory");
    let script = test_support::in_package(RAFT);
    let program = Vec::from_iter(["python3", &script].into_iter().chain(options.split(' ')));
    run_in(folder.path(), &flags, &program).await.expect("the run starts")
}

/// Each step passes without the work of the next one.
#[tokio::test]
async fn each_step_can_be_passed() {
    let cases = [
        ("raft-election", "no-commit"),
        ("raft-log --nodes 5 --loss 0.1 --duplication 0.1 --latency 2 --latency-dist exponential", "no-disk"),
        ("raft-persistence", "no-snapshots"),
        ("raft-compaction", "no-sessions"),
        ("raft-kv", "none"),
    ];
    let check = async |(flags, flaw): (&str, &str)| {
        let report = run_step(flags, flaw, HANG_TIMEOUT).await;
        assert_eq!(report["verdict"], "pass", "{report:#}");
    };
    stream::iter(cases).for_each_concurrent(LANES, check).await;
    let report = run_script(
        tempfile::tempdir().unwrap().path(),
        "lin-kv --partitions",
        &test_support::in_package(RAFT),
        None,
    )
    .await;
    assert_eq!(report["verdict"], "pass", "{report:#}");
}

/// The directed scenarios accept the designs that the paper leaves open.
#[tokio::test]
async fn each_step_can_be_passed_by_other_designs() {
    let cases = [
        ("raft-log", "without-no-op"),
        ("raft-log", "pre-vote small-batches bare-heartbeats"),
        ("raft-log --scenario basic", "without-no-op resigns"),
        ("raft-kv --scenario early-read", "read-index"),
        ("raft-election --scenario split-vote", "pre-vote"),
        ("raft-persistence --scenario restarted-follower", "cannot-stall"),
    ];
    let check = async |(flags, design): (&str, &str)| {
        let report = run_step(flags, design, HANG_TIMEOUT).await;
        // A run of one scenario is undecided if that scenario was left out.
        let is_left_out = report["explanation"].as_str().is_some_and(|it| it.contains("was left out"));
        assert!(report["verdict"] == "pass" || is_left_out, "{design}: {report:#}");
    };
    stream::iter(cases).for_each_concurrent(LANES, check).await;
}

/// A node that breaks a rule fails. Where it has several symptoms, timing decides which shows first.
#[tokio::test]
async fn unsafe_nodes_fail_their_step() {
    let cases: [(&str, &str, &[&str]); 6] = [
        ("raft-election", "no-votes", &["two leaders", "leader without majority"]),
        ("raft-log", "early-reply", &["commit without majority", "lost command", "follower left behind"]),
        ("raft-persistence", "no-disk", &["term went back", "two leaders", "lost command"]),
        ("raft-persistence", "log-not-saved", &["lost command"]),
        ("raft-compaction", "no-snapshots", &["log not compacted"]),
        ("raft-kv", "local-reads", &["stale read", "lost write"]),
    ];
    let check = async |(step, flaw, faults): (&str, &str, &[&str])| {
        let report = run_step(step, flaw, HANG_TIMEOUT).await;
        assert!(faults.iter().any(|fault| report["fault"] == *fault), "{flaw}: {report:#}");
    };
    stream::iter(cases).for_each_concurrent(LANES, check).await;
}

/// A node that gets stuck fails. On a busy machine an earlier stage may time out, and the run is repeated with more time.
#[tokio::test]
async fn stuck_nodes_fail_their_step() {
    let cases = [
        ("raft-election", "one-candidate", "no leader"),
        ("raft-log", "no-commit", "no commit"),
        ("raft-compaction", "snapshot-not-sent", "follower left behind"),
    ];
    let check = async |(step, flaw, fault): (&str, &str, &str)| {
        for doublings in 0..=DOUBLINGS_MAX {
            let report = run_step(step, flaw, 1 << doublings).await;
            assert_eq!(report["verdict"], "fail", "{report:#}");
            if report["fault"] == fault {
                return;
            }
        }
        panic!("{flaw} never fails with {fault}");
    };
    stream::iter(cases).for_each_concurrent(LANES, check).await;
}

/// A flag that a scenario cannot honour is refused.
#[tokio::test]
async fn flags_without_effect_are_refused() {
    for flag in ["--nodes 2", "--time-limit 5", "--partitions"] {
        let result =
            run_in(tempfile::tempdir().unwrap().path(), &format!("raft-log {flag}"), &["true"]).await;
        let name = flag.split(' ').next().unwrap();
        assert!(matches!(&result, Err(Failure::Usage(reason)) if reason.contains(name)), "{result:?}");
    }
}
