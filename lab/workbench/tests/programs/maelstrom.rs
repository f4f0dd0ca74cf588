//! Maelstrom's own example nodes, unchanged. They are not part of this repository: `MAELSTROM` names a checkout of it,
//! otherwise one is looked for beside the repository. Their timers are slow, so the test runs only on request.

use super::{LANES, run_in};
use futures_util::{StreamExt as _, stream};
use std::path::PathBuf;
use std::process::Command;

const EXAMPLES: &[(&str, &str)] = &[
    ("python/echo.py", "echo"),
    ("python/broadcast.py", "broadcast --nodes 5 --loss 0.2 --partitions"),
    ("python/raft.py", "lin-kv --time-limit 15"),
    ("python/raft.py", "lin-kv --time-limit 20 --partitions"),
    ("js/echo.js", "echo"),
    ("js/echo_minimal.js", "echo"),
    ("js/gossip.js", "broadcast --nodes 5 --loss 0.2 --partitions"),
    ("js/crdt_gset.js", "g-set --partitions"),
    ("js/crdt_pn_counter.js", "pn-counter --partitions"),
    ("js/single_key_txn.js", "txn-list-append"),
    ("js/multi_key_txn.js", "txn-list-append"),
    ("ruby/echo.rb", "echo"),
    ("ruby/echo_full.rb", "echo"),
    // It sends nothing twice, so it rightly fails if messages are lost.
    ("ruby/broadcast.rb", "broadcast --nodes 5 --latency 50"),
    ("ruby/g_set.rb", "g-set --partitions"),
    ("ruby/pn_counter.rb", "pn-counter --partitions"),
    ("ruby/pn_counter.rb", "g-counter --partitions"),
    ("ruby/lin_kv_proxy.rb", "lin-kv"),
    ("ruby/raft.rb", "lin-kv --time-limit 15"),
    ("ruby/raft.rb", "lin-kv --time-limit 20 --partitions"),
    ("ruby/datomic_list_append.rb", "txn-list-append"),
];

fn interpreter(example: &str) -> &'static str {
    match example.split('/').next() {
        Some("python") => "python3",
        Some("js") => "node",
        _ => "ruby",
    }
}

/// Every example whose language is installed passes its workload.
#[tokio::test]
#[ignore = "needs a checkout of Maelstrom, and takes a minute"]
async fn maelstroms_examples_pass() {
    let beside = std::path::absolute("../../../shared/maelstrom").expect("a test runs in its package");
    let demos = std::env::var_os("MAELSTROM").map_or(beside, PathBuf::from).join("demo");
    assert!(demos.is_dir(), "set MAELSTROM to a checkout of jepsen-io/maelstrom");
    let check = async |&(example, flags): &(&str, &str)| {
        if Command::new(interpreter(example)).arg("--version").output().is_err() {
            println!("{example} is skipped: {} is not installed", interpreter(example));
            return None;
        }
        let (folder, path) = (tempfile::tempdir().unwrap(), demos.join(example));
        let flags = format!("{flags} --startup-timeout 60 --convergence-timeout 60");
        let report =
            run_in(folder.path(), &flags, &[interpreter(example), path.to_str().unwrap()]).await.unwrap();
        (report["verdict"] != "pass").then(|| format!("{example}: {report:#}"))
    };
    let results: Vec<_> = stream::iter(EXAMPLES).map(check).buffer_unordered(LANES).collect().await;
    let failures: Vec<String> = results.into_iter().flatten().collect();
    assert!(failures.is_empty(), "{}", failures.join("\n"));
}
