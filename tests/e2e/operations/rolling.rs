//! What clients observe during rolling changes of all nodes, measured as a user would.

use crate::support::RunExt;
use serde_json::Value;
use tests::{rounds, run};

/// Clients keep working while nodes get certificates of another authority and restart: no operation fails, every node has
/// all acknowledged writes, and results are reported per stage. No server or its data is left behind.
#[tokio::test(flavor = "multi_thread")]
async fn rolling_restarts_and_new_certificates_fail_no_request() {
    let folder = tempfile::tempdir().expect("a directory");
    let path = folder.path().display().to_string();
    let seconds = rounds(2.0, 1.0);
    let bench = format!("bench rolling --clients 4 --seconds {seconds} --output json --dir {path}");
    let text = run(bench.split(' ')).await.expect(0, &[]).text();
    let records: Vec<Value> =
        text.lines().map(|line| serde_json::from_str(line).expect("an object")).collect();
    let of_kind = |kind| records.iter().filter(move |object| object["kind"] == kind);
    let stages: Vec<&str> = of_kind("row").filter_map(|row| row["stage"].as_str()).collect();
    assert_eq!(stages, ["quiet", "certificates", "restart"]);
    for row in of_kind("row") {
        assert!(row["failed"] == 0 && row["operations"].as_u64() > Some(0), "{row}");
        assert!(
            row["p99_ms"].as_f64() <= row["max_ms"].as_f64() && row["seconds"].as_f64() >= Some(seconds),
            "{row}"
        );
    }
    let checks: Vec<&Value> = of_kind("check").collect();
    assert!(checks.len() == 1 && checks[0]["wrong"] == 0 && checks[0]["keys"] == 64, "{checks:?}");
    assert_eq!(std::fs::read_dir(folder.path()).expect("a directory").count(), 0);
}
