//! Commands that write or delete many keys in a shared cluster: they touch only their own keys and report their progress.

use std::process::Stdio;
use tests::{Cluster, Run, Shape, TEST_TIMEOUT, binary, eventually, run};

async fn cluster() -> (Cluster, String) {
    let cluster = Cluster::start(Shape { nodes: 1, ..Shape::default() }).await;
    let nodes = cluster.seeds().join(",");
    (cluster, nodes)
}

/// `flotilla kv …`.
async fn kv(nodes: &str, args: &[&str]) -> Run {
    run([&["kv", "--nodes", nodes], args].concat()).await
}

async fn keys(nodes: &str) -> Vec<String> {
    let listed = kv(nodes, &["scan", "--keys-only"]).await;
    assert_eq!(listed.code(), Some(0), "{}", listed.stderr);
    String::from_utf8(listed.stdout).expect("text").lines().map(str::to_owned).collect()
}

/// Deleting by prefix needs confirmation, an empty prefix does not mean all keys, and other keys remain.
#[tokio::test(flavor = "multi_thread")]
async fn prefix_delete_needs_confirmation_and_spares_other_keys() {
    let (_cluster, nodes) = cluster().await;
    for key in ["a/1", "a/2", "a/3", "b/1"] {
        assert_eq!(kv(&nodes, &["put", key, "v"]).await.code(), Some(0));
    }
    for (args, why) in [
        (&["del", "--prefix", "a/"][..], "--yes"),
        (&["del", "--prefix", "", "--yes"], "--all"),
        (&["del", "--all"], "every key"),
    ] {
        let refused = kv(&nodes, args).await;
        assert!(refused.code() == Some(2) && refused.stderr.contains(why), "{}", refused.stderr);
    }
    assert_eq!(keys(&nodes).await.len(), 4);
    let removed = kv(&nodes, &["del", "--prefix", "a/", "--yes"]).await;
    assert_eq!((removed.code(), removed.stdout.as_slice()), (Some(0), &b"3 keys deleted\n"[..]));
    assert_eq!(keys(&nodes).await, ["b/1"]);
    let removed = kv(&nodes, &["del", "--all", "--yes", "--output", "json"]).await;
    assert_eq!((removed.code(), removed.stdout.as_slice()), (Some(0), &b"{\"deleted\":1}\n"[..]));
    assert!(keys(&nodes).await.is_empty());
}

/// A benchmark leaves other keys unchanged and removes its own, whether it finishes or a signal ends it.
#[tokio::test(flavor = "multi_thread")]
async fn benchmarks_remove_only_their_own_keys() {
    let (_cluster, nodes) = cluster().await;
    let others = ["bench/0000000000000001", "bench/mine", "benchmark"];
    for key in others {
        assert_eq!(kv(&nodes, &["put", key, "v"]).await.code(), Some(0));
    }
    let load = ["bench", "load", "--nodes", &nodes, "--keys", "300", "--in-flight", "4"];
    let measured = run([&load[..], &["--workloads", "append,get", "--seconds", "1"]].concat()).await;
    assert_eq!(measured.code(), Some(0), "{}", measured.stderr);
    assert_eq!(keys(&nodes).await, others);

    let mut endless = tokio::process::Command::new(binary());
    endless.args(load).args(["--workloads", "put", "--seconds", "3600"]);
    endless.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::piped()).kill_on_drop(true);
    let endless = endless.spawn().expect("the binary can be started");
    eventually("it has written keys", || async { (keys(&nodes).await.len() > others.len()).then_some(()) })
        .await;
    let id = endless.id().expect("it runs").to_string();
    let sent = tokio::process::Command::new("kill").args(["-TERM", &id]).status().await;
    assert!(sent.expect("kill can be started").success());
    let ended =
        tokio::time::timeout(TEST_TIMEOUT, endless.wait_with_output()).await.expect("it ends in time");
    let ended = ended.expect("it can be waited for");
    let stderr = String::from_utf8_lossy(&ended.stderr);
    assert!(ended.status.code() == Some(143) && stderr.contains("its keys are removed"), "{stderr}");
    assert_eq!(keys(&nodes).await, others);
    assert_eq!(kv(&nodes, &["get", others[0]]).await.stdout, b"v");
}
