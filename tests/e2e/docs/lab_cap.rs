//! `flotilla lab cap` and `flotilla check`, on one cluster of `flotilla dev`.

use crate::support::{ChildExt, DevCluster, RunExt, flotilla};
use std::process::Stdio;
use tests::run;

/// The minority gives up availability or consistency, as asked, and `check` agrees. Every run, also one that is interrupted or started
/// in the console, leaves the cluster healed and without its key: the next run refuses a cluster that is not whole.
#[tokio::test(flavor = "multi_thread")]
async fn a_partition_costs_availability_or_consistency() {
    let dev = DevCluster::start(&["--only", "console,lab"]).await;
    let (node, out) = (dev.ports.address(1), dev.folder.path(""));
    let cap = ["lab", "cap", "--nodes", &node, "--out", &out];

    let mut child = flotilla().args(cap).stdout(Stdio::piped()).spawn().expect("it starts");
    let mut lines = child.stdout_lines();
    lines.line_with("A partition cuts").await;
    child.signal("INT");
    // On a busy machine the run may end before the signal arrives.
    assert!(matches!(child.exit_code().await, Some(130 | 0)));

    for (reads, is_stale) in [("linearizable", false), ("stale", true)] {
        let report = run([&cap[..], &["--json", "--reads", reads]].concat()).await.expect(0, &[]).json();
        let facts = ["majority_wrote", "minority_wrote", "minority_read", "linearizable"]
            .map(|name| report[name].as_bool());
        assert_eq!(facts, [true, false, is_stale, !is_stale].map(Some), "{report}");
        let checked = run(["check", &format!("{out}/cap.jsonl")]).await;
        assert_eq!(checked.code(), Some(is_stale.into()), "{}", checked.stderr);
        let diagram = std::fs::read_to_string(format!("{out}/cap.html")).expect("a diagram");
        assert_eq!(diagram.contains("class=\"bar stuck\""), is_stale);
    }
    assert_eq!(run(["check", &format!("{out}/cap.html")]).await.code(), Some(2));

    dev.api(1).send("POST /v1/lab/cap?reads=stale", "").await.expect(200);
    let get = async |path: &str| dev.api(1).get(path).await.expect(200).text();
    assert!(get("/lab/cap").await.contains("no order explains this"));
    assert!(!get("/v1/kv?prefix=lab/").await.contains("lab/cap"));
}
