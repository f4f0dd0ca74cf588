//! Commands that write or delete many keys in a shared cluster: they touch only their own keys and report their progress.

use crate::support::{ChildExt, Cli, ClusterExt, RunExt, one_node, until};
use tests::Cluster;

async fn keys(kv: &Cli) -> Vec<String> {
    kv.text("scan --keys-only").await.lines().map(str::to_owned).collect()
}

/// Deleting by prefix needs confirmation, an empty prefix does not mean all keys, and other keys remain.
#[tokio::test(flavor = "multi_thread")]
async fn prefix_delete_needs_confirmation_and_spares_other_keys() {
    let cluster = Cluster::start(one_node()).await;
    let kv = cluster.cli().subcommand("kv");
    for key in ["a/1", "a/2", "a/3", "b/1"] {
        kv.expect(0, &["put", key, "v"]).await;
    }
    for (args, why) in [
        (&["del", "--prefix", "a/"][..], "--yes"),
        (&["del", "--prefix", "", "--yes"], "--all"),
        (&["del", "--all"], "every key"),
    ] {
        kv.run(args).await.expect(2, &[why]);
    }
    assert_eq!(keys(&kv).await.len(), 4);
    assert_eq!(kv.text("del --prefix a/ --yes").await, "3 keys deleted\n");
    assert_eq!(keys(&kv).await, ["b/1"]);
    assert_eq!(kv.text("del --all --yes --output json").await, "{\"deleted\":1}\n");
    assert!(keys(&kv).await.is_empty());
}

/// A benchmark leaves other keys unchanged and removes its own, whether it finishes or a signal ends it.
#[tokio::test(flavor = "multi_thread")]
async fn benchmarks_remove_only_their_own_keys() {
    let cluster = Cluster::start(one_node()).await;
    let kv = cluster.cli().subcommand("kv");
    let others = ["bench/0000000000000001", "bench/mine", "benchmark"];
    for key in others {
        kv.expect(0, &["put", key, "v"]).await;
    }
    let load = "bench load --keys 300 --in-flight 4";
    cluster.flotilla(0, &format!("{load} --workloads append,get --seconds 1")).await;
    assert_eq!(keys(&kv).await, others);

    let endless = cluster.cli().spawn(&format!("{load} --workloads put --seconds 3600"));
    until("it has written keys", async || keys(&kv).await.len() > others.len()).await;
    endless.signal("TERM");
    endless.finish().await.expect(143, &["its keys are removed"]);
    assert_eq!(keys(&kv).await, others);
    assert_eq!(kv.run(&["get", others[0]]).await.stdout, b"v");
}
