//! The workloads that need agreement among nodes: logs, transactions and `lin-kv`.

use super::{LANES, run_script};
use futures_util::{StreamExt as _, stream};

const STORE: &str = "tests/programs/store.py";

/// Correct nodes pass, and each broken one fails by the name of its fault with a history of two operations.
#[tokio::test]
async fn stores_pass_or_fail_by_name() {
    let available = "--consistency-models read-committed --availability total --partitions";
    let cases = [
        ("kafka --latency 5 --latency-dist exponential --convergence-timeout 60", None, None),
        ("txn-list-append --latency 5 --latency-dist exponential", None, None),
        (&format!("transactions {available}"), Some("unreplicated"), None),
        ("lin-kv --latency 5 --latency-dist exponential", None, None),
        ("log --nodes 1 --convergence-timeout 0.2", Some("drop-entry"), Some("lost write")),
        ("txn-list-append --nodes 1 --consistency read-committed", Some("no-rollback"), Some("aborted read")),
        ("lin-kv --nodes 2 --concurrency 1", Some("old-copy"), Some("stale read")),
    ];
    let check = async |(flags, variant, fault): (&str, Option<&str>, Option<&str>)| {
        let report =
            run_script(tempfile::tempdir().unwrap().path(), flags, &test_support::in_package(STORE), variant)
                .await;
        assert_eq!(report["fault"].as_str(), fault, "{report:#}");
        let events = report["evidence"].as_array().unwrap().len();
        assert_eq!(events, if fault.is_some() { 4 } else { 0 }, "{report:#}");
    };
    stream::iter(cases).for_each_concurrent(LANES, check).await;
}
